//! Writes while too few followers make progress to commit them.

use std::assert_matches;
use std::time::Duration;

use clusterkit_api::kv::Write;
use clusterkit_api::queue::{NewJob, QueueName, QueueSetting};
use clusterkit_data::{ReadConsistency, WriteError};
use clusterkit_services::queue::LeaseRequest;
use clusterkit_services::{RequestOptions, ServiceError};
use clusterkit_sim::cluster::{Cluster, Task};
use tokio::task::JoinSet;

use super::{NODES, Node, cluster, leader, put, start};

/// Duration of a stall: longer than a leader waits for a follower, and shorter than the deadline of a write.
const STALL: Duration = Duration::from_secs(2);

/// Returns a cluster that has committed a write, with its leader and its followers.
fn running() -> (Cluster<Node>, u32, Vec<u32>) {
    let mut cluster = cluster();
    put(&mut cluster, 1, "first");
    let leader = leader(&cluster).unwrap();
    // Opens the leader's own session, for which later writes would wait.
    put(&mut cluster, leader, "second");
    (cluster, leader, (1..=NODES).filter(|number| *number != leader).collect())
}

async fn write(node: Node) -> Result<(), ServiceError> {
    node.kv.write(Write::put("key", "value"), &RequestOptions::default()).await.map(drop)
}

/// Starts a write that the followers don't acknowledge, and waits until the leader has noticed that they lag.
fn begin_stall(cluster: &mut Cluster<Node>, leader: u32) -> Task<Result<(), ServiceError>> {
    let stalled = cluster.spawn_on(leader, write);
    cluster.run_for(STALL / 2);
    stalled
}

#[test]
fn a_write_waits_for_followers_whose_disks_stall() {
    for is_forwarded in [false, true] {
        let (mut cluster, leader, followers) = running();
        followers.iter().for_each(|follower| cluster.set_sync_time(*follower, STALL));
        let _stalled = begin_stall(&mut cluster, leader);
        followers.iter().for_each(|follower| cluster.set_sync_time(*follower, Duration::from_millis(1)));
        let at = if is_forwarded { followers[0] } else { leader };
        cluster.run_on(at, write).unwrap().unwrap();
    }
}

#[test]
fn a_write_fails_at_once_if_the_followers_are_dead() {
    let (mut cluster, leader, followers) = running();
    followers.iter().for_each(|follower| cluster.kill(*follower));
    let _stalled = begin_stall(&mut cluster, leader);
    cluster.run_for(STALL);
    let begun = cluster.elapsed();
    let written = cluster.run_on(leader, write).unwrap();
    assert_matches!(written, Err(ServiceError::Write(WriteError::NotEnoughReplicas { .. })));
    assert!(cluster.elapsed() - begun < Duration::from_millis(100));
}

/// The lane with the job doesn't commit the lease in time, and the other lane answers that it is empty.
#[test]
fn an_empty_lane_does_not_hide_the_unknown_outcome_of_a_lease() {
    let mut cluster =
        Cluster::new(1, |environment| start(environment.data(), environment.builder().partitions(2)));
    cluster.form(NODES);
    let (name, options) = (|| QueueName::new("jobs").unwrap(), RequestOptions::default);
    let filled = cluster.run_on(1, move |node| async move {
        node.queue.configure(&name(), QueueSetting::Lanes(2), &options()).await?;
        node.queue.enqueue(&name(), vec![NewJob::new("job")], &options()).await
    });
    filled.unwrap().unwrap();
    (1..=NODES).for_each(|number| cluster.set_sync_time(number, STALL));
    let leased = cluster.run_on(1, move |node| async move {
        let mut options = options();
        options.deadline = STALL / 5;
        node.queue.lease(&name(), &LeaseRequest { jobs_max: 1, visibility: None }, &options).await
    });
    assert_matches!(leased, Some(Err(ServiceError::Write(WriteError::OutcomeUnknown))));
}

#[test]
fn a_burst_of_forwarded_writes_does_not_block_their_replication() {
    let mut cluster =
        Cluster::new(1, |environment| start(environment.data(), environment.builder().partitions(64)));
    cluster.form(NODES);
    cluster
        .wait_until("the cluster is healthy", |cluster| cluster.node(1).unwrap().kit.health().is_healthy());
    (1..=NODES).for_each(|number| cluster.set_sync_time(number, Duration::from_millis(50)));
    let put = async |node: Node, key: u32| {
        node.kv.write(Write::put(key.to_string(), "value"), &RequestOptions::default()).await.is_ok()
    };
    let burst = move |node: Node| async move {
        let writes: JoinSet<_> = (0..5_000).map(|key| put(node.clone(), key)).collect();
        writes.join_all().await.into_iter().filter(|is_written| !is_written).count()
    };
    let version = |cluster: &Cluster<Node>| cluster.node(1).unwrap().kit.topology().version;
    let (before, _other) = (version(&cluster), cluster.spawn_on(2, burst));
    assert_eq!(cluster.run_on(3, burst), Some(0));
    assert_eq!(version(&cluster), before, "no follower has left an in-sync set");
}

#[test]
fn a_session_read_does_not_wait_for_a_replica_that_is_out_of_sync() {
    let (mut cluster, leader, followers) = running();
    let slow = followers[1];
    cluster.set_sync_time(slow, STALL);
    put(&mut cluster, leader, "third");
    cluster.wait_until("the follower knows that it lags", |cluster| {
        put(cluster, leader, "third");
        cluster.node(slow).unwrap().kit.topology().partitions[0].in_sync.len() == 2
    });
    let read = cluster.run_on(slow, |node| async move {
        let written = node.kv.write(Write::put("key", "own"), &RequestOptions::default()).await?;
        let read = ReadConsistency::Session { min_end: written.position.end };
        node.kv
            .read(&"key".into(), &RequestOptions { read, deadline: STALL / 10, ..RequestOptions::default() })
            .await
    });
    assert_eq!(read.unwrap().unwrap().value.unwrap().bytes, "own");
}

#[test]
fn a_waiting_session_read_moves_on_when_its_replica_falls_out_of_sync() {
    let (mut cluster, leader, followers) = running();
    let end = cluster
        .run_on(leader, |node| async move { node.kv.read(&"key".into(), &RequestOptions::default()).await });
    let read = ReadConsistency::Session { min_end: end.unwrap().unwrap().position.end + 1 };
    let slow = followers[1];
    cluster.set_sync_time(slow, STALL);
    let _write = cluster.spawn_on(leader, write);
    let read = cluster.run_on(slow, move |node| async move {
        node.kv
            .read(
                &"key".into(),
                &RequestOptions { read, deadline: STALL * 3 / 4, ..RequestOptions::default() },
            )
            .await
    });
    assert_eq!(read.unwrap().unwrap().value.unwrap().bytes, "value");
}
