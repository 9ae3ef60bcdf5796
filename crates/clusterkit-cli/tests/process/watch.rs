//! Watches continue after the node that serves them has died.

use axum::http::Request;
use axum::http::request::Builder;
use bytes::Bytes;
use clusterkit_client::{Admin, Client, EventStream, Options, StreamEvent, WatchEvent};
use rustix::process::Signal;
use serde_json::Value;

use crate::harness::{DEADLINE, NodePlan, Running, clusterkit, eventually, plans, signal};
use crate::http::serves;

/// Number of partitions of a cluster in which the position of a watch is too long for a header.
const MANY: &str = "520";

/// Writes a key, as soon as the cluster accepts writes.
fn put(plan: &NodePlan, key: &str) {
    eventually("a write", || (plan.ask(&["kv", "put", key, "x"]).code == Some(0)).then_some(()));
}

/// Returns how often a watch has reported a change of a key.
fn count(watch: &Running, key: &str) -> usize {
    let printed = watch.stdout();
    let changes = printed.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    changes.filter(|change| change["key"] == key).count()
}

#[test]
fn a_watch_continues_at_another_node_and_can_be_resumed() {
    let home = tempfile::tempdir().expect("a directory");
    let plans = plans(&home, 3, &["--partitions", "8"]);
    let mut nodes: Vec<_> = plans.iter().map(NodePlan::start).collect();
    for plan in &plans {
        plan.wait_until("healthy");
        serves(plan);
    }
    let command = clusterkit(&["kv", "watch", "--prefix", "", "--json", "--url", &plans[0].http]);
    let mut watch = Running::start(command, home.path(), "first");
    // Nothing shows when the watch has begun, so the key is written until the watch reports a change.
    eventually("the first change", || {
        put(&plans[1], "begin");
        (count(&watch, "begin") > 0).then_some(())
    });
    // This key is in the same partition, so its change comes after all changes of `begin`.
    put(&plans[1], "{begin}end");
    watch.wait_for("{begin}end");
    nodes[0].kill();
    put(&plans[1], "moved");
    watch.wait_for("\"key\":\"moved\"");
    assert!(watch.stderr().starts_with("the watch continues at http://"), "{}", watch.stderr());

    signal(watch.pid(), Signal::INT);
    assert_eq!(watch.wait().code(), Some(130));
    put(&plans[1], "missed");
    let error = watch.stderr();
    let command = error.split('`').nth(1).unwrap_or_else(|| panic!("no command in {error:?}"));
    let words: Vec<_> = command.split(' ').skip(1).collect();
    let mut again = Running::start(clusterkit(&words), home.path(), "again");
    again.wait_for("\"key\":\"missed\"");
    assert_eq!((count(&again, "begin"), count(&again, "moved"), count(&again, "missed")), (0, 0, 1));
}

/// Returns the next event of a stream.
async fn next(stream: &mut EventStream) -> StreamEvent {
    let event = tokio::time::timeout(DEADLINE, stream.next()).await.expect("an event in time");
    event.expect("the stream continues")
}

#[tokio::test]
async fn events_stay_small_in_a_cluster_with_many_partitions() {
    let home = tempfile::tempdir().expect("a directory");
    let options = ["--bootstrap", "--replication-factor", "1", "--partitions", MANY];
    let plan = NodePlan::new(home.path(), "node-1", &options);
    let _node = plan.start();
    plan.wait_until("healthy");
    serves(&plan);
    let admin = Admin::new(&plan.http).expect("an address");
    let open = async |request: Builder| {
        let request = request.body(Bytes::new()).expect("a request");
        admin.stream(request).await.expect("a stream")
    };
    let mut watch = open(Request::post("/v1/kv/watch?prefix=")).await;
    let begin = next(&mut watch).await.id.expect("a complete position");
    assert_eq!(begin.split(',').count().to_string(), MANY);
    put(&plan, "a");
    let mut change = next(&mut watch).await;
    // On a slow machine, a report of the position can come first.
    while change.data.is_none() {
        change = next(&mut watch).await;
    }
    assert_eq!(change.id, None);
    assert!(change.data.is_some_and(|data| data.contains("\"position\":\"")));

    // The position doesn't fit into the header that a browser sends when it reconnects.
    let mut watch = open(Request::get("/v1/kv/watch?prefix=").header("last-event-id", "lost")).await;
    assert_eq!(next(&mut watch).await.id.as_deref(), Some("lost"));
    assert!(next(&mut watch).await.data.is_some_and(|data| data.contains("\"kind\":\"lost\"")));

    // A client that resumed from an earlier complete position would miss the remaining events `lost`.
    // The newline is ignored, because a position often comes from a file.
    let request = Request::post("/v1/kv/watch?prefix=").body(Bytes::from("0:1,lost\n")).expect("a request");
    let (mut watch, mut lost_count) = (admin.stream(request).await.expect("a stream"), 0);
    loop {
        let event = next(&mut watch).await;
        lost_count += usize::from(event.data.is_some());
        if event.id.is_some_and(|id| id != "lost") {
            break;
        }
    }
    assert_eq!(lost_count.to_string(), MANY);
}

#[tokio::test]
async fn the_rust_client_reports_each_change_once_although_the_node_of_its_watch_dies() {
    let home = tempfile::tempdir().expect("a directory");
    let plans = plans(&home, 3, &["--partitions", MANY]);
    let mut nodes: Vec<_> = plans.iter().map(NodePlan::start).collect();
    for plan in &plans {
        plan.wait_until("healthy");
        serves(plan);
    }
    let seeds: Vec<_> = plans.iter().map(|plan| plan.http.clone()).collect();
    let client = Client::connect(seeds, Options::default().deadline(DEADLINE)).await.expect("a cluster");
    let kv = client.kv();
    let mut watch = kv.watch("n:").await.expect("a watch");
    kv.put("other", "x").await.expect("a write");
    let mut expect = Vec::new();
    for number in 0..30 {
        if number == 10 {
            nodes[0].kill();
        }
        if number == 20 {
            nodes[0] = plans[0].start();
            serves(&plans[0]);
            nodes[1].kill();
        }
        let key = format!("n:{number}");
        expect.push((key.clone(), kv.put(&key, "x").await.expect("a write")));
    }
    let mut found = Vec::new();
    while found.len() < expect.len() {
        match tokio::time::timeout(DEADLINE, watch.next()).await.expect("a change in time").expect("a watch")
        {
            WatchEvent::Put { key, version, .. } => {
                found.push((String::from_utf8_lossy(&key).into_owned(), version));
            }
            other => panic!("{other:?}"),
        }
    }
    found.sort();
    expect.sort();
    assert_eq!(found, expect);
}
