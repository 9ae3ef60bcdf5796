//! Differences between two versions of the topology.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{Cluster, Node, Partition, Topology};
use crate::id::NodeId;

/// Whole records that differ between two versions of the topology.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopologyDelta {
    /// The cluster record, if it changed.
    pub cluster: Option<Arc<Cluster>>,
    /// Nodes that were added or changed.
    pub nodes_changed: Vec<Arc<Node>>,
    /// Nodes that were removed.
    pub nodes_removed: Vec<NodeId>,
    /// Partitions that were added or changed, by number.
    pub partitions_changed: Vec<Arc<Partition>>,
}

impl Topology {
    /// Returns the changes since `older`. Records that both versions share are compared by pointer only,
    /// as `Arc` does for all types that are `Eq`.
    #[must_use]
    pub fn diff(&self, older: &Self) -> TopologyDelta {
        let nodes = self.nodes.values().filter(|node| older.nodes.get(&node.id) != Some(node));
        let records = self.partitions.iter();
        let partitions = records.filter(|record| older.partitions.get(record.id.index()) != Some(record));
        TopologyDelta {
            cluster: self.cluster.as_ref().filter(|_| self.cluster != older.cluster).cloned(),
            nodes_changed: nodes.cloned().collect(),
            nodes_removed: older.nodes.keys().filter(|id| !self.nodes.contains_key(*id)).cloned().collect(),
            partitions_changed: partitions.cloned().collect(),
        }
    }
}
