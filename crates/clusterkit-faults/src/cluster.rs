//! A cluster of processes of the tested binary.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;

use crate::disk::FileSystem;
use crate::failure::Failure;
use crate::http::{self, Request};
use crate::limits::{COPIES_MAX, HEAL_TIMEOUT, POLL_INTERVAL, STATUS_TIMEOUT};
use crate::{system, usage};

/// First port for the nodes. The range is below the ports that operating systems assign to outgoing
/// connections.
const PORT_FIRST: u16 = 20_000;
const PORT_COUNT: u16 = 12_000;
/// Distance between the first ports of runs with consecutive process ids.
const PORTS_PER_RUN: u32 = 50;
/// Prefix of a command that has the kernel kill the process when its parent thread ends. Empty if this machine can't do that.
static KILL_WITH_PARENT: LazyLock<Vec<String>> = LazyLock::new(|| {
    let prefix = "setpriv --pdeathsig KILL";
    system::run(&format!("{prefix} true")).map_or_default(|_| prefix.split(' ').map(str::to_owned).collect())
});
/// Size of the end of a log that is searched for the last message, in bytes.
const LAST_OUTPUT_BYTES: usize = 2_000;
/// Line in a node's log that separates the output of its processes.
const BEGINNING: &str = "--- a process begins";
/// Prefix of the line with which a node reports why it ended.
const ERROR: &str = "error: ";
/// Text in the output of a process that has panicked.
const PANICKED: &str = "panicked";
/// Text in the output of a node that has found damage in its files. Must match the log lines of the server.
const DAMAGED: &str = "damaged";
/// Text in the error of a node whose data directory cannot be repaired. Must match the error messages of
/// the crate `clusterkit`.
const EMPTY_DATA_DIR_HINT: &str = "start with an empty --data-dir";
/// Text in the error of a node whose disk can't read a file. Btrfs reports lost writes in this way.
const UNREADABLE_FILE_HINT: &str = "An unreadable file";

/// Addresses, directory and start command of a node.
#[derive(Debug, Clone)]
pub(crate) struct NodeConfig {
    pub(crate) id: String,
    /// Address for clients.
    pub(crate) http: SocketAddr,
    /// Address for other nodes.
    pub(crate) node: SocketAddr,
    /// Data directory.
    pub(crate) dir: PathBuf,
    /// Words before the command, for example to start the node in its own network namespace.
    pub(crate) command_prefix: Vec<String>,
    pub(crate) environment: Vec<(String, String)>,
}

/// How to handle a node that has ended unexpectedly.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UnexpectedEnd {
    /// Restart the node, because it may end after the fault that was injected.
    Restart,
    /// Report a violation.
    Violation,
    /// Restart the node, with an empty data directory if its error asks for that or a file is unreadable.
    RestartEmpty,
}

/// The topology, as reported by a node.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Topology {
    version: u64,
    pub(crate) nodes: Vec<NodeView>,
    pub(crate) partitions: Vec<PartitionView>,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct NodeView {
    status: String,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct PartitionView {
    pub(crate) leader: Option<String>,
    epoch: u64,
    pub(crate) in_sync: Vec<String>,
    pub(crate) health: String,
}

#[derive(Debug, Clone, Deserialize)]
struct Status {
    control_plane: ControlPlane,
}

#[derive(Debug, Clone, Deserialize)]
struct ControlPlane {
    controller: Option<String>,
}

/// A cluster of node processes, all of which are killed when this value is dropped.
#[derive(Debug)]
pub(crate) struct Cluster {
    binary: PathBuf,
    partitions: u32,
    home: PathBuf,
    /// File system for the faults that give each node a simulated disk.
    pub(crate) file_system: FileSystem,
    pub(crate) configs: Vec<NodeConfig>,
    /// For each node: how to handle an unexpected end.
    ends: Vec<UnexpectedEnd>,
    nodes: Vec<Option<Child>>,
    /// For each data directory that was emptied: the id of the node, and the error that made this necessary.
    pub(crate) emptied: Vec<(String, String)>,
}

impl Cluster {
    /// Creates a cluster of nodes that are not started yet. All their files are below `home`.
    pub(crate) fn plan(binary: &Path, home: &Path, nodes: u32, partitions: u32) -> Result<Self, Failure> {
        let mut ports = Ports::new();
        let mut addr = || ports.next().ok_or_else(|| std::io::Error::other("there is no free port"));
        let mut configs = Vec::new();
        for number in 1..=nodes {
            let id = format!("node-{number}");
            let (http, node, dir) = (addr()?, addr()?, home.join(&id).join("data"));
            fs::create_dir_all(&dir)?;
            configs.push(NodeConfig {
                id,
                http,
                node,
                dir,
                command_prefix: Vec::new(),
                environment: Vec::new(),
            });
        }
        let (ends, running) =
            (vec![UnexpectedEnd::Violation; configs.len()], configs.iter().map(|_| None).collect());
        let (binary, home) = (binary.to_owned(), home.to_owned());
        Ok(Self {
            binary,
            partitions,
            home,
            file_system: FileSystem::default(),
            configs,
            ends,
            nodes: running,
            emptied: Vec::new(),
        })
    }

    /// Returns the directory of this run.
    pub(crate) fn home(&self) -> &Path {
        &self.home
    }

    pub(crate) fn start_all(&mut self) -> Result<(), Failure> {
        (0..self.configs.len()).try_for_each(|index| self.start(index))
    }

    /// Starts a node, unless it is running.
    pub(crate) fn start(&mut self, index: usize) -> Result<(), Failure> {
        if self.nodes[index].is_none() {
            let mut log = File::options().create(true).append(true).open(self.log(index))?;
            writeln!(log, "{BEGINNING}")?;
            let mut command = self.command(index);
            command.stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log);
            self.nodes[index] = Some(command.spawn()?);
        }
        Ok(())
    }

    /// Returns the command that starts a node. The node ends with this process, which holds the other end
    /// of its standard input. A suspended node can't read its input, and needs [`KILL_WITH_PARENT`].
    fn command(&self, index: usize) -> Command {
        let config = &self.configs[index];
        let mut words = KILL_WITH_PARENT.clone();
        words.extend_from_slice(&config.command_prefix);
        words.push(self.binary.display().to_string());
        let mut command = Command::new(&words[0]);
        let settings = std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("CK_"));
        for (name, _) in settings {
            command.env_remove(name);
        }
        command.envs(config.environment.iter().cloned()).args(&words[1..]).args(["serve", "--parent-pipe"]);
        command.args(["--insecure", "--log-format", "text", "--node-id", &config.id]);
        command.args(["--http-addr", &config.http.to_string(), "--listen", &config.node.to_string()]);
        command.args([
            "--expect",
            &self.configs.len().to_string(),
            "--partitions",
            &self.partitions.to_string(),
        ]);
        command.args(["--replication-factor", &self.configs.len().min(COPIES_MAX).to_string()]);
        let seeds: Vec<String> = self.configs.iter().map(|config| config.node.to_string()).collect();
        command.args(["--seeds", &seeds.join(","), "--data-dir"]).arg(&config.dir);
        command
    }

    /// Returns the path of a node's log, which contains the output of all its processes.
    pub(crate) fn log(&self, index: usize) -> PathBuf {
        self.home.join(format!("{}.log", self.configs[index].id))
    }

    /// Kills a node with SIGKILL, if it is running.
    pub(crate) fn kill(&mut self, index: usize) -> Result<(), Failure> {
        if let Some(mut child) = self.nodes[index].take() {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    /// Kills all nodes at the same time.
    pub(crate) fn kill_all(&mut self) -> Result<(), Failure> {
        self.nodes.iter_mut().flatten().try_for_each(Child::kill)?;
        (0..self.nodes.len()).try_for_each(|index| self.kill(index))
    }

    pub(crate) fn signal(&self, index: usize, signal: Signal) -> Result<(), Failure> {
        let pid = self.pid(index).and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw);
        let sent = pid.map(|pid| kill_process(pid, signal)).transpose();
        sent.map_err(std::io::Error::from)?;
        Ok(())
    }

    fn pid(&self, index: usize) -> Option<u32> {
        self.nodes[index].as_ref().map(Child::id)
    }

    /// Returns true if all running nodes have mapped a file of this name into their memory.
    pub(crate) fn have_all_mapped(&self, name: &str) -> Result<bool, Failure> {
        for child in self.nodes.iter().flatten() {
            // A process that has ended has no mappings.
            let maps = fs::read_to_string(format!("/proc/{}/maps", child.id()))?;
            if !maps.is_empty() && !maps.contains(name) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns true if the process of a node has ended, and removes it.
    pub(crate) fn take_ended(&mut self, index: usize) -> Result<bool, Failure> {
        let ended = match &mut self.nodes[index] {
            Some(child) => child.try_wait()?.is_some(),
            None => false,
        };
        if ended {
            self.nodes[index] = None;
        }
        Ok(ended)
    }

    /// Returns true if the process of a node has ended, and restarts it if it [may end](Self::allow_end).
    pub(crate) fn restart_if_ended(&mut self, index: usize) -> Result<bool, Failure> {
        let has_ended = self.take_ended(index)?;
        if has_ended {
            self.restart_ended(index)?;
        }
        Ok(has_ended)
    }

    /// Waits until a node ends by itself. Returns false after `timeout`.
    pub(crate) fn wait_until_ended(&mut self, index: usize, timeout: Duration) -> Result<bool, Failure> {
        let begun = Instant::now();
        while !self.take_ended(index)? {
            if begun.elapsed() >= timeout {
                return Ok(false);
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(true)
    }

    /// Allows a node to end after a fault, until the cluster has recovered.
    pub(crate) fn allow_end(&mut self, index: usize, ends: UnexpectedEnd) {
        // After a recovery, nodes with earlier faults must not end any more.
        if self.topology().is_some_and(|topology| self.is_complete(&topology)) {
            self.ends.fill(UnexpectedEnd::Violation);
        }
        self.ends[index] = ends;
    }

    /// Returns an error if a node has ended that must not. Nodes that may end are restarted.
    pub(crate) fn check_alive(&mut self) -> Result<(), Failure> {
        for index in 0..self.nodes.len() {
            if self.take_ended(index)? {
                self.restart_ended(index)?;
            }
        }
        Ok(())
    }

    fn restart_ended(&mut self, index: usize) -> Result<(), Failure> {
        let (words, ends) = (self.last_output(index), self.ends[index]);
        if ends == UnexpectedEnd::Violation || !words.starts_with(ERROR) {
            return Err(Failure::Ended { node: self.configs[index].id.clone(), words });
        }
        let is_unusable = words.contains(EMPTY_DATA_DIR_HINT) || words.contains(UNREADABLE_FILE_HINT);
        if ends == UnexpectedEnd::RestartEmpty && is_unusable {
            fs::remove_dir_all(&self.configs[index].dir)?;
            self.emptied.push((self.configs[index].id.clone(), words));
        }
        thread::sleep(POLL_INTERVAL);
        self.start(index)
    }

    /// Returns the error with which a node has ended, or the last line of its output.
    pub(crate) fn last_output(&self, index: usize) -> String {
        let bytes = fs::read(self.log(index)).unwrap_or_default();
        let tail =
            String::from_utf8_lossy(&bytes[bytes.len().saturating_sub(LAST_OUTPUT_BYTES)..]).into_owned();
        let tail = tail.rsplit(BEGINNING).next().unwrap_or_default().trim_end();
        let error = tail.lines().rev().find(|line| line.starts_with(ERROR));
        error.or(tail.lines().next_back()).unwrap_or("nothing").to_owned()
    }

    pub(crate) fn running(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|index| self.nodes[*index].is_some()).collect()
    }

    /// Returns the index of a node.
    pub(crate) fn index_of(&self, id: &str) -> Option<usize> {
        self.configs.iter().position(|config| config.id == id)
    }

    /// Requests `target` from all running nodes, and returns the valid responses.
    fn ask<T: for<'de> Deserialize<'de>>(&self, target: &'static str) -> impl Iterator<Item = T> {
        let ask = move |index: usize| {
            http::ask(self.configs[index].http, &Request::get(target), STATUS_TIMEOUT).ok()
        };
        let answers = self.running().into_iter().filter_map(ask).filter(http::Response::is_ok);
        answers.filter_map(|answer| answer.json())
    }

    /// Returns the newest topology that any node knows. A node that was cut off may know only an older one.
    fn topology(&self) -> Option<Topology> {
        self.ask("/v1/topology").max_by_key(|topology: &Topology| topology.version)
    }

    /// Returns the controller.
    pub(crate) fn controller(&self) -> Option<usize> {
        let controller = self.ask("/v1/status").find_map(|status: Status| status.control_plane.controller);
        controller.and_then(|id| self.index_of(&id))
    }

    /// Returns the partitions that a node leads, by index, with their epochs.
    pub(crate) fn led(&self, index: usize) -> BTreeMap<usize, u64> {
        let (id, topology) = (self.configs[index].id.as_str(), self.topology());
        let partitions = topology.into_iter().flat_map(|topology| topology.partitions).enumerate();
        let led = partitions.filter(|(_, partition)| partition.leader.as_deref() == Some(id));
        led.map(|(place, partition)| (place, partition.epoch)).collect()
    }

    /// Returns the first line of each node's log that fails the run: a panic, or a report of damage that isn't
    /// expected. The other nodes repair such a false alarm, so no other check would notice it.
    pub(crate) fn alarms(&self, is_damage_expected: bool) -> Vec<String> {
        let is_alarm =
            |line: &&str| line.contains(PANICKED) || (!is_damage_expected && line.contains(DAMAGED));
        let alarms = (0..self.configs.len()).filter_map(|index| {
            let log = fs::read(self.log(index)).unwrap_or_default();
            let log = String::from_utf8_lossy(&log);
            log.lines().find(is_alarm).map(|line| format!("{}: {line}", self.configs[index].id))
        });
        alarms.collect()
    }

    /// Returns the running node that leads the most partitions.
    pub(crate) fn leader(&self) -> Option<usize> {
        let topology = self.topology()?;
        let leads = |index: &usize| {
            let id = self.configs[*index].id.as_str();
            topology.partitions.iter().filter(|partition| partition.leader.as_deref() == Some(id)).count()
        };
        self.running().into_iter().max_by_key(leads)
    }

    /// Waits until all nodes are alive, and every partition is served and has all its replicas in sync.
    /// Returns the time that this took.
    pub(crate) fn wait_until_recovered(&mut self) -> Result<Duration, Failure> {
        let begun = Instant::now();
        loop {
            self.check_alive()?;
            let topology = self.topology();
            if topology.as_ref().is_some_and(|topology| self.is_complete(topology)) {
                self.ends.fill(UnexpectedEnd::Violation);
                return Ok(begun.elapsed());
            }
            if begun.elapsed() > HEAL_TIMEOUT {
                let last =
                    topology.map_or_else(|| "no node responds".to_owned(), |topology| topology.wants());
                return Err(Failure::Waited {
                    wanted: "all replicas to be in sync",
                    waited: HEAL_TIMEOUT,
                    last,
                });
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn is_complete(&self, topology: &Topology) -> bool {
        let copies = self.configs.len().min(COPIES_MAX);
        let is_complete = |one: &PartitionView| one.health == "ok" && one.in_sync.len() >= copies;
        topology.nodes.iter().filter(|node| node.status == "alive").count() == self.configs.len()
            && !topology.partitions.is_empty()
            && topology.partitions.iter().all(is_complete)
            && self.is_ready()
    }

    /// Returns true if every node reports that it is ready. Other nodes notice a lost node only after a
    /// while.
    fn is_ready(&self) -> bool {
        let ask = |config: &NodeConfig| http::ask(config.http, &Request::get("/readyz"), STATUS_TIMEOUT);
        self.configs.iter().all(|config| ask(config).is_ok_and(|answer| answer.is_ok()))
    }

    /// Measures the CPU usage of all nodes, and returns that of the busiest in percent of a core.
    pub(crate) fn busiest(&self, measured: Duration) -> Result<f64, Failure> {
        let cpu = |index: &usize| self.pid(*index).map_or(Ok(Duration::ZERO), usage::cpu);
        let running = self.running();
        let before = running.iter().map(cpu).collect::<Result<Vec<_>, _>>()?;
        let begun = Instant::now();
        thread::sleep(measured);
        let after = running.iter().map(cpu).collect::<Result<Vec<_>, _>>()?;
        let used = after.iter().zip(&before).map(|(after, before)| after.saturating_sub(*before)).max();
        Ok(100.0 * used.unwrap_or_default().as_secs_f64() / begun.elapsed().as_secs_f64())
    }
}

/// Kills all processes, including suspended ones.
impl Drop for Cluster {
    fn drop(&mut self) {
        // If a process cannot be killed, nothing more can be done.
        drop(self.kill_all());
    }
}

impl Topology {
    /// Describes why the cluster isn't healthy yet.
    fn wants(&self) -> String {
        let alive = self.nodes.iter().filter(|node| node.status == "alive").count();
        let well = self.partitions.iter().filter(|partition| partition.health == "ok").count();
        format!(
            "{alive} of {} nodes are alive, and {well} of {} partitions are healthy",
            self.nodes.len(),
            self.partitions.len()
        )
    }
}

/// Free ports of this machine. Nodes need the addresses of all others before any of them runs.
struct Ports {
    offset: u32,
}

impl Ports {
    fn new() -> Self {
        Self { offset: std::process::id().wrapping_mul(PORTS_PER_RUN) }
    }

    fn next(&mut self) -> Option<SocketAddr> {
        let is_free = |addr: &SocketAddr| TcpListener::bind(addr).is_ok();
        (0..PORT_COUNT).map(|_| self.draw()).find(is_free)
    }

    fn draw(&mut self) -> SocketAddr {
        self.offset = self.offset.wrapping_add(1);
        let offset = u16::try_from(self.offset % u32::from(PORT_COUNT)).expect("below the count");
        SocketAddr::from((Ipv4Addr::LOCALHOST, PORT_FIRST + offset))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a cluster of two nodes whose processes print `words` and end at once.
    fn ending(home: &Path, words: &str) -> Cluster {
        let mut cluster = Cluster::plan(Path::new("none"), home, 2, 1).expect("planned");
        for config in &mut cluster.configs {
            config.command_prefix = ["sh", "-c", &format!("echo '{words}'")].map(str::to_owned).to_vec();
        }
        cluster
    }

    /// Returns a cluster of one node that has started and then suspended itself.
    #[cfg(target_os = "linux")]
    fn suspended(home: &Path) -> Cluster {
        let mut cluster = Cluster::plan(Path::new("none"), home, 1, 1).expect("planned");
        let script = "echo started; kill -STOP $$";
        cluster.configs[0].command_prefix = ["sh", "-c", script].map(str::to_owned).to_vec();
        cluster.start(0).expect("started");
        let begun = Instant::now();
        while cluster.last_output(0) != "started" {
            assert!(begun.elapsed() < HEAL_TIMEOUT, "{}", cluster.last_output(0));
            thread::yield_now();
        }
        cluster
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_suspended_node_ends_with_its_parent() {
        if KILL_WITH_PARENT.is_empty() {
            return writeln!(std::io::stderr(), "skipped: needs `setpriv` of util-linux").expect("printed");
        }
        let home = tempfile::tempdir().expect("a folder");
        let mut cluster =
            thread::scope(|scope| scope.spawn(|| suspended(home.path())).join()).expect("no panic");
        assert!(cluster.wait_until_ended(0, HEAL_TIMEOUT).expect("waited for"));
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_library_that_a_node_has_not_loaded_is_noticed() {
        let home = tempfile::tempdir().expect("a folder");
        let cluster = suspended(home.path());
        let is_mapped = |name| cluster.have_all_mapped(name).expect("the mappings");
        assert_eq!((is_mapped("[stack]"), is_mapped("clock.so")), (true, false));
    }

    #[test]
    fn only_a_node_with_an_injected_fault_may_end() {
        let check = |ends, words: &str, expect: [bool; 2]| {
            let home = tempfile::tempdir().expect("a folder");
            let mut cluster = ending(home.path(), words);
            cluster.allow_end(0, ends);
            for (index, expect) in expect.into_iter().enumerate() {
                cluster.start(index).expect("started");
                assert!(cluster.wait_until_ended(index, HEAL_TIMEOUT).expect("waited for"));
                let restarted = cluster.restart_ended(index);
                assert_eq!(restarted.is_ok(), expect, "{ends:?} {words} {index}");
                let is_finding = restarted.is_err_and(|failure| matches!(failure, Failure::Ended { .. }));
                assert_eq!(is_finding, !expect);
            }
            let is_emptied = !cluster.configs[0].dir.exists();
            assert_eq!(
                is_emptied,
                ends == UnexpectedEnd::RestartEmpty && words.contains("damaged"),
                "{ends:?} {words}"
            );
            assert_eq!(cluster.emptied, Vec::from_iter(is_emptied.then(|| ("node-1".into(), words.into()))));
            assert!(cluster.configs[1].dir.exists(), "{ends:?} {words}");
        };
        let damaged = format!("{ERROR}the data is damaged; {EMPTY_DATA_DIR_HINT}");
        check(UnexpectedEnd::Violation, &damaged, [false, false]);
        check(UnexpectedEnd::Restart, &damaged, [true, false]);
        check(UnexpectedEnd::RestartEmpty, &damaged, [true, false]);
        let unreadable = format!("{ERROR}a block is damaged; see {UNREADABLE_FILE_HINT}");
        check(UnexpectedEnd::RestartEmpty, &unreadable, [true, false]);
        check(UnexpectedEnd::RestartEmpty, "error: no room", [true, false]);
        check(UnexpectedEnd::RestartEmpty, "a panic", [false, false]);
    }

    #[test]
    fn reported_damage_is_an_alarm_unless_it_is_expected() {
        let home = tempfile::tempdir().expect("a folder");
        let cluster = Cluster::plan(Path::new("none"), home.path(), 3, 1).expect("planned");
        for (index, log) in ["ready", "ready\na state file is damaged", "thread panicked"].iter().enumerate()
        {
            fs::write(cluster.log(index), log).expect("written");
        }
        assert_eq!(cluster.alarms(false), ["node-2: a state file is damaged", "node-3: thread panicked"]);
        assert_eq!(cluster.alarms(true), ["node-3: thread panicked"]);
    }
}
