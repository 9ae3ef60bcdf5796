//! Flow control for the records in flight to other nodes, for all partitions together.
//!
//! A slow node must not fill the memory of the leaders, and a partition with much data must not delay the
//! others. Therefore the size of the records in flight to one node is limited, and partitions that find no
//! room wait for their turn.

use alloc::collections::{BTreeMap, BTreeSet};
use core::ops::Bound;

use super::config::Config;
use crate::id::{NodeId, PartitionId};
use crate::topology::Topology;

/// Windows to all other nodes.
///
/// Invariants:
/// - `bytes` includes all records in flight to the node, except those of the partition that is being
///   processed;
/// - a partition in `waiting` has records for the node, or had some when it was last processed.
#[derive(Debug, Default)]
pub(super) struct SendWindows {
    ways: BTreeMap<NodeId, SendWindow>,
    waiting_count: usize,
    /// Node for which the partition that is being processed has its turn.
    turn: Option<NodeId>,
}

#[derive(Debug, Default)]
struct SendWindow {
    bytes: usize,
    waiting: BTreeSet<PartitionId>,
    /// Partition that had the last turn. The next higher number follows.
    served: Option<PartitionId>,
}

impl SendWindows {
    /// Subtracts the records in flight of a partition before the partition is processed.
    pub(super) fn take_out(&mut self, node: &NodeId, bytes: usize) {
        if let Some(way) = self.ways.get_mut(node) {
            way.bytes -= bytes;
        }
    }

    /// Adds the records in flight of a partition after the partition was processed.
    pub(super) fn put_back(&mut self, node: &NodeId, bytes: usize) {
        match self.ways.get_mut(node) {
            Some(way) => way.bytes += bytes,
            None => drop(self.ways.insert(node.clone(), SendWindow { bytes, ..SendWindow::default() })),
        }
    }

    /// Registers that `partition` has more records for `node` than there was room for.
    pub(super) fn wait(&mut self, node: &NodeId, partition: PartitionId) {
        let is_new = self.ways.entry(node.clone()).or_default().waiting.insert(partition);
        self.waiting_count += usize::from(is_new);
    }

    /// Returns the size of the records, in bytes, that a partition with `own_bytes` in flight to `node` may
    /// send now. If partitions are waiting, only the one whose turn it is may send, and only an equal part
    /// of the window.
    pub(super) fn room(&self, config: &Config, node: &NodeId, own_bytes: usize) -> usize {
        let Some(way) = self.ways.get(node) else { return config.node_window_bytes };
        let left = config.node_window_bytes.saturating_sub(way.bytes + own_bytes);
        let part = config.node_window_bytes / (way.waiting.len() + 1);
        match way.waiting.is_empty() {
            true => left,
            false if self.turn.as_ref() == Some(node) => left.min(part.max(1)),
            false => 0,
        }
    }

    /// Returns the partition whose turn it is, if there is room in a window for which partitions wait. The
    /// turn ends with the next call.
    pub(super) fn next_turn(&mut self, config: &Config) -> Option<PartitionId> {
        self.turn = None;
        if self.waiting_count == 0 {
            return None;
        }
        let has_room = |way: &SendWindow| way.bytes < config.node_window_bytes && !way.waiting.is_empty();
        let (node, way) = self.ways.iter_mut().find(|(_, way)| has_room(way))?;
        let behind = (way.served.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let next = way.waiting.range(behind).next().or(way.waiting.first()).copied()?;
        way.waiting.remove(&next);
        way.served = Some(next);
        self.waiting_count -= 1;
        self.turn = Some(node.clone());
        Some(next)
    }

    /// Removes the windows of nodes that left the cluster and have no records in flight.
    pub(super) fn forget(&mut self, topology: &Topology) {
        self.ways.retain(|node, way| {
            let stays = way.bytes > 0 || topology.node(node).is_some();
            self.waiting_count -= if stays { 0 } else { way.waiting.len() };
            stays
        });
    }
}
