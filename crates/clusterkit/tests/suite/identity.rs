//! Tests of which process may use a node id: after restarts, with copied data directories, and at new
//! addresses.

use std::sync::Arc;
use std::time::Duration;

use clusterkit::core::control::Rejected;
use clusterkit::testing::{Cluster, SimDisk};
use clusterkit::{Builder, JoinRefusal, NodeStatus, StartError};

use crate::harness::{agree, healthy, healthy_with, id, status};

/// Upper limit for every wait, so that a hanging test fails.
const PATIENCE: Duration = Duration::from_secs(60);

/// Returns a builder for node `number` on another machine, with a copy of its current disk.
fn copy_of(cluster: &mut Cluster, number: u32, host: &str) -> Builder {
    let disk: SimDisk = cluster.disk(number).fork();
    // The lock only exists on the machine of the original.
    disk.kill();
    let (clock, net) = (cluster.clock(), Arc::new(cluster.net().host(host)));
    let builder = cluster.builder(number).environment(clock, net, Arc::new(disk));
    builder.listen(&format!("{host}:7000"))
}

#[tokio::test(start_paused = true)]
async fn a_copied_data_directory_is_refused_while_its_original_lives() {
    let mut cluster = Cluster::start(3).await;
    let before = cluster.until(1, "healthy", healthy).await;
    // One of the three nodes is the controller.
    for number in 1..=3 {
        let copy = copy_of(&mut cluster, number, "elsewhere").start();
        let error = tokio::time::timeout(PATIENCE, copy).await.expect("response").unwrap_err();
        let StartError::Refused(JoinRefusal::Rejected(Rejected::NodeIdInUse { node, node_addr })) = &error
        else {
            panic!("{error}");
        };
        assert_eq!((node, node_addr), (&id(number), &format!("node-{number}:7000")));
        cluster.net().kill("elsewhere");
    }
    agree(&cluster).await;
    let after = cluster.until(1, "still healthy", healthy).await;
    assert_eq!(after.nodes, before.nodes, "no node was replaced");
    for number in 1..=3 {
        assert!(cluster.node(number).protocol().is_ready());
    }
}

#[tokio::test(start_paused = true)]
async fn a_moved_node_is_accepted_immediately_if_its_old_address_refuses_connections() {
    let mut cluster = Cluster::start(3).await;
    cluster.until(1, "healthy", healthy).await;
    let moved = copy_of(&mut cluster, 3, "new-3");
    let start = tokio::time::Instant::now();
    cluster.kill(3).await;
    let moved = tokio::time::timeout(PATIENCE, moved.start()).await.expect("response").unwrap();
    assert!(start.elapsed() < Duration::from_millis(500), "it took {:?}", start.elapsed());
    assert_eq!(moved.protocol().node_addr(), "new-3:7000");
    cluster.until(1, "healed", healthy_with(3)).await;
}

#[tokio::test(start_paused = true)]
async fn a_moved_node_with_a_silent_old_address_is_accepted_once_it_is_declared_dead() {
    let mut cluster = Cluster::start(3).await;
    cluster.until(1, "healthy", healthy).await;
    let controller = cluster.node(1).protocol().control_plane().controller.unwrap();
    let number = (1..=3).find(|number| id(*number) != controller).unwrap();
    let witness = (1..=3).find(|other| *other != number).unwrap();
    let others: Vec<_> =
        (1..=3).filter(|other| *other != number).map(|other| id(other).to_string()).collect();
    let others: Vec<_> = others.iter().map(String::as_str).collect();
    cluster.net().partition(&[&[id(number).as_str()], &others]);
    let start = tokio::time::Instant::now();
    let moved = copy_of(&mut cluster, number, "elsewhere").start();
    let moved = tokio::time::timeout(PATIENCE, moved).await.expect("response").unwrap();
    // The node is declared dead after five missed heartbeats. Before that, its state is unknown.
    assert!(start.elapsed() >= Duration::from_millis(700), "registered after {:?}", start.elapsed());
    assert!(start.elapsed() < Duration::from_secs(5), "registered after {:?}", start.elapsed());
    cluster.until(witness, "the node is back", status(number, NodeStatus::Alive)).await;
    cluster.net().heal();
    let replaced = cluster.node(number).clone();
    let error = tokio::time::timeout(PATIENCE, replaced.stopped()).await.expect("node stops").unwrap_err();
    assert!(error.to_string().contains("another process registered with this node id"), "{error}");
    assert!(moved.protocol().is_ready());
}

#[tokio::test(start_paused = true)]
async fn a_restarted_node_is_accepted_before_its_old_process_is_declared_dead() {
    let mut cluster = Cluster::start(3).await;
    cluster.until(1, "healthy", healthy).await;
    for number in 1..=3 {
        let before = cluster.node(number).protocol().incarnation();
        cluster.kill(number).await;
        cluster.launch([number], |builder| builder).await;
        let ready = tokio::time::timeout(PATIENCE, cluster.ready(number)).await;
        ready.expect("response").unwrap();
        assert!(cluster.node(number).protocol().incarnation() > before);
        cluster.until(number, "healed", healthy).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_cluster_restart_does_not_wait_for_an_unreachable_node() {
    let mut cluster = Cluster::start(3).await;
    cluster.until(1, "healthy", healthy).await;
    for number in 1..=3 {
        cluster.kill(number).await;
    }
    // One machine stays unreachable, so connections to it aren't refused but time out.
    cluster.net().partition(&[&["node-1"], &["node-2", "node-3"]]);
    let start = tokio::time::Instant::now();
    cluster.launch([2, 3], |builder| builder).await;
    for number in [2, 3] {
        let ready = tokio::time::timeout(PATIENCE, cluster.ready(number)).await;
        ready.expect("response").unwrap();
    }
    assert!(start.elapsed() < Duration::from_millis(1_800), "it took {:?}", start.elapsed());
}
