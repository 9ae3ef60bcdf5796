//! A node whose disk has free space, but no free inodes.

use std::fs::{self, File};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::harness::{NodePlan, Running, blocked_after, eventually};

const INODES: u32 = 500;

/// Returns a command that runs its arguments in a mount namespace, with a new file system at `dir`.
fn with_few_inodes(dir: &Path) -> Command {
    let script = format!(r#"mount -t tmpfs -o size=8g,nr_inodes={INODES} none "$0" && exec env -i "$@""#);
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", &script]).arg(dir);
    command
}

/// Returns true if [`with_few_inodes`] works on this machine. Otherwise prints why the test is skipped.
fn can_mount(dir: &Path) -> bool {
    let can_mount = with_few_inodes(dir).arg("true").status().is_ok_and(|status| status.success());
    if !can_mount {
        eprintln!("skipped: cannot mount a file system in a namespace");
    }
    can_mount
}

/// Returns the path at which this process finds the directory `others` in the `home` of a node.
fn others_of(node: &Running, home: &Path) -> PathBuf {
    format!("/proc/{}/root{}/others", node.pid(), home.display()).into()
}

/// Returns the command of a node whose disk has no inodes left at its start. `variables` have the form `NAME=value`.
fn without_inodes(home: &Path, variables: &[String]) -> Command {
    let mut command = with_few_inodes(home);
    let use_up_inodes =
        format!(r#"mkdir "$0/others"; seq -f "$0/others/%g" {INODES} | xargs touch; exec "$@""#);
    command.args(variables).args(["sh", "-c", &use_up_inodes]).arg(home);
    command.arg(env!("CARGO_BIN_EXE_clusterkit")).args(NodePlan::new(home, "a", &[]).args());
    command
}

#[test]
fn a_boot_does_not_wait_for_free_disk_space() {
    let [home, sockets] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    if !can_mount(home.path()) {
        return;
    }
    let path = sockets.path().join("notify");
    let systemd = UnixDatagram::bind(&path).expect("a socket");
    let command = without_inodes(home.path(), &[format!("NOTIFY_SOCKET={}", path.display())]);
    let _node = Running::start(command, home.path(), "a");
    crate::serve::receive(&systemd, &["STATUS=waiting for free disk space", "READY=1"]);
}

#[test]
fn sigterm_is_not_lost_while_a_blocked_log_delays_the_restart() {
    let home = tempfile::tempdir().expect("a directory");
    if !can_mount(home.path()) {
        return;
    }
    let command = without_inodes(home.path(), &[]);
    let (mut node, _reader) = blocked_after(command, home.path(), "waiting for free disk space");

    fs::remove_dir_all(others_of(&node, home.path())).expect("removed");
    // The next line announces the restart. The first argument of its system call is file descriptor 1.
    let is_writing = |thread: PathBuf| {
        fs::read_to_string(thread.join("syscall")).is_ok_and(|call| call.split(' ').nth(1) == Some("0x1"))
    };
    eventually("the blocked log line", || {
        fs::read_dir(format!("/proc/{}/task", node.pid()))
            .ok()?
            .flatten()
            .find(|thread| is_writing(thread.path()))
    });
    node.terminate();
}

#[test]
fn a_node_without_inodes_logs_the_cause_and_waits_for_them() {
    let home = tempfile::tempdir().expect("a directory");
    if !can_mount(home.path()) {
        return;
    }
    let (plan, mut command) = (NodePlan::new(home.path(), "a", &[]), with_few_inodes(home.path()));
    command.arg(env!("CARGO_BIN_EXE_clusterkit")).args(plan.args());
    let mut node = Running::start(command, home.path(), "a");
    plan.wait_until("healthy");
    assert_eq!(plan.ask(&["kv", "put", "kept", "1"]).code, Some(0));

    let others = others_of(&node, home.path());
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
