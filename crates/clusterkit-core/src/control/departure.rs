//! Finds out why a drained node can't leave, if it won't be able to without help from an operator.

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use super::state::ControlState;
use crate::id::{NodeId, StoreId};
use crate::text::counted;
use crate::topology::{MembershipStage, Node, Partition};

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
                "no other node can take its replicas of {} while {} down; start the nodes that are down, add a node, or remove lost nodes with `clusterkit node remove`",
                counted(partitions, "partition"),
                are(missing)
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
            let partitions = held.filter(|record| !can_make_progress(state, record, id)).count();
            let missing = names_of_down(&Node::is_placement_target);
            (partitions > 0).then_some(DrainBlocker::Copies { partitions, missing })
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
    if record.leader.is_none() && record.lacks_data(topology) {
        return false;
    }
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
