//! Hooks that are slow, hang or panic.

use std::sync::Arc;
use std::time::Duration;

use clusterkit::hooks::{HookConfig, PartitionHandler, Position, Stage};
use clusterkit::testing::{Cluster, PATIENCE};
use clusterkit::{ClusterKit, Epoch, PartitionId, TopologyEvent};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::recorder::{Recorders, Rule};
use super::{launch, led, node};

/// The copy would be empty, and would count as complete.
#[tokio::test(start_paused = true)]
async fn no_replica_copies_from_a_leader_that_is_still_loading_its_data() {
    let (mut cluster, recorders) = (Cluster::new(), Recorders::default());
    recorders.rule(1, Stage::Prepare, Rule::Hang);
    launch(&mut cluster, &recorders, 1, 1, 2).await;
    cluster.ready(1).await.expect("node is ready");
    cluster.launch([2], |builder| builder.handler(Arc::new(recorders.of(2)))).await;
    recorders.answered(2, Stage::Prepare).await;
    sleep(Duration::from_secs(5)).await; // tidy: the clock is paused
    assert_eq!(recorders.stages(2), [Stage::Prepare]);
    recorders.rule(1, Stage::Prepare, Rule::Agree);
    cluster.until(1, "both are in sync", |topology| topology.partitions[0].in_sync.len() == 2).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_with_endless_deadlines_leads_and_stops() {
    let config =
        HookConfig { prepare_deadline: Duration::MAX, cancel_grace: Duration::MAX, ..HookConfig::default() };
    let mut cluster = Cluster::new();
    cluster.launch([1], |builder| builder.expect(1).partitions(1).hook_config(config.clone())).await;
    assert_eq!(led(&cluster).await, 1);
    timeout(PATIENCE, cluster.node(1).stop()).await.expect("the node stops");
}

/// A handler that panics after each event, and has a position only for every third partition.
#[derive(Default)]
struct Faulty {
    /// Number of the node. Node 1 is ahead in the even partitions, and node 2 in the others.
    number: u32,
    /// For each node that has joined, true if the topology had the node at the time of the event.
    joined: watch::Sender<Vec<bool>>,
}

impl PartitionHandler for Faulty {
    fn reports_position(&self) -> bool {
        true
    }

    async fn position(&self, partition: PartitionId) -> Option<Position> {
        let log_end = u64::from(self.number == partition.0 % 2 + 1);
        match partition.0 % 3 {
            0 => Some(Position { last_epoch: Epoch(1), log_end, damaged: false }),
            1 => std::future::pending().await,
            _ => panic!("a bug in the program"),
        }
    }

    async fn handle_event(&self, ck: ClusterKit, event: TopologyEvent) {
        if let TopologyEvent::NodeJoined { node } = event {
            self.joined.send_modify(|joined| joined.push(ck.topology().node(&node).is_some()));
            panic!("a bug in the program");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn events_follow_their_topology_and_continue_after_a_panic() {
    let (mut cluster, handler) = (Cluster::new(), Arc::new(Faulty::default()));
    cluster.launch([1], |builder| builder.expect(1).partitions(1).handler(handler.clone())).await;
    cluster.ready(1).await.expect("node is ready");
    cluster.launch(2..=3, |builder| builder).await;
    drop(timeout(PATIENCE, handler.joined.subscribe().wait_for(|joined| joined.len() == 2)).await);
    assert_eq!(*handler.joined.borrow(), [true, true]);
}

#[tokio::test(start_paused = true)]
async fn a_failing_position_does_not_hide_those_of_other_partitions() {
    let mut cluster = Cluster::new();
    for number in 1..=3 {
        let handler = Arc::new(Faulty { number, ..Faulty::default() });
        cluster.launch([number], |builder| builder.expect(3).partitions(64).handler(handler.clone())).await;
    }
    let before = cluster.until(1, "healthy", |it| it.nodes.len() == 3 && it.health(true).is_healthy()).await;
    for number in 1..=3 {
        cluster.ready(number).await.expect("node is ready");
    }
    cluster.kill(3).await;
    let is_led =
        |record: &clusterkit::Partition| record.leader.as_ref().is_some_and(|leader| *leader != node(3));
    let after = cluster.until(1, "others lead", |it| it.partitions.iter().all(|record| is_led(record))).await;
    let elected: Vec<_> = (0..64).step_by(3).filter(|at| !is_led(&before.partitions[*at])).collect();
    assert!(!elected.is_empty());
    for at in elected {
        assert_eq!(after.partitions[at].leader, Some(node(at as u32 % 2 + 1)), "partition {at}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_events_of_many_partitions_do_not_displace_the_failure_of_their_node() {
    let mut cluster = Cluster::new();
    cluster.launch(1..=3, |builder| builder.expect(3).partitions(1_024)).await;
    for number in 1..=3 {
        cluster.ready(number).await.expect("node is ready");
    }
    let mut events = cluster.node(1).events();
    cluster.kill(3).await;
    let failed = TopologyEvent::NodeFailed { node: node(3) };
    while events.next().await.expect("node runs").expect("no event is lost").event != failed {}
}

/// With many active hooks, the agent collects their results before it reports them.
#[tokio::test(start_paused = true)]
async fn a_node_with_many_partitions_serves_all_of_them_and_publishes_the_end_of_their_hooks() {
    let mut cluster = Cluster::new();
    cluster.launch([1], |builder| builder.expect(1).partitions(1_024)).await;
    cluster.ready(1).await.expect("node is ready");
    tokio::time::sleep(Duration::from_secs(1)).await; // tidy: the clock is paused
    assert!(cluster.node(1).health().is_healthy());
    assert_eq!(cluster.node(1).protocol().hooks_in_progress().len(), 0);
}
