//! A node whose disk has free space, but no free inodes.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::harness::{NodePlan, Running, eventually};

const INODES: u32 = 500;

/// Returns a command that runs its arguments in a mount namespace, with a new file system at `dir`.
fn with_few_inodes(dir: &Path) -> Command {
    let script = format!(r#"mount -t tmpfs -o size=8g,nr_inodes={INODES} none "$0" && exec env -i "$@""#);
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", &script]).arg(dir);
    command
}

#[test]
fn a_node_without_inodes_logs_the_cause_and_waits_for_them() {
    let home = tempfile::tempdir().expect("a directory");
    if !with_few_inodes(home.path()).arg("true").status().is_ok_and(|status| status.success()) {
        return eprintln!("skipped: cannot mount a file system in a namespace");
    }
    let (plan, mut command) = (NodePlan::new(home.path(), "a", &[]), with_few_inodes(home.path()));
    command.arg(env!("CARGO_BIN_EXE_clusterkit")).args(plan.args());
    let mut node = Running::start(command, home.path(), "a");
    plan.wait_until("healthy");
    assert_eq!(plan.ask(&["kv", "put", "kept", "1"]).code, Some(0));

    let others = PathBuf::from(format!("/proc/{}/root{}/others", node.pid(), home.path().display()));
    fs::create_dir(&others).expect("a directory");
    let log = eventually("the end of the node", || {
        // The node may have freed inodes since the last round.
        (0..INODES).find(|number| File::create(others.join(number.to_string())).is_err());
        plan.ask(&["kv", "put", "other", "1"]);
        Some(node.stdout()).filter(|log| log.contains("waiting for free disk space"))
    });
    let failure = log.lines().find(|line| line.contains("the storage of this node has failed"));
    assert!(failure.is_some_and(|line| line.contains("No space left on device")), "{log}");
    node.wait_for("`df -i`");

    fs::remove_dir_all(others).expect("removed");
    plan.wait_until("healthy");
    assert_eq!(plan.ask(&["kv", "get", "kept"]).stdout.trim(), "1");
}
