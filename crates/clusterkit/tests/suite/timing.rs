//! Tests of clusters whose nodes have different heartbeat intervals, as during a rolling restart that changes them.

use std::time::Duration;

use clusterkit::testing::Cluster;
use clusterkit::{Builder, ControllerConfig, Topology};
use clusterkit_core::topology::Liveness;

use crate::harness::{healthy_with, id};

fn slow_heartbeats(builder: Builder) -> Builder {
    let mut config = ControllerConfig::default();
    config.detector.heartbeat = Duration::from_secs(2);
    config.detector.suspect_after = Duration::from_secs(6);
    config.detector.dead_after = Duration::from_secs(10);
    builder.controller(config)
}

/// Fails if the node is suspected or declared dead within half a minute.
async fn assert_stays_alive(cluster: &Cluster, number: u32) {
    let is_alive =
        |topology: &Topology| topology.node(&id(number)).expect("a member").liveness == Liveness::Alive;
    let mut topology = cluster.node(number).watch();
    let doubted = topology.wait_for(|topology| !is_alive(topology));
    let doubted = tokio::time::timeout(Duration::from_secs(30), doubted).await;
    assert!(doubted.is_err(), "the controller has missed heartbeats of node-{number}");
}

#[tokio::test(start_paused = true)]
async fn a_node_with_slower_heartbeats_than_the_controller_stays_alive() {
    let mut cluster = Cluster::start(3).await;
    cluster.until(1, "healthy", healthy_with(3)).await;
    cluster.stop(3).await;
    cluster.launch([3], slow_heartbeats).await;
    cluster.ready(3).await.unwrap();
    cluster.until(3, "healthy again", healthy_with(3)).await;
    assert_stays_alive(&cluster, 3).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_stays_alive_when_a_controller_with_faster_heartbeats_takes_over() {
    let mut cluster = Cluster::new();
    cluster.launch([1], |builder| slow_heartbeats(builder).expect(1)).await;
    cluster.ready(1).await.unwrap();
    cluster.launch([2, 3], |builder| builder).await;
    cluster.launch([4], |builder| slow_heartbeats(builder).role(clusterkit::RaftRole::Learner)).await;
    cluster.until(4, "healthy", healthy_with(4)).await;
    assert_stays_alive(&cluster, 4).await;
    let controller = |cluster: &Cluster| cluster.node(4).protocol().control_plane().controller;
    assert_eq!(controller(&cluster), Some(id(1)));
    cluster.kill(1).await;
    assert_stays_alive(&cluster, 4).await;
    assert!([Some(id(2)), Some(id(3))].contains(&controller(&cluster)));
}

#[tokio::test(start_paused = true)]
async fn leases_stay_valid_when_a_controller_with_slower_heartbeats_takes_over() {
    let mut cluster = Cluster::start(1).await;
    cluster.launch([2, 3], slow_heartbeats).await;
    cluster.until(3, "healthy", healthy_with(3)).await;
    assert_stays_alive(&cluster, 3).await;
    let leases = [2, 3].map(|number| {
        let node = cluster.node(number);
        node.topology().partitions.iter().find_map(|record| node.lead(record.id).ok()).unwrap()
    });
    cluster.stop(1).await;
    let mut ticks = tokio::time::interval(Duration::from_millis(50));
    for _ in 0..80 {
        ticks.tick().await;
        leases.iter().try_for_each(clusterkit::Lease::check).unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_controller_with_a_shorter_timeout_waits_for_the_leases_of_its_predecessor() {
    let mut cluster = Cluster::new();
    cluster.launch([1], |builder| slow_heartbeats(builder).expect(1)).await;
    cluster.ready(1).await.unwrap();
    cluster.launch([2, 3], |builder| builder).await;
    cluster.until(3, "healthy", healthy_with(3)).await;
    assert_stays_alive(&cluster, 3).await;
    let old = cluster.node(1);
    assert_eq!(old.protocol().control_plane().controller, Some(id(1)));
    let lease = old.topology().partitions.iter().find_map(|record| old.lead(record.id).ok()).unwrap();
    let is_down = |topology: &Topology| topology.node(&id(1)).unwrap().liveness.is_down();
    cluster.net().partition(&[&["node-1"], &["node-2", "node-3"]]);
    cluster.until(2, "node-1 is dead", is_down).await;
    assert!(lease.check().is_err(), "the lease outlasts the leadership");
}
