//! Nodes of one placement computation, indexed in the order of their ids.

use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::ops::{Index, IndexMut};

use xxhash_rust::xxh3::xxh3_64;

use super::{PartitionPlacement, PlacementNode, PlacementState};
use crate::hash::mix;
use crate::id::NodeId;
use crate::limits::WEIGHT_MAX;

/// Index of a node in the order of node ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NodeIndex(usize);

/// One value per node.
pub(super) struct PerNode<T>(Vec<T>);

impl<T> Index<NodeIndex> for PerNode<T> {
    type Output = T;

    fn index(&self, node: NodeIndex) -> &T {
        &self.0[node.0]
    }
}

impl<T> IndexMut<NodeIndex> for PerNode<T> {
    fn index_mut(&mut self, node: NodeIndex) -> &mut T {
        &mut self.0[node.0]
    }
}

/// Node with precomputed values for the inner loops.
pub(super) struct IndexedNode {
    pub(super) id: NodeId,
    pub(super) weight: i64,
    /// Index of the first node in the same failure domain.
    pub(super) zone: usize,
    pub(super) state: PlacementState,
    seed: u64,
}

/// All nodes, by index.
pub(super) struct Nodes {
    nodes: PerNode<IndexedNode>,
    /// Total weight of the nodes that are not leaving.
    weight_total: i64,
}

impl Nodes {
    /// Creates the index from `nodes`. Nodes that occur only in `rows` count as leaving.
    pub(super) fn new(nodes: &[PlacementNode], rows: &[PartitionPlacement]) -> Self {
        let mut by_id: BTreeMap<_, _> = nodes.iter().map(|node| (&node.id, Some(node))).collect();
        let listed: Vec<_> = by_id.keys().copied().collect();
        let is_stranger = |id: &&NodeId| listed.binary_search(id).is_err();
        let move_targets = rows.iter().filter_map(|row| row.busy.as_ref()).map(|(_, target)| target);
        let named = rows.iter().flat_map(|row| &row.replicas).chain(move_targets);
        by_id.extend(named.filter(is_stranger).map(|id| (id, None)));
        let mut zones = BTreeMap::new();
        let nodes = by_id.into_iter().enumerate().map(|(index, (id, node))| {
            let zone = node.and_then(|node| node.zone.as_deref());
            IndexedNode {
                id: id.clone(),
                weight: i64::from(node.map_or(1, |node| node.weight.clamp(1, WEIGHT_MAX))),
                zone: zone.map_or(index, |zone| *zones.entry(zone).or_insert(index)),
                state: node.map_or(PlacementState::Leave, |node| node.state),
                seed: xxh3_64(id.as_str().as_bytes()),
            }
        });
        let nodes: Vec<_> = nodes.collect();
        let staying = nodes.iter().filter(|node| node.state != PlacementState::Leave);
        let weight_total = staying.map(|node| node.weight).sum();
        Self { nodes: PerNode(nodes), weight_total }
    }

    pub(super) fn count(&self) -> usize {
        self.nodes.0.len()
    }

    pub(super) fn per_node<T: Clone>(&self, value: T) -> PerNode<T> {
        PerNode(vec![value; self.count()])
    }

    pub(super) fn index_of(&self, id: &NodeId) -> Option<NodeIndex> {
        self.nodes.0.binary_search_by(|node| node.id.cmp(id)).ok().map(NodeIndex)
    }

    pub(super) fn indices(&self) -> impl Iterator<Item = NodeIndex> + Clone + use<> {
        (0..self.count()).map(NodeIndex)
    }

    /// Returns the number of `copies` in the zone of `node`, without those on `node` itself and on `except`.
    pub(super) fn crowd(&self, copies: &[NodeIndex], node: NodeIndex, except: Option<NodeIndex>) -> usize {
        let zone = self[node].zone;
        copies.iter().filter(|&&copy| Some(copy) != except && copy != node && self[copy].zone == zone).count()
    }

    /// Returns the nodes that take new replicas.
    pub(super) fn targets(&self) -> impl Iterator<Item = NodeIndex> {
        self.indices().filter(|&node| self[node].state == PlacementState::Target)
    }

    /// Returns a pseudo-random score of `row` and `node`, used to break ties. The score doesn't depend on
    /// the machine or on the other nodes, so equal inputs give equal tables.
    pub(super) fn score(&self, row: usize, node: NodeIndex) -> u64 {
        mix(self[node].seed ^ mix(row as u64))
    }

    /// Compares two nodes by how close each is to its share after taking one more item. `Less` means that
    /// `a` should take the item.
    pub(super) fn order_of_taking(&self, a: CountedNode, b: CountedNode) -> Ordering {
        self.order(a.taking(), b.taking())
    }

    /// Compares two nodes by how far each is above its share. `Greater` means that `a` should give an item
    /// away.
    pub(super) fn order_of_giving(&self, a: CountedNode, b: CountedNode) -> Ordering {
        self.order(a.giving(), b.giving())
    }

    /// Returns true if moving one item from `source` to `target` brings both closer to their shares.
    pub(super) fn improves_balance(&self, source: CountedNode, target: CountedNode) -> bool {
        self.order(source.giving(), target.taking()).is_gt()
    }

    /// Compares marginal costs. The first criterion is `marginal / weight`, the change of the sum of
    /// `count² / weight`. Ties are broken by the change of the sum of `(count - share)²`, which keeps
    /// counts that Sainte-Laguë leaves open within one of the exact share.
    fn order(&self, a: CountedNode, b: CountedNode) -> Ordering {
        let (weight_a, weight_b) = (self[a.node].weight, self[b.node].weight);
        if weight_a == weight_b {
            return a.count.cmp(&b.count);
        }
        let from_share = |node: CountedNode, weight| node.count * self.weight_total - 2 * node.total * weight;
        let marginal = (a.count * weight_b).cmp(&(b.count * weight_a));
        marginal.then_with(|| from_share(a, weight_a).cmp(&from_share(b, weight_b)))
    }
}

impl Index<NodeIndex> for Nodes {
    type Output = IndexedNode;

    fn index(&self, node: NodeIndex) -> &IndexedNode {
        &self.nodes[node]
    }
}

/// Node with the number of items (replicas or leaderships) that it has.
#[derive(Clone, Copy)]
pub(super) struct CountedNode {
    pub(super) node: NodeIndex,
    pub(super) count: i64,
    /// Number of items that all nodes should have together.
    pub(super) total: i64,
}

impl CountedNode {
    pub(super) fn new(node: NodeIndex, count: usize, total: usize) -> Self {
        let signed = |count| i64::try_from(count).expect("the number of replicas fits into i64");
        Self { node, count: signed(count), total: signed(total) }
    }

    /// Marginal cost of one more item: `(count + 1)² - count²`.
    fn taking(self) -> Self {
        Self { count: 2 * self.count + 1, ..self }
    }

    /// Marginal cost of the last item: `count² - (count - 1)²`.
    fn giving(self) -> Self {
        Self { count: 2 * self.count - 1, ..self }
    }
}
