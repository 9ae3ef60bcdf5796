//! Distributes leaderships over the replicas. A change of leader moves no data, so this step comes last and
//! may use long chains of changes.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::even::{Graph, PlacementShift, Preference};
use super::nodes::{CountedNode, NodeIndex, Nodes, PerNode};
use super::table::Row;
use super::{PartitionPlacement, PlacementState};

/// Leaders of all rows, before and after the computation.
///
/// Invariants:
/// - `led[n]` is the set of rows whose `leader` is `n`;
/// - a leader that differs from the previous one is electable, and its node takes replicas.
pub(super) struct Leaders<'a> {
    nodes: &'a Nodes,
    rows: Vec<LeaderRow>,
    led: PerNode<BTreeSet<usize>>,
    evacuated: Vec<usize>,
}

#[derive(Default)]
struct LeaderRow {
    before: Option<NodeIndex>,
    leader: Option<NodeIndex>,
    /// Replicas that may become leader.
    electable: Vec<NodeIndex>,
    frozen: bool,
    /// If true, the leadership isn't evened out, because it isn't known yet which replicas stay.
    pinned: bool,
}

impl<'a> Leaders<'a> {
    /// Creates the leaders of existing rows. `indexed` contains the same rows as `rows`.
    pub(super) fn new(nodes: &'a Nodes, rows: &[PartitionPlacement], indexed: &[Row]) -> Self {
        let rows = rows.iter().zip(indexed).map(|(row, indexed)| leader_row(nodes, row, indexed));
        Self::of(nodes, rows.collect())
    }

    /// Chooses the leaders of a new table: in each row, the replica whose node is furthest below its share
    /// of leaderships.
    pub(super) fn choose(nodes: &'a Nodes, table: &[Vec<NodeIndex>]) -> Self {
        let row = |copies: &Vec<NodeIndex>| LeaderRow { electable: copies.clone(), ..LeaderRow::default() };
        let mut leaders = Self::of(nodes, table.iter().map(row).collect());
        for row in 0..table.len() {
            leaders.set(row, leaders.furthest_below_share(row));
        }
        leaders
    }

    fn of(nodes: &'a Nodes, rows: Vec<LeaderRow>) -> Self {
        let mut led = nodes.per_node(BTreeSet::new());
        for (index, row) in rows.iter().enumerate() {
            row.leader.iter().for_each(|&node| _ = led[node].insert(index));
        }
        Self { nodes, rows, led, evacuated: Vec::new() }
    }

    pub(super) fn leader(&self, row: usize) -> Option<NodeIndex> {
        self.rows[row].leader
    }

    /// Hands over the leadership of up to `rows_max` rows whose leader is on a leaving node.
    pub(super) fn evacuate(&mut self, rows_max: usize) {
        let leaves =
            |row: &LeaderRow| row.leader.is_some_and(|node| self.nodes[node].state == PlacementState::Leave);
        let stranded = |&row: &usize| leaves(&self.rows[row]) && !self.rows[row].electable.is_empty();
        let rows: Vec<_> =
            (0..self.rows.len()).filter(|row| !self.rows[*row].frozen && stranded(row)).collect();
        for row in rows.into_iter().take(rows_max) {
            self.set(row, self.furthest_below_share(row));
            self.rows[row].frozen = true;
            self.evacuated.push(row);
        }
    }

    /// Returns true if the leadership of `row` is being handed over from a leaving node, so that no replica
    /// of the row should move at the same time.
    pub(super) fn is_evacuated(&self, row: usize) -> bool {
        self.evacuated.binary_search(&row).is_ok()
    }

    /// Updates the leader after a move of a replica of `row`. If the source leads the row, leadership moves to the target.
    pub(super) fn follow(&mut self, row: usize, source: Option<NodeIndex>, target: Option<NodeIndex>) {
        if source.is_some() && self.rows[row].leader == source {
            self.set(row, target);
            self.rows[row].before = target;
        }
        self.rows[row].frozen = true;
    }

    /// Returns the rows whose leader changes, each with the old and the new leader: first those with a leaving
    /// leader, then the others by row.
    pub(super) fn changes(&self) -> impl Iterator<Item = (usize, NodeIndex, NodeIndex)> {
        let others = (0..self.rows.len()).filter(|&row| !self.is_evacuated(row));
        let rows = self.evacuated.iter().copied().chain(others);
        rows.filter_map(|row| match (self.rows[row].before, self.rows[row].leader) {
            (Some(from), Some(to)) if from != to => Some((row, from, to)),
            _ => None,
        })
    }

    fn furthest_below_share(&self, row: usize) -> Option<NodeIndex> {
        let score = |counted: CountedNode| self.nodes.score(row, counted.node);
        let counted = self.rows[row].electable.iter().map(|&node| self.counted(node));
        let best =
            counted.min_by(|&a, &b| self.nodes.order_of_taking(a, b).then_with(|| score(b).cmp(&score(a))));
        best.map(|counted| counted.node)
    }

    fn set(&mut self, row: usize, leader: Option<NodeIndex>) {
        let before = core::mem::replace(&mut self.rows[row].leader, leader);
        before.iter().for_each(|&node| _ = self.led[node].remove(&row));
        leader.iter().for_each(|&node| _ = self.led[node].insert(row));
    }
}

impl Graph for Leaders<'_> {
    fn nodes(&self) -> &Nodes {
        self.nodes
    }

    fn counted(&self, node: NodeIndex) -> CountedNode {
        CountedNode::new(node, self.led[node].len(), self.rows.len())
    }

    fn rows_of(&self, node: NodeIndex) -> impl Iterator<Item = usize> {
        self.led[node].iter().copied().filter(move |&row| !(self.rows[row].frozen || self.rows[row].pinned))
    }

    fn holders(&self, row: usize) -> &[NodeIndex] {
        self.rows[row].leader.as_slice()
    }

    fn allows(&self, step: PlacementShift) -> bool {
        let row = &self.rows[step.row];
        row.electable.contains(&step.target) || row.before == Some(step.target)
    }

    fn allows_zone(&self, _: PlacementShift) -> bool {
        true
    }

    fn preference(&self, step: PlacementShift) -> Preference {
        let row = &self.rows[step.row];
        let saved = u8::from(row.before != Some(step.source)) + u8::from(row.before == Some(step.target));
        (saved, self.nodes.score(step.row, step.target))
    }

    fn shift(&mut self, step: PlacementShift) {
        self.set(step.row, Some(step.target));
    }
}

fn leader_row(nodes: &Nodes, row: &PartitionPlacement, indexed: &Row) -> LeaderRow {
    let is_electable = |node: &NodeIndex| {
        nodes[*node].state == PlacementState::Target && row.electable.contains(&nodes[*node].id)
    };
    LeaderRow {
        before: indexed.leader,
        leader: indexed.leader,
        electable: indexed.before.iter().copied().filter(is_electable).collect(),
        frozen: row.busy.is_some(),
        pinned: row.pinned,
    }
}
