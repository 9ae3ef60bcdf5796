//! Decides whether a node may be drained or removed, and finds out why a drained node can't leave without help from an operator.

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use super::command::{Command, Rejected};
use super::state::ControlState;
use super::voters::VoterSet;
use crate::id::{NodeId, StoreId};
use crate::text::counted;
use crate::topology::{MembershipStage, Node, Partition, RaftRole};

/// Returns the node that `command` drains, removes, or registers as a node without data.
#[must_use]
pub fn departing_node(command: &Command) -> Option<&NodeId> {
    match command {
        Command::Drain { node } | Command::RemoveNode { node, .. } => Some(node),
        Command::RegisterNode { registration, .. } if !registration.holds_data => Some(&registration.node),
        _ => None,
    }
}

/// Checks a command that has a [`departing_node`], before the controller writes it to the log. Other commands always pass.
///
/// # Errors
///
/// [`Rejected::HoldsVote`] if the control plane couldn't continue without the node. [`Rejected::BelowMinInSync`] or
/// [`Rejected::TooFewDataNodes`] if the command would lower a configured `min_in_sync`, at once or when replicas are dropped.
/// If applying the command would fail too, that error is returned instead.
pub fn check_departure(state: &ControlState, voters: &VoterSet, command: &Command) -> Result<(), Rejected> {
    let topology = &state.topology;
    let node = departing_node(command).and_then(|id| topology.node(id));
    let (Some(node), Some(cluster)) = (node, &topology.cluster) else { return Ok(()) };
    let others = topology.nodes.values().filter(|other| other.id != node.id);
    let may_vote = |node: &Node| {
        node.role == RaftRole::Voter && node.stage == MembershipStage::Member && !node.liveness.is_down()
    };
    let votes = node.stage == MembershipStage::Member && voters.voters.contains(&node.store);
    let holds_vote = match command {
        Command::Drain { .. } => (votes || may_vote(node)) && !others.clone().any(|other| may_vote(other)),
        Command::RemoveNode { .. } => voters.needs(node.store, topology),
        _ => false,
    };
    let min_in_sync = cluster.config.min_in_sync.unwrap_or(0).min(cluster.config.replication_factor);
    let needed = |record: &Partition| min_in_sync.min(record.min_in_sync) as usize;
    let mut records = topology.partitions.iter();
    let short = records
        .clone()
        .find(|record| record.in_sync.contains(&node.id) && record.in_sync.len() <= needed(record));
    let data_node_count = others.filter(|other| other.is_placement_target()).count();
    let rejected = if holds_vote {
        Rejected::HoldsVote { node: node.id.clone() }
    } else if let (Command::RemoveNode { .. }, Some(record)) = (command, short) {
        Rejected::BelowMinInSync { partition: record.id, min_in_sync }
    } else if node.is_placement_target() && records.any(|record| data_node_count < needed(record)) {
        Rejected::TooFewDataNodes { node: node.id.clone(), min_in_sync }
    } else {
        return Ok(());
    };
    // Other reasons come first, because waiting doesn't end them.
    state.clone().apply(command)?;
    Err(rejected)
}

/// Why a drained node can't leave the cluster. Replicas that are still being copied are not a reason.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum DrainBlocker {
    /// No other node can take some of the node's replicas.
    Copies {
        /// Number of partitions with such replicas.
        partitions: usize,
        /// Nodes that are down and could take the replicas if they were running.
        missing: Vec<NodeId>,
    },
    /// Partitions of the node have no live replica with every acknowledged write.
    DataMissing {
        /// Number of such partitions.
        partitions: usize,
    },
    /// The node is down, and partitions have fewer live replicas than the configured `min_in_sync`.
    MinInSync {
        /// Number of such partitions.
        partitions: usize,
    },
    /// The node holds no data any more, but the other voters have no majority in the control plane without
    /// it.
    Vote {
        /// Voters that are down.
        missing: Vec<NodeId>,
    },
}

impl fmt::Display for DrainBlocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Copies { partitions, missing } if missing.is_empty() => {
                write!(
                    f,
                    "no other node can take its replicas of {}; add a node",
                    counted(partitions, "partition")
                )
            }
            Self::Copies { partitions, missing } => write!(
                f,
                "no other node can take its replicas of {} while {} down; start the nodes that are down, add a node, or remove nodes that are lost for good with `clusterkit node remove NODE --force --yes`",
                counted(partitions, "partition"),
                are(missing)
            ),
            Self::DataMissing { partitions } => write!(
                f,
                "no running node has a complete replica of {}; start the nodes that `clusterkit data-loss list` names",
                counted(partitions, "partition")
            ),
            Self::MinInSync { partitions } => write!(
                f,
                "`min_in_sync` requires its replicas of {}; start the node, add a node, or lower `min_in_sync` with PUT /v1/cluster/min_in_sync",
                counted(partitions, "partition")
            ),
            Self::Vote { missing } => write!(
                f,
                "the control plane needs its vote while {} down; start the nodes that are down, or wait for --gone-after",
                are(missing)
            ),
        }
    }
}

fn are(nodes: &[NodeId]) -> String {
    let names: Vec<_> = nodes.iter().map(ToString::to_string).collect();
    let verb = if names.len() == 1 { "is" } else { "are" };
    alloc::format!("{} {verb}", names.join(", "))
}

/// Returns why the node `id` can't leave. `None` if the node is not being drained, has left, or makes progress.
/// `voters` are the stores that vote in the control plane.
#[must_use]
pub fn drain_blocker(state: &ControlState, voters: &BTreeSet<StoreId>, id: &NodeId) -> Option<DrainBlocker> {
    let topology = &state.topology;
    let leaving = topology.node(id)?;
    let names_of_down = |is_missing: &dyn Fn(&Node) -> bool| -> Vec<NodeId> {
        let others = topology.nodes.values().filter(|other| other.id != *id && other.liveness.is_down());
        others.filter(|other| is_missing(other)).map(|other| other.id.clone()).collect()
    };
    match leaving.stage {
        MembershipStage::Member => None,
        MembershipStage::Leaving => {
            let held = topology.partitions.iter().filter(|record| record.holds(id));
            let partitions =
                held.clone().filter(|record| record.leader.is_none() && record.lacks_data(topology)).count();
            if partitions > 0 {
                return Some(DrainBlocker::DataMissing { partitions });
            }
            let partitions = held.clone().filter(|record| !can_make_progress(state, record, id)).count();
            if partitions > 0 {
                return Some(DrainBlocker::Copies {
                    partitions,
                    missing: names_of_down(&Node::is_placement_target),
                });
            }
            let config = &topology.cluster.as_ref()?.config;
            let minimum = config.min_in_sync?.min(config.replication_factor) as usize;
            let live_count =
                topology.nodes.values().filter(|node| node.is_placement_target() && node.is_live()).count();
            let partitions = held.filter(|record| record.is_blocked(topology)).count();
            (partitions > 0 && live_count < minimum && leaving.liveness.is_down())
                .then_some(DrainBlocker::MinInSync { partitions })
        }
        MembershipStage::Left => {
            let missing =
                names_of_down(&|other| other.stage != MembershipStage::Left && voters.contains(&other.store));
            (voters.contains(&leaving.store) && !missing.is_empty()).then_some(DrainBlocker::Vote { missing })
        }
    }
}

/// Returns true if the node is alive and can take a replica of the partition.
pub(super) fn can_take(node: &Node, record: &Partition) -> bool {
    node.is_placement_target() && node.is_live() && !record.holds(&node.id)
}

/// Returns true if the replica of `node` can move to another node, or can be removed without a replacement
/// now or as soon as another replica is in sync.
fn can_make_progress(state: &ControlState, record: &Partition, node: &NodeId) -> bool {
    let topology = &state.topology;
    let is_catching_up =
        |other: &NodeId| other != node && topology.is_live(other) && !record.in_sync.contains(other);
    let left = record.in_sync.iter().filter(|member| *member != node && topology.is_live(member)).count();
    let staying = record.holders().filter_map(|holder| topology.node(holder));
    let staying_count = staying.filter(|holder| holder.is_live() && holder.is_placement_target()).count();
    let is_surplus = staying_count >= topology.replication_factor_effective().max(1) as usize;
    is_surplus && left >= state.copies_kept_min(record) as usize
        || topology.nodes.values().any(|other| can_take(other, record))
        || record.holders().any(is_catching_up)
}
