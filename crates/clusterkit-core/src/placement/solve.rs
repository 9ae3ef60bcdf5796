//! Computes the table that meets the goals of the placement, moving as few replicas as possible.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::cmp::Reverse;

use super::PlacementState;
use super::even::{Graph, PlacementShift, Preference, ShiftScope, even_out};
use super::nodes::{CountedNode, NodeIndex, Nodes};
use super::table::{PlacementTable, Row};

/// Changes `copies` of every row that isn't frozen, following the goals of this module in order of
/// priority.
///
/// Evening out first shifts only replicas that have to move anyway. So replicas of leaving nodes go to the
/// nodes that need them, and no replica moves unnecessarily.
pub(super) fn solve(table: &mut PlacementTable<'_>) {
    drop_surplus(table);
    fill_holes(table);
    replace_leaving(table);
    spread_over_zones(table);
    even_out(&mut Copies { table, moves: Moves::Free }, ShiftScope::Chains);
    even_out(&mut Copies { table, moves: Moves::All }, ShiftScope::Chains);
}

fn open_rows(table: &PlacementTable<'_>) -> Vec<usize> {
    (0..table.rows.len()).filter(|&row| !table.rows[row].frozen).collect()
}

/// Drops replicas above the replication factor, as long as enough others are on healthy nodes that stay. A
/// replica on a node that may be dead is neither dropped nor counted as one of the others.
fn drop_surplus(table: &mut PlacementTable<'_>) {
    for row in open_rows(table) {
        while let Some(node) = surplus_copy(table, row) {
            table.remove(row, node);
        }
    }
}

fn surplus_copy(table: &PlacementTable<'_>, row: usize) -> Option<NodeIndex> {
    let copies = &table.rows[row].copies;
    let sound = copies.iter().filter(|&&node| table.state_of(node) == PlacementState::Target).count();
    let spare = copies.iter().copied().filter(|&node| match table.state_of(node) {
        PlacementState::Target => sound > table.factor,
        PlacementState::Keep => false,
        PlacementState::Leave => sound >= table.factor,
    });
    let rank = |node| {
        let leaving = table.state_of(node) == PlacementState::Leave;
        (Reverse(table.rows[row].leader == Some(node)), leaving, table.crowd(row, node, None))
    };
    spare.max_by(|&a, &b| {
        rank(a)
            .cmp(&rank(b))
            .then_with(|| table.nodes.order_of_giving(table.counted(a), table.counted(b)))
            .then_with(|| table.nodes.score(row, b).cmp(&table.nodes.score(row, a)))
    })
}

/// Adds missing replicas, one per row at a time, beginning with the rows that have the fewest.
fn fill_holes(table: &mut PlacementTable<'_>) {
    let rows = open_rows(table);
    for copies in 0..table.factor {
        for &row in &rows {
            if table.rows[row].copies.len() <= copies {
                place(table, row, None, usize::MAX);
            }
        }
    }
}

/// Moves replicas from leaving nodes to other nodes, until each row has enough replicas on nodes that stay.
fn replace_leaving(table: &mut PlacementTable<'_>) {
    for row in open_rows(table) {
        let (leaving, staying): (Vec<_>, Vec<_>) =
            table.rows[row].copies.iter().partition(|&&node| table.state_of(node) == PlacementState::Leave);
        for &node in leaving.iter().take(table.factor.saturating_sub(staying.len())) {
            place(table, row, Some(node), usize::MAX);
        }
    }
}

/// Moves replicas that share a zone with another replica of the row to a zone with fewer replicas, if a
/// node there has room.
fn spread_over_zones(table: &mut PlacementTable<'_>) {
    let nodes = table.nodes;
    let zones: BTreeSet<_> = nodes.targets().map(|node| nodes[node].zone).collect();
    for row in open_rows(table) {
        while crowded_copies(table, row).into_iter().any(|node| {
            let crowd_max = table.crowd(row, node, None) - 1;
            // With fewer zones than replicas, this spares every row a pass over all nodes.
            let copies_in =
                |zone| table.rows[row].copies.iter().filter(|&&copy| nodes[copy].zone == zone).count();
            zones.iter().any(|&zone| copies_in(zone) <= crowd_max) && place(table, row, Some(node), crowd_max)
        }) {}
    }
}

/// Returns the replicas of `row` that share a zone with another one, in the order in which they should
/// move.
fn crowded_copies(table: &PlacementTable<'_>, row: usize) -> Vec<NodeIndex> {
    let crowded = |node: &NodeIndex| {
        table.state_of(*node) == PlacementState::Target && table.crowd(row, *node, None) > 0
    };
    let mut copies: Vec<_> = table.rows[row].copies.iter().copied().filter(crowded).collect();
    let rank = |node| (Reverse(table.crowd(row, node, None)), table.rows[row].leader == Some(node));
    copies.sort_by(|&a, &b| {
        rank(a)
            .cmp(&rank(b))
            .then_with(|| table.nodes.order_of_giving(table.counted(b), table.counted(a)))
            .then_with(|| a.cmp(&b))
    });
    copies
}

/// Places a replica of `row` in the least crowded zone, on the node that is furthest below its share: either an
/// additional replica, or one instead of that on `instead_of`. At most `crowd_max` other replicas of the row may
/// be in the zone of the node. Returns false if no node can take the replica.
fn place(
    table: &mut PlacementTable<'_>,
    row: usize,
    instead_of: Option<NodeIndex>,
    crowd_max: usize,
) -> bool {
    let nodes = table.nodes;
    let candidates = nodes.targets().filter(|&node| table.rows[row].may_take(node));
    let candidates = candidates.map(|node| (table.crowd(row, node, instead_of), table.counted(node)));
    let best = candidates.filter(|(crowd, _)| *crowd <= crowd_max).min_by(|(crowd_a, a), (crowd_b, b)| {
        crowd_a
            .cmp(crowd_b)
            .then_with(|| nodes.order_of_taking(*a, *b))
            .then_with(|| nodes.score(row, b.node).cmp(&nodes.score(row, a.node)))
    });
    let Some((_, best)) = best else { return false };
    match instead_of {
        Some(source) => table.shift(row, source, best.node),
        None => table.add(row, best.node),
    }
    true
}

/// Replicas of the table, as a [`Graph`] to even out.
struct Copies<'t, 'n> {
    table: &'t mut PlacementTable<'n>,
    moves: Moves,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Moves {
    /// All moves that the zones allow.
    All,
    /// Only moves that cause no additional transfer of data.
    Free,
}

impl Copies<'_, '_> {
    /// Returns the number of data transfers that `step` saves. A step saves one if it redirects a replica
    /// that moves anyway, and one if it puts a replica back on its original node.
    fn saved(&self, step: PlacementShift) -> u8 {
        let before = &self.table.rows[step.row].before;
        u8::from(!before.contains(&step.source)) + u8::from(before.contains(&step.target))
    }
}

impl Graph for Copies<'_, '_> {
    fn nodes(&self) -> &Nodes {
        self.table.nodes
    }

    fn counted(&self, node: NodeIndex) -> CountedNode {
        self.table.counted(node)
    }

    fn rows_of(&self, node: NodeIndex) -> impl Iterator<Item = usize> {
        // A row in which no replica moves has no free moves.
        let is_open = |row: &Row| !row.frozen && (self.moves == Moves::All || row.copies != row.before);
        self.table.held[node].iter().copied().filter(move |&row| is_open(&self.table.rows[row]))
    }

    fn holders(&self, row: usize) -> &[NodeIndex] {
        &self.table.rows[row].copies
    }

    fn allows(&self, step: PlacementShift) -> bool {
        self.table.rows[step.row].may_take(step.target)
            && (self.moves == Moves::All || self.saved(step) > 0)
            && self.allows_zone(step)
    }

    fn allows_zone(&self, step: PlacementShift) -> bool {
        let crowd = |node| self.table.crowd(step.row, node, Some(step.source));
        crowd(step.target) <= crowd(step.source)
    }

    fn preference(&self, step: PlacementShift) -> Preference {
        let follows = self.table.rows[step.row].leader != Some(step.source);
        (2 * self.saved(step) + u8::from(follows), self.table.nodes.score(step.row, step.target))
    }

    fn shift(&mut self, step: PlacementShift) {
        self.table.shift(step.row, step.source, step.target);
    }
}
