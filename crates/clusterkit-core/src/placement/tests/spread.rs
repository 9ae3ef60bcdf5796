//! Measures how evenly a table is distributed over the nodes.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::super::nodes::{NodeIndex, Nodes, PerNode};
use super::super::table::PlacementTable;
use super::super::{PartitionPlacement, PlacementNode, PlacementState};
use crate::id::NodeId;

/// Fair shares are in thousandths of a replica.
const MILLI: u128 = 1_000;
/// Number of fraction bits of a level, so that even a weight of 1,000 loses nothing by rounding.
const LEVEL_FRACTION_BITS: u32 = 32;

/// Returns the number of replicas and leaderships of each node and its fair shares. Moves in progress count
/// as complete.
///
/// Use this function for statistics, and for dry runs by comparing the rows before and after.
pub(super) fn spread(
    rows: &[PartitionPlacement],
    nodes: &[PlacementNode],
    replication_factor: u32,
) -> ReplicaDistribution {
    let nodes = Nodes::new(nodes, rows);
    let table = PlacementTable::new(&nodes, rows, replication_factor);
    let mut leaders = nodes.per_node(0_u32);
    table.rows.iter().filter_map(|row| row.leader).for_each(|node| leaders[node] += 1);
    let fair = Fair::new(&nodes, rows.len(), table.factor);
    let share = |node: NodeIndex| NodeLoad {
        replicas: u32::try_from(table.counted(node).count).unwrap_or(u32::MAX),
        leaders: leaders[node],
        replicas_fair_milli: fair.replicas[node],
        leaders_fair_milli: fair.leaders[node],
    };
    ReplicaDistribution { nodes: nodes.indices().map(|node| (nodes[node].id.clone(), share(node))).collect() }
}

/// Distribution of a table over the nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ReplicaDistribution {
    /// Load of each node, by node id.
    pub(super) nodes: BTreeMap<NodeId, NodeLoad>,
}

/// Load of one node, with its fair shares.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct NodeLoad {
    /// Number of replicas on the node, leaders included.
    pub(super) replicas: u32,
    /// Number of partitions that the node leads.
    pub(super) leaders: u32,
    /// Fair share of replicas by weight, in thousandths, limited by the zones of the nodes.
    /// Zero for a leaving node.
    pub(super) replicas_fair_milli: u64,
    /// Fair share of leaderships, in thousandths.
    pub(super) leaders_fair_milli: u64,
}

struct Fair {
    replicas: PerNode<u64>,
    leaders: PerNode<u64>,
}

impl Fair {
    fn new(nodes: &Nodes, partition_count: usize, factor: usize) -> Self {
        let staying = nodes.indices().filter(|&node| nodes[node].state != PlacementState::Leave);
        let takers: Vec<_> = staying.map(|node| WeightedNode::new(nodes, node, partition_count)).collect();
        let total = MILLI * (partition_count * factor.min(takers.len())) as u128;
        let mut zones: BTreeMap<usize, Vec<WeightedNode>> = BTreeMap::new();
        takers.iter().for_each(|taker| zones.entry(nodes[taker.node].zone).or_default().push(*taker));
        let zone_max = if zones.len() >= factor { MILLI * partition_count as u128 } else { u128::MAX };
        let zones: Vec<_> = zones.into_values().collect();
        let replicas = fill_zones(nodes, &zones, total, zone_max);
        let leading =
            takers.iter().map(|taker| WeightedNode { max: u128::from(replicas[taker.node]), ..*taker });
        let mut leaders = nodes.per_node(0);
        fill(&leading.collect::<Vec<_>>(), MILLI * partition_count as u128, &mut leaders);
        Self { replicas, leaders }
    }
}

/// Node that takes items in proportion to its weight until it is full.
#[derive(Clone, Copy)]
struct WeightedNode {
    node: NodeIndex,
    weight: u128,
    max: u128,
}

impl WeightedNode {
    fn new(nodes: &Nodes, node: NodeIndex, partition_count: usize) -> Self {
        let max = MILLI * partition_count as u128;
        Self { node, weight: u128::from(nodes[node].weight.unsigned_abs()), max }
    }

    fn at(&self, level: u128) -> u128 {
        ((self.weight * level) >> LEVEL_FRACTION_BITS).min(self.max)
    }
}

fn sum_at(takers: &[WeightedNode], level: u128) -> u128 {
    takers.iter().map(|taker| taker.at(level)).sum()
}

/// Water-filling: raises the level until `total` is distributed, with at most `zone_max` per zone.
fn fill_zones(nodes: &Nodes, zones: &[Vec<WeightedNode>], total: u128, zone_max: u128) -> PerNode<u64> {
    let level = level_of(total, |level| zones.iter().map(|zone| sum_at(zone, level).min(zone_max)).sum());
    let mut shares = nodes.per_node(0);
    for zone in zones {
        fill(zone, sum_at(zone, level).min(zone_max), &mut shares);
    }
    shares
}

fn fill(takers: &[WeightedNode], total: u128, shares: &mut PerNode<u64>) {
    let level = level_of(total, |level| sum_at(takers, level));
    takers.iter().for_each(|taker| shares[taker.node] = u64::try_from(taker.at(level)).unwrap_or(u64::MAX));
}

/// Returns the lowest level at which `taken` reaches `total`, or the highest possible level if it never
/// does.
fn level_of(total: u128, taken: impl Fn(u128) -> u128) -> u128 {
    let (mut low, mut high) = (0, total << LEVEL_FRACTION_BITS);
    while low < high {
        let middle = low + (high - low) / 2;
        if taken(middle) < total { low = middle + 1 } else { high = middle }
    }
    low
}
