//! Tests of whole nodes on disks with slow syncs.

use std::assert_matches;
use std::time::Duration;

use clusterkit::core::control::{Applied, Rejected};
use clusterkit::testing::Cluster;
use clusterkit::{Builder, DataDirError, HealthReason, NodeStatus, PartitionId, RaftRole, StartError};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::departure::controller_and_another;
use crate::harness::{agree, healthy, healthy_with, id, status};

/// Upper limit for every wait, so that a hanging node is noticed.
const DEADLINE: Duration = Duration::from_secs(600);

/// Polls a condition that changes without a new topology.
async fn until(condition: impl Fn() -> bool) {
    let (end, mut ticks) = (Instant::now() + DEADLINE, tokio::time::interval(Duration::from_millis(50)));
    while !condition() {
        assert!(ticks.tick().await < end, "the condition was not met in time");
    }
}

/// Requests changes faster than they can be stored.
async fn change_every_20_ms(cluster: &Cluster, seconds: u64) {
    let (end, mut changes) = (Instant::now() + Duration::from_secs(seconds), JoinSet::new());
    for number in (1..=3).cycle() {
        if Instant::now() >= end {
            break;
        }
        let node = cluster.node(number).clone();
        assert!(
            !node.health().reasons.contains(&HealthReason::NoController),
            "a slow controller is still the controller"
        );
        changes.spawn(async move { node.admin().set_replication_factor(number).await });
        sleep(Duration::from_millis(20)).await; // tidy: the clock is paused
    }
    while let Some(outcome) = timeout(DEADLINE, changes.join_next()).await.expect("finished in time") {
        outcome.expect("no panic").expect("each change is stored in time");
    }
}

#[tokio::test(start_paused = true)]
async fn slow_syncs_only_delay_changes_and_cause_no_election() {
    for sync_millis in [75, 100, 200, 400] {
        let mut cluster = Cluster::new();
        let (slow, sync_time) = watch::channel(Duration::ZERO);
        let build = |builder: Builder| builder.expect(3).partitions(8).sync_time(sync_time.clone());
        cluster.launch(1..=3, build).await;
        for number in 1..=3 {
            cluster.ready(number).await.unwrap();
        }
        let before = cluster.node(1).protocol().control_plane();
        slow.send_replace(Duration::from_millis(sync_millis));
        change_every_20_ms(&cluster, 5).await;
        let after = cluster.node(1).protocol().control_plane();
        assert_eq!((after.term, after.controller), (before.term, before.controller));
    }
}

/// Returns a cluster of three ready nodes, and a follower of the control plane whose syncs now take 200 ms.
async fn cluster_with_slow_follower() -> (Cluster, u32) {
    let mut cluster = Cluster::new();
    let disks = [(); 3].map(|()| watch::Sender::new(Duration::ZERO));
    for (number, disk) in (1..).zip(&disks) {
        cluster.launch([number], |builder| builder.expect(3).partitions(6).sync_time(disk.subscribe())).await;
    }
    for number in 1..=3 {
        cluster.ready(number).await.expect("the node starts");
    }
    agree(&cluster).await;
    let (_, follower) = controller_and_another(&cluster);
    disks[follower as usize - 1].send_replace(Duration::from_millis(200));
    (cluster, follower)
}

#[tokio::test(start_paused = true)]
async fn a_slow_node_shows_its_own_change_when_the_change_returns() {
    let (cluster, follower) = cluster_with_slow_follower().await;
    let node = cluster.node(follower);
    let config = || node.topology().cluster.as_ref().unwrap().config.clone();
    node.admin().set_min_in_sync(Some(1)).await.unwrap();
    assert_eq!(config().min_in_sync, Some(1));
    node.admin().set_replication_factor(2).await.unwrap();
    assert_eq!(config().replication_factor, 2);
}

#[tokio::test(start_paused = true)]
async fn a_slow_node_does_not_ignore_a_move_that_undoes_the_previous_move() {
    let (cluster, follower) = cluster_with_slow_follower().await;
    let controller = cluster.node(controller_and_another(&cluster).0);
    let leader = controller.topology().partitions[0].leader.clone().unwrap();
    let other = (1..=3).map(id).find(|node| *node != leader && *node != id(follower)).unwrap();
    let kept: Vec<_> = (1..6).map(PartitionId).collect();
    assert_eq!(controller.admin().move_partition(PartitionId(0), &other, &kept).await, Ok(Applied::Changed));
    let undone = cluster.node(follower).admin().move_partition(PartitionId(0), &leader, &kept).await;
    let in_progress = Err(Rejected::OtherState { partition: PartitionId(0) }.into());
    assert!([Ok(Applied::Changed), in_progress].contains(&undone), "{undone:?}");
}

#[tokio::test(start_paused = true)]
async fn a_removal_at_a_slow_node_waits_for_the_last_requests_of_the_drained_node() {
    let (cluster, follower) = cluster_with_slow_follower().await;
    let (controller, _) = controller_and_another(&cluster);
    let drained = 6 - controller - follower;
    let (node, _port) = (id(drained), cluster.node(drained).register_server());
    cluster.node(controller).admin().drain(&node).await.unwrap();
    let has_left = status(drained, NodeStatus::Left);
    cluster.until(controller, "the node has left", &has_left).await;
    assert!(!has_left(&cluster.node(follower).topology()));
    timeout(Duration::from_secs(3), cluster.node(follower).admin().remove(&node, false)).await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn a_drain_that_has_timed_out_counts_in_the_check_of_the_next_drain() {
    let (mut cluster, disks) = two_voters().await;
    cluster.launch([3], |builder| builder.role(RaftRole::Learner)).await;
    cluster.until(1, "healthy", healthy_with(3)).await;
    let (controller, _) = controller_and_another(&cluster);
    let (admin, slow) = (cluster.node(controller).admin(), &disks[controller as usize - 1]);
    admin.set_min_in_sync(Some(2)).await.unwrap();
    slow.send_replace(Duration::from_secs(10));
    let others = Vec::from_iter((1..=3).filter(|number| *number != controller).map(id));
    for node in &others {
        admin.drain(node).await.unwrap_err();
    }
    slow.send_replace(Duration::ZERO);
    sleep(Duration::from_secs(30)).await; // tidy: the clock is paused
    let topology = cluster.node(controller).topology();
    let stays = |node| topology.node(node).is_some_and(|node| node.status() == NodeStatus::Alive);
    assert_eq!(Vec::from_iter(others.iter().map(stays)), [false, true]);
}

#[tokio::test(start_paused = true)]
async fn a_cluster_forms_even_if_a_vote_takes_almost_an_election_timeout() {
    let mut cluster = Cluster::new();
    let (_slow, sync_time) = watch::channel(Duration::from_millis(140));
    cluster.launch(1..=3, |builder| builder.expect(3).sync_time(sync_time.clone())).await;
    for number in 1..=3 {
        timeout(DEADLINE, cluster.ready(number)).await.expect("finished in time").unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_cluster_is_unhealthy_while_its_disks_hang() {
    let (cluster, slow) = three_nodes().await;
    slow.send_replace(Duration::from_secs(20));
    cluster.node(1).admin().set_replication_factor(2).await.unwrap_err();
    let has_no_controller =
        |number| cluster.node(number).health().reasons.contains(&HealthReason::NoController);
    until(|| (1..=3).all(has_no_controller)).await;
    slow.send_replace(Duration::ZERO);
    until(|| !(1..=3).any(has_no_controller)).await;
}

#[tokio::test(start_paused = true)]
async fn a_controller_is_unhealthy_while_the_majority_needs_its_hanging_disk() {
    let (cluster, disks) = two_voters().await;
    let number =
        (1..=2).find(|number| cluster.node(*number).protocol().control_plane().state == "leader").unwrap();
    let (controller, disk) = (cluster.node(number), &disks[number as usize - 1]);
    let is_reported = || controller.health().reasons.contains(&HealthReason::ControllerDiskHangs);
    disk.send_replace(Duration::from_secs(60));
    controller.admin().set_replication_factor(1).await.unwrap_err();
    assert!(is_reported());
    disk.send_replace(Duration::ZERO);
    until(|| !is_reported()).await;
}

/// Starts a cluster whose majority needs both disks, and returns it with the sync time of each.
async fn two_voters() -> (Cluster, [watch::Sender<Duration>; 2]) {
    let (mut cluster, disks) = (Cluster::new(), [Duration::ZERO; 2].map(watch::Sender::new));
    for (number, disk) in (1..).zip(&disks) {
        cluster.launch([number], |builder| builder.expect(2).partitions(2).sync_time(disk.subscribe())).await;
    }
    for number in 1..=2 {
        cluster.ready(number).await.expect("the node starts");
    }
    (cluster, disks)
}

/// Starts a cluster, and returns it with the setting for the time of its syncs.
async fn three_nodes() -> (Cluster, watch::Sender<Duration>) {
    let mut cluster = Cluster::new();
    let (slow, sync_time) = watch::channel(Duration::ZERO);
    cluster.launch(1..=3, |builder| builder.expect(3).partitions(2).sync_time(sync_time.clone())).await;
    for number in 1..=3 {
        cluster.until(number, "healthy", healthy).await;
    }
    let raft = |number| cluster.node(number).protocol().control_plane();
    until(|| {
        (1..=3).all(|number| {
            cluster.node(number).health().is_healthy()
                && raft(number).index_applied == raft(number % 3 + 1).log_index_last
        })
    })
    .await;
    (cluster, slow)
}

/// Kills the controller while syncs take `sync_millis`. Returns the number of terms until its successor has made a change.
async fn elections_after_a_kill(sync_millis: u64) -> u64 {
    let (mut cluster, slow) = three_nodes().await;
    let (controller, witness) = controller_and_another(&cluster);
    let before = cluster.node(witness).protocol().control_plane().term;
    slow.send_replace(Duration::from_millis(sync_millis));
    cluster.kill(controller).await;
    cluster.until(witness, "the controller is dead", status(controller, NodeStatus::Dead)).await;
    cluster.node(witness).protocol().control_plane().term - before
}

/// The second connection breaks, and the second voter's turn comes, while a vote is being synced.
#[tokio::test(start_paused = true)]
async fn a_killed_controller_causes_only_one_election() {
    assert_eq!(elections_after_a_kill(5).await, 1);
    assert_eq!(elections_after_a_kill(30).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_controller_is_elected_even_if_a_sync_takes_an_election_timeout() {
    assert!(elections_after_a_kill(300).await >= 1);
}

/// Starts a single node whose writes take `sync_time`.
async fn alone(sync_time: &watch::Receiver<Duration>) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.launch([1], |builder| builder.expect(1).sync_time(sync_time.clone())).await;
    cluster.ready(1).await.expect("cluster is formed");
    cluster
}

/// Requests several changes, which then wait for the disk.
async fn ask_for_changes(cluster: &Cluster) {
    for copies in 1..=3 {
        let node = cluster.node(1).clone();
        tokio::spawn(async move { node.admin().set_replication_factor(copies).await });
        sleep(Duration::from_millis(1)).await; // tidy: the clock is paused
    }
}

#[tokio::test(start_paused = true)]
async fn a_stopped_node_writes_nothing_and_can_restart_immediately() {
    let (slow, sync_time) = watch::channel(Duration::ZERO);
    let mut cluster = alone(&sync_time).await;
    for _ in 0..3 {
        slow.send_replace(Duration::from_secs(1));
        ask_for_changes(&cluster).await;
        timeout(DEADLINE, cluster.node(1).stop()).await.expect("finished in time");
        let written = cluster.disk(1).operation_count();
        sleep(Duration::from_secs(60)).await; // tidy: the clock is paused
        assert_eq!(cluster.disk(1).operation_count(), written);
        cluster.launch([1], |builder| builder.expect(1).sync_time(sync_time.clone())).await;
        slow.send_replace(Duration::ZERO);
        timeout(DEADLINE, cluster.ready(1)).await.expect("finished in time").unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_with_a_hanging_disk_stops_but_keeps_its_directory_locked() {
    let (slow, sync_time) = watch::channel(Duration::ZERO);
    let mut cluster = alone(&sync_time).await;
    let year = Duration::from_secs(365 * 24 * 3_600);
    slow.send_replace(year);
    ask_for_changes(&cluster).await;
    let start = Instant::now();
    timeout(DEADLINE, cluster.node(1).stop()).await.expect("finished in time");
    assert!(start.elapsed() < Duration::from_secs(30), "it took {:?}", start.elapsed());
    let error = cluster.builder(1).expect(1).start().await.unwrap_err();
    let StartError::DataDir(cause) = &error else { panic!("{error}") };
    assert_matches!(**cause, DataDirError::InUse { .. }, "{error}");
    // The disk responds again.
    slow.send_replace(Duration::ZERO);
    sleep(10 * year).await; // tidy: the clock is paused
    cluster.launch([1], |builder| builder.expect(1).sync_time(sync_time.clone())).await;
    timeout(DEADLINE, cluster.ready(1)).await.expect("finished in time").unwrap();
}
