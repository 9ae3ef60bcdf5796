//! Watches that resume, that lose events, and at nodes that can't reach other nodes.

use std::assert_matches;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use clusterkit::ClusterKit;
use clusterkit_sim::cluster::{Cluster, Progress};
use hyper::Request;
use serde_json::Value;

use super::dead_partitions::{formed, lose_partition, names};
use super::queue_http::{request_to, send, serve};
use super::{Node, RequestOptions, Write, number, put, start};

#[test]
fn a_watch_does_not_return_to_an_unreachable_leader_after_each_event() {
    let mut cluster =
        Cluster::new(1, |environment| start(environment.data(), environment.builder().partitions(5)));
    cluster.form(5);
    let node = cluster.node(1).unwrap();
    let partition = node.kit.partition(b"key").unwrap();
    let leader = number(&node.kit.leader(partition).unwrap().id);
    let holders: Vec<u32> = node.kit.replicas(partition).iter().map(|holder| number(&holder.id)).collect();
    // Both ends of the broken link have to reach the controller, or one of them is declared dead.
    let controller = number(&node.kit.protocol().control_plane().controller.unwrap());
    let watcher = (1..=5).find(|node| !holders.contains(node) && *node != controller).unwrap();
    assert_ne!(leader, controller);
    cluster.block(watcher, leader);
    cluster.block(leader, watcher);
    let begun = cluster.run_on(watcher, move |node| async move {
        let mut watch = node.data.watch_from_now(partition);
        watch.position().await.unwrap();
        watch
    });
    let mut watch = begun.unwrap();
    for round in 0..5 {
        let mut next = cluster.spawn_on(watcher, |_| async move { (watch.next().await, watch) });
        put(&mut cluster, leader, "value");
        cluster.run_for(Duration::from_millis(300));
        let Progress::Done((events, same)) = next.progress() else { panic!("event {round} is late") };
        assert_eq!(events.unwrap().unwrap().len(), 1);
        watch = same;
    }
}

#[test]
fn the_position_of_a_watch_without_a_replica_follows_a_new_epoch_at_once() {
    let mut cluster =
        Cluster::new(1, |environment| start(environment.data(), environment.builder().partitions(5)));
    cluster.form(5);
    put(&mut cluster, 1, "value");
    let node = cluster.node(1).unwrap();
    let partition = node.kit.partition(b"key").unwrap();
    let leader = number(&node.kit.leader(partition).unwrap().id);
    let holders: Vec<u32> = node.kit.replicas(partition).iter().map(|holder| number(&holder.id)).collect();
    let watcher = (1..=5).find(|node| !holders.contains(node)).unwrap();
    let mut advanced = cluster.spawn_on(watcher, move |node| async move {
        let mut watch = node.data.watch_from_now(partition);
        let first = watch.position().await.unwrap().epoch;
        while watch.position().await.unwrap().epoch == first {
            assert_eq!(watch.progress().await, Some(Ok(Vec::new())));
        }
    });
    cluster.run_for(Duration::from_secs(1));
    cluster.kill(leader);
    cluster.run_for(Duration::from_secs(4));
    assert_matches!(advanced.progress(), Progress::Done(()));
}

#[test]
fn watches_continue_at_a_node_that_is_cut_off_only_from_the_controller() {
    let mut cluster =
        Cluster::new(1, |environment| start(environment.data(), environment.builder().partitions(3)));
    cluster.form(3);
    let kit = cluster.node(1).unwrap().kit;
    let controller = number(&kit.protocol().control_plane().controller.unwrap());
    let cut = controller % 3 + 1;
    let keys = (0..20).map(|key| key.to_string());
    let keys: BTreeMap<_, _> = keys.map(|key| (kit.partition(key.as_bytes()).unwrap(), key)).collect();
    let watch = |cluster: &mut Cluster<Node>, partition| {
        cluster.spawn_on(cut, move |node| async move { node.data.watch_from_now(partition).next().await })
    };
    let mut watches: Vec<_> = keys.keys().map(|partition| watch(&mut cluster, *partition)).collect();
    cluster.run_for(Duration::from_secs(1));
    cluster.partition(&[&[controller], &[cut]]);
    cluster.run_for(Duration::from_secs(4));
    // The watches of the second round begin during the cut.
    for round in 0..2 {
        for key in keys.values().cloned() {
            let written = cluster.run_on(controller, |node| async move {
                node.kv.write(Write::put(key, "new"), &RequestOptions::default()).await
            });
            written.unwrap().unwrap();
        }
        cluster.run_for(Duration::from_millis(300));
        for mut watch in watches {
            let Progress::Done(events) = watch.progress() else { panic!("event {round} is late") };
            assert_eq!(events.unwrap().unwrap().len(), 1);
        }
        cluster.run_for(Duration::from_secs(15));
        watches = keys.keys().map(|partition| watch(&mut cluster, *partition)).collect();
        cluster.run_for(Duration::from_millis(300));
    }
}

#[test]
fn a_watch_ends_when_its_node_is_cut_off() {
    let mut cluster = Cluster::new(1, serve);
    cluster.form(3);
    let [mut cut_off, mut other] =
        [1, 2].map(|node| cluster.spawn_request(node, request_to("GET", "/v1/kv/watch?key=a", "")));
    cluster.run_for(Duration::from_secs(1));
    cluster.partition(&[&[1], &[2, 3]]);
    cluster.run_for(Duration::from_secs(15));
    assert_matches!(cut_off.progress(), Progress::Done(Ok(response)) if response.status() == 200);
    assert_matches!(other.progress(), Progress::Running);
}

#[test]
fn a_filtered_watch_is_not_woken_by_other_events_and_loses_none_of_its_own() {
    let mut cluster =
        Cluster::new(1, |environment| start(environment.data(), environment.builder().partitions(5)));
    cluster.form(5);
    let node = cluster.node(1).unwrap();
    let partition = node.kit.partition(b"key").unwrap();
    let leader = number(&node.kit.leader(partition).unwrap().id);
    let poll_count = Arc::new(AtomicUsize::new(0));
    let watch_at = |at| {
        let poll_count = poll_count.clone();
        cluster.spawn_on(at, move |node| async move {
            let mut watch = node.data.watch_from_now(partition);
            watch.filter(Arc::new(|event| event.windows(6).any(|part| part == b"wanted")));
            let mut next = pin!(watch.next());
            poll_fn(|context| {
                poll_count.fetch_add(1, Ordering::Relaxed);
                next.as_mut().poll(context)
            })
            .await
        })
    };
    let watches: Vec<_> = (1..=5).filter(|at| *at != leader).map(watch_at).collect();
    cluster.run_for(Duration::from_secs(1));
    poll_count.store(0, Ordering::Relaxed);
    // More events than a node keeps.
    let large = "x".repeat(60_000).leak();
    for _ in 0..25 {
        put(&mut cluster, leader, large);
    }
    assert_eq!(poll_count.load(Ordering::Relaxed), 0);
    cluster.run_for(Duration::from_secs(1));
    cluster.kill(leader);
    cluster.run_for(Duration::from_secs(4));
    put(&mut cluster, leader % 5 + 1, "wanted");
    cluster.run_for(Duration::from_secs(1));
    for mut watch in watches {
        let Progress::Done(events) = watch.progress() else { panic!("the event is late") };
        assert_eq!(events.unwrap().unwrap().len(), 1);
    }
}

#[test]
fn the_id_of_a_change_has_the_position_after_the_changes_of_other_keys() {
    let mut cluster = Cluster::new(1, serve);
    cluster.form(3);
    let watches = ["", "wanted"].map(|prefix| {
        cluster.spawn_request(1, request_to("GET", &format!("/v1/kv/watch?prefix={prefix}"), ""))
    });
    cluster.run_for(Duration::from_millis(200));
    for key in ["a", "b", "c", "d", "e", "f", "wanted"] {
        send(&mut cluster, request_to("PUT", &format!("/v1/kv/{key}"), "1"));
        cluster.run_for(Duration::from_millis(200));
    }
    cluster.run_on(1, |node| async move { node.stop().await }).unwrap();
    cluster.run_for(Duration::from_millis(200));
    let [all, filtered] = watches.map(|mut watch| {
        let Progress::Done(Ok(response)) = watch.progress() else { panic!("the watch has not ended") };
        let events = String::from_utf8(response.into_body().into()).unwrap();
        events.split("\n\n").find(|event| event.contains("wanted")).unwrap().to_owned()
    });
    assert!(all.contains("\nid: "), "{all}");
    assert_eq!(all, filtered);
}

/// Restarted nodes can't continue a watch from an old position, even if no key has changed since.
#[test]
fn a_watch_ends_with_its_latest_position_although_no_key_has_changed() {
    let mut cluster = Cluster::new(1, serve);
    cluster.form(3);
    let watch = |cluster: &mut Cluster<_>| {
        let task = cluster.spawn_request(1, request_to("GET", "/v1/kv/watch?prefix=", ""));
        cluster.run_for(Duration::from_millis(200));
        task
    };
    let early = watch(&mut cluster);
    for key in ["a", "b", "c", "d"] {
        // Opening a session is a command without an event, like the beginning of an epoch.
        send(&mut cluster, request_to("POST", &format!("/v1/kv/sessions?key={key}"), ""));
    }
    let late = watch(&mut cluster);
    cluster.run_on(1, |node| async move { node.stop().await }).unwrap();
    cluster.run_for(Duration::from_millis(200));
    let [early, late] = [early, late].map(|mut watch| {
        let Progress::Done(Ok(response)) = watch.progress() else { panic!("the watch has not ended") };
        let events = String::from_utf8(response.into_body().into()).unwrap();
        events.lines().rev().find_map(|line| line.strip_prefix("id: ")).unwrap().to_owned()
    });
    assert_eq!(early, late);
}

/// Runs a watch at node 1 during `work`, and returns its response. To end the watch, the node is cut off for a while.
fn watch_during(
    cluster: &mut Cluster<ClusterKit>,
    request: Request<Bytes>,
    work: impl FnOnce(&mut Cluster<ClusterKit>),
) -> String {
    let mut watch = cluster.spawn_request(1, request);
    cluster.run_for(Duration::from_secs(1));
    work(cluster);
    cluster.run_for(Duration::from_secs(1));
    cluster.partition(&[&[1], &[2, 3]]);
    cluster.run_for(Duration::from_secs(15));
    cluster.heal();
    cluster.run_for(Duration::from_secs(5));
    let Progress::Done(Ok(response)) = watch.progress() else { panic!("the watch hasn't ended") };
    String::from_utf8(response.into_body().into()).unwrap()
}

/// Returns the values of a field of server-sent events.
fn fields<'a>(stream: &'a str, prefix: &str) -> Vec<&'a str> {
    stream.lines().filter_map(|line| line.strip_prefix(prefix)).collect()
}

fn put_each(cluster: &mut Cluster<ClusterKit>, key: &str, count: usize) {
    for _ in 0..count {
        send(cluster, request_to("PUT", &format!("/v1/kv/{key}"), "value"));
        cluster.run_for(Duration::from_millis(100));
    }
}

#[test]
fn a_watch_resumes_after_the_last_event_id_or_else_after_the_parameter() {
    let mut cluster = Cluster::new(1, serve);
    cluster.form(3);
    let watch = |query: &str| request_to("GET", &format!("/v1/kv/watch?key=a{query}"), "");
    let first = watch_during(&mut cluster, watch(""), |cluster| put_each(cluster, "a", 2));
    let (ids, changes) = (fields(&first, "id: "), fields(&first, "data: "));
    assert_eq!(changes.len(), 2, "{first}");
    let mut resumed = watch(&format!("&after={}", ids[0]));
    assert_eq!(fields(&watch_during(&mut cluster, resumed.clone(), |_| ()), "data: ").len(), 2);
    resumed.headers_mut().insert("last-event-id", ids[1].parse().unwrap());
    let last = watch_during(&mut cluster, resumed, |_| ());
    let version = |change: &&str| serde_json::from_str::<Value>(change).unwrap()["version"].as_u64().unwrap();
    assert_eq!(Vec::from_iter(fields(&last, "data: ").iter().map(version)), [version(&changes[1])]);
}

#[test]
fn a_watch_without_a_replica_reports_changes_that_a_data_loss_has_undone() {
    let mut cluster = formed();
    let key = names(&cluster).1.remove(0);
    let watch = |query: &str| request_to("GET", &format!("/v1/kv/watch?key={key}{query}"), "");
    let stream = watch_during(&mut cluster, watch(""), |cluster| {
        put_each(cluster, &key, 2);
        lose_partition(cluster, &key);
        // The new log grows beyond the old position of the watch.
        put_each(cluster, &key, 5);
    });
    let mut events = fields(&stream, "event: ");
    events.dedup();
    assert_eq!(events, ["put", "lost", "put"], "{stream}");
    let undone = fields(stream.split("event: lost").next().unwrap(), "id: ")[2];
    let resumed = watch_during(&mut cluster, watch(&format!("&after={undone}")), |_| ());
    assert_eq!(fields(&resumed, "event: ").first(), Some(&"lost"), "{stream}{resumed}");
}
