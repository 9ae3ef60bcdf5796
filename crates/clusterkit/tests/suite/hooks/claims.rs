//! Tests of reports by the program about its replicas: a leader makes no progress, or a replica is damaged.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use clusterkit::hooks::PartitionHandler;
use clusterkit::testing::Cluster;
use clusterkit::{PartitionId, Topology};
use clusterkit_core::id::ReplicaUid;

use super::{P, leader, led, node, start};

/// More damaged replicas than fit into a registration.
const MANY: u32 = 1_030;

fn uid(topology: &Topology, partition: PartitionId, number: u32) -> Option<ReplicaUid> {
    Some(topology.partition(partition)?.replica(&node(number))?.uid)
}

fn is_whole(topology: &Topology) -> bool {
    topology.health(true).is_healthy()
        && topology.partition(P).is_some_and(|record| record.in_sync.len() == 3)
}

/// Longer than a report is repeated and remains valid.
async fn a_while() {
    tokio::time::sleep(Duration::from_secs(5)).await; // tidy: the clock is paused
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_progress_is_replaced_by_another_in_sync_member() {
    let (cluster, _recorders) = start(3, 3).await;
    let stalled = led(&cluster).await;
    let before = cluster.until(stalled, "all are in sync", is_whole).await;
    let epoch = before.partition(P).expect("partition exists").epoch;
    cluster.node(stalled).protocol().report_no_progress(P, epoch);
    assert!(cluster.node(stalled).lead(P).is_ok(), "it leads until another node takes over");
    let relieved = |topology: &Topology| leader(topology).is_some_and(|now| now != stalled);
    let after = cluster.until(stalled, "another node leads", relieved).await;
    let record = after.partition(P).expect("partition exists");
    assert!(record.epoch > epoch);
    assert!(
        before
            .partition(P)
            .expect("partition exists")
            .in_sync
            .contains(record.leader.as_ref().expect("leader exists"))
    );
    // A report about a past epoch has no effect on the next one.
    let next = led(&cluster).await;
    cluster.node(stalled).protocol().report_no_progress(P, epoch);
    cluster.node(next).protocol().report_no_progress(P, epoch);
    a_while().await;
    assert_eq!(led(&cluster).await, next);
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_makes_progress_again_keeps_the_leadership() {
    let (cluster, _recorders) = start(3, 3).await;
    let leading = led(&cluster).await;
    let topology = cluster.until(leading, "all are in sync", is_whole).await;
    let epoch = topology.partition(P).expect("partition exists").epoch;
    cluster.node(leading).protocol().report_no_progress(P, epoch);
    cluster.node(leading).protocol().report_progress(P);
    a_while().await;
    assert_eq!(cluster.node(leading).topology().partition(P).expect("partition exists").epoch, epoch);
    assert!(cluster.node(leading).lead(P).is_ok());
}

#[tokio::test(start_paused = true)]
async fn resignation_with_an_outdated_version_is_refused() {
    let (cluster, _recorders) = start(3, 3).await;
    let leading = led(&cluster).await;
    let topology = cluster.until(leading, "all are in sync", is_whole).await;
    let record = topology.partition(P).expect("partition exists");
    let mut earlier = record.version;
    earlier.0 -= 1;
    cluster
        .node(leading)
        .protocol()
        .resign(P, record.epoch, earlier)
        .await
        .expect_err("the version is outdated");
    assert!(cluster.node(leading).lead(P).is_ok());
    let lease = cluster.node(leading).lead(P).expect("node leads");
    cluster.node(leading).protocol().resign(P, record.epoch, record.version).await.expect("accepted");
    assert!(lease.begin().is_err(), "the lease has ended before the resignation");
    let relieved = |topology: &Topology| leader(topology).is_some_and(|now| now != leading);
    cluster.until(leading, "another node leads", relieved).await;
}

#[tokio::test(start_paused = true)]
async fn a_damaged_replica_is_replaced() {
    let (cluster, _recorders) = start(3, 3).await;
    let leading = led(&cluster).await;
    cluster.until(leading, "all are in sync", is_whole).await;
    let follower = if leading == 1 { 2 } else { 1 };
    for number in [follower, leading] {
        let topology = cluster.until(number, "all are in sync", is_whole).await;
        let damaged = uid(&topology, P, number).expect("replica exists");
        cluster.node(number).protocol().report_damaged(P, damaged);
        let renewed = |topology: &Topology| uid(topology, P, number).is_some_and(|uid| uid != damaged);
        cluster.until(number, "the replica has a new uid", renewed).await;
        cluster.until(number, "replica has caught up", is_whole).await;
        // A report about the replaced replica has no effect.
        let now = uid(&cluster.node(number).topology(), P, number);
        cluster.node(number).protocol().report_damaged(P, damaged);
        a_while().await;
        assert_eq!(uid(&cluster.node(number).topology(), P, number), now);
    }
    assert_ne!(led(&cluster).await, leading, "a damaged leader is replaced");
}

/// Handler without hooks. Necessary, because the node only stores its list of replicas if there is a
/// handler.
struct NoHooks;

impl PartitionHandler for NoHooks {}

/// Starts three nodes with `partitions` partitions and waits until all replicas are in sync. Then restarts
/// node 3, which reports all of its replicas as damaged. Returns the uids that these replicas had.
async fn damaged_at_start(partitions: u32) -> (Cluster, BTreeMap<PartitionId, ReplicaUid>) {
    let mut cluster = Cluster::new();
    let configure =
        |builder: clusterkit::Builder| builder.expect(3).partitions(partitions).handler(Arc::new(NoHooks));
    cluster.launch(1..=3, configure).await;
    let topology = cluster.until(3, "all are in sync", is_whole).await;
    let ids = topology.partitions.iter().map(|record| record.id);
    let damaged: BTreeMap<_, _> = ids.filter_map(|id| Some((id, uid(&topology, id, 3)?))).collect();
    // Initially all replicas are in sync immediately, but the list of replicas is stored a little later.
    a_while().await;
    cluster.stop(3).await;
    let found = |builder| {
        let damaged = damaged.clone();
        configure(builder).open_storage(move |_, earlier| {
            assert_eq!(earlier.replicas, damaged, "the node reports its stored replicas");
            assert!(!earlier.founded_alone);
            Ok(damaged)
        })
    };
    cluster.launch([3], found).await;
    cluster.ready(3).await.expect("the node is back");
    (cluster, damaged)
}

fn renewed_count(topology: &Topology, damaged: &BTreeMap<PartitionId, ReplicaUid>) -> usize {
    damaged.iter().filter(|(id, earlier)| uid(topology, **id, 3).is_some_and(|uid| uid != **earlier)).count()
}

#[tokio::test(start_paused = true)]
async fn replicas_damaged_at_start_are_replaced_before_the_node_is_ready() {
    let (cluster, damaged) = damaged_at_start(4).await;
    assert_eq!(damaged.len(), 4);
    assert_eq!(renewed_count(&cluster.node(3).topology(), &damaged), 4);
    cluster.until(3, "replica has caught up", is_whole).await;
}

#[tokio::test(start_paused = true)]
async fn damaged_replicas_that_exceed_a_registration_are_reported_later() {
    let (cluster, damaged) = damaged_at_start(MANY).await;
    assert_eq!(damaged.len(), MANY as usize);
    let renewed = |topology: &Topology| renewed_count(topology, &damaged) == damaged.len();
    cluster.until(3, "all replicas are replaced", renewed).await;
}
