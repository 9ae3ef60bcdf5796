//! Conditions on topologies and other helpers for tests with whole nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use clusterkit::testing::Cluster;
use clusterkit::{NodeId, NodeStatus, Topology};

/// Returns the id of a node.
pub(crate) fn id(number: u32) -> NodeId {
    NodeId::new(&format!("node-{number}")).expect("valid node id")
}

/// Returns true if the cluster is healthy.
pub(crate) fn healthy(topology: &Topology) -> bool {
    topology.health(true).is_healthy()
}

/// Condition: the cluster is healthy and has this number of registered nodes.
pub(crate) fn healthy_with(nodes: usize) -> impl Fn(&Topology) -> bool {
    move |topology| healthy(topology) && topology.nodes.len() == nodes
}

/// Condition: the node has this status.
pub(crate) fn status(number: u32, wanted: NodeStatus) -> impl Fn(&Topology) -> bool {
    move |topology| topology.node(&id(number)).is_some_and(|node| node.status() == wanted)
}

/// Condition: every partition has a leader, and the leader isn't this node.
pub(crate) fn led_without(number: u32) -> impl Fn(&Topology) -> bool {
    move |topology| {
        let led_by_another = |leader: &NodeId| *leader != id(number);
        !topology.partitions.is_empty()
            && topology.partitions.iter().all(|record| record.leader.as_ref().is_some_and(led_by_another))
    }
}

/// Returns the number of partitions that a node holds.
pub(crate) fn replicas(topology: &Topology, number: u32) -> usize {
    topology.partitions.iter().filter(|record| record.holds(&id(number))).count()
}

/// Returns the number of partitions that a node leads.
pub(crate) fn leaders(topology: &Topology, number: u32) -> usize {
    topology.partitions.iter().filter(|record| record.leader == Some(id(number))).count()
}

/// Waits until all running nodes have the same topology.
pub(crate) async fn agree(cluster: &Cluster) {
    let views = || -> BTreeSet<String> {
        let running = cluster.running().into_iter();
        running.map(|number| format!("{:?}", cluster.node(number).topology())).collect()
    };
    let mut waited = Duration::ZERO;
    while views().len() > 1 {
        assert!(waited < Duration::from_secs(60), "the nodes disagree");
        tokio::time::sleep(Duration::from_millis(100)).await; // tidy: the clock is paused
        waited += Duration::from_millis(100);
    }
}
