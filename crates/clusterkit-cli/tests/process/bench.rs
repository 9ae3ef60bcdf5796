//! `clusterkit bench`: measurements with a temporary cluster or with a running one.

use std::io::Write as _;
use std::time::Duration;

use serde_json::Value;

use crate::harness::{Finished, Running, clusterkit, eventually, finish_within, run, with_sighup};
use crate::http::single;
use crate::secure::{Credential, SecureCluster};

/// Time limit for starting a cluster on a busy machine and running a short load.
const PATIENCE: Duration = Duration::from_secs(240);

fn bench(args: &[&str]) -> Finished {
    let args: Vec<&str> = ["bench", "kv", "--json"].iter().chain(args).copied().collect();
    finish_within(PATIENCE, clusterkit(&args))
}

/// Parses the rows, one JSON object per line, and checks the common fields.
fn rows(bench: &Finished) -> Vec<Value> {
    assert_eq!(bench.code, Some(0), "{bench:?}");
    assert_eq!(bench.stderr, "", "progress is only printed to terminals");
    let rows: Vec<Value> =
        bench.stdout.lines().map(|line| serde_json::from_str(line).expect("an object")).collect();
    for row in &rows {
        let number = |name: &str| row[name].as_u64().unwrap_or_else(|| panic!("{name} in {row}"));
        assert!(number("ops_per_s") > 0, "{row}");
        assert!(number("p50_us") <= number("p99_us"), "{row}");
        assert_eq!(number("errors"), 0, "{row}");
    }
    rows
}

fn ops(rows: &[Value]) -> Vec<(&str, u64, u64)> {
    let number = |row: &Value, name: &str| row[name].as_u64().unwrap_or_default();
    rows.iter()
        .map(|row| (row["op"].as_str().unwrap_or_default(), number(row, "clients"), number(row, "ops")))
        .collect()
}

#[test]
fn a_benchmark_without_url_starts_a_temporary_cluster() {
    let rows = rows(&bench(&["--nodes", "3", "--clients", "8", "--requests", "100", "--value-bytes", "64"]));
    assert_eq!(ops(&rows), [("write", 8, 100), ("read", 8, 100)]);
}

#[test]
fn a_benchmark_of_a_running_cluster_removes_only_its_own_keys() {
    let home = tempfile::tempdir().expect("a directory");
    let (node, _running) = single(&home);
    let others = node.ask(&["kv", "put", "key-1", "of somebody else", "--ns", "bench"]);
    assert_eq!(others.code, Some(0), "{others:?}");
    let load = ["--url", &node.http, "--clients", "2", "--keys", "40", "--batch", "4", "--requests", "10"];
    assert_eq!(ops(&rows(&bench(&load))), [("write", 2, 40), ("read", 2, 40)]);
    let mixed = ["--url", &node.http, "--read-share", "0", "--rate", "200", "--seconds", "1"];
    let rows = rows(&bench(&mixed));
    assert_eq!(rows.len(), 1, "there are no reads: {rows:?}");
    assert!(rows[0]["ops"].as_u64().is_some_and(|ops| ops <= 200), "the rate is limited: {rows:?}");
    let slow =
        self::rows(&bench(&["--url", &node.http, "--read-share", "0", "--rate", "2", "--seconds", "1"]));
    assert!(slow[0]["ops_per_s"].as_f64().is_some_and(|rate| rate <= 2.0), "{slow:?}");
    let left = node.ask(&["kv", "scan", "--ns", "bench", "-o", "json"]);
    let left = left.json()["items"].clone();
    assert_eq!((left.as_array().map(Vec::len), left[0]["key"].as_str()), (Some(1), Some("key-1")), "{left}");
}

#[test]
fn a_benchmark_removes_its_keys_when_its_terminal_is_closed() {
    let home = tempfile::tempdir().expect("a directory");
    let (node, _running) = single(&home);
    let load =
        ["bench", "kv", "--url", &node.http, "--read-share=0", "--clients=1", "--keys=50", "--seconds=600"];
    let mut bench = Running::start(with_sighup(false, &load), home.path(), "bench");
    let count =
        || node.ask(&["kv", "scan", "--ns", "bench", "-o", "json"]).json()["items"].as_array().map(Vec::len);
    // Until then, the benchmark has many writes in flight.
    eventually("all keys", || count().filter(|count| *count >= 50));
    assert_eq!(bench.hang_up().code(), Some(130), "{}", bench.stderr());
    assert!(count() <= Some(1), "only the write that was in flight can come after the removal");
}

#[test]
fn a_first_interrupt_does_not_abort_the_removal() {
    let home = tempfile::tempdir().expect("a directory");
    let (node, _running) = single(&home);
    let load = ["bench", "graph", "--json", "--url", &node.http, "--clients=2", "--seconds=1"];
    let mut bench = Running::start(clusterkit(&load), home.path(), "bench");
    bench.wait_for("ops_per_s");
    bench.terminate();
    assert_eq!(node.ask(&["graph", "stats", "--ns", "bench", "--json"]).json()["nodes"], 0);
}

#[test]
fn a_queue_benchmark_measures_and_removes_its_queues() {
    let home = tempfile::tempdir().expect("a directory");
    let (node, _running) = single(&home);
    let args =
        ["bench", "queue", "--json", "--url", &node.http, "--clients", "4", "--batch", "8", "--seconds", "1"];
    let rows = rows(&finish_within(PATIENCE, clusterkit(&args)));
    let ops: Vec<_> = rows.iter().map(|row| (row["op"].as_str(), row["batch"].as_u64())).collect();
    let each =
        |batch| [(Some("enqueue"), Some(batch)), (Some("lease"), Some(batch)), (Some("ack"), Some(batch))];
    assert_eq!(ops, [each(8), each(1)].concat());
    let left = node.ask(&["queue", "list", "--ns", "bench", "-o", "json"]);
    assert_eq!(left.json()["queues"], serde_json::json!([]), "no queue remains");
}

#[test]
fn a_benchmark_fails_when_it_loses_its_permission_to_write() {
    let cluster = SecureCluster::start(1);
    let ann = cluster.user("ann", "*:*:write");
    let load = ["bench", "kv", "--keys", "1", "--read-share", "0.5", "--rate", "50", "--seconds", "600"];
    std::thread::scope(|scope| {
        let bench = scope.spawn(|| cluster.command(0, &ann, &[&load[..], &["--clients", "8"]].concat()));
        eventually("the first key", || {
            cluster.admin(&["kv", "scan", "--ns", "bench", "-o", "json"]).json()["items"].get(0).map(drop)
        });
        cluster.admin(&["role", "set", "of-ann", "--allow", "*:*:read"]);
        let bench = bench.join().expect("no panic");
        assert!(bench.code == Some(1) && bench.stderr.contains("lacks the permission"), "{bench:?}");
    });
}

#[test]
fn all_benchmarks_run_in_one_command_that_reads_its_token_once() {
    let cluster = SecureCluster::start(1);
    let Credential::Token(founding) = cluster.founder() else { unreachable!("the founder has a token") };
    let (token, mut writer) = std::io::pipe().expect("a pipe");
    writer.write_all(founding.as_bytes()).expect("written");
    drop(writer);
    let mut command = clusterkit(&["bench", "all", "--json", "--clients", "2", "--seconds", "1"]);
    command.args(["--url", &cluster.plans[0].http, "--token-file", "/dev/stdin"]).stdin(token);
    let rows = rows(&finish_within(PATIENCE, command));
    let ops: Vec<_> = ops(&rows).into_iter().map(|(op, ..)| op).collect();
    let expect = "write read enqueue lease ack enqueue lease ack create_node create_edge read_node walk";
    assert_eq!(ops.join(" "), expect);
}

#[test]
fn invalid_benchmark_options_are_refused() {
    let check = |args: &[&str], part: &str| {
        let args: Vec<&str> = ["bench", "kv"].iter().chain(args).copied().collect();
        run(&args).assert_refused(2, part);
    };
    check(&["--nodes", "17"], "17 is not in 1..=16");
    check(&["--partitions", "8"], "--nodes");
    check(&["--nodes", "1", "--partitions", "0"], "0 is not in 1..=16384");
    check(&["--read-share", "1.5"], "a number from 0 to 1");
    check(&["--read-share", "NaN"], "a number from 0 to 1");
    check(&["--ack", "most"], "leader, quorum, all");
    check(&["--clients", "0"], "0 is not in 1..=4096");
    check(&["--ack", "leader", "--batch", "2"], "--batch");
    check(&["--url", "nowhere"], "10.0.0.1:8080");
}

#[test]
fn an_unreachable_cluster_is_an_error() {
    let bench = bench(&["--url", "127.0.0.1:1"]);
    bench.assert_refused(3, "cannot reach");
    assert_eq!(bench.stdout, "");
}

#[test]
fn a_benchmark_that_may_not_delete_its_queues_does_not_create_them() {
    let cluster = SecureCluster::start(1);
    let writer = cluster.user("writer", "queue:bench:write");
    let bench = cluster.command(0, &writer, &["bench", "queue", "--seconds", "1", "--clients", "1"]);
    bench.assert_refused(1, "lacks the permission");
    assert!(!cluster.admin(&["queue", "list", "--ns", "bench", "--json"]).stdout.contains("ready"));
}
