//! Decides which nodes hold the replicas of each partition and which replica leads it.
//!
//! Placement is a stored table, not a function of the node names: [`first_table`] creates the table once,
//! and [`repair`] adapts it when nodes are added, removed or changed, moving as few replicas as possible.
//! The goals, in order of priority:
//!
//! 1. every partition has as many replicas as the replication factor;
//! 2. no replica stays on a node that is leaving;
//! 3. the replicas of a partition are in as many zones as have room for them;
//! 4. nodes hold replicas in proportion to their weights;
//! 5. nodes lead partitions in proportion to their weights.
//!
//! Proportional means that no replica could move from one node to another so that both get closer to their
//! share. This is the divisor method of Sainte-Laguë, which also results from water-filling once zones limit
//! a node. With equal weights, the replica counts of any two nodes differ by at most one.
//!
//! All functions here are pure, use integer arithmetic and iterate over ordered collections, so that every
//! machine computes the same table from the same input, whatever the order of the nodes.

mod even;
mod first;
mod leaders;
mod nodes;
mod plan;
mod solve;
mod steps;
mod table;

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::str::FromStr;

use serde::{Deserialize, Serialize};

pub use self::first::first_table;
pub use self::plan::{Budget, LeaderMove, MoveReason, Plan, PlannedMove, repair};
use crate::id::NodeId;

/// Algorithm that creates the first table of a cluster. [`repair`] pursues the same goals whatever the
/// strategy was, so the strategies other than `Balanced` are only useful for comparisons and for clusters
/// that must start with the layout of another cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[derive(strum::Display, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum Strategy {
    /// Distributes by weight and zone. The replica counts of two equal nodes differ by at most
    /// one.
    #[default]
    Balanced,
    /// Consistent hash ring with 150 points per unit of weight.
    Ring,
    /// Rendezvous hashing: each partition is placed on the nodes with the highest weighted hash of
    /// partition and node.
    Rendezvous,
    /// Places replica `i` of partition `p` on node `(p + i) mod n`, in the order of the node ids.
    RoundRobin,
}

impl Strategy {
    /// All variants, the default first.
    pub const ALL: [Self; 4] = [Self::Balanced, Self::Ring, Self::Rendezvous, Self::RoundRobin];

    /// Returns the name used in the configuration.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

impl FromStr for Strategy {
    type Err = InvalidStrategy;

    fn from_str(name: &str) -> Result<Self, InvalidStrategy> {
        Self::ALL.into_iter().find(|strategy| strategy.as_str() == name).ok_or(InvalidStrategy)
    }
}

/// Unknown name of a placement strategy. The message lists the valid names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("unknown placement strategy; use balanced, ring, rendezvous or round-robin")]
pub struct InvalidStrategy;

/// Node, as input of the placement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlacementNode {
    /// Id of the node.
    pub id: NodeId,
    /// Share of replicas relative to other nodes, 1 to 1,000. Values outside this range are clamped.
    pub weight: u32,
    /// Failure domain. A node without a zone counts as a zone of its own.
    pub zone: Option<String>,
    /// Whether the node gets and keeps replicas.
    pub state: PlacementState,
}

/// Whether a node gets new replicas and keeps its current ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PlacementState {
    /// The node gets new replicas and keeps its share. Replicas above its share may move to other nodes.
    Target,
    /// The node is suspected or recently died. It keeps its replicas and gets no new ones. Its share isn't
    /// given to other nodes meanwhile.
    Keep,
    /// The node is leaving. Its replicas move away as soon as other nodes have room. A node that occurs in
    /// a row but isn't listed by the caller counts as leaving.
    Leave,
}

/// Partition, as input of the placement. Row `p` of a table is partition `p`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PartitionPlacement {
    /// Nodes that hold a replica.
    pub replicas: Vec<NodeId>,
    /// Node that leads the partition.
    pub leader: Option<NodeId>,
    /// Nodes in `replicas` that can become leader now.
    pub electable: BTreeSet<NodeId>,
    /// Source and target of a move in progress. Such a row isn't changed, and counts as if the move were
    /// complete.
    pub busy: Option<(Option<NodeId>, NodeId)>,
    /// Nodes that get no replica of this partition for now.
    pub avoided: BTreeSet<NodeId>,
    /// If true, the replicas don't move for now. The leader doesn't change either, unless its node is
    /// leaving.
    pub pinned: bool,
    /// True if the partition accepts no writes until it gets another replica.
    pub blocked: bool,
}

#[cfg(test)]
mod tests;
