//! Planned stops, drains and restarts: clients must not notice them, and operators must see what a node is
//! waiting for.

use std::fs;
use std::process::Command;

use rustix::process::Signal;
use serde_json::Value;

use crate::harness::{
    NO_FAILOVER, NodePlan, Running, eventually, formed, plans, run, signal, without_reader,
};
use crate::http::ask;

const SHAPE: [&str; 4] = ["--partitions", "8", "--log-format", "text"];

struct HttpResponse {
    status: u16,
    closes: bool,
    text: String,
}

fn get(addr: &str, path: &str) -> Option<HttpResponse> {
    let agent = ureq::Agent::config_builder().http_status_as_error(false).proxy(None).build().new_agent();
    let mut answer = agent.get(format!("http://{addr}{path}")).call().ok()?;
    Some(HttpResponse {
        status: answer.status().as_u16(),
        closes: answer.headers().get("connection").is_some_and(|value| value == "close"),
        text: answer.body_mut().read_to_string().ok()?,
    })
}

fn events(plan: &NodePlan) -> Vec<Value> {
    let output = plan.ask(&["events", "-o", "json"]);
    output.stdout.lines().map(|line| serde_json::from_str(line).expect("an event")).collect()
}

#[test]
fn a_clean_stop_hands_over_leadership_without_a_failure() {
    let home = tempfile::tempdir().expect("a directory");
    let plans = plans(&home, 3, &[&SHAPE[..], &[NO_FAILOVER]].concat());
    let mut nodes = formed(&plans);
    let before = events(&plans[0]).len();
    assert_eq!(nodes[1].terminate().code(), Some(0), "{}", nodes[1].stderr());
    let recent = eventually("node-1 knows of the stop", || {
        let recent = events(&plans[0]).split_off(before);
        recent.iter().any(|event| event["kind"] == "node_stopped").then_some(recent)
    });
    let kinds: Vec<_> = recent.iter().map(|event| event["kind"].as_str().expect("a kind")).collect();
    assert!(kinds.contains(&"node_stopping"), "{kinds:?}");
    assert!(!kinds.contains(&"node_failed") && !kinds.contains(&"leader_lost"), "{kinds:?}");
    let elected = recent.iter().filter(|event| event["kind"] == "leader_elected");
    assert!(elected.clone().count() > 0, "the stopped node led partitions: {kinds:?}");
    assert!(elected.into_iter().all(|event| event["origin"] == "handover"), "{recent:?}");
}

#[test]
fn a_stopping_node_serves_requests_during_the_shutdown_delay() {
    let home = tempfile::tempdir().expect("a directory");
    let alone = ["--bootstrap", "--replication-factor", "1", "--shutdown-delay", "1h"];
    let plan = NodePlan::new(home.path(), "node-1", &alone);
    let mut node = plan.start();
    plan.wait_until("healthy");
    signal(node.pid(), Signal::TERM);
    let unready =
        eventually("a node that is not ready", || get(&plan.http, "/readyz").filter(|it| it.status == 503));
    assert!(unready.text.contains("[-]staying the node is about to stop"), "{}", unready.text);
    assert_eq!(
        plan.ask(&["kv", "put", "key", "value"]).code,
        Some(0),
        "a stopping node still accepts writes"
    );
    let found = get(&plan.http, "/v1/kv/key").expect("an answer");
    assert!(found.status == 200 && found.closes, "the response closes the connection");
    signal(node.pid(), Signal::TERM);
    assert_eq!(node.wait().code(), Some(1));
    assert!(node.stderr().contains("by a second signal"), "{}", node.stderr());
}

#[test]
fn sighup_does_not_stop_a_node() {
    let home = tempfile::tempdir().expect("a directory");
    let plan = NodePlan::new(home.path(), "node-1", &["--bootstrap", "--log-format", "text"]);
    let mut node = plan.start();
    node.wait_for("ready in ");
    signal(node.pid(), Signal::HUP);
    node.wait_for("SIGHUP ignored");
    assert_eq!(get(&plan.http, "/livez").expect("the node is running").status, 200);
    assert_eq!(node.terminate().code(), Some(0));
}

/// Returns a command that runs its arguments as process 1, as a container engine does.
fn as_process_1() -> Command {
    let mut command = Command::new("unshare");
    command.args(["--pid", "--fork", "--kill-child", "env", "-i"]);
    command
}

#[test]
fn signals_end_a_command_that_is_process_1() {
    if !as_process_1().arg("true").status().is_ok_and(|status| status.success()) {
        return eprintln!("skipped: cannot create a namespace of processes");
    }
    let home = tempfile::tempdir().expect("a directory");
    let plan = NodePlan::new(home.path(), "node-1", &["--bootstrap"]);
    let _node = plan.start();
    plan.wait_until("healthy");
    for (sent, code) in [(Signal::INT, 130), (Signal::TERM, 143)] {
        let mut command = as_process_1();
        command.arg(env!("CARGO_BIN_EXE_clusterkit")).args(["events", "--follow", "--url", &plan.http]);
        let mut events = Running::start(command, home.path(), "events");
        events.wait_for("node-1");
        let child = fs::read_to_string(format!("/proc/{0}/task/{0}/children", events.pid())).expect("read");
        signal(child.trim().parse().expect("one process id"), sent);
        assert_eq!(events.wait().code(), Some(code));
    }
}

#[test]
fn a_drained_node_rejoins_only_after_the_rejoin_command() {
    let home = tempfile::tempdir().expect("a directory");
    let plans = plans(&home, 4, &SHAPE);
    let mut nodes = formed(&plans);
    assert_eq!(plans[0].ask(&["node", "drain", "node-4"]).code, Some(0));
    assert_eq!(nodes[3].wait().code(), Some(0), "{}", nodes[3].stderr());
    let recovery = run(&["recover", "--data-dir", plans[3].dir.to_str().expect("text")]);
    assert!(recovery.stdout.contains("Warning: this node has no replicas"), "{recovery:?}");
    let mut again = plans[3].start();
    again.wait_for("`clusterkit node rejoin node-4` lets it in again");
    let ready = get(&plans[3].http, "/readyz").expect("the node is running");
    assert_eq!(ready.status, 503);
    assert!(ready.text.contains("this node was drained; to bring it back"), "{}", ready.text);
    let shown = || plans[0].ask(&["node", "show", "node-4", "-o", "json"]).json()["status"].clone();
    assert_eq!(shown(), "left");
    assert_eq!(plans[0].ask(&["node", "rejoin", "node-4"]).code, Some(0));
    eventually("the node is alive again", || (shown() == "alive").then_some(()));
}

#[test]
fn a_drain_that_cannot_finish_reports_the_reason() {
    let home = tempfile::tempdir().expect("a directory");
    let plans = plans(&home, 3, &SHAPE);
    let mut nodes = formed(&plans);
    nodes[2].kill();
    eventually("node-3 is dead", || {
        let shown = plans[0].ask(&["node", "show", "node-3", "-o", "json"]).json();
        (shown["status"] == "dead").then_some(())
    });
    let unread = [
        ("node drain node-2", 1),
        ("node stop-check node-1", 1),
        ("status --watch", 0),
        ("events --follow", 0),
    ];
    let unread = unread.map(|(line, code)| (line, code, without_reader(&plans[0], line)));
    let drained = plans[0].ask(&["node", "drain", "node-2"]);
    assert_eq!(drained.code, Some(1), "{drained:?}");
    for (line, code, mut child) in unread {
        let exit = eventually("the end of the command", || child.try_wait().expect("a status"));
        assert_eq!(exit.code(), Some(code), "{line} with a closed pipe");
    }
    let why = "node-2 cannot leave: no other node can take its replicas of 8 partitions while node-3 is down";
    assert!(drained.stdout.contains(why), "{drained:?}");
    assert!(plans[0].ask(&["status"]).stdout.contains("node-2 was drained and cannot leave: "));
    nodes[1].wait_for("this node is drained but cannot leave: ");
}

/// Scripts, such as that of the Helm chart, end the process as soon as `drain` has succeeded.
#[test]
fn a_drain_does_not_succeed_while_the_vote_of_the_node_is_needed() {
    let home = tempfile::tempdir().expect("a directory");
    let mut plans =
        plans(&home, 3, &["--partitions", "8", "--replication-factor", "2", "--gone-after", "1h"]);
    plans[1].more.push("--no-data".to_owned());
    let mut nodes = formed(&plans);
    nodes[2].kill();
    eventually("node-3 is dead", || {
        let shown = plans[0].ask(&["node", "show", "node-3", "-o", "json"]).json();
        (shown["status"] == "dead").then_some(())
    });
    let drained = plans[0].ask(&["node", "drain", "node-2"]);
    assert!(drained.stdout.contains("keep its process running"), "{drained:?}");
    assert_eq!(drained.code, Some(1), "{drained:?}");

    nodes[2] = plans[2].start();
    eventually("the drain succeeds", || {
        (plans[0].ask(&["node", "drain", "node-2"]).code == Some(0)).then_some(())
    });
    nodes[1].kill();
    plans[0].wait_until("healthy");
}

#[test]
fn the_last_node_cannot_be_drained() {
    let home = tempfile::tempdir().expect("a directory");
    let plan = NodePlan::new(home.path(), "node-1", &["--bootstrap", "--replication-factor", "1"]);
    let _node = plan.start();
    plan.wait_until("healthy");
    plan.ask(&["node", "drain", "node-1"]).assert_refused(1, "node-1 is the last node that holds data");
}

#[test]
fn a_starting_node_reports_what_it_waits_for() {
    let home = tempfile::tempdir().expect("a directory");
    let plans = plans(&home, 3, &SHAPE);
    let mut nodes = formed(&plans);
    assert_eq!(plans[0].ask(&["kv", "put", "key", "value"]).code, Some(0));
    // A follower learns of the commit after the client.
    eventually("the write in the replica of node-1", || {
        let read = ask(&plans[0].http, "GET", "/v1/kv/key?read=any", &["ck-route: direct"], "");
        (read.body == "value").then_some(())
    });
    nodes[0].terminate();
    nodes.iter_mut().for_each(Running::kill);
    let _alone = plans[0].start();
    let answer = eventually("the error of a node without a majority", || {
        let answer = get(&plans[0].http, "/v1/kv/key")?;
        answer.text.contains("no contact with").then_some(answer)
    });
    assert_eq!(answer.status, 503);
    assert!(answer.text.contains("this node is starting: waiting for a majority"), "{}", answer.text);
    assert!(answer.text.contains("node-2, node-3"), "{}", answer.text);
    let status = run(&["status", "--url", &plans[0].http]);
    assert!(!status.stdout.contains("has not formed"), "{status:?}");
    for command in [&["data-loss", "list"][..], &["node", "stop-check"]] {
        plans[0].ask(command).assert_refused(1, "this node is starting");
    }
    let exported = eventually("an export of the node's own replicas", || {
        let exported = plans[0].ask(&["kv", "export", "--read", "any"]);
        (exported.code == Some(0)).then_some(exported)
    });
    assert_eq!(exported.stdout, "{\"key\":\"key\",\"value_base64\":\"dmFsdWU=\"}\n");
    for export in [&["kv", "export"][..], &["graph", "export"], &["queue", "export", "jobs"]] {
        let exported = plans[0].ask(&[export, &["--read", "any"]].concat());
        assert!(exported.stderr.contains("may be outdated"), "{exported:?}");
    }
}
