//! The blocking form of the Rust client.

use std::assert_matches;
use std::time::Duration;

use clusterkit_client::blocking::Client;
use clusterkit_client::{
    Ack, ElementId, Error, GraphOperation, LeaseOptions, NewJob, Options, Properties, PutOptions, Read, Ttl,
    WatchEvent,
};

use crate::harness::{DEADLINE, eventually};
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
    assert_matches!(changes.next(), Some(Ok(WatchEvent::Put { version: seen, .. })) if seen == version);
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
fn conditions_and_options_of_writes_reach_the_node() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let client = Client::connect([&plan.http], Options::default()).unwrap();
    let kv = client.kv().deadline(DEADLINE).read(Read::Linearizable).ack(Ack::All);
    let async_kv = client.as_async().kv().deadline(DEADLINE);
    let value = |key| kv.get(key).unwrap().map(|entry| entry.value);

    let first = kv.put("a", "1").unwrap();
    let second = kv.compare_and_set("a", first, "2").unwrap();
    assert_matches!(kv.compare_and_set("a", first, "3"), Err(Error::VersionMismatch { .. }));
    assert_matches!(kv.compare_and_set("missing", first, "3"), Err(Error::VersionMismatch { .. }));
    let delete = |version| client.block_on(async_kv.delete_version("a", version));
    assert_matches!(delete(first), Err(Error::VersionMismatch { .. }));
    assert_eq!(value("a").unwrap(), "2");
    delete(second).unwrap();
    assert_matches!(delete(second), Err(Error::VersionMismatch { .. }));
    assert!(!kv.delete("a").unwrap());

    let hour = Duration::from_secs(3_600);
    kv.put_with("b", "1", &PutOptions::default().ttl(hour)).unwrap();
    kv.put_with("b", "2", &PutOptions::default().keep_ttl().ack(Ack::InSync)).unwrap();
    assert_matches!(kv.ttl("b").unwrap(), Ttl::Expires(left) if left <= hour);
    assert_eq!(client.block_on(async_kv.decr("b", 5)).unwrap(), -3);

    client.block_on(async_kv.put_unconfirmed("c", "3", Some(hour))).unwrap();
    assert_eq!(eventually("the unconfirmed write", || value("c")), "3");
    assert_matches!(kv.ttl("c").unwrap(), Ttl::Expires(_));

    let found: Vec<_> = kv.get_many(["c", "a"]).into_iter().map(|entry| entry.unwrap().is_some()).collect();
    assert_eq!(found, [true, false]);
    let keys = client.block_on(async_kv.scan("c").unwrap().keys_only().next_page()).unwrap().unwrap();
    assert_matches!(&keys[..], [entry] if entry.key == "c" && entry.value.is_none(), "{keys:?}");
}

#[test]
fn a_failed_job_is_leased_again_with_its_headers() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let client = Client::connect([&plan.http], Options::default().deadline(DEADLINE)).unwrap();
    let queue = client.queue("jobs").unwrap().namespace("other").unwrap();
    queue.enqueue(NewJob::from("work").header("trace", "7")).unwrap();
    let lease = || {
        assert!(queue.ready(Duration::from_secs(20)).unwrap());
        queue.lease(&LeaseOptions::default()).unwrap().remove(0)
    };

    let first = lease();
    queue.extend(&first, Duration::from_secs(600)).unwrap();
    queue.nack(&first, "busy", Some(Duration::ZERO)).unwrap();
    let second = lease();
    assert_eq!((&second.id, second.headers["trace"].as_str()), (&first.id, "7"));
    assert_matches!(queue.ack(&first), Err(Error::LeaseLost { .. }));
    queue.ack(&second).unwrap();
}

#[test]
fn replication_settings_are_changed_through_the_client() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let client = Client::connect([&plan.http], Options::default().deadline(DEADLINE)).unwrap();
    let admin = client.as_async().admin();
    for is_new in [true, false] {
        assert_eq!(client.block_on(admin.set_replication_factor(5)).unwrap().changed, is_new);
        assert_eq!(client.block_on(admin.set_min_in_sync(Some(4))).unwrap().changed, is_new);
    }
    assert!(client.block_on(admin.set_min_in_sync(None)).unwrap().changed);
    let refused = client.block_on(admin.set_replication_factor(0));
    assert_matches!(refused, Err(Error::InvalidArgument { .. }));
}

#[test]
fn a_blocking_client_can_be_dropped_in_async_code() {
    let home = tempfile::tempdir().expect("a directory");
    let (plan, _node) = single(&home);
    let client = Client::connect([&plan.http], Options::default().deadline(DEADLINE)).unwrap();
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async { drop(client) });
}
