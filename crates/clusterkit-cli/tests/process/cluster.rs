//! Clusters of several `serve` processes, and the commands that operate them.

use std::os::unix::fs::{chown, symlink};

use rustix::process::Signal;
use serde_json::Value;

use crate::harness::{NO_FAILOVER, NodePlan, Running, eventually, formed, plans, run, signal};
use crate::http::{ask, single};

fn store(plan: &NodePlan, node: &str) -> Value {
    plan.ask(&["node", "show", node, "-o", "json"]).json()["store"].clone()
}

#[test]
fn a_killed_node_degrades_the_cluster_and_rejoins_with_its_identity() {
    let home = tempfile::tempdir().expect("a directory");
    let plans = plans(&home, 3, &[]);
    let mut nodes = formed(&plans);
    let cluster = plans[0].wait_until("healthy")["cluster"]["id"].clone();
    let before = store(&plans[0], "node-3");

    nodes[2].kill();
    // The status is unavailable while partitions or the control plane have no leader.
    eventually("node-3 dead and all partitions led", || {
        let status = plans[0].ask(&["status", "-o", "json"]);
        let seen = status.json();
        let dead =
            seen["nodes"].as_array()?.iter().any(|node| node["id"] == "node-3" && node["status"] == "dead");
        (dead && seen["partitions"]["leaderless"] == 0 && status.code == Some(1)).then_some(())
    });
    assert_eq!(plans[0].ask(&["status", "--wait", "available"]).code, Some(0));
    // A short pause of either remaining node makes the cluster unavailable.
    eventually("the reasons in the first line", || {
        let status = plans[0].ask(&["status"]).stdout;
        let reasons = status.lines().next()?.strip_prefix("degraded: ")?;
        let parts = ["node-3 is dead", "64 partitions have fewer than 3 in-sync replicas"];
        parts.iter().all(|part| reasons.contains(part)).then_some(())
    });

    nodes[2] = plans[2].start();
    let status = eventually("healthy again", || {
        let status = plans[0].wait_until("healthy");
        (status["nodes"][2]["status"] == "alive").then_some(status)
    });
    assert_eq!(status["cluster"]["id"], cluster);
    assert_eq!(store(&plans[0], "node-3"), before);
}

#[test]
fn the_last_of_three_nodes_reports_why_there_is_no_leader() {
    let home = tempfile::tempdir().expect("a directory");
    let plans = plans(&home, 3, &[]);
    let mut nodes = formed(&plans);
    let led = |node: &str| {
        plans[0]
            .ask(&["partition", "list", "-o", "json"])
            .json()
            .as_array()
            .map(|all| all.iter().filter(|one| one["leader"] == node).count())
    };
    eventually("node-2 leads", || led("node-2").filter(|count| *count > 0));
    nodes[1..].iter_mut().for_each(Running::kill);
    eventually("no controller", || {
        plans[0].ask(&["status", "-o", "json"]).json()["health"]["reasons"]
            .to_string()
            .contains("no_controller")
            .then_some(())
    });
    let table = plans[0].ask(&["status"]).stdout;
    // Between the two kills, node-1 and node-3 may have declared node-2 dead. A pause can make node-3 suspect.
    assert!(table.contains("node-2  was "), "{table}");
    assert!(table.contains("node-3  was alive") || table.contains("node-3  was suspect"), "{table}");
    assert!(table.contains(" (last known)\n"), "{table}");
    for command in [&["partition", "explain", "1"][..], &["data-loss", "list"], &["node", "show", "node-3"]] {
        let warning = plans[0].ask(command).stderr;
        assert!(
            warning.starts_with("warning: this may be outdated; unavailable: "),
            "{command:?}: {warning}"
        );
    }
    // With this many keys, some are in partitions that the killed nodes have led.
    let put = |number: u32| {
        let target = format!("/v1/kv/k{number}?timeout=1s");
        // A partition that node-1 leads accepts writes until it notices that it can't commit them.
        let reply = eventually("a known outcome", || {
            Some(ask(&plans[0].http, "PUT", &target, &[], "v")).filter(|reply| reply.status() != 504)
        });
        assert_eq!(reply.status(), 503, "{}", reply.body);
        reply.body
    };
    let reason = "a controller, which needs most of the nodes node-1, node-2, node-3; ";
    assert!((0..30).any(|number| put(number).contains(reason)));
}

#[test]
fn commands_show_the_cluster_and_drain_and_remove_a_node() {
    let home = tempfile::tempdir().expect("a directory");
    let plans = plans(&home, 4, &["--partitions", "8", "--metadata", "rack=r1", NO_FAILOVER]);
    let mut nodes = formed(&plans);
    let ask = |args: &[&str]| {
        let finished = plans[1].ask(args);
        assert_eq!((finished.code, finished.stderr.as_str()), (Some(0), ""), "{args:?}: {finished:?}");
        finished.stdout
    };

    let list = ask(&["node", "list"]);
    assert_eq!(list.lines().count(), 5, "{list}");
    assert!(list.starts_with("NODE    STATUS  CONTROL"), "{list}");
    assert!(ask(&["node", "show", "node-2"]).contains("metadata     rack=r1\n"));
    assert_eq!(ask(&["partition", "list"]).lines().count(), 9);
    // Replicas may still be moving and leaders may change, although the cluster is healthy.
    let comes_to_say = |args: &[&str], part: &str| {
        eventually(part, || {
            let said = plans[1].ask(args);
            (said.code == Some(0) && said.stdout.contains(part)).then_some(())
        });
    };
    for partition in 0..8 {
        comes_to_say(
            &["partition", "explain", &format!("partition-{partition}")],
            "The partition is healthy.",
        );
    }
    assert!(ask(&["partition", "who", "user:1"]).starts_with("user:1 is in partition-"));
    comes_to_say(&["node", "stop-check", "node-3"], "yes: node-3 can be stopped now");
    assert!(ask(&["node", "drain", "node-3", "--dry-run"]).starts_with("node-3 would hand over "));
    plans[1]
        .ask(&["node", "show", "node-33"])
        .assert_refused(1, "there is no node \"node-33\"; did you mean `node-3`?");
    plans[1].ask(&["partition", "explain", "99"]).assert_refused(1, "");
    plans[1].ask(&["node", "remove", "node-3", "--force"]).assert_refused(2, "--yes");
    plans[1].ask(&["node", "remove", "node-3"]).assert_refused(1, "drain it first");

    let drained = ask(&["node", "drain", "node-3"]);
    assert!(drained.ends_with("node-3 has left the cluster; its process ends by itself\n"), "{drained}");
    assert_eq!(nodes[2].wait().code(), Some(0), "{}", nodes[2].stderr());
    assert!(nodes[2].stdout().contains("\"left the cluster\""), "{}", nodes[2].stdout());
    assert_eq!(nodes[2].stderr(), "");
    let left = plans[1].ask(&["node", "show", "node-3", "-o", "json"]).json();
    assert_eq!(left["status"], "left");
    assert!(ask(&["events"]).contains("node_left           node-3\n"));
    assert_eq!(ask(&["node", "remove", "node-3"]), "node-3 is removed\n");
    plans[1].ask(&["node", "remove", "node-3"]).assert_refused(1, "may have been removed already");
    plans[1].ask(&["node", "show", "node-3"]).assert_refused(1, "there is no node \"node-3\"");
    plans[1].ask(&["node", "drain", "node-3"]).assert_refused(1, "there is no node \"node-3\"");
    let absent = ask(&["node", "drain", "node-3", "--ignore-not-found"]);
    assert_eq!(absent, "node-3 is not a member of the cluster\n");
}

#[test]
fn a_node_that_is_drained_through_its_own_address_leaves_and_ends() {
    let home = tempfile::tempdir().expect("a directory");
    let plans = plans(&home, 4, &["--partitions", "8", "--log-format", "text"]);
    let mut nodes = formed(&plans);
    let drained = plans[0].ask(&["node", "drain", "node-1"]);
    assert_eq!((drained.code, drained.stderr.as_str()), (Some(0), ""), "{drained:?}");
    assert!(
        drained.stdout.ends_with("node-1 has left the cluster; its process ends by itself\n"),
        "{drained:?}"
    );
    assert_eq!(nodes[0].wait().code(), Some(0), "{}", nodes[0].stderr());
    assert!(nodes[0].stdout().ends_with("\nthis node has left the cluster\n"), "{}", nodes[0].stdout());
    assert_eq!(nodes[0].stderr(), "");
    eventually("node-2 knows that node-1 has left", || {
        (plans[1].ask(&["node", "show", "node-1", "-o", "json"]).json()["status"] == "left").then_some(())
    });
}

#[test]
fn events_are_followed_although_their_node_is_replaced() {
    let home = tempfile::tempdir().expect("a directory");
    let plan = NodePlan::new(home.path(), "node-1", &["--bootstrap", "--replication-factor", "1"]);
    let mut node = plan.start();
    plan.wait_until("healthy");
    let command = crate::harness::clusterkit(&["events", "--follow", "-o", "json", "--url", &plan.http]);
    let mut events = Running::start(command, home.path(), "events");
    let joining = NodePlan::new(home.path(), "node-2", &["--seeds", &plan.http]);
    let _second = joining.start();
    let text = events.wait_for("\"kind\":\"node_joined\",\"node\":\"node-2\"}\n");
    assert!(text.lines().all(|line| serde_json::from_str::<Value>(line).is_ok()), "{text}");
    let listings = || {
        let metrics = ask(&plan.http, "GET", "/metrics", &[], "").body;
        let counts = metrics.lines().filter(|line| {
            line.starts_with("clusterkit_http_request_duration_seconds_count")
                && line.contains("\"/v1/topology\"")
        });
        counts.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum::<u64>()
    };
    let before = listings();
    eventually("the command knows the new node", || (listings() > before + 1).then_some(()));
    assert_eq!(plan.ask(&["node", "drain", "node-1"]).code, Some(0));
    node.wait();
    let third = NodePlan::new(home.path(), "node-3", &["--seeds", &joining.http]);
    let _third = third.start();
    let text = events.wait_for("\"kind\":\"node_joined\",\"node\":\"node-3\"}\n");
    assert_eq!(text.matches("\"node_joined\",\"node\":\"node-2\"").count(), 1, "{text}");
    assert!(events.stderr().starts_with("the events continue at http://"), "{}", events.stderr());
}

#[test]
fn events_are_not_continued_in_another_cluster() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, mut node) = single(&home);
    let command = crate::harness::clusterkit(&["events", "--follow", "--url", &plan.http]);
    let mut events = Running::start(command, home.path(), "events");
    events.wait_for("cluster_formed");
    signal(events.pid(), Signal::STOP);
    node.kill();
    std::fs::remove_dir_all(&plan.dir).expect("removed");
    let _node = plan.start();
    plan.wait_until("healthy");
    signal(events.pid(), Signal::CONT);
    assert_eq!(events.wait().code(), Some(1));
    assert!(events.stderr().contains("now belongs to another cluster"), "{}", events.stderr());
}

#[test]
fn an_accepted_loss_without_a_live_replica_names_the_node_to_start() {
    let home = tempfile::tempdir().expect("a directory");
    let plans = plans(&home, 3, &["--partitions", "3", "--replication-factor", "1"]);
    let mut nodes = formed(&plans);
    nodes[2].kill();
    let accept = || plans[0].ask(&["data-loss", "accept", "--yes"]).stdout;
    // The second command finds a loss that is already accepted.
    for _ in 0..2 {
        eventually("the advice", || accept().contains("start node-3 before ").then_some(()));
    }
    std::fs::remove_dir_all(&plans[2].dir).expect("removed");
    nodes[2] = plans[2].start();
    assert_eq!(plans[0].wait_until("available")["partitions"]["leaderless"], 0);
    let metrics = || ask(&plans[0].http, "GET", "/metrics", &[], "").body;
    assert!(metrics().contains("\nclusterkit_partitions_with_data_loss 1\n"), "{}", metrics());
}

#[test]
fn a_member_warns_that_its_min_in_sync_is_ignored() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, mut node) = single(&home);
    node.kill();
    let mut command = plan.command();
    command.args(["--min-in-sync", "1"]);
    crate::harness::Running::start(command, home.path(), "again").wait_for("PUT /v1/cluster/min_in_sync");
}

#[test]
fn recover_warns_if_the_partitions_are_missing() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, mut node) = single(&home);
    node.kill();
    let recover = || run(&["recover", "--json", "--data-dir", plan.dir.to_str().expect("text")]).json();
    assert_eq!(recover()["warning"], serde_json::Value::Null);
    std::fs::remove_dir_all(plan.dir.join("partitions")).expect("removed");
    let report = recover();
    assert!(report["warning"].as_str().is_some_and(|text| text.contains("partitions/log")), "{report}");
}

#[test]
fn recover_warns_if_a_log_was_set_aside() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, mut node) = single(&home);
    node.kill();
    std::fs::create_dir(plan.dir.join("partitions/log.damaged-2")).expect("created");
    let report = run(&["recover", "--json", "--data-dir", plan.dir.to_str().expect("text")]).json();
    assert!(report["warning"].as_str().is_some_and(|text| text.contains("log.damaged-2")), "{report}");
}

#[test]
fn recover_makes_a_new_cluster_with_the_old_data() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, mut node) = single(&home);
    assert_eq!(plan.ask(&["kv", "put", "k", "kept"]).code, Some(0));
    node.kill();
    let report = run(&["recover", "--yes", "--json", "--data-dir", plan.dir.to_str().expect("text")]).json();
    let _node = plan.start();
    assert_eq!(plan.wait_until("healthy")["cluster"]["id"], report["new_cluster"]);
    crate::http::serves(&plan);
    assert_eq!(ask(&plan.http, "GET", "/v1/kv/k", &[], "").body, "kept");
}

#[test]
fn recover_refuses_the_data_of_another_user() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, mut node) = single(&home);
    node.kill();
    let recover = || run(&["recover", "--yes", "--data-dir", plan.dir.to_str().expect("text")]);
    let report = recover();
    assert!(report.code == Some(0) && report.stdout.contains("topology"), "{report:?}");
    // Only root can give a file away, but for other users the root directory has another owner.
    let identity = plan.dir.join("identity");
    if chown(&identity, Some(4_711), None).is_err() {
        std::fs::remove_file(&identity).and_then(|()| symlink("/", &identity)).expect("a link");
    }
    recover().assert_refused(1, "sudo -u");
}

/// A starting node knows no members, so it would retire the old CA without waiting for them.
#[test]
fn a_starting_node_proposes_no_change_of_the_ca() {
    let home = tempfile::tempdir().expect("a directory");
    let plans = plans(&home, 3, &[]);
    let mut nodes = formed(&plans);
    let has_ca = || (plans[0].ask(&["ca", "show"]).code == Some(0)).then_some(());
    eventually("the CA is created", has_ca);
    nodes.iter_mut().for_each(Running::kill);
    let mut starting = plans[0].start();
    eventually("the CA is loaded", has_ca);
    plans[0].ask(&["ca", "rotate"]).assert_refused(1, "no controller");
    starting.terminate();
    assert!(!starting.stdout().contains("proposing"), "{}", starting.stdout());
}

#[test]
fn only_a_node_without_a_majority_marks_its_responses_as_stale() {
    let home = tempfile::tempdir().expect("a directory");
    let plans = plans(&home, 2, &["--partitions=1", "--replication-factor=2"]);
    let mut nodes = formed(&plans);
    let is_stale = || {
        let reply = crate::http::try_ask(&plans[0].http, "GET", "/v1/kv/k?read=any", &[], "");
        reply.is_ok_and(|reply| reply.header("ck-stale") == Some("true"))
    };
    assert!(!is_stale());
    nodes.iter_mut().for_each(Running::kill);
    let _alone = plans[0].start();
    eventually("a stale response", || is_stale().then_some(()));
}
