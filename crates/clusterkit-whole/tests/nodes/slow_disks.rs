//! Writes while too few followers make progress to commit them.

use std::time::Duration;

use clusterkit_api::kv::Write;
use clusterkit_api::queue::{NewJob, QueueName, QueueSetting};
use clusterkit_data::WriteError;
use clusterkit_services::queue::LeaseRequest;
use clusterkit_services::{RequestOptions, ServiceError};
use clusterkit_sim::cluster::{Cluster, Task};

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
    assert!(matches!(written, Err(ServiceError::Write(WriteError::NotEnoughReplicas { .. }))), "{written:?}");
    assert!(cluster.elapsed() - begun < Duration::from_millis(100));
}

/// The lane with the job doesn't commit the lease in time, and the other lane answers that it is empty.
#[test]
fn an_empty_lane_does_not_hide_the_unknown_outcome_of_a_lease() {
    let mut cluster = Cluster::new(1, |seat| start(seat.data(), seat.builder().partitions(2)));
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
    assert!(matches!(leased, Some(Err(ServiceError::Write(WriteError::OutcomeUnknown)))), "{leased:?}");
}
