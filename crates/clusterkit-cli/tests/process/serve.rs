//! A single node: start, settings, health and stop.

use std::io::{BufRead, BufReader};
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::Command;

use rustix::process::Signal;

use crate::harness::{
    NodePlan, Running, clusterkit, eventually, finish, free_addr, full_socket, plans, receive_datagram, run,
    signal,
};

fn get(addr: &str, path: &str) -> Option<(u16, String)> {
    let agent = ureq::Agent::config_builder().http_status_as_error(false).proxy(None).build().new_agent();
    let mut answer = agent.get(format!("http://{addr}{path}")).call().ok()?;
    Some((answer.status().as_u16(), answer.body_mut().read_to_string().ok()?))
}

#[test]
fn a_node_serves_and_stops_while_nobody_reads_its_log() {
    let home = tempfile::tempdir().expect("a directory");
    let plan = NodePlan::new(home.path(), "node-1", &["--partitions", "1", "--log-format", "text"]);
    let start = || {
        let (reader, writer) = full_socket();
        let node =
            Running::start_with(plan.command(), home.path(), "node-1", |command| _ = command.stdout(writer));
        plan.wait_until("healthy");
        assert_eq!(plan.ask(&["kv", "put", "key", "value"]).code, Some(0));
        (node, reader)
    };
    let (mut node, _unread) = start();
    assert_eq!(node.terminate().code(), Some(0));

    let (_node, reader) = start();
    let mut lines = BufReader::new(reader).lines().map(|line| line.expect("the log continues"));
    assert!(lines.any(|line| line.starts_with("ready in ")), "a late reader gets the lines");
}

#[test]
fn a_failed_node_ends_while_nobody_reads_its_error() {
    let home = tempfile::tempdir().expect("a directory");
    let plan = NodePlan::new(home.path(), "node-1", &["--seeds", &free_addr(), "--join-timeout", "1s"]);
    let (_unread, writer) = full_socket();
    let mut node =
        Running::start_with(plan.command(), home.path(), "node-1", |command| _ = command.stderr(writer));
    assert_eq!(node.wait().code(), Some(1));
}

#[test]
fn a_single_node_serves_health_and_stops_cleanly() {
    let home = tempfile::tempdir().expect("a directory");
    let plan = NodePlan::new(
        home.path(),
        "node-1",
        &["--bootstrap", "--replication-factor", "1", "--log-format", "text"],
    );
    let mut node = plan.start();
    let live = eventually("/livez", || get(&plan.http, "/livez"));
    assert_eq!(live.0, 200);
    let status = plan.wait_until("healthy");
    assert_eq!(status["health"]["state"], "healthy");
    let shown = plan.ask(&["status"]);
    assert_eq!(shown.code, Some(0));
    assert!(shown.stdout.starts_with("healthy: 1 node, 64 partitions, all led and in sync\n"), "{shown:?}");
    let text = node.wait_for("ready in ");
    let cluster = status["cluster"]["id"].as_str().expect("an id");
    assert!(text.contains("settings  defaults < options\n"), "{text}");
    assert!(
        text.contains(&format!(" ms: cluster {cluster} (\"clusterkit-cluster\"), 1 node alive")),
        "{text}"
    );
    assert_eq!(node.terminate().code(), Some(0));
    assert_eq!(node.stderr(), "");
    plan.ask(&["status"]).assert_refused(3, "connection refused; check that a node is running there");
}

#[test]
fn a_lone_node_with_default_settings_is_healthy() {
    let home = tempfile::tempdir().expect("a directory");
    let plan = NodePlan::new(home.path(), "node-1", &["--bootstrap"]);
    let _node = plan.start();
    plan.wait_until("healthy");
    let status = plan.ask(&["status"]);
    assert!(status.stdout.starts_with("healthy: 1 node, 64 partitions, all led and in sync"), "{status:?}");
}

#[test]
fn health_is_served_while_the_cluster_forms() {
    let home = tempfile::tempdir().expect("a directory");
    let plan = plans(&home, 3, &[]).remove(0);
    let mut node = plan.start();
    assert_eq!(eventually("/livez", || get(&plan.http, "/livez")).0, 200);
    assert_eq!(eventually("/readyz", || get(&plan.http, "/readyz")).0, 503);
    let status = plan.ask(&["status"]);
    assert_eq!(status.code, Some(2), "{status:?}");
    assert!(status.stdout.starts_with("unavailable: the cluster has not formed yet"), "{status:?}");
    assert_eq!(node.terminate().code(), Some(0));
}

#[test]
fn requests_before_the_cluster_has_formed_do_not_blame_a_partition() {
    let home = tempfile::tempdir().expect("a directory");
    let plan = plans(&home, 3, &[]).remove(0);
    let _node = plan.start();
    eventually("/livez", || get(&plan.http, "/livez"));
    for line in ["kv put a 1", "kv get a", "kv del --prefix a", "queue enqueue q x", "graph stats"] {
        let refused = plan.ask(&Vec::from_iter(line.split(' ')));
        refused.assert_refused(1, "the cluster has not formed yet");
        assert!(!refused.stderr.contains("partition") && !refused.stderr.contains("deleted"), "{refused:?}");
    }
}

#[test]
fn port_0_selects_a_free_port_which_is_printed() {
    let home = tempfile::tempdir().expect("a directory");
    let mut plan = NodePlan::new(home.path(), "node-1", &["--bootstrap", "--log-format", "text"]);
    (plan.http, plan.node) = ("127.0.0.1:0".to_owned(), "127.0.0.1:0".to_owned());
    let mut node = plan.start();
    let text = node.wait_for("ready in ");
    let row = |name: &str| {
        text.lines().find_map(|line| line.trim().strip_prefix(name)).expect(name).trim().to_owned()
    };
    plan.http = row("clients");
    assert_ne!(row("nodes"), "127.0.0.1:0");
    assert_eq!(plan.ask(&["node", "show", "node-1", "-o", "json"]).json()["public_addr"], plan.http);
}

#[test]
fn settings_come_from_a_file_and_from_older_variables() {
    let home = tempfile::tempdir().expect("a directory");
    let plan = NodePlan::new(home.path(), "node-1", &[]);
    let file = home.path().join("node.yaml");
    let grpc = free_addr();
    let text = format!(
        "server: {{http_addr: {:?}, grpc_addr: {grpc:?}}}\ncluster: {{bootstrap: true, replication: 1}}\nzone: a\n",
        plan.http
    );
    std::fs::write(&file, text).expect("written");
    let mut command = crate::harness::clusterkit(&["serve", "--log-format", "json"]);
    command.env("CK_CONFIG", &file).env("NODE_ID", "node-1").env("NODE_NAME", "Server-1");
    command.env("RAFT_ADDR", &plan.node).env("DATA_DIR", &plan.dir).env("CK_ZONE", "b");
    let mut node = crate::harness::Running::start(command, home.path(), "node-1");
    plan.wait_until("healthy");
    let shown = plan.ask(&["node", "show", "node-1", "-o", "json"]).json();
    assert_eq!((&shown["zone"], &shown["node_addr"]), (&"b".into(), &plan.node.clone().into()));
    assert_eq!(shown["metadata"]["name"], "Server-1");
    assert_eq!(
        get(&grpc, "/livez").map(|(code, _)| code),
        Some(200),
        "the second port has the same services"
    );
    let text = node.wait_for("ready in ");
    assert!(text.lines().all(|line| serde_json::from_str::<serde_json::Value>(line).is_ok()), "{text}");
}

#[test]
fn an_unreachable_node_is_reported_with_its_url() {
    let addr = free_addr();
    let expect = format!(
        "cannot reach {addr}: connection refused; check that a node is running there, or set --url or CK_URL to another node"
    );
    run(&["status", "--url", &addr]).assert_refused(3, &expect);
    run(&["node", "list", "--url", &addr]).assert_refused(3, &expect);
    run(&["status", "--url", "ftp://127.0.0.1:1"]).assert_refused(2, "invalid node URL");
}

/// Starts a node as the unit of systemd does. Returns it with the socket for its messages.
fn start_under_systemd(home: &Path, plan: &NodePlan) -> (Running, UnixDatagram) {
    let path = home.join("notify");
    let systemd = UnixDatagram::bind(&path).expect("a socket");
    let mut command = Command::new("/bin/sh");
    command
        .args(["-c", r#"WATCHDOG_PID=$$ exec "$@""#, "sh", env!("CARGO_BIN_EXE_clusterkit")])
        .args(plan.args());
    command.args(["--config", concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/systemd/clusterkit.yaml")]);
    command.env_clear().env("NOTIFY_SOCKET", &path).env("WATCHDOG_USEC", "3000000");
    (Running::start(command, home, &plan.id), systemd)
}

/// Waits until these messages have arrived, in any order.
pub(crate) fn receive(systemd: &UnixDatagram, messages: &[&str]) {
    let mut missing = messages.to_vec();
    eventually(&messages.join(", "), || {
        let message = receive_datagram(systemd);
        missing.retain(|wanted| wanted.as_bytes() != message.trim_ascii());
        missing.is_empty().then_some(())
    });
}

#[test]
fn systemd_learns_of_the_start_the_health_signs_of_life_and_the_stop() {
    let home = tempfile::tempdir().expect("a directory");
    let plan = NodePlan::new(home.path(), "node-1", &["--replication-factor=1", "--partitions=8"]);
    let (mut node, systemd) = start_under_systemd(home.path(), &plan);
    receive(&systemd, &["READY=1", "STATUS=healthy: 1 node, 8 partitions, all led and in sync"]);
    eventually("a ready node", || (plan.ask(&["ready"]).code == Some(0)).then_some(()));
    receive(&systemd, &["WATCHDOG=1"]);
    signal(node.pid(), Signal::TERM);
    receive(&systemd, &["STOPPING=1"]);
    assert!(node.wait().success());
}

#[test]
fn a_boot_does_not_wait_for_other_nodes() {
    let home = tempfile::tempdir().expect("a directory");
    let (_node, systemd) = start_under_systemd(home.path(), &plans(&home, 3, &[])[0]);
    receive(&systemd, &["READY=1"]);
}

#[test]
fn waiting_for_health_continues_while_the_node_cannot_check_the_token() {
    let home = tempfile::tempdir().expect("a directory");
    let plan = plans(&home, 3, &[]).remove(0);
    let _node = plan.start();
    eventually("/livez", || get(&plan.http, "/livez"));
    let url = format!("http://{}", plan.http);
    let mut command = clusterkit(&["status", "--wait", "healthy", "--timeout", "1s", "--url", &url]);
    command.env("CK_TOKEN", "not-known-yet");
    finish(command)
        .assert_refused(2, "the cluster is not healthy after 1s: this node doesn't know the token");
    assert_eq!(plan.ask(&["ready"]).code, Some(1));
}

#[test]
fn a_listen_address_that_resolves_to_loopback_is_reported() {
    let home = tempfile::tempdir().expect("a directory");
    let mut plan = NodePlan::new(home.path(), "node-1", &["--bootstrap"]);
    // Only the resolver knows this short form, like the name of a machine.
    plan.node = "127.1:0".to_owned();
    plan.start().wait_for("the listen address resolves to loopback");
}

#[test]
fn the_options_of_a_node_take_effect() {
    let home = tempfile::tempdir().expect("a directory");
    let options = [
        "--bootstrap",
        "--partitions=1",
        "--replication-factor=1",
        "--weight=7",
        "--key-hash=fnv1a32",
        "--advertise-http=kv.example.com:81",
        "--disk-reserve=20MiB",
    ];
    let plan = NodePlan::new(home.path(), "node-1", &options);
    let _node = plan.start();
    plan.wait_until("healthy");
    let shown = plan.ask(&["node", "show", "node-1", "-o", "json"]).json();
    assert_eq!((&shown["weight"], &shown["public_addr"]), (&7.into(), &"kv.example.com:81".into()));
    let body = |path| crate::http::ask(&plan.http, "GET", path, &[], "").body;
    assert!(body("/v1/topology").contains("fnv1a32"));
    crate::http::serves(&plan);
    assert!(body("/metrics").contains(&format!("\nclusterkit_data_disk_reserve_bytes {}\n", 20 << 20)));
}
