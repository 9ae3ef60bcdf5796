//! Creates the first table of a new cluster.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::cmp::Ordering;

use sha2::{Digest, Sha256};

use super::even::{ShiftScope, even_out};
use super::leaders::Leaders;
use super::nodes::{NodeIndex, Nodes};
use super::solve::solve;
use super::table::PlacementTable;
use super::{PartitionPlacement, PlacementNode, PlacementState, Strategy};
use crate::hash::big_endian;
use crate::id::NodeId;

/// Points of a node on the hash ring, per unit of weight.
const RING_POINTS_PER_WEIGHT: u64 = 150;
/// Maximum number of points of all nodes together. If the total weight is too high, each unit of weight
/// gets fewer points.
const RING_POINTS_MAX: u64 = 1 << 18;
/// Number of fraction bits of a logarithm.
const LOG_FRACTION_BITS: u32 = 24;

/// Returns the first table: for each partition, the nodes that should hold a replica, the leader first.
///
/// Every row contains `replication_factor` nodes with state [`PlacementState::Target`], or all such nodes if
/// there are fewer. Only [`Strategy::Balanced`] takes zones into account.
#[must_use]
pub fn first_table(
    strategy: Strategy,
    nodes: &[PlacementNode],
    partition_count: u32,
    replication_factor: u32,
) -> Vec<Vec<NodeId>> {
    let targets: Vec<_> = nodes.iter().filter(|node| node.state == PlacementState::Target).cloned().collect();
    let nodes = Nodes::new(&targets, &[]);
    let partitions = 0..partition_count as usize;
    let factor = (replication_factor as usize).clamp(1, nodes.count().max(1));
    let table: Vec<_> = match strategy {
        Strategy::Balanced => balanced(&nodes, partitions.len(), replication_factor),
        Strategy::Ring => {
            let points = ring_points(&nodes);
            partitions.map(|partition| first_distinct(ring_from(&points, partition), factor)).collect()
        }
        Strategy::Rendezvous => partitions.map(|partition| rendezvous(&nodes, partition, factor)).collect(),
        Strategy::RoundRobin => {
            let preference = |partition| nodes.indices().cycle().skip(partition % nodes.count().max(1));
            partitions.map(|partition| preference(partition).take(factor).collect()).collect()
        }
    };
    table.into_iter().map(|row| row.into_iter().map(|node| nodes[node].id.clone()).collect()).collect()
}

fn balanced(nodes: &Nodes, partition_count: usize, factor: u32) -> Vec<Vec<NodeIndex>> {
    let rows = alloc::vec![PartitionPlacement::default(); partition_count];
    let mut table = PlacementTable::new(nodes, &rows, factor);
    solve(&mut table);
    let mut table: Vec<_> = table.rows.into_iter().map(|row| row.copies).collect();
    let mut leaders = Leaders::choose(nodes, &table);
    even_out(&mut leaders, ShiftScope::Chains);
    for (index, row) in table.iter_mut().enumerate() {
        row.sort_by_key(|&node| leaders.leader(index) != Some(node));
    }
    table
}

/// Consistent hashing (Karger et al.): a partition is placed on the nodes of the first points after its own
/// point on the ring. Returns the nodes in this order.
fn ring_from(points: &[(u64, NodeIndex)], partition: usize) -> impl Iterator<Item = NodeIndex> {
    let place = point(b"partition", partition as u64);
    let (before, behind) = points.split_at(points.partition_point(|&(point, _)| point < place));
    behind.iter().chain(before).map(|&(_, node)| node)
}

fn ring_points(nodes: &Nodes) -> Vec<(u64, NodeIndex)> {
    let weight = |node: NodeIndex| nodes[node].weight.unsigned_abs();
    let wanted: u64 = nodes.indices().map(|node| weight(node) * RING_POINTS_PER_WEIGHT).sum();
    let mut points = Vec::new();
    for node in nodes.indices() {
        let own = weight(node) * RING_POINTS_PER_WEIGHT;
        let own = (own * RING_POINTS_MAX / wanted.max(RING_POINTS_MAX)).max(1);
        points.extend((0..own).map(|number| (point(nodes[node].id.as_str().as_bytes(), number), node)));
    }
    points.sort_unstable();
    points
}

fn point(name: &[u8], number: u64) -> u64 {
    let digest = Sha256::new().chain_update(name).chain_update(b"#").chain_update(number.to_be_bytes());
    big_endian(&digest.finalize()[..8])
}

/// Rendezvous hashing: sorts the nodes by exponentially distributed times with the weights as rates, which
/// gives each node exactly its expected share (Thaler and Ravishankar; weights by Schindelhauer and
/// Schomaker).
fn rendezvous(nodes: &Nodes, partition: usize, factor: usize) -> Vec<NodeIndex> {
    let mut scores: Vec<_> =
        nodes.indices().map(|node| RendezvousScore::new(nodes, partition, node)).collect();
    scores.sort_by(RendezvousScore::order);
    scores.iter().map(|score| score.node).take(factor).collect()
}

struct RendezvousScore {
    node: NodeIndex,
    hash: u64,
    log: u64,
    weight: u64,
}

impl RendezvousScore {
    fn new(nodes: &Nodes, partition: usize, node: NodeIndex) -> Self {
        let hash = nodes.score(partition, node);
        Self { node, hash, log: negative_log2(hash), weight: nodes[node].weight.unsigned_abs() }
    }

    fn order(&self, other: &Self) -> Ordering {
        let time = (self.log * other.weight).cmp(&(other.log * self.weight));
        time.then(other.hash.cmp(&self.hash)).then(self.node.cmp(&other.node))
    }
}

/// Returns the binary logarithm of `2^64 / hash` in units of `2^-LOG_FRACTION_BITS`. Each squaring yields
/// one digit.
fn negative_log2(hash: u64) -> u64 {
    let hash = hash.max(1);
    let mut log = u64::from(hash.ilog2());
    let mut mantissa = hash << hash.leading_zeros();
    for _ in 0..LOG_FRACTION_BITS {
        let square = (u128::from(mantissa) * u128::from(mantissa)) >> 63;
        let digit = square >> 64;
        mantissa = (square >> digit) as u64;
        log = (log << 1) | digit as u64;
    }
    (64 << LOG_FRACTION_BITS) - log
}

/// Returns the first `count` nodes of `preference`, without duplicates.
fn first_distinct(preference: impl Iterator<Item = NodeIndex>, count: usize) -> Vec<NodeIndex> {
    let mut seen = BTreeSet::new();
    preference.filter(|&node| seen.insert(node)).take(count).collect()
}

#[cfg(test)]
mod tests {
    extern crate std;

    use super::*;

    #[test]
    fn logarithm_matches_the_floating_point_result() {
        let unit = f64::from(1 << LOG_FRACTION_BITS);
        for shift in 0..64 {
            for hash in [1_u64 << shift, (1 << shift) | 1, u64::MAX >> shift, 0x9E37_79B9_7F4A_7C15 >> shift]
            {
                let expect = (64.0 - (hash.max(1) as f64).log2()) * unit;
                let ours = negative_log2(hash) as f64;
                assert!((ours - expect).abs() <= 2.0, "{hash}: {ours} {expect}");
            }
        }
    }

    #[test]
    fn logarithm_decreases_as_the_hash_grows() {
        let hashes: Vec<_> = (0..1_000).map(|number| number * (u64::MAX / 1_000)).collect();
        assert!(hashes.windows(2).all(|pair| negative_log2(pair[0]) > negative_log2(pair[1])));
    }
}
