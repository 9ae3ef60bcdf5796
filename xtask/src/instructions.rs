//! Counts the instructions of each request on the hot paths, and compares them with an earlier commit.
//!
//! The program `requests` of `clusterkit-whole` sends the requests to a cluster in virtual time. So the counts
//! hardly depend on the machine and its load.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs;
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::metadata::cargo;

/// Source of the program that sends the requests.
const PROGRAM: &str = "crates/clusterkit-whole/src/bin/requests.rs";
/// Function of the program whose calls are counted.
const MEASURED: &str = "requests::measure";
/// Number of requests of each kind.
const REQUESTS: u64 = 100;
/// Name of the profile without requests.
const IDLE: &str = "idle";
/// Maximum increase of the instructions of a request, in percent.
const INCREASE_PERCENT_MAX: f64 = 5.0;

/// Instructions per request, by the name of the request.
type Counts = BTreeMap<String, u64>;

/// Prints the instructions per request of the checkout at `root` and of an earlier commit. Returns false if a
/// request needs many more than before. `target` is cargo's target directory.
///
/// By default, the earlier commit is the last one that differs from the checkout.
pub fn compare(root: &Path, target: &Path, against: Option<&str>) -> io::Result<bool> {
    let valgrind = Command::new("valgrind").arg("--version").output();
    valgrind.map_err(|error| {
        io::Error::other(format!("could not start valgrind: {error}; on Debian, run `apt install valgrind`"))
    })?;
    let is_changed = !git(root, &["status", "--porcelain"])?.is_empty();
    let against = against.unwrap_or(if is_changed { "HEAD" } else { "HEAD~1" });
    let commit = git(root, &["rev-parse", "--verify", &format!("{against}^{{commit}}")])?;
    let before = if git(root, &["ls-tree", &commit, PROGRAM])?.is_empty() {
        println!("{against} has no instruction counts, because it lacks {PROGRAM}");
        Counts::new()
    } else {
        // The checkout and its build are kept, so that the next run only compiles what differs.
        let checkout = target.join("instructions");
        if is_worktree(&checkout) {
            git(&checkout, &["checkout", "--quiet", "--force", "--detach", &commit])?;
        } else {
            remove_if_exists(&checkout)?;
            git(root, &["worktree", "add", "--force", "--detach", &checkout.to_string_lossy(), &commit])?;
        }
        count(&checkout, &checkout.join("target"))?
    };
    let now = count(root, target)?;
    print!("{}", table(&before, &now));
    println!("For a profile, run `callgrind_annotate {}/callgrind/put`", target.display());
    let is_worse = |(name, now): (&String, &u64)| {
        before.get(name).is_some_and(|before| change_percent(*before, *now) > INCREASE_PERCENT_MAX)
    };
    Ok(!now.iter().any(is_worse))
}

/// Returns true if a directory is the root of a checkout. Without a valid `.git` file, git would use the checkout
/// around the directory.
fn is_worktree(directory: &Path) -> bool {
    let root = git(directory, &["rev-parse", "--show-toplevel"]);
    let root = root.and_then(|root| Path::new(&root).canonicalize());
    root.is_ok_and(|root| directory.canonicalize().is_ok_and(|directory| directory == root))
}

fn remove_if_exists(directory: &Path) -> io::Result<()> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Runs git in a directory, and returns its output.
fn git(directory: &Path, arguments: &[&str]) -> io::Result<String> {
    let output = Command::new("git").args(arguments).current_dir(directory).output()?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        return Err(io::Error::other(format!("`git {}` failed: {}", arguments.join(" "), stderr.trim())));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Builds the program of a checkout and counts its instructions. The profiles are in `callgrind` below the
/// target directory.
fn count(checkout: &Path, target: &Path) -> io::Result<Counts> {
    let mut build = cargo();
    build.args(["build", "--release", "--package", "clusterkit-whole", "--bin", "requests", "--target-dir"]);
    if !build.arg(target).current_dir(checkout).status()?.success() {
        return Err(io::Error::other(format!("could not build {PROGRAM} in {}", checkout.display())));
    }
    let profiles = target.join("callgrind");
    fs::create_dir_all(&profiles)?;
    let output = Command::new("valgrind")
        .args(["--quiet", "--tool=callgrind"])
        .args([format!("--toggle-collect={MEASURED}"), format!("--dump-after={MEASURED}")])
        .arg(format!("--callgrind-out-file={}", profiles.join("part").display()))
        .arg(target.join("release/requests"))
        .arg(REQUESTS.to_string())
        .stderr(Stdio::inherit())
        .output()?;
    if !output.status.success() {
        return Err(io::Error::other(format!("the program failed under valgrind: {}", output.status)));
    }
    let mut totals = Counts::new();
    for (part, name) in (1..).zip(String::from_utf8_lossy(&output.stdout).lines()) {
        let profile = profiles.join(name);
        fs::rename(profiles.join(format!("part.{part}")), &profile)?;
        let total = total(&fs::read_to_string(profile)?).ok_or(io::ErrorKind::InvalidData)?;
        totals.insert(name.to_owned(), total);
    }
    Ok(per_request(totals))
}

/// Returns the number of instructions in a profile of callgrind.
fn total(profile: &str) -> Option<u64> {
    profile.lines().find_map(|line| line.strip_prefix("totals: "))?.trim().parse().ok()
}

/// Subtracts the background work, which is the same in all profiles.
fn per_request(mut totals: Counts) -> Counts {
    let idle = totals.remove(IDLE).unwrap_or_default();
    totals.into_iter().map(|(name, total)| (name, total.saturating_sub(idle) / REQUESTS)).collect()
}

fn change_percent(before: u64, now: u64) -> f64 {
    100.0 * (now as f64 / before as f64 - 1.0)
}

fn table(before: &Counts, now: &Counts) -> String {
    let mut table = format!("{:<16}{:>12}{:>12}{:>10}\n", "instructions", "before", "now", "change");
    for (name, now) in now {
        let (before, change) = before.get(name).map_or(("-".to_owned(), "-".to_owned()), |before| {
            (before.to_string(), format!("{:+.1} %", change_percent(*before, *now)))
        });
        writeln!(table, "{name:<16}{before:>12}{now:>12}{change:>10}").expect("writing to a string");
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(counts: &[(&str, u64)]) -> Counts {
        counts.iter().map(|(name, count)| ((*name).to_owned(), *count)).collect()
    }

    #[test]
    fn a_directory_inside_of_a_checkout_is_no_checkout_of_its_own() {
        let root = crate::checkout::repository_root();
        assert!(is_worktree(root));
        assert!(!is_worktree(&root.join("xtask")));
        assert!(!is_worktree(&root.join("no such directory")));
    }

    #[test]
    fn the_total_of_a_profile_is_found() {
        let check = |profile, expect| assert_eq!(total(profile), expect, "{profile}");
        check("events: Ir\n\nfn=(1) a\n7 12\n\ntotals: 12\n", Some(12));
        check("events: Ir\n", None);
        check("totals: 1 2\n", None);
    }

    #[test]
    fn background_work_is_not_counted() {
        let totals = counts(&[("idle", 500), ("get", 500 + 7 * REQUESTS), ("put", 499)]);
        assert_eq!(per_request(totals), counts(&[("get", 7), ("put", 0)]));
    }

    #[test]
    fn the_table_shows_changes_in_percent() {
        let table = table(
            &counts(&[("get", 1_000), ("put", 2_000)]),
            &counts(&[("get", 1_051), ("new", 7), ("put", 1_000)]),
        );
        let expect = "\
instructions          before         now    change
get                     1000        1051    +5.1 %
new                        -           7         -
put                     2000        1000   -50.0 %
";
        assert_eq!(table, expect);
    }
}
