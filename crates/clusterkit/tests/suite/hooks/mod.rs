//! Tests of hooks and handovers: a partition moves only after the program's hooks have agreed. Whole nodes
//! run in one process with a simulated network, disks and clock, and with handlers that record their calls.

mod claims;
mod crashes;
mod drain;
mod faulty;
mod leases;
mod memory;
mod positions;
mod recorder;
mod simple;
mod stop;

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use clusterkit::hooks::{ActivateCause, HookConfig, SealCause, Stage};
use clusterkit::testing::{Cluster, PATIENCE};
use clusterkit::{LeaseLost, Node, NodeId, PartitionId, Route, Topology};

use self::recorder::{Recorders, Rule};

fn node(number: u32) -> NodeId {
    NodeId::new(&format!("node-{number}")).expect("valid node id")
}

/// Starts `count` nodes, each with a recorder, and one partition with `copies` replicas.
async fn start(count: u32, copies: u32) -> (Cluster, Recorders) {
    let mut cluster = Cluster::new();
    let recorders = Recorders::default();
    for number in 1..=count {
        launch(&mut cluster, &recorders, number, count, copies).await;
    }
    for number in 1..=count {
        cluster.ready(number).await.expect("node is ready");
    }
    (cluster, recorders)
}

async fn launch(cluster: &mut Cluster, recorders: &Recorders, number: u32, count: u32, copies: u32) {
    let handler = recorders.of(number);
    let configure = move |builder: clusterkit::Builder| {
        builder.expect(count).partitions(1).replication_factor(copies).handler(Arc::new(handler.clone()))
    };
    cluster.launch([number], configure).await;
}

/// How long after its deadline a hanging hook must be reported by every node.
const NAMED_WITHIN: Duration = Duration::from_secs(5);

const P: PartitionId = PartitionId(0);

fn leader(topology: &Topology) -> Option<u32> {
    let leader = topology.partition(P)?.leader.as_ref()?;
    leader.as_str().strip_prefix("node-")?.parse().ok()
}

/// Waits until a node leads and has an open lease, and returns its number.
async fn led(cluster: &Cluster) -> u32 {
    let any = cluster.running()[0];
    let topology = cluster.until(any, "a node leads", |topology| leader(topology).is_some()).await;
    let number = leader(&topology).expect("a node leads");
    let route = cluster.node(number).protocol().route_partition_settled(P, Duration::from_secs(30)).await;
    assert_matches!(route, Route::Local(_));
    number
}

#[tokio::test(start_paused = true)]
async fn the_first_leader_is_prepared_and_activated_before_it_has_a_lease() {
    let (cluster, recorders) = start(3, 3).await;
    let number = led(&cluster).await;
    assert_eq!(recorders.stages(number), [Stage::Prepare, Stage::Activate]);
    let lease = cluster.node(number).lead(P).expect("node leads");
    assert_eq!(lease.check(), Ok(()));
    for other in cluster.running().into_iter().filter(|other| *other != number) {
        assert_eq!(recorders.stages(other), [Stage::Prepare]);
        assert_eq!(cluster.node(other).lead(P).expect_err("node is a follower"), LeaseLost::NotLeader);
    }
}

#[tokio::test(start_paused = true)]
async fn each_node_knows_whether_it_leads_follows_or_has_no_replica() {
    let (cluster, _) = start(3, 2).await;
    let leader = led(&cluster).await;
    let roles = |number| {
        let protocol = cluster.node(number).protocol();
        (protocol.is_leader(P), protocol.is_follower(P), protocol.is_responsible(&node(number), b"key"))
    };
    assert_eq!(roles(leader), (true, false, true));
    let mut others: Vec<_> = (1..=3).filter(|number| *number != leader).map(roles).collect();
    others.sort_unstable();
    assert_eq!(others, [(false, false, false), (false, true, true)]);
}

#[tokio::test(start_paused = true)]
async fn a_drained_leader_seals_before_another_activates_and_releases_at_the_end() {
    let (mut cluster, recorders) = start(4, 3).await;
    let source = led(&cluster).await;
    let lease = cluster.node(source).lead(P).expect("node leads");
    let leaving = cluster.node(source).clone();
    let other = cluster.running().into_iter().find(|number| *number != source).expect("another node runs");
    leaving.leave().await.expect("node leaves");
    drop(leaving);
    cluster.stop(source).await;
    assert_matches!(lease.check(), Err(LeaseLost::Superseded { .. } | LeaseLost::Stopped));
    let moved = |topology: &Topology| leader(topology).is_some_and(|leader| leader != source);
    let topology = cluster.until(other, "another node leads", moved).await;
    let target = leader(&topology).expect("another node leads");
    let story = recorders.story();
    let place = |number, stage| {
        let at = story.iter().position(|(who, what)| *who == number && *what == stage);
        at.unwrap_or_else(|| panic!("node-{number} {stage} is not in {story:?}"))
    };
    assert!(place(source, Stage::Seal) < place(target, Stage::Activate), "{story:?}");
    assert!(place(target, Stage::Activate) < place(source, Stage::Release), "{story:?}");
    assert_eq!(recorders.seal_causes(source), [SealCause::Handover(node(target))]);
}

#[tokio::test(start_paused = true)]
async fn a_failover_calls_only_activate_and_the_old_leader_catches_up_when_it_returns() {
    let (mut cluster, recorders) = start(3, 3).await;
    let source = led(&cluster).await;
    let other = cluster.running().into_iter().find(|number| *number != source).expect("another node runs");
    cluster.kill(source).await;
    let moved = |topology: &Topology| leader(topology).is_some_and(|leader| leader != source);
    let topology = cluster.until(other, "another node leads", moved).await;
    let target = leader(&topology).expect("another node leads");
    led(&cluster).await;
    assert_eq!(recorders.stages(target), [Stage::Prepare, Stage::Activate]);
    assert_matches!(recorders.causes(target)[..], [ActivateCause::Elected(_)]);
    recorders.forget(source);
    launch(&mut cluster, &recorders, source, 3, 3).await;
    cluster.ready(source).await.expect("node is ready");
    let in_sync = |topology: &Topology| topology.partitions[0].in_sync.len() == 3;
    cluster.until(other, "all are in sync", in_sync).await;
    assert_eq!(recorders.stages(source), [Stage::Prepare, Stage::CatchUp]);
}

#[tokio::test(start_paused = true)]
async fn an_unfinished_write_delays_the_handover() {
    let (cluster, recorders) = start(4, 3).await;
    let source = led(&cluster).await;
    let lease = cluster.node(source).lead(P).expect("node leads");
    let permit = lease.begin().expect("lease is open");
    let other = cluster.running().into_iter().find(|number| *number != source).expect("another node runs");
    cluster.node(other).admin().drain(&node(source)).await.expect("request accepted");
    cluster
        .until(other, "the handover begins", |topology| topology.partitions[0].transfer_target.is_some())
        .await;
    cluster
        .until(source, "the node knows it", |topology| topology.partitions[0].transfer_target.is_some())
        .await;
    tokio::time::sleep(Duration::from_millis(500)).await; // tidy: the clock is paused
    assert_eq!(lease.begin().expect_err("no new writes"), LeaseLost::HandingOver);
    assert!(!recorders.stages(source).contains(&Stage::Seal));
    assert_eq!(permit.confirm(), Ok(()));
    let moved = |topology: &Topology| leader(topology).is_some_and(|leader| leader != source);
    cluster.until(other, "another node leads", moved).await;
    assert!(recorders.stages(source).contains(&Stage::Seal));
}

/// Begins to move the replica of a follower, and returns while the target's `catch_up` hangs. Returns the numbers of the
/// leader, the source and the target.
async fn begin_copy(cluster: &Cluster, recorders: &Recorders) -> [u32; 3] {
    let leader = led(cluster).await;
    let topology = cluster.node(leader).topology();
    let holds = |number: &u32| topology.partitions[0].holds(&node(*number));
    let nodes = cluster.running();
    let source = *nodes.iter().find(|number| **number != leader && holds(number)).expect("a follower");
    nodes.iter().for_each(|number| recorders.rule(*number, Stage::CatchUp, Rule::Hang));
    cluster.node(leader).admin().drain(&node(source)).await.expect("request accepted");
    [leader, source, recorders.called(Stage::CatchUp).await]
}

#[tokio::test(start_paused = true)]
async fn a_copy_that_has_missed_a_write_is_repeated() {
    let (cluster, recorders) = start(4, 3).await;
    let [leader, _, target] = begin_copy(&cluster, &recorders).await;
    let permit = cluster.node(leader).lead(P).expect("node leads").begin().expect("lease is open");
    let send = |to: Arc<Node>| async move { if to.id == node(target) { Err("unreachable") } else { Ok(()) } };
    permit.replicate(Duration::from_secs(5), send).await.expect("the in-sync replicas have the write");
    assert_eq!(recorders.stages(target), [Stage::Prepare, Stage::CatchUp]);
    recorders.rule(target, Stage::CatchUp, Rule::Agree);
    let copied = |topology: &Topology| topology.partitions[0].in_sync.contains(&node(target));
    cluster.until(leader, "the target is in sync", copied).await;
    let stages = recorders.stages(target);
    assert_eq!(stages.iter().filter(|stage| **stage == Stage::CatchUp).count(), 2, "{stages:?}");
}

#[tokio::test(start_paused = true)]
async fn a_hook_that_ignores_its_cancellation_does_not_block_later_hooks() {
    let (mut cluster, recorders) = start(5, 3).await;
    let [leader, _, target] = begin_copy(&cluster, &recorders).await;
    recorders.forget(target);
    cluster.kill(leader).await;
    tokio::time::timeout(PATIENCE, recorders.called_on(target)).await.expect("another hook is called");
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_a_successor_is_sealed_when_it_stops() {
    let (mut cluster, recorders) = start(1, 1).await;
    led(&cluster).await;
    cluster.stop(1).await;
    assert_eq!(recorders.seal_causes(1), [SealCause::Stopping]);
}

#[tokio::test(start_paused = true)]
async fn a_replica_is_released_after_the_writes_that_were_begun_while_it_was_held() {
    let (cluster, recorders) = start(4, 3).await;
    let [leader, source, target] = begin_copy(&cluster, &recorders).await;
    let permit = cluster.node(leader).lead(P).expect("node leads").begin().expect("lease is open");
    recorders.rule(target, Stage::CatchUp, Rule::Agree);
    let moved = |topology: &Topology| !topology.partitions[0].holds(&node(source));
    cluster.until(source, "the replica has moved", moved).await;
    tokio::time::sleep(Duration::from_secs(3)).await; // tidy: the clock is paused
    assert!(!recorders.stages(source).contains(&Stage::Release));
    assert_eq!(permit.confirm(), Ok(()));
    recorders.answered(source, Stage::Release).await;
}

#[tokio::test(start_paused = true)]
async fn another_node_leads_if_the_new_leader_refuses_to_activate() {
    let (mut cluster, recorders) = start(3, 3).await;
    let source = led(&cluster).await;
    let others: Vec<_> = cluster.running().into_iter().filter(|number| *number != source).collect();
    recorders.rule(others[0], Stage::Activate, Rule::Refuse);
    cluster.kill(source).await;
    let expected = others[1];
    cluster.until(expected, "the other node leads", |topology| leader(topology) == Some(expected)).await;
    let route = cluster.node(expected).protocol().route_partition_settled(P, Duration::from_secs(30)).await;
    assert_matches!(route, Route::Local(_));
}

#[tokio::test(start_paused = true)]
async fn a_hanging_hook_is_reported_by_every_node_until_it_ends() {
    let (mut cluster, recorders) = start(3, 2).await;
    let source = led(&cluster).await;
    let holds = |number: u32| {
        let topology = cluster.node(number).topology();
        topology.partitions[0].holds(&node(number))
    };
    let target =
        cluster.running().into_iter().find(|number| !holds(*number)).expect("a node without a replica");
    recorders.rule(target, Stage::Prepare, Rule::Hang);
    let follower =
        cluster.running().into_iter().find(|number| *number != source && holds(*number)).expect("a follower");
    let ordered = tokio::time::Instant::now();
    cluster.node(source).admin().drain(&node(follower)).await.expect("request accepted");
    let late = |topology: &Topology| {
        let overrun = topology.partitions[0].overrun.as_ref();
        overrun.is_some_and(|overrun| overrun.node == node(target) && overrun.stage == Stage::Prepare)
    };
    for number in cluster.running() {
        cluster.until(number, "the hook is reported as overdue", late).await;
    }
    let deadline = HookConfig::default().prepare_deadline;
    let named = ordered.elapsed();
    assert!(named > deadline && named < deadline + NAMED_WITHIN, "named after {named:?}");
    assert_eq!(cluster.node(target).protocol().hooks_in_progress()[0].stage, Stage::Prepare);
    recorders.rule(target, Stage::Prepare, Rule::Agree);
    let over = |topology: &Topology| {
        topology.partitions[0].overrun.is_none() && topology.partitions[0].in_sync.contains(&node(target))
    };
    cluster.until(source, "the hook is no longer overdue", over).await;
    let _ = &mut cluster;
}

#[tokio::test(start_paused = true)]
async fn a_write_that_waits_for_a_new_replica_does_not_block_its_copy() {
    let (mut cluster, _) = start(5, 3).await;
    let leading = cluster.node(led(&cluster).await).clone();
    let record = leading.protocol().partition_info(P).expect("the partition exists");
    let permit = leading.lead(P).expect("node leads").begin().expect("node leads");
    for number in (1..=5).filter(|number| node(*number) != *leading.node_id() && record.holds(&node(*number)))
    {
        cluster.kill(number).await;
    }
    let send = |to: Arc<clusterkit::Node>| {
        std::future::ready(if record.holds(&to.id) { Err("dead") } else { Ok(()) })
    };
    permit.replicate(Duration::from_secs(60), send).await.expect("a new replica has the write");
}

#[tokio::test(start_paused = true)]
async fn replicate_is_refused_if_the_leader_is_not_told_about_copies() {
    struct OwnProtocol;
    impl clusterkit::hooks::PartitionHandler for OwnProtocol {
        fn leads_without_activate(&self) -> bool {
            true
        }
    }
    let mut cluster = Cluster::new();
    cluster.launch([1], |builder| builder.expect(1).handler(Arc::new(OwnProtocol))).await;
    cluster.ready(1).await.expect("the node is ready");
    cluster.node(1).protocol().route_partition_settled(P, Duration::from_secs(120)).await;
    let permit = cluster.node(1).lead(P).and_then(|lease| lease.begin()).expect("the node leads");
    let replicated = permit.replicate(Duration::from_secs(1), |_| async { std::io::Result::Ok(()) }).await;
    assert_matches!(replicated, Err(clusterkit::NotReplicated::Unsupported));
}
