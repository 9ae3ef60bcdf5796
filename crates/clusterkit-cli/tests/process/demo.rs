//! `clusterkit demo`: no acknowledged write is lost during faults under load.

use std::fs::{self, File};
use std::time::Duration;

use serde_json::Value;

use crate::harness::{Finished, clusterkit, finish_within, run};

/// Time limit of a demonstration. It is longer than all time limits inside the demonstration.
const PATIENCE: Duration = Duration::from_secs(400);

/// Checks what must hold on any machine, regardless of its speed. Latencies are left to benchmarks.
fn check(scenario: &str) -> Value {
    check_of("kv", scenario)
}

fn check_of(service: &str, scenario: &str) -> Value {
    let args =
        ["demo", "--service", service, "--scenario", scenario, "--rate", "50", "--seconds", "1", "--json"];
    let demo = finish_within(PATIENCE, clusterkit(&args));
    assert_eq!(demo.code, Some(0), "{demo:?}");
    let report = demo.json();
    assert_eq!((report["scenario"].as_str(), report["trials"].as_u64()), (Some(scenario), Some(1)));
    assert_eq!((report["lost"].as_u64(), report["duplicated"].as_u64()), (Some(0), Some(0)), "{report}");
    assert!(report["acked"].as_u64().is_some_and(|acked| acked > 25), "{report}");
    report
}

#[test]
fn a_killed_leader_loses_no_acknowledged_write() {
    check("kill-leader");
}

#[test]
fn a_killed_leader_loses_no_job_and_repeats_no_finished_job() {
    let report = check_of("queue", "kill-leader");
    assert_eq!(report["enqueued"], report["acked"], "{report}");
    assert!(report["redelivered"].as_u64().is_some_and(|jobs| jobs > 0), "some workers died: {report}");
}

#[test]
fn rotating_certificates_and_tokens_causes_no_error() {
    assert_eq!(check("rotate-credentials")["errors"], 0);
}

#[test]
fn a_frozen_leader_loses_no_acknowledged_write() {
    check("freeze-leader");
}

#[test]
fn killing_all_nodes_loses_no_acknowledged_write() {
    check("kill-all");
}

#[test]
fn a_rolling_restart_loses_no_acknowledged_write_and_causes_no_errors() {
    let report = check("rolling-restart");
    assert_eq!(report["errors"].as_u64(), Some(0), "{report}");
}

/// Planned changes with clients that never retry. Each uses a single ready node, as behind a load balancer.
#[test]
fn planned_changes_cause_no_errors_for_simple_clients() {
    for scenario in ["rolling-restart", "drain", "replace"] {
        let args =
            ["demo", "--raw-clients", "--scenario", scenario, "--rate", "50", "--seconds", "1", "--json"];
        let demo = finish_within(PATIENCE, clusterkit(&args));
        let report = demo.json();
        assert_eq!(report["errors_by_kind"], serde_json::json!({}), "{report}");
        assert_eq!((demo.code, report["lost"].as_u64()), (Some(0), Some(0)), "{report}");
        assert!(report["acked"].as_u64().is_some_and(|acked| acked > 25), "{report}");
    }
}

fn run_shell(nodes: &str, lines: &str) -> Finished {
    let home = tempfile::tempdir().expect("a directory");
    let script = home.path().join("script");
    fs::write(&script, lines).expect("written");
    let mut command = clusterkit(&["demo", "--nodes", nodes, "--rate", "50", "--seconds", "1"]);
    command.stdin(File::open(script).expect("opened"));
    finish_within(PATIENCE, command)
}

#[test]
fn the_shell_fails_if_it_ends_with_writes_that_were_never_checked() {
    let demo = run_shell("1", "heal\nkill 1\n");
    demo.assert_refused(1, "some acknowledged writes were never checked");
}

#[test]
fn a_node_that_is_added_to_a_single_node_joins_its_cluster() {
    let demo = run_shell("1", "add\n");
    assert!(demo.code == Some(0) && demo.stdout.contains("node-2 leads partitions"), "{demo:?}");
}

#[test]
fn the_shell_checks_the_writes_after_each_fault_and_refuses_impossible_commands() {
    let demo =
        run_shell("3", "kill 2\nkill 2\nstart 2\nslow 3 20ms\npartition 1|2,3\nheal\nkill 9\nstatus\n");
    assert_eq!(demo.code, Some(0), "{demo:?}");
    for (part, count) in [
        ("writes:  ", 5),
        ("checked: ", 5),
        ("node-2 is not running; start 2 starts it", 1),
        ("there is no node \"9\"; use a number from 1 to 3", 1),
        ("NODE    STATUS", 1),
    ] {
        assert_eq!(demo.stdout.matches(part).count(), count, "{part:?} in\n{}", demo.stdout);
    }
    let checked =
        demo.stdout.split("checked: 0 of ").skip(1).map(|rest| rest.split(' ').next()?.parse::<u64>().ok());
    assert!(checked.flatten().sum::<u64>() > 25, "{}", demo.stdout);
}

#[test]
fn a_scenario_that_removes_a_node_needs_an_additional_node() {
    run(&["demo", "--scenario", "move-hot", "--nodes", "3"]).assert_refused(2, "use --nodes 4 or more");
    run(&["demo", "--scenario", "partition", "--nodes", "1"]).assert_refused(2, "use --nodes 2 or more");
}

#[test]
fn an_unknown_scenario_is_refused() {
    let demo = run(&["demo", "--scenario", "earthquake"]);
    assert_eq!(demo.code, Some(2), "{demo:?}");
    assert!(demo.stderr.contains("kill-leader"), "the error lists the scenarios: {demo:?}");
}
