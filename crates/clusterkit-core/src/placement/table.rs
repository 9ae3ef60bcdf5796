//! Working copy of the table during the search for a better one.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::nodes::{CountedNode, NodeIndex, Nodes, PerNode};
use super::{PartitionPlacement, PlacementState};

/// All rows, before and after the computation.
///
/// Invariants:
/// - `held[n]` is the set of rows whose `copies` contain `n`;
/// - no row contains a node twice;
/// - a frozen row is unchanged.
pub(super) struct PlacementTable<'a> {
    pub(super) nodes: &'a Nodes,
    pub(super) rows: Vec<Row>,
    /// Number of replicas that a row should have.
    pub(super) factor: usize,
    pub(super) held: PerNode<BTreeSet<usize>>,
}

/// Row of one partition.
pub(super) struct Row {
    /// Nodes that hold a replica now.
    pub(super) before: Vec<NodeIndex>,
    /// Nodes that should hold a replica.
    pub(super) copies: Vec<NodeIndex>,
    /// Node that leads now.
    pub(super) leader_before: Option<NodeIndex>,
    /// Node that should lead. If the replica of the leader moves, leadership moves along with it.
    pub(super) leader: Option<NodeIndex>,
    /// Nodes that get no replica of this partition.
    pub(super) avoided: BTreeSet<NodeIndex>,
    /// If true, the row doesn't change, because a move is in progress or the replicas must stay for another
    /// reason.
    pub(super) frozen: bool,
}

impl Row {
    /// Returns true if a replica may be placed on `node`, or may return to it.
    pub(super) fn may_take(&self, node: NodeIndex) -> bool {
        !self.copies.contains(&node) && (!self.avoided.contains(&node) || self.before.contains(&node))
    }

    /// Returns the nodes that get a replica, in the order in which they were chosen.
    pub(super) fn coming(&self) -> impl Iterator<Item = NodeIndex> {
        self.copies.iter().copied().filter(|node| !self.before.contains(node))
    }

    /// Returns the nodes that lose their replica.
    pub(super) fn going(&self) -> impl Iterator<Item = NodeIndex> {
        self.before.iter().copied().filter(|node| !self.copies.contains(node))
    }
}

impl<'a> PlacementTable<'a> {
    pub(super) fn new(nodes: &'a Nodes, rows: &[PartitionPlacement], factor: u32) -> Self {
        let factor = factor.max(1) as usize;
        let rows: Vec<_> = rows.iter().map(|row| indexed(nodes, row)).collect();
        let mut held = nodes.per_node(BTreeSet::new());
        for (index, row) in rows.iter().enumerate() {
            row.copies.iter().for_each(|&node| _ = held[node].insert(index));
        }
        Self { nodes, rows, factor, held }
    }

    pub(super) fn counted(&self, node: NodeIndex) -> CountedNode {
        CountedNode::new(node, self.held[node].len(), self.rows.len() * self.factor)
    }

    pub(super) fn state_of(&self, node: NodeIndex) -> PlacementState {
        self.nodes[node].state
    }

    /// Returns the number of replicas of `row` in the zone of `node`, without those on `node` itself and on
    /// `except`.
    pub(super) fn crowd(&self, row: usize, node: NodeIndex, except: Option<NodeIndex>) -> usize {
        self.nodes.crowd(&self.rows[row].copies, node, except)
    }

    pub(super) fn add(&mut self, row: usize, node: NodeIndex) {
        self.held[node].insert(row);
        self.rows[row].copies.push(node);
    }

    pub(super) fn remove(&mut self, row: usize, node: NodeIndex) {
        self.held[node].remove(&row);
        self.rows[row].copies.retain(|&copy| copy != node);
    }

    /// Moves a replica. The target takes the position of the source in the row, and the leadership if the
    /// source had it.
    pub(super) fn shift(&mut self, row: usize, source: NodeIndex, target: NodeIndex) {
        self.held[source].remove(&row);
        self.held[target].insert(row);
        let record = &mut self.rows[row];
        for node in record.copies.iter_mut().chain(&mut record.leader) {
            if *node == source {
                *node = target;
            }
        }
    }
}

fn indexed(nodes: &Nodes, row: &PartitionPlacement) -> Row {
    let mut ids: Vec<_> = row.replicas.iter().collect();
    let mut leader = row.leader.as_ref();
    if let Some((source, target)) = &row.busy {
        let source = source.as_ref();
        ids.retain(|&id| Some(id) != source);
        ids.push(target);
        leader = if leader.is_some() && leader == source { Some(target) } else { leader };
    }
    let mut copies: Vec<_> = Vec::with_capacity(ids.len());
    for node in ids.into_iter().filter_map(|id| nodes.index_of(id)) {
        if !copies.contains(&node) {
            copies.push(node);
        }
    }
    let leader = leader.and_then(|id| nodes.index_of(id));
    let avoided = row.avoided.iter().filter_map(|id| nodes.index_of(id)).collect();
    Row {
        before: copies.clone(),
        copies,
        avoided,
        leader_before: leader,
        leader,
        frozen: row.busy.is_some() || row.pinned,
    }
}
