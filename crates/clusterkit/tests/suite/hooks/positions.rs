//! Tests of elections in which the programs report the log positions of their replicas.

use std::assert_matches;
use std::time::Duration;

use clusterkit::hooks::Position;
use clusterkit::testing::Cluster;
use clusterkit::{Epoch, Route};
use clusterkit_core::topology::EpochOrigin;

use super::recorder::Recorders;
use super::{P, launch, leader, led};

const BEHIND: Position = Position { last_epoch: Epoch(1), log_end: 70, damaged: false };
const AHEAD: Position = Position { last_epoch: Epoch(1), log_end: 80, damaged: false };
const DAMAGED: Position = Position { last_epoch: Epoch(1), log_end: 90, damaged: true };

/// Starts three nodes that report positions, and kills the leader once the other two report `positions`.
/// Returns the new leader and how its epoch began.
async fn elect(positions: [Option<Position>; 2]) -> (Cluster, [u32; 2], u32, EpochOrigin) {
    let mut cluster = Cluster::new();
    let recorders = Recorders::default();
    for number in 1..=3 {
        recorders.position(number, Some(BEHIND));
        launch(&mut cluster, &recorders, number, 3, 3).await;
    }
    for number in 1..=3 {
        cluster.ready(number).await.expect("node is ready");
    }
    let killed = led(&cluster).await;
    let others: Vec<_> = cluster.running().into_iter().filter(|number| *number != killed).collect();
    let others = [others[0], others[1]];
    for (number, position) in others.into_iter().zip(positions) {
        recorders.position(number, position);
    }
    cluster.kill(killed).await;
    let elected = move |topology: &clusterkit::Topology| leader(topology).is_some_and(|now| now != killed);
    let topology = cluster.until(others[0], "another node leads", elected).await;
    let now = leader(&topology).expect("another node leads");
    let route = cluster.node(now).protocol().route_partition_settled(P, Duration::from_secs(30)).await;
    assert_matches!(route, Route::Local(_));
    let origin = cluster.node(now).topology().partitions[0].origin;
    (cluster, others, now, origin)
}

#[tokio::test(start_paused = true)]
async fn the_replica_with_the_longest_log_is_elected() {
    for (positions, expected) in [([Some(AHEAD), Some(BEHIND)], 0), ([Some(BEHIND), Some(AHEAD)], 1)] {
        let (_cluster, others, elected, origin) = elect(positions).await;
        assert_eq!((elected, origin), (others[expected], EpochOrigin::Position));
    }
}

#[tokio::test(start_paused = true)]
async fn a_damaged_replica_is_not_elected_even_with_the_longest_log() {
    for (positions, expected) in [([Some(DAMAGED), Some(BEHIND)], 1), ([Some(BEHIND), Some(DAMAGED)], 0)] {
        let (_cluster, others, elected, _) = elect(positions).await;
        assert_eq!(elected, others[expected]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_election_does_not_wait_for_a_missing_position() {
    for (positions, expected) in [([None, Some(BEHIND)], 1), ([Some(BEHIND), None], 0)] {
        let (_cluster, others, elected, _) = elect(positions).await;
        assert_eq!(elected, others[expected]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_reports_no_progress_is_replaced() {
    let (cluster, others, stalled, _) = elect([Some(AHEAD), Some(BEHIND)]).await;
    assert_eq!(stalled, others[0]);
    let lease = cluster.node(stalled).lead(P).expect("node leads");
    cluster.node(stalled).protocol().report_stalled(P).await.expect("accepted");
    // Without the report, the replica with the longest log would be elected again.
    let relieved = |topology: &clusterkit::Topology| leader(topology) == Some(others[1]);
    cluster.until(others[1], "the other node leads", relieved).await;
    assert!(lease.begin().is_err());
}
