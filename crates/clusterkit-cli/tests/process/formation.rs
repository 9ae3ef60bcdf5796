//! Nodes form a single cluster, regardless of the order in which they start.

use clusterkit_random::Random;
use std::collections::BTreeSet;

use crate::harness::{Running, plans};

/// Number of nodes in a cluster.
const NODES: usize = 5;
/// Default number of clusters to form. `CLUSTERKIT_FORMATION_RUNS` overrides it.
const RUNS_DEFAULT: u64 = 5;

/// Returns the random order in which nodes are started in the run `seed` (Fisher-Yates shuffle).
fn order(seed: u64, nodes: usize) -> Vec<usize> {
    let mut random = Random::new(seed);
    let mut order: Vec<usize> = (0..nodes).collect();
    for last in (1..nodes).rev() {
        order.swap(last, random.index(last + 1));
    }
    order
}

/// Starts `nodes` nodes, and returns the ids of the clusters that they form.
fn form(seed: u64, nodes: usize) -> BTreeSet<String> {
    let home = tempfile::tempdir().expect("a directory");
    let plans = plans(&home, nodes, &["--log-format", "text", "--partitions", "8"]);
    let mut running: Vec<Running> =
        order(seed, nodes).into_iter().map(|index| plans[index].start()).collect();
    for node in &mut running {
        node.wait_for("ready in ");
    }
    let id = |plan: &crate::harness::NodePlan| {
        let status = plan.ask(&["status", "-o", "json"]).json();
        status["cluster"]["id"].as_str().unwrap_or("none").to_owned()
    };
    plans.iter().map(id).collect()
}

fn check(seed: u64, nodes: usize) {
    let clusters = form(seed, nodes);
    let order = order(seed, nodes);
    assert!(clusters.len() == 1 && !clusters.contains("none"), "run {seed}, order {order:?}: {clusters:?}");
}

#[test]
fn nodes_form_one_cluster_in_any_order_of_starts() {
    let runs = std::env::var("CLUSTERKIT_FORMATION_RUNS").ok().and_then(|runs| runs.parse().ok());
    for seed in 0..runs.unwrap_or(RUNS_DEFAULT) {
        check(seed, NODES);
    }
}

#[test]
fn more_nodes_than_voters_form_one_cluster() {
    check(0, clusterkit::core::limits::VOTERS_MAX + 2);
}
