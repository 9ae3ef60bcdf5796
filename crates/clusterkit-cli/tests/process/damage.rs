//! Damaged files: a node whose files are damaged while it is stopped never returns wrong data, and
//! recovers.

use clusterkit_random::Random;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use serde_json::json;

use crate::harness::{NodePlan, Running, clusterkit, eventually, finish, plans};
use crate::http::{ask, serves, single, try_ask};

/// Default number of rounds for each kind of damage. `CLUSTERKIT_DAMAGE_ROUNDS` overrides it.
const ROUNDS_DEFAULT: u64 = 1;
/// Number of flipped bits in a file.
const FLIPS: u64 = 8;
/// Number of entries written before each round, and again while the node is stopped.
const ENTRIES: usize = 100;
/// Size and number of large writes that make the log grow to several segments.
const LARGE: (usize, usize) = (3 << 20, 4);
/// Accepted error statuses: the node has no replica of the partition, or cannot tell which data is current.
const TYPED: [u16; 4] = [421, 429, 503, 504];

/// Damage to a stopped node.
#[derive(Debug, Clone, Copy)]
enum Corruption {
    /// Flips bits of a file.
    Flip(Part),
    /// Removes a file.
    Remove(Part),
    /// Truncates a file.
    Truncate(Part),
}

/// A part of the replicated partitions' files.
#[derive(Debug, Clone, Copy)]
enum Part {
    Log,
    States,
}

impl Part {
    /// Returns the files that contain data. Files that are prepared for later use contain only zeros.
    fn files(self, node: &NodePlan) -> Vec<PathBuf> {
        let (dir, ending) = match self {
            Self::Log => ("log", "seg"),
            Self::States => ("state", "pages"),
        };
        let entries = fs::read_dir(node.dir.join("partitions").join(dir)).expect("listed");
        let paths = entries.map(|entry| entry.expect("an entry").path());
        let mut files: Vec<_> =
            paths.filter(|path| path.extension().is_some_and(|found| found == ending)).collect();
        files.retain(|path| written_bytes(path) > 0);
        files.sort();
        files
    }
}

/// Returns the offset after the last byte that isn't zero.
fn written_bytes(path: &Path) -> u64 {
    let bytes = fs::read(path).expect("read");
    // Without optimization, comparing whole pages is much faster than comparing bytes.
    let unused_count = bytes.rchunks(4_096).take_while(|page| *page == [0; 4_096]).count();
    bytes[..bytes.len() - unused_count * 4_096]
        .iter()
        .rposition(|byte| *byte != 0)
        .map_or(0, |last| last as u64 + 1)
}

impl Corruption {
    /// Damages a random file, and returns its path.
    fn apply(self, node: &NodePlan, random: &mut Random) -> PathBuf {
        let (Self::Flip(part) | Self::Remove(part) | Self::Truncate(part)) = self;
        let files = part.files(node);
        let chosen = &files[random.index(files.len())];
        let written = written_bytes(chosen);
        let file = File::options().read(true).write(true).open(chosen).expect("opened");
        match self {
            Self::Flip(_) => (0..FLIPS).for_each(|_| flip(&file, random.below(written), random.below(8))),
            Self::Remove(_) => fs::remove_file(chosen).expect("removed"),
            Self::Truncate(_) => file.set_len(random.below(written)).expect("cut"),
        }
        chosen.clone()
    }
}

fn flip(file: &File, place: u64, bit: u64) {
    let mut byte = [0];
    file.read_exact_at(&mut byte, place).expect("read");
    file.write_all_at(&[byte[0] ^ 1 << bit], place).expect("written");
}

/// Three nodes, and the entries written to them. Each key is written once, so even a stale read must not
/// return another value.
struct World {
    plans: Vec<NodePlan>,
    nodes: Vec<Running>,
    entries: BTreeMap<String, String>,
}

impl World {
    fn new(home: &tempfile::TempDir) -> Self {
        let plans = plans(home, 3, &["--partitions", "8"]);
        let nodes = plans.iter().map(NodePlan::start).collect();
        for plan in &plans {
            plan.wait_until("healthy");
            serves(plan);
        }
        Self { plans, nodes, entries: BTreeMap::new() }
    }

    /// Writes new entries through a node.
    fn write(&mut self, through: usize) {
        let first = self.entries.len();
        let new: Vec<_> = (first..first + ENTRIES).map(|number| format!("k{number}")).collect();
        let puts: Vec<_> =
            new.iter().map(|key| json!({"op": "put", "key": key, "value": key.repeat(100)})).collect();
        let body = json!({ "operations": puts }).to_string();
        let addr = &self.plans[through].http;
        let reply = ask(addr, "POST", "/v1/kv/batch?timeout=60s", &["content-type: application/json"], &body);
        let results = reply.json()["results"].as_array().cloned().unwrap_or_default();
        assert!(
            results.len() == ENTRIES && results.iter().all(|one| one["version"].is_u64()),
            "{}",
            reply.body
        );
        self.entries.extend(new.into_iter().map(|key| (key.clone(), key.repeat(100))));
    }

    /// Reads entries through a node, from its own replicas and with linearizable reads. Returns the number
    /// of values received. All other responses must be errors from [`TYPED`].
    fn read(&self, through: usize, entries: impl Iterator<Item = (String, String)>) -> usize {
        let variants =
            [("read=any", "ck-route: direct"), ("read=any", "accept: */*"), ("timeout=2s", "accept: */*")];
        let mut right = 0;
        for (key, value) in entries {
            for (query, header) in variants {
                let target = format!("/v1/kv/{key}?{query}");
                let Ok(reply) = try_ask(&self.plans[through].http, "GET", &target, &[header], "") else {
                    return right;
                };
                let is_right = reply.status() == 200 && reply.body == value;
                assert!(is_right || TYPED.contains(&reply.status()), "{target} {header}: {}", reply.head);
                right += usize::from(is_right);
            }
        }
        right
    }

    /// Restarts a node, and reads from it until all its replicas are in sync and have all entries. Until
    /// then, reads must return the right value or an error.
    fn heal(&mut self, victim: usize, random: &mut Random) {
        self.start(victim);
        eventually("all replicas in sync", || {
            assert!(self.nodes[victim].ended().is_none(), "{}", self.nodes[victim].stderr());
            let skipped = random.index(50);
            let some = self.entries.clone().into_iter().skip(skipped).step_by(50);
            self.read(victim, some);
            self.plans.iter().all(|plan| is_healthy(&plan.http)).then_some(())
        });
        let all = self.entries.clone();
        eventually("right values for all keys", || {
            (self.read(victim, all.clone().into_iter()) == 3 * all.len()).then_some(())
        });
    }

    /// Starts a node, which must not need any help from an operator.
    fn start(&mut self, victim: usize) {
        self.nodes[victim] = self.plans[victim].start();
        eventually("a ready node", || {
            assert!(self.nodes[victim].ended().is_none(), "{}", self.nodes[victim].stderr());
            let reply = try_ask(&self.plans[victim].http, "GET", "/readyz", &[], "").ok();
            reply.filter(|reply| reply.status() == 200)
        });
        // Deletes the files that the node has set aside. The test damages more files than a real disk
        // would.
        let dirs = [".", "partitions"].map(|dir| self.plans[victim].dir.join(dir));
        for entry in dirs.iter().flat_map(|dir| fs::read_dir(dir).expect("read")).map(Result::unwrap) {
            if entry.file_name().to_string_lossy().contains(".damaged-") {
                fs::remove_dir_all(entry.path()).expect("removed");
            }
        }
    }
}

/// If a test fails, prints the logs, topologies and metrics of all nodes.
impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for (plan, node) in self.plans.iter().zip(&self.nodes) {
                eprintln!("--- {}, process {}\n{}", plan.http, node.pid(), node.stderr());
                for target in ["/v1/topology", "/v1/metrics"] {
                    let outcome = try_ask(&plan.http, "GET", target, &[], "");
                    eprintln!(
                        "{target}: {}",
                        outcome.map_or_else(|error| error.to_string(), |reply| reply.body)
                    );
                }
            }
        }
    }
}

fn is_healthy(addr: &str) -> bool {
    let reply = try_ask(addr, "GET", "/v1/status", &[], "").ok().filter(|reply| reply.status() == 200);
    reply.is_some_and(|reply| reply.json()["health"]["state"] == "healthy")
}

/// Damages each node in turn. Prints the seed and each round, so that a failure can be repeated.
fn check(harms: &[Corruption], prepare: impl Fn(&World)) {
    let home = tempfile::tempdir().expect("a directory");
    let number = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let rounds = number("CLUSTERKIT_DAMAGE_ROUNDS").unwrap_or(ROUNDS_DEFAULT);
    let seed = number("CLUSTERKIT_DAMAGE_SEED").unwrap_or_else(|| u64::from(std::process::id()));
    let mut world = World::new(&home);
    let mut random = Random::new(seed);
    prepare(&world);
    for (round, harm) in (0..rounds).flat_map(|_| harms).enumerate() {
        let (victim, other) = (round % 3, (round + 1) % 3);
        world.write(victim);
        // After a crash, the newest entries are only in the log.
        match random.below(2) {
            0 => world.nodes[victim].kill(),
            _ => drop(world.nodes[victim].terminate()),
        }
        let file = harm.apply(&world.plans[victim], &mut random);
        eprintln!("CLUSTERKIT_DAMAGE_SEED={seed}, round {round}: {harm:?} of {}", file.display());
        world.write(other);
        world.heal(victim, &mut random);
    }
}

#[test]
fn a_damaged_log_never_returns_wrong_data_and_is_repaired() {
    check(&[Corruption::Flip(Part::Log), Corruption::Truncate(Part::Log)], |_| {});
}

#[test]
fn damaged_states_never_return_wrong_data_and_are_repaired() {
    check(
        &[
            Corruption::Flip(Part::States),
            Corruption::Remove(Part::States),
            Corruption::Truncate(Part::States),
        ],
        |_| {},
    );
}

#[test]
fn a_missing_log_segment_is_repaired() {
    check(&[Corruption::Remove(Part::Log)], |world| {
        let (bytes, times) = LARGE;
        let value = "x".repeat(bytes);
        for _ in 0..times {
            let put = ask(&world.plans[0].http, "PUT", "/v1/kv/large?timeout=60s", &[], &value);
            assert_eq!(put.status(), 200, "{}", put.body);
        }
        eventually("the log has two segments", || (Part::Log.files(&world.plans[0]).len() > 1).then_some(()));
    });
}

#[test]
fn a_node_stops_instead_of_acknowledging_a_write_to_a_removed_or_replaced_log() {
    for (log, is_replaced, write) in [
        ("partitions/log", false, ["kv", "put", "k", "v"].as_slice()),
        ("partitions/log", true, &["kv", "put", "k", "v"]),
        ("raft", false, &["role", "set", "r", "--allow", "*:*:read"]),
    ] {
        let home = tempfile::tempdir().expect("a directory");
        let (plan, mut node) = single(&home);
        if is_replaced {
            let files = fs::read_dir(plan.dir.join(log))
                .expect("a directory")
                .map(|file| file.expect("a file").path());
            let copy = home.path().join("copy");
            for file in
                files.filter(|file| file.extension().is_some_and(|it| it == "seg")).collect::<Vec<_>>()
            {
                fs::copy(&file, &copy).and_then(|_| fs::rename(&copy, &file)).expect("replaced");
            }
        } else {
            fs::rename(plan.dir.join(log), home.path().join("moved")).expect("moved");
        }
        let mut writer =
            Running::start(clusterkit(&[write, &["--url", &plan.http]].concat()), home.path(), "writer");
        let (status, error) = (node.wait(), node.stderr());
        assert!(!status.success() && error.contains("removed or replaced"), "{log}: {status}: {error}");
        assert!(!writer.wait().success(), "{log}");
    }
}

/// Without both, the node would serve empty replicas as if they were complete.
#[test]
fn a_node_refuses_to_start_without_its_partitions_and_its_list_of_replicas() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, mut node) = single(&home);
    node.kill();
    fs::remove_dir_all(plan.dir.join("partitions")).expect("removed");
    fs::remove_file(plan.dir.join("replicas")).expect("removed");
    finish(plan.command()).assert_refused(1, "replicas is gone");
}
