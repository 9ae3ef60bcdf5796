//! `clusterkit dev`: a cluster of child processes that a single signal stops.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::Signal;

use crate::harness::{
    Running, blocked_after, clusterkit, eventually, is_running, receive_datagram, run, signal, with_sighup,
};

const LAST_LINE: &str = "Ctrl-C stops";
/// Value of `CK_CONFIG`, which `clusterkit dev` must ignore.
const FOREIGN_CONFIG: &str = "no-such-file.yaml";

/// Information printed at the start.
#[derive(Debug)]
struct Banner {
    text: String,
    url: String,
    pids: Vec<u32>,
    data: PathBuf,
}

fn started(home: &Path, args: &[&str]) -> (Running, Banner) {
    let args: Vec<&str> = ["dev"].iter().chain(args).copied().collect();
    let mut command = clusterkit(&args);
    command.env("TMPDIR", home).env("CK_CONFIG", FOREIGN_CONFIG);
    let mut dev = Running::start(command, home, "dev");
    let text = dev.wait_for(LAST_LINE);
    let word_after = |name: &str| {
        let line = text.lines().find(|line| line.trim_start().starts_with(name)).expect(name);
        line.split_whitespace().nth(1).expect("a value").to_owned()
    };
    let pids = text.lines().filter_map(|line| line.split_once("  pid ")?.1.parse().ok()).collect();
    let (url, data) = (word_after("HTTP"), word_after("Data").into());
    (dev, Banner { url, data, pids, text })
}

fn cluster_id(banner: &Banner) -> String {
    let status = run(&["status", "-o", "json", "--wait", "healthy", "--url", &banner.url]);
    status.json()["cluster"]["id"].as_str().expect("an id").to_owned()
}

fn wait_until_gone(pids: &[u32]) {
    eventually("the end of all children", || pids.iter().all(|pid| !is_running(*pid)).then_some(()));
}

#[test]
fn one_signal_stops_all_three_nodes() {
    let home = tempfile::tempdir().expect("a directory");
    let (mut dev, banner) = started(home.path(), &["--nodes", "3"]);
    assert_eq!(banner.pids.len(), 3, "{}", banner.text);
    for part in
        ["3 nodes joined", "64 partitions led", "gRPC ", "/metrics", "clusterkit events --follow", "kill -9 "]
    {
        assert!(banner.text.contains(part), "{part:?} in\n{}", banner.text);
    }
    let status = run(&["status", "--wait", "healthy", "--url", &banner.url]);
    assert_eq!(status.code, Some(0), "{status:?}");
    assert!(
        status.stdout.starts_with("healthy: 3 nodes, 64 partitions, all led and in sync\n"),
        "{status:?}"
    );

    signal(banner.pids[2], Signal::KILL);
    dev.wait_for("node-3 has ended: signal: 9");
    eventually("a degraded cluster", || {
        (run(&["status", "--url", &banner.url]).code == Some(1)).then_some(())
    });

    let again = eventually("the command that restarts the node", || {
        let text = dev.stdout();
        let (_, command) = text.split_once("to start it again, in another terminal:\n   ")?;
        command.split_once('\n').map(|(command, _)| format!("exec {command}"))
    });
    let mut shell = Command::new("sh");
    shell.args(["-c", &again]).env("CK_CONFIG", FOREIGN_CONFIG);
    let mut again = Running::start(shell, home.path(), "again");
    cluster_id(&banner);
    assert!(again.ended().is_none(), "{}", again.stderr());
    again.terminate();

    signal(dev.pid(), Signal::INT);
    assert_eq!(dev.wait().code(), Some(0), "{}", dev.stderr());
    wait_until_gone(&banner.pids);
    assert!(!banner.data.exists(), "{} was not removed", banner.data.display());
    assert_eq!(dev.stderr(), "");
}

#[test]
fn the_last_node_can_be_started_again() {
    let home = tempfile::tempdir().expect("a directory");
    let (mut dev, banner) = started(home.path(), &["--nodes", "1"]);
    std::fs::write(banner.data.join("node-1.log"), "error: of an earlier run\n").expect("written");
    signal(banner.pids[0], Signal::KILL);
    dev.wait_for("to start it again");
    assert!(dev.stdout().contains("node-1 has ended: signal: 9"), "{}", dev.stdout());
    signal(dev.pid(), Signal::INT);
    assert_eq!(dev.wait().code(), Some(0), "{}", dev.stderr());
}

#[test]
fn an_interrupted_start_leaves_no_files() {
    let check = |args: &[&str], stop: Signal, code: i32, stderr: &str| {
        let home = tempfile::tempdir().expect("a directory");
        let (temporary, mut command) = (home.path().join("tmp"), with_sighup(false, args));
        std::fs::create_dir(&temporary).expect("made");
        command.env("TMPDIR", &temporary);
        let mut parent = Running::start(command, home.path(), "parent");
        let entries = || std::fs::read_dir(&temporary).expect("listed").count();
        eventually("the directory of the cluster", || (entries() == 1).then_some(()));
        signal(parent.pid(), stop);
        assert_eq!(parent.wait().code(), Some(code), "{}", parent.stderr());
        assert_eq!((entries(), parent.stderr().as_str()), (0, stderr), "{args:?}");
    };
    check(&["dev", "--nodes", "3"], Signal::INT, 0, "");
    check(&["demo", "--scenario", "kill-leader"], Signal::TERM, 130, "error: interrupted\n");
    check(&["demo", "--scenario", "kill-leader"], Signal::HUP, 130, "error: interrupted\n");
    check(&["demo"], Signal::TERM, 130, "error: interrupted\n");
}

#[test]
fn a_closed_terminal_stops_the_nodes_in_order() {
    let home = tempfile::tempdir().expect("a directory");
    let data = home.path().join("data");
    let command = with_sighup(false, &["dev", "--nodes", "2", "--data", &data.display().to_string()]);
    // As with a closed terminal, a write to a closed datagram socket fails with another error than a closed pipe.
    let (terminal, output) = UnixDatagram::pair().expect("a pair of sockets");
    let mut dev =
        Running::start_with(command, home.path(), "dev", |command| _ = command.stdout(OwnedFd::from(output)));
    let mut text = String::new();
    while !(text.contains(LAST_LINE) && text.ends_with('\n')) {
        text += &String::from_utf8_lossy(&receive_datagram(&terminal));
    }
    drop(terminal);
    assert_eq!(dev.hang_up().code(), Some(0), "{}", dev.stderr());
    let log = std::fs::read_to_string(data.join("node-1.log")).expect("read");
    assert!(log.contains("stopped"), "{log}");
}

#[test]
fn sigterm_stops_the_cluster_although_the_output_blocks() {
    let home = tempfile::tempdir().expect("a directory");
    let mut command = clusterkit(&["dev", "--nodes", "1"]);
    command.env("TMPDIR", home.path());
    let (mut dev, _reader) = blocked_after(command, home.path(), LAST_LINE);
    assert_eq!(dev.terminate().code(), Some(0), "{}", dev.stderr());
}

#[test]
fn sighup_does_not_stop_a_cluster_under_nohup() {
    let home = tempfile::tempdir().expect("a directory");
    let mut command = with_sighup(true, &["dev", "--nodes", "1"]);
    command.env("TMPDIR", home.path());
    let mut dev = Running::start(command, home.path(), "dev");
    dev.wait_for("starting 1 node");
    signal(dev.pid(), Signal::HUP);
    let text = dev.wait_for(LAST_LINE);
    let pid = text.lines().find_map(|line| line.split_once("  pid ")?.1.parse().ok()).expect("a node");
    signal(pid, Signal::KILL);
    dev.wait_for("to start it again");
}

#[test]
fn an_error_that_cannot_be_printed_keeps_its_exit_code() {
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    assert_eq!(clusterkit(&["dev", "--nodes", "0"]).stderr(writer).status().expect("run").code(), Some(2));
}

#[test]
fn nodes_end_when_their_parent_is_killed() {
    let home = tempfile::tempdir().expect("a directory");
    let (mut dev, banner) = started(home.path(), &["--nodes", "2"]);
    dev.kill();
    wait_until_gone(&banner.pids);
}

#[test]
fn nodes_inherit_the_size_of_segments() {
    let home = tempfile::tempdir().expect("a directory");
    let (_dev, banner) = started(home.path(), &["--nodes", "1"]);
    let segment = banner.data.join("node-1/partitions/log/0000000001.seg");
    assert_eq!(segment.metadata().expect("the first segment").len(), 8 << 20);
}

#[test]
fn a_cluster_with_kept_data_continues_after_a_restart() {
    let home = tempfile::tempdir().expect("a directory");
    let data = home.path().join("kept");
    let args = ["--data", &data.display().to_string()];
    let (mut dev, banner) = started(home.path(), &[args[0], args[1], "--nodes", "2", "--partitions", "16"]);
    let before = cluster_id(&banner);
    signal(dev.pid(), Signal::TERM);
    assert_eq!(dev.wait().code(), Some(0));

    let (_again, banner) = started(home.path(), &args);
    assert_eq!(banner.pids.len(), 2);
    assert_eq!(cluster_id(&banner), before);
    assert!(banner.text.contains("16 partitions led"), "{}", banner.text);
    run(&["dev", args[0], args[1], "--nodes", "3"]).assert_refused(1, "has the data of 2 nodes, not 3");
}

#[test]
fn a_cluster_with_kept_data_continues_without_a_drained_node() {
    let home = tempfile::tempdir().expect("a directory");
    let data = home.path().join("kept").display().to_string();
    let args = ["--data", &data, "--nodes", "2", "--partitions", "2"];
    let (mut dev, banner) = started(home.path(), &args);
    let drained = run(&["node", "drain", "node-1", "--url", &banner.url]);
    assert_eq!(drained.code, Some(0), "{drained:?}");
    signal(dev.pid(), Signal::TERM);
    assert_eq!(dev.wait().code(), Some(0));

    let (_again, banner) = started(home.path(), &args);
    assert!(
        banner.text.contains("1 node joined") && banner.text.contains("node rejoin node-1"),
        "{}",
        banner.text
    );
    assert_eq!(run(&["kv", "put", "k", "v", "--url", &banner.url]).code, Some(0));
}

/// All four processes try the same first port. Some lose the port between choosing and binding it.
#[test]
fn clusters_started_at_the_same_time_get_different_ports() {
    let home = tempfile::tempdir().expect("a directory");
    let begun = ["a", "b", "c", "d"].map(|name| {
        let data = home.path().join(name);
        let command = clusterkit(&["dev", "--nodes", "1", "--data", &data.display().to_string()]);
        Running::start(command, home.path(), &format!("dev-{name}"))
    });
    for mut dev in begun {
        dev.wait_for(LAST_LINE);
    }
}

#[test]
fn a_directory_with_other_files_is_refused_and_unchanged() {
    let home = tempfile::tempdir().expect("a directory");
    std::fs::write(home.path().join("letter.txt"), "dear").expect("written");
    let data = home.path().display().to_string();
    run(&["dev", "--data", &data]).assert_refused(1, "contains other files than those of a test cluster");
    assert_eq!(std::fs::read_dir(home.path()).expect("listed").count(), 1);
}
