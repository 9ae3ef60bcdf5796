//! Finds the best shift between two nodes without a pass over all rows for each shift. With such passes, evening
//! out would take quadratic time, during which the controller renews no lease.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::cmp::Reverse;

use super::even::{Graph, PlacementShift, Preference};
use super::nodes::{NodeIndex, Nodes, PerNode};

/// A shortlist starts with the best `1 / SHORTLIST_DIVISOR` of the allowed rows. Higher values save memory and cost more passes.
const SHORTLIST_DIVISOR: usize = 8;

/// Best rows for shifts from one node to another, the best one last.
type Shortlist = BTreeSet<(Preference, usize)>;

/// Results of earlier passes over the rows of a graph. All shifts must go through [`Self::shift`].
///
/// Invariants:
/// - a shortlist contains every allowed row that ranks above its first entry, and may contain outdated entries;
/// - no row allows a shift from `source` to a node in `blocked[source]`.
pub(super) struct StepCache {
    shortlists: PerNode<BTreeMap<NodeIndex, Shortlist>>,
    pub(super) blocked: PerNode<BTreeSet<NodeIndex>>,
}

impl StepCache {
    pub(super) fn new(nodes: &Nodes) -> Self {
        Self { shortlists: nodes.per_node(BTreeMap::new()), blocked: nodes.per_node(BTreeSet::new()) }
    }

    /// Returns the preferred shift from `source` to `target`, except in the rows of `done`.
    pub(super) fn best<G: Graph>(
        &mut self,
        graph: &G,
        source: NodeIndex,
        target: NodeIndex,
        done: &[PlacementShift],
    ) -> Option<PlacementShift> {
        let step = |row| PlacementShift { row, source, target };
        let is_unused = |row: &usize| done.iter().all(|step| step.row != *row);
        let shortlist = self.shortlists[source].entry(target).or_default();
        while let Some(&entry @ (_, row)) = shortlist.last() {
            if graph.holders(row).contains(&source) && ranked(graph, step(row)) == Some(entry) {
                return Some(row).filter(is_unused).map(step).or_else(|| {
                    let rows = graph.rows_of(source).filter(is_unused);
                    rows.filter_map(|row| ranked(graph, step(row))).max().map(|(_, row)| step(row))
                });
            }
            shortlist.pop_last();
        }
        let mut rows: Vec<_> = graph.rows_of(source).filter_map(|row| ranked(graph, step(row))).collect();
        let best = rows.iter().filter(|(_, row)| is_unused(row)).max()?.1;
        let count = rows.len() / SHORTLIST_DIVISOR;
        shortlist.extend(&*rows.select_nth_unstable_by_key(count, |&entry| Reverse(entry)).0);
        Some(step(best))
    }

    /// Applies `step`. Only its row changes, so only that row is ranked again.
    pub(super) fn shift<G: Graph>(&mut self, graph: &mut G, step: PlacementShift) {
        graph.shift(step);
        for &source in graph.holders(step.row) {
            let to = |target| PlacementShift { row: step.row, source, target };
            self.blocked[source].retain(|&target| !graph.allows(to(target)));
            for (&target, shortlist) in &mut self.shortlists[source] {
                let is_listed = |entry: &_| shortlist.first().is_some_and(|first| first < entry);
                shortlist.extend(ranked(graph, to(target)).filter(is_listed));
            }
        }
    }
}

/// Returns the entry of `step` for a shortlist, or `None` if the step isn't allowed.
fn ranked<G: Graph>(graph: &G, step: PlacementShift) -> Option<(Preference, usize)> {
    graph.allows(step).then(|| (graph.preference(step), step.row))
}
