//! The blocking form of the Rust client.

use clusterkit_client::blocking::Client;
use clusterkit_client::{ElementId, GraphOperation, LeaseOptions, Options, Properties, WatchEvent};

use crate::harness::DEADLINE;
use crate::http::single;

#[test]
fn all_services_are_used_without_async_code() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let client = Client::connect([&plan.http], Options::default().deadline(DEADLINE)).unwrap();
    let (kv, queue, graph) =
        (client.kv().namespace("other").unwrap(), client.queue("jobs").unwrap(), client.graph());
    // Handles work without their client.
    drop(client);

    let mut changes = kv.watch("one").unwrap();
    let version = kv.put("one", "1").unwrap();
    assert!(matches!(changes.next(), Some(Ok(WatchEvent::Put { version: seen, .. })) if seen == version));
    assert_eq!(kv.incr("one", 2).unwrap(), 3);

    // More keys than one page has.
    assert!(kv.put_many((0..1_100).map(|number| (format!("many:{number}"), "x"))).iter().all(Result::is_ok));
    assert_eq!(kv.scan("many:").unwrap().map(Result::unwrap).count(), 1_100);

    let id = queue.enqueue("work").unwrap();
    let jobs = queue.lease(&LeaseOptions::default()).unwrap();
    assert_eq!(jobs[0].id, id);
    queue.ack(&jobs[0]).unwrap();
    assert_eq!(queue.stats().unwrap().inflight, 0);

    let id = ElementId::new("ann").unwrap();
    graph.execute(&[GraphOperation::CreateNode { id: id.clone(), properties: Properties::new() }]).unwrap();
    assert_eq!(graph.node("ann").unwrap().map(|node| node.id), Some(id));
}

#[test]
fn a_blocking_client_can_be_dropped_in_async_code() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let client = Client::connect([&plan.http], Options::default().deadline(DEADLINE)).unwrap();
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async { drop(client) });
}
