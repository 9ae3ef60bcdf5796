//! Evens out the number of replicas or leaderships per node with as few shifts as possible.
//!
//! A shift moves one item (a replica or the leadership) of one row from one node to another. If no single
//! shift helps, a chain of shifts can: `a` gives an item to `b`, and `b` gives another item to `c`.
//! Shortest augmenting paths find the optimum of such a flow with convex costs, so the remaining unevenness
//! can't be avoided.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::iter::successors;

use super::nodes::{CountedNode, NodeIndex, Nodes, PerNode};
use super::steps::StepCache;

/// Items to distribute. The nodes are the vertices, and a row that may shift an item from one node to
/// another is an edge. Whether a shift is allowed, and its preference, depend only on the row of the shift.
pub(super) trait Graph {
    fn nodes(&self) -> &Nodes;
    fn counted(&self, node: NodeIndex) -> CountedNode;
    /// Returns the rows in which `node` has an item to give.
    fn rows_of(&self, node: NodeIndex) -> impl Iterator<Item = usize>;
    /// Returns the nodes that have an item of `row`.
    fn holders(&self, row: usize) -> &[NodeIndex];
    /// Returns true if `step` is allowed. `step.row` is in
    /// `rows_of(step.source)`.
    fn allows(&self, step: PlacementShift) -> bool;
    /// Returns false if no step like `step` to any node in the zone of its target is allowed.
    fn allows_zone(&self, step: PlacementShift) -> bool;
    /// Ranks steps between the same two nodes. The step with the greatest value is preferred.
    fn preference(&self, step: PlacementShift) -> Preference;
    fn shift(&mut self, step: PlacementShift);
}

/// Rank of a shift: a class, and a pseudo-random score that breaks ties.
pub(super) type Preference = (u8, u64);

/// Shift of one item of `row` from `source` to `target`.
#[derive(Clone, Copy)]
pub(super) struct PlacementShift {
    pub(super) row: usize,
    pub(super) source: NodeIndex,
    pub(super) target: NodeIndex,
}

/// Which shifts are considered.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ShiftScope {
    /// Only direct shifts from a node above its share to a node below its share.
    Direct,
    /// Also chains of shifts, once direct shifts are exhausted. Chains affect nodes that already have their
    /// share.
    Chains,
}

/// Shifts items until no shift, or no chain, brings both of its ends closer to their shares.
///
/// The loop terminates because every shift lowers the sum of `count² / weight` over all nodes.
pub(super) fn even_out<G: Graph>(graph: &mut G, reach: ShiftScope) {
    let mut cache = StepCache::new(graph.nodes());
    while pass(graph, &mut cache, ShiftScope::Direct) {}
    if reach == ShiftScope::Chains {
        while pass(graph, &mut cache, ShiftScope::Chains) {}
    }
}

/// Tries to relieve every node once, beginning with the node furthest above its share. Returns true if any
/// item was shifted.
fn pass<G: Graph>(graph: &mut G, cache: &mut StepCache, reach: ShiftScope) -> bool {
    let mut settled = graph.nodes().per_node(false);
    let mut shifted = false;
    while let Some(source) = next_source(graph, &settled) {
        match relief(graph, cache, source, reach, &settled) {
            Ok(path) if shift_along(graph, cache, &path) => shifted = true,
            Ok(_) => settled[source] = true,
            Err(reached) => reached.into_iter().for_each(|node| settled[node] = true),
        }
    }
    shifted
}

/// Returns the unsettled node furthest above its share. `None` if it could not gain even by giving an item
/// to the node furthest below its share.
fn next_source<G: Graph>(graph: &G, settled: &PerNode<bool>) -> Option<NodeIndex> {
    let nodes = graph.nodes();
    let counted = |node| graph.counted(node);
    let source = nodes.targets().filter(|&node| !settled[node]).map(counted);
    let source = source.max_by(|&a, &b| nodes.order_of_giving(a, b).then(b.node.cmp(&a.node)))?;
    let target = nodes.targets().map(counted).min_by(|&a, &b| nodes.order_of_taking(a, b))?;
    nodes.improves_balance(source, target).then_some(source.node)
}

/// Path to a node that can take an item. If no path exists, the error has all nodes that the search reached.
type SearchResult = Result<Vec<NodeIndex>, Vec<NodeIndex>>;

/// Returns the shortest path from `source` to a node that can take an item from it, so that both get closer
/// to their shares. If no path exists, the rest of the current pass can skip the nodes that the search reached.
///
/// A node that was reached without success is in no better position than `source`: `source` can reach
/// everything that the node can reach, and the node is not further above its share.
fn relief<G: Graph>(
    graph: &G,
    cache: &mut StepCache,
    source: NodeIndex,
    reach: ShiftScope,
    settled: &PerNode<bool>,
) -> SearchResult {
    let nodes = graph.nodes();
    let from = graph.counted(source);
    let is_goal = |node| nodes.improves_balance(from, graph.counted(node));
    match reach {
        ShiftScope::Direct => {
            let goals = nodes.targets().filter(|&node| is_goal(node)).collect();
            ShiftSearch::new(nodes, source, goals).path_to(graph, cache, is_goal).map_err(|_| [source].into())
        }
        ShiftScope::Chains => {
            let open = nodes.targets().filter(|&node| node != source && !settled[node]).collect();
            ShiftSearch::new(nodes, source, open).path_to(graph, cache, is_goal)
        }
    }
}

/// Shifts one item along each edge of `path`, each from a different row. If a shift makes a later one
/// impossible, all shifts are undone and the function returns false.
fn shift_along<G: Graph>(graph: &mut G, cache: &mut StepCache, path: &[NodeIndex]) -> bool {
    let mut done: Vec<PlacementShift> = Vec::with_capacity(path.len());
    for edge in path.windows(2) {
        let Some(step) = cache.best(graph, edge[0], edge[1], &done) else {
            for &PlacementShift { row, source, target } in done.iter().rev() {
                cache.shift(graph, PlacementShift { row, source: target, target: source });
            }
            return false;
        };
        cache.shift(graph, step);
        done.push(step);
    }
    true
}

/// Breadth-first search, one level at a time.
struct ShiftSearch {
    /// Nodes that have not been reached yet, grouped by zone.
    open: Vec<Vec<NodeIndex>>,
    parents: PerNode<Option<NodeIndex>>,
    reached: Vec<NodeIndex>,
}

impl ShiftSearch {
    fn new(nodes: &Nodes, start: NodeIndex, mut open: Vec<NodeIndex>) -> Self {
        open.sort_by_key(|&node| nodes[node].zone);
        let open = open.chunk_by(|&a, &b| nodes[a].zone == nodes[b].zone).map(<[_]>::to_vec).collect();
        Self { open, parents: nodes.per_node(None), reached: [start].into() }
    }

    /// Returns the path to the nearest goal; of several equally near goals, the one furthest below its
    /// share.
    fn path_to<G: Graph>(
        mut self,
        graph: &G,
        cache: &mut StepCache,
        is_goal: impl Fn(NodeIndex) -> bool,
    ) -> SearchResult {
        let nodes = graph.nodes();
        let mut level_start = 0;
        while level_start < self.reached.len() {
            let level_end = self.reached.len();
            for at in level_start..level_end {
                let source = self.reached[at];
                self.expand(graph, source, &mut cache.blocked[source]);
            }
            let goals = self.reached[level_end..].iter().copied().filter(|&node| is_goal(node));
            let goals = goals.map(|node| graph.counted(node));
            let best = goals.min_by(|&a, &b| nodes.order_of_taking(a, b).then(a.node.cmp(&b.node)));
            if let Some(goal) = best {
                let mut path = Vec::from_iter(successors(Some(goal.node), |&node| self.parents[node]));
                path.reverse();
                return Ok(path);
            }
            level_start = level_end;
        }
        Err(self.reached)
    }

    /// Reaches all open nodes to which `source` can shift an item. `blocked` lists the targets that `source` can't reach.
    /// Targets that stay open are added to it.
    fn expand<G: Graph>(&mut self, graph: &G, source: NodeIndex, blocked: &mut BTreeSet<NodeIndex>) {
        for row in graph.rows_of(source) {
            if self.open.iter().flatten().all(|target| blocked.contains(target)) {
                return;
            }
            self.visit(graph, row, source);
        }
        blocked.extend(self.open.iter().flatten());
    }

    fn visit<G: Graph>(&mut self, graph: &G, row: usize, source: NodeIndex) {
        let Self { open, parents, reached } = self;
        open.retain_mut(|zone| {
            if graph.allows_zone(PlacementShift { row, source, target: zone[0] }) {
                let visited = zone
                    .extract_if(.., |target| graph.allows(PlacementShift { row, source, target: *target }));
                for target in visited {
                    parents[target] = Some(source);
                    reached.push(target);
                }
            }
            !zone.is_empty()
        });
    }
}
