//! Checks whether a node can be stopped without making partitions or the control plane unavailable.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clusterkit_core::handoff::Stage;
use clusterkit_core::id::{NodeId, PartitionId, TopologyVersion};
use clusterkit_core::text::counted;
use clusterkit_core::topology::{Liveness, MembershipStage, Partition, RaftRole, Topology};
use futures_util::future::join_all;
use tokio::time::timeout;

use crate::StartWait;
use crate::changes::Admin;
use crate::node::Shared;
use crate::node::message::kind;
use crate::transport::Target;

/// How long a check waits for the responses of other nodes, and then for their topology.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// A reason against stopping a node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StopObstacle {
    /// Replicas of these partitions on the node are catching up and would have to start again.
    #[error("the node is still catching up on {} and would have to start again; wait until it is in sync", counted(partitions.len(), "partition"))]
    CatchingUp {
        /// The partitions.
        partitions: Vec<PartitionId>,
    },
    /// The control plane would lose its majority, or has already lost it, so that the topology could not be
    /// changed.
    #[error(
        "only {alive} of {voters} voters would be left, so the cluster could not be changed; first start any voter that is down, or add nodes"
    )]
    ControlPlane {
        /// Number of voters.
        voters: usize,
        /// Number of voters that would still be alive.
        alive: usize,
    },
    /// The node is handing these partitions over. Their new leaders would have to be elected instead.
    #[error("the node is handing over {}; wait until this is done", counted(partitions.len(), "partition"))]
    HandingOver {
        /// The partitions.
        partitions: Vec<PartitionId>,
    },
    /// These partitions would have no replica that can lead, although there is one now.
    #[error("{} would have no leader; wait until another replica is in sync, or drain the node first", counted(partitions.len(), "partition"))]
    Leaderless {
        /// The partitions.
        partitions: Vec<PartitionId>,
    },
    /// These partitions accept writes now, but would not without the node.
    #[error("{} would reject writes; wait until more replicas are in sync, or drain the node first", counted(partitions.len(), "partition"))]
    LosesQuorum {
        /// The partitions.
        partitions: Vec<PartitionId>,
    },
    /// The responding node is starting, lags or has no connection to a controller, so its topology may be outdated.
    #[error(
        "this check may be outdated, because the node is starting, lags or reaches no controller; retry, or ask another node"
    )]
    NoController,
    /// The other reasons count these nodes as down, although the topology doesn't show that.
    #[error("these nodes are stopping, or don't respond to the node that checks: {}; retry, or ask another node", nodes.iter().map(NodeId::as_str).collect::<Vec<_>>().join(", "))]
    Unconfirmed {
        /// The nodes.
        nodes: Vec<NodeId>,
    },
}

impl StopObstacle {
    /// Returns the machine-readable code of the reason.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::CatchingUp { .. } => "partitions_catching_up",
            Self::ControlPlane { .. } => "control_plane_quorum_lost",
            Self::HandingOver { .. } => "partitions_handing_over",
            Self::Leaderless { .. } => "partitions_leaderless",
            Self::LosesQuorum { .. } => "partitions_losing_quorum",
            Self::NoController => "no_controller",
            Self::Unconfirmed { .. } => "nodes_unconfirmed",
        }
    }
}

impl Admin<'_> {
    /// Returns the reasons against stopping `node` now. Empty if it is safe. Returns `None` if there is no such node.
    ///
    /// The topology shows a stop or a failure only after a moment. So before it reports a stop as safe, this node asks the
    /// nodes that have to keep running, and catches up with their topology. That takes one round trip, and at most 4 s.
    /// A drained node without a vote that waits to rejoin answers for itself at once.
    ///
    /// The check reserves nothing. In a rolling restart, check before each stop, and after the previous process has ended.
    pub async fn stop_obstacles(&self, node: &NodeId) -> Option<Vec<StopObstacle>> {
        if node == self.ck.node_id() && self.ck.shared().is_idle_after_drain() {
            return Some(Vec::new());
        }
        let check =
            |topology: &Topology| obstacles(topology, &self.ck.protocol().control_plane().voters, node);
        let mut found = check(&self.ck.topology())?;
        if !self.ck.shared().is_up_to_date() {
            found.push(StopObstacle::NoController);
        }
        if !found.is_empty() {
            return Some(found);
        }
        let Some((mut topology, nodes)) = self.ck.shared().confirm_running(node).await else {
            return Some(vec![StopObstacle::NoController]);
        };
        for silent in topology.nodes.values_mut().filter(|other| nodes.contains(&other.id)) {
            Arc::make_mut(silent).liveness = Liveness::Suspect;
        }
        found = check(&topology)?;
        if !found.is_empty() && !nodes.is_empty() {
            found.push(StopObstacle::Unconfirmed { nodes });
        }
        Some(found)
    }
}

impl Shared {
    /// Returns true if this node waits to rejoin after a drain, and has no vote. Such a node has no controller to confirm a
    /// check, but needs none: it gets neither replicas nor a vote before it registers again.
    fn is_idle_after_drain(&self) -> bool {
        let Some(raft) = self.raft.get() else { return false };
        let view = raft.view();
        matches!(self.start_wait(), Some(StartWait::Rejoin { .. }))
            && !self.is_registered()
            && view.state.topology.node(&self.node).is_some_and(|node| node.stage == MembershipStage::Left)
            && !view.voters.contains(&self.store)
            && !raft.voter_set().voters.contains(&self.store)
    }

    /// Answers [`kind::RUNNING`].
    pub(crate) fn version_if_running(&self) -> Option<TopologyVersion> {
        let version = self.raft.get()?.view().state.topology.version;
        (self.is_ready() && !self.asked_to_stop.is_cancelled()).then_some(version)
    }

    /// Asks the voters and the nodes that share a partition with `stopping`. Returns a topology that is as new as theirs,
    /// and those that didn't confirm that they keep running. Returns `None` if this node doesn't catch up.
    async fn confirm_running(&self, stopping: &NodeId) -> Option<(Topology, Vec<NodeId>)> {
        let (raft, known) = (self.raft.get()?, self.topology());
        let held = known.partitions.iter().filter(|record| record.holds(stopping));
        let mut needed = raft.status(&known).voters;
        needed.extend(held.flat_map(|record| &record.in_sync).cloned());
        let asked = needed.iter().filter(|id| is_heard(&known, id)).filter_map(|id| known.node(id));
        let responses = join_all(asked.map(async |node| {
            let version = if node.id == self.node {
                Ok(self.version_if_running())
            } else {
                self.ask(&Target::from(node), kind::RUNNING, Bytes::new(), CONFIRM_TIMEOUT).await
            };
            (&node.id, version.ok().flatten())
        }))
        .await;

        let newest = responses.iter().filter_map(|(_, version)| *version).max();
        let mut views = raft.views.clone();
        // A change of the voters that isn't applied may exist only in the log of the stopping node.
        let voters = raft.voter_set().voters;
        let current =
            views.wait_for(|view| Some(view.state.topology.version) >= newest && view.voters == voters);
        let topology = timeout(CONFIRM_TIMEOUT, current).await.ok()?.ok()?.state.topology.clone();
        let unconfirmed = responses.into_iter().filter(|(id, version)| version.is_none() && *id != stopping);
        (raft.voter_set().voters == voters)
            .then(|| (topology, unconfirmed.map(|(id, _)| id.clone()).collect()))
    }
}

/// Checks a stop based only on the topology and the voters. Suspected nodes don't count as alive, because
/// they may already have failed.
fn obstacles(topology: &Topology, voters: &BTreeSet<NodeId>, node: &NodeId) -> Option<Vec<StopObstacle>> {
    use StopObstacle::{CatchingUp, HandingOver, Leaderless, LosesQuorum};
    let stopping = topology.node(node)?;
    // Stopping a node that is already down has no further effect on partitions.
    let is_running = matches!(stopping.liveness, Liveness::Alive | Liveness::Suspect)
        && stopping.stage != MembershipStage::Left;
    let awaits = |record: &Partition, stages: &[Stage]| {
        let mut awaited = record.awaited_hooks().into_iter();
        awaited.any(|awaited| awaited.node == *node && stages.contains(&awaited.stage))
    };
    let mut found = Vec::new();
    let alive = voters.iter().filter(|voter| *voter != node && is_heard(topology, voter)).count();
    // A second node that may vote can be promoted at any moment, and is needed from then on.
    let may_vote = stopping.role == RaftRole::Voter && (is_running || stopping.liveness == Liveness::Joining);
    let is_second = voters.len() == 1 && alive == 1 && may_vote;
    let voters = voters.len() + usize::from(is_second);
    if alive < voters / 2 + 1 {
        found.push(StopObstacle::ControlPlane { voters, alive });
    }
    let mut check = |obstacle: fn(_) -> StopObstacle, is_affected: &dyn Fn(&Partition) -> bool| {
        let held = topology.partitions.iter().filter(|record| is_running && record.holds(node));
        let affected: Vec<_> = held.filter(|record| is_affected(record)).map(|record| record.id).collect();
        if !affected.is_empty() {
            found.push(obstacle(affected));
        }
    };
    let is_copied = |record: &Partition| awaits(record, &[Stage::Prepare, Stage::CatchUp]);
    check(|partitions| Leaderless { partitions }, &|record| loses_leader(topology, record, node));
    check(|partitions| LosesQuorum { partitions }, &|record| loses_quorum(topology, record, node));
    check(|partitions| CatchingUp { partitions }, &is_copied);
    check(|partitions| HandingOver { partitions }, &|record| awaits(record, &[Stage::Seal]));
    Some(found)
}

/// Returns true if `node` is the only replica that can lead the partition.
fn loses_leader(topology: &Topology, record: &Partition, node: &NodeId) -> bool {
    let can_lead = |member: &NodeId| record.is_electable(member) && is_heard(topology, member);
    let others = record.in_sync.iter().any(|member| member != node && can_lead(member));
    record.is_electable(node) && !others
}

/// Returns true if there are enough in-sync replicas for writes with `node`, but not without it.
fn loses_quorum(topology: &Topology, record: &Partition, node: &NodeId) -> bool {
    let others = record.in_sync.iter().filter(|member| *member != node && is_heard(topology, member)).count();
    let with_node = others + usize::from(record.in_sync.contains(node));
    let needed = record.min_in_sync as usize;
    others < needed && needed <= with_node
}

fn is_heard(topology: &Topology, node: &NodeId) -> bool {
    topology
        .node(node)
        .is_some_and(|node| node.liveness == Liveness::Alive && node.stage != MembershipStage::Left)
}

#[cfg(test)]
mod tests {
    use clusterkit_core::control::{Command, ControlState, LivenessChange, Registration};
    use clusterkit_core::id::{BootId, ClusterId, Incarnation, StoreId};
    use clusterkit_core::topology::{Cluster, ClusterConfig, ReplicaMove};

    use super::*;

    fn id(name: &str) -> NodeId {
        NodeId::new(name).expect("a node id")
    }

    fn registration(number: u64) -> Registration {
        let addrs = [7_000, 8_000].map(|port| format!("127.0.0.1:{}", port + number));
        Registration::new(id(&format!("n{number}")), StoreId(number), BootId(number), addrs)
    }

    fn apply(state: &mut ControlState, command: &Command) {
        state.apply(command).expect("accepted");
    }

    /// Returns a cluster with the given number of nodes, partitions and copies of each partition.
    fn cluster(nodes: u64, partitions: u32, copies: u32) -> ControlState {
        let config = ClusterConfig {
            partition_count: partitions,
            replication_factor: copies,
            ..ClusterConfig::default()
        };
        let cluster = Cluster { id: ClusterId(1), name: "test".to_owned(), config };
        let mut state = ControlState::default();
        let members = (1..=nodes).map(registration).collect();
        apply(&mut state, &Command::form_cluster(cluster, members).expect("valid"));
        state
    }

    fn voters(count: u64) -> BTreeSet<NodeId> {
        (1..=count).map(|number| id(&format!("n{number}"))).collect()
    }

    fn kill(state: &mut ControlState, node: &str) {
        let change = LivenessChange { node: id(node), incarnation: Incarnation(1), liveness: Liveness::Dead };
        apply(state, &Command::SetLiveness { changes: vec![change] });
    }

    #[test]
    fn one_of_three_nodes_may_stop() {
        let state = cluster(3, 4, 3);
        let found = obstacles(&state.topology, &voters(3), &id("n1")).expect("a node");
        assert_eq!(found, []);
    }

    #[test]
    fn a_node_that_will_become_the_second_voter_may_not_stop() {
        for liveness in [Liveness::Alive, Liveness::Joining] {
            let mut topology = cluster(2, 4, 2).topology;
            Arc::make_mut(topology.nodes.get_mut(&id("n2")).expect("a node")).liveness = liveness;
            let found = obstacles(&topology, &voters(1), &id("n2")).expect("a node");
            assert_eq!(found.first(), Some(&StopObstacle::ControlPlane { voters: 2, alive: 1 }));
        }
    }

    #[test]
    fn the_second_of_three_nodes_may_not_stop() {
        let mut state = cluster(3, 4, 3);
        kill(&mut state, "n3");
        let found = obstacles(&state.topology, &voters(3), &id("n1")).expect("a node");
        // `min_in_sync` is 2 of 3, and n2 can lead all partitions.
        let partitions = (0..4).map(PartitionId).collect();
        let expect =
            [StopObstacle::ControlPlane { voters: 3, alive: 1 }, StopObstacle::LosesQuorum { partitions }];
        assert_eq!(found, expect);
    }

    #[test]
    fn the_only_node_may_not_stop() {
        let state = cluster(1, 2, 3);
        let found = obstacles(&state.topology, &voters(1), &id("n1")).expect("a node");
        let partitions = vec![PartitionId(0), PartitionId(1)];
        let expect = [
            StopObstacle::ControlPlane { voters: 1, alive: 0 },
            StopObstacle::Leaderless { partitions: partitions.clone() },
            StopObstacle::LosesQuorum { partitions },
        ];
        assert_eq!(found, expect);
    }

    #[test]
    fn stopping_a_non_voter_keeps_the_control_plane_quorum() {
        let state = cluster(4, 4, 3);
        let found = obstacles(&state.topology, &voters(3), &id("n4")).expect("a node");
        assert_eq!(found, []);
    }

    #[test]
    fn stopping_a_dead_node_is_safe() {
        let mut state = cluster(3, 4, 3);
        kill(&mut state, "n3");
        let found = obstacles(&state.topology, &voters(3), &id("n3")).expect("a node");
        assert_eq!(found, []);
    }

    /// Returns the codes of the reasons against stopping each of the nodes 1 to 3.
    fn codes(state: &ControlState) -> [Vec<&'static str>; 3] {
        ["n1", "n2", "n3"].map(|name| {
            let found = obstacles(&state.topology, &voters(3), &id(name)).expect("a node");
            found.iter().map(StopObstacle::code).collect()
        })
    }

    #[test]
    fn stopping_is_not_safe_while_a_hook_of_the_node_is_awaited() {
        let mut state = cluster(3, 1, 2);
        let holders: Vec<_> = state.topology.partitions[0].replicas.iter().map(|r| r.node.clone()).collect();
        let names = ["n1", "n2", "n3"].map(id);
        let outsider =
            names.iter().find(|node| !holders.contains(node)).expect("two of three nodes hold the partition");
        let place = |node: &NodeId| names.iter().position(|name| name == node).expect("one of three");
        let (partition, movement) =
            (PartitionId(0), ReplicaMove { source: Some(holders[0].clone()), target: outsider.clone() });
        let version = state.topology.partitions[0].version;
        apply(&mut state, &Command::StartMove { partition, version, movement });
        let found = codes(&state);
        assert!(found[place(outsider)].contains(&"partitions_catching_up"), "{found:?}");
        let version = state.topology.partitions[0].version;
        apply(&mut state, &Command::BeginTransfer { partition, version, target: holders[1].clone() });
        let found = codes(&state);
        assert!(found[place(&holders[0])].contains(&"partitions_handing_over"), "{found:?}");
        assert!(!found[place(&holders[1])].contains(&"partitions_handing_over"), "{found:?}");
    }

    #[test]
    fn an_unknown_node_cannot_be_checked() {
        assert_eq!(obstacles(&cluster(1, 1, 1).topology, &voters(1), &id("n9")), None);
    }
}
