//! Benchmarks of the placement: creating the first table and repairing a table.

#![allow(missing_docs, reason = "the macros of criterion write functions without documentation")]

use std::hint::black_box;

use clusterkit_core::id::NodeId;
use clusterkit_core::placement::{
    Budget, PartitionPlacement, PlacementNode, PlacementState, Strategy, first_table, repair,
};
use criterion::{Criterion, criterion_group, criterion_main};

const PARTITIONS: u32 = 4_096;
const NODES: usize = 100;
const COPIES: u32 = 3;

fn nodes(count: usize, zones: Option<usize>) -> Vec<PlacementNode> {
    let node = |number: usize| PlacementNode {
        id: NodeId::new(&format!("node-{number:04}")).expect("the name has letters and digits"),
        weight: 1,
        zone: zones.map(|zones| format!("zone-{}", number % zones)),
        state: PlacementState::Target,
    };
    (0..count).map(node).collect()
}

fn table(nodes: &[PlacementNode], partitions: u32) -> Vec<PartitionPlacement> {
    let table = first_table(Strategy::Balanced, nodes, partitions, COPIES);
    table.into_iter().map(placement).collect()
}

/// Converts a row of the first table: the first node leads, and every node can become leader.
fn placement(replicas: Vec<NodeId>) -> PartitionPlacement {
    let (leader, electable) = (replicas.first().cloned(), replicas.iter().cloned().collect());
    PartitionPlacement { replicas, leader, electable, ..PartitionPlacement::default() }
}

fn first_tables(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("first_table_4096x100");
    group.sample_size(10);
    for strategy in Strategy::ALL {
        let nodes = nodes(NODES, None);
        let solve = || first_table(strategy, black_box(&nodes), PARTITIONS, COPIES);
        group.bench_function(strategy.as_str(), |bencher| bencher.iter(solve));
    }
    let zoned = nodes(NODES, Some(5));
    let solve = || first_table(Strategy::Balanced, black_box(&zoned), PARTITIONS, COPIES);
    group.bench_function("balanced_five_zones", |bencher| bencher.iter(solve));
    group.finish();
}

fn repairs(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("repair_4096x100");
    group.sample_size(10);
    let calm = nodes(NODES, Some(5));
    let rows = table(&calm, PARTITIONS);
    let mut bench = |name: &str, rows: &[PartitionPlacement], nodes: &[PlacementNode]| {
        let budget = Budget { moves_max: u32::MAX, leader_moves_max: u32::MAX };
        let plan = || repair(black_box(rows), black_box(nodes), COPIES, budget);
        group.bench_function(name, |bencher| bencher.iter(plan));
    };
    bench("nothing_to_do", &rows, &calm);
    bench("one_node_joins", &table(&nodes(NODES - 1, Some(5)), PARTITIONS), &calm);
    let mut one_leaves = calm.clone();
    one_leaves[0].state = PlacementState::Leave;
    bench("one_node_leaves", &rows, &one_leaves);
    bench("from_round_robin", &round_robin(&calm), &calm);
    group.finish();
}

/// Repairs at the largest number of partitions. The controller renews no lease during a repair.
fn large_repairs(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("repair_16384");
    group.sample_size(10);
    for (name, before, after, zones) in [
        ("from_3_to_4_nodes", 3, 4, None),
        ("from_3_to_6_nodes_in_3_zones", 3, 6, Some(3)),
        ("from_31_to_64_nodes", 31, 64, None),
        ("from_999_to_1000_nodes", 999, 1_000, None),
        ("1000_nodes_in_2_zones", 1_000, 1_000, Some(2)),
    ] {
        let (rows, nodes) = (table(&nodes(before, zones), 16_384), nodes(after, zones));
        let budget = Budget { moves_max: u32::MAX, leader_moves_max: u32::MAX };
        let plan = || repair(black_box(&rows), black_box(&nodes), COPIES, budget);
        group.bench_function(name, |bencher| bencher.iter(plan));
    }
    group.finish();
}

fn round_robin(nodes: &[PlacementNode]) -> Vec<PartitionPlacement> {
    let table = first_table(Strategy::RoundRobin, nodes, PARTITIONS, COPIES);
    table.into_iter().map(placement).collect()
}

criterion_group!(benches, first_tables, repairs, large_repairs);
criterion_main!(benches);
