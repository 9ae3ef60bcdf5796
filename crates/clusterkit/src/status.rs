//! Status information about a node, its control plane and its cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use clusterkit_core::id::{NodeId, StoreId};
use clusterkit_core::topology::{Health, MembershipStage, Node, PartitionHealth, Topology};

/// Status of a node and of the cluster, as that node sees it.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Status {
    /// True if the node is a member of its cluster.
    pub ready: bool,
    /// Health of the cluster.
    pub health: Health,
    /// State of the control plane.
    pub control_plane: ControlPlaneStatus,
    /// Distribution of the partitions over the nodes.
    pub stats: Stats,
    /// Topology that the node has applied. Its partitions have the moves in progress and the late hooks.
    pub topology: Arc<Topology>,
}

/// State of the control plane, as seen by one node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ControlPlaneStatus {
    /// Raft state of this node: leader, follower, candidate, learner, starting or shutdown.
    pub state: &'static str,
    /// Current Raft term.
    pub term: u64,
    /// The controller, which is the Raft leader. A controller that a majority of the voters does not answer
    /// is listed here, but the [health](Status::health) reports that there is no controller.
    pub controller: Option<NodeId>,
    /// Store id of the controller.
    pub controller_store: Option<StoreId>,
    /// Nodes that vote.
    pub voters: BTreeSet<NodeId>,
    /// Nodes that replicate the Raft log without voting.
    pub learners: BTreeSet<NodeId>,
    /// Index of the last entry in this node's log.
    pub log_index_last: u64,
    /// Term of the last entry in this node's log.
    pub log_term_last: u64,
    /// Index of the last entry that this node knows to be committed.
    pub index_committed: u64,
    /// Index of the last entry that this node has applied.
    pub index_applied: u64,
}

/// Distribution of the partitions over the nodes.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct Stats {
    /// Number of partitions.
    pub partitions: u32,
    /// Number of partitions by health.
    pub partitions_by_health: BTreeMap<PartitionHealth, u32>,
    /// Number of replicas and leaders on each node that holds data and has not left.
    pub nodes: BTreeMap<NodeId, NodeShare>,
    /// Variance of the number of replicas per node. This value, `most_loaded` and `least_loaded` ignore
    /// draining nodes, whose load says nothing about the balance between the others.
    pub variance: f64,
    /// The node with the most replicas.
    pub most_loaded: Option<NodeId>,
    /// The node with the fewest replicas.
    pub least_loaded: Option<NodeId>,
    /// Number of replica moves in progress.
    pub moves: u32,
}

/// Number of partitions on a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NodeShare {
    /// Partitions of which the node holds a replica.
    pub replicas: u32,
    /// Partitions that the node leads.
    pub leaders: u32,
}

impl Stats {
    /// Computes the statistics of a topology.
    #[must_use]
    pub fn of(topology: &Topology) -> Self {
        let mut stats = Self { partitions: count(topology.partitions.len()), ..Self::default() };
        let data_nodes =
            topology.nodes.values().filter(|node| node.holds_data && node.stage != MembershipStage::Left);
        stats.nodes = data_nodes.map(|node| (node.id.clone(), NodeShare::default())).collect();
        for record in &topology.partitions {
            *stats.partitions_by_health.entry(topology.partition_health(record)).or_default() += 1;
            stats.moves += u32::from(record.replica_move.is_some());
            for replica in &record.replicas {
                stats.nodes.entry(replica.node.clone()).or_default().replicas += 1;
            }
            if let Some(leader) = &record.leader {
                stats.nodes.entry(leader.clone()).or_default().leaders += 1;
            }
        }
        let stays = |node: &NodeId| topology.node(node).is_some_and(Node::is_placement_target);
        let staying: Vec<_> = stats.nodes.iter().filter(|(node, _)| stays(node)).collect();
        let by_load = |(_, share): &&(&NodeId, &NodeShare)| share.replicas;
        let most_loaded = staying.iter().max_by_key(by_load).map(|&(node, _)| node.clone());
        let least_loaded = staying.iter().min_by_key(by_load).map(|&(node, _)| node.clone());
        let loads: Vec<_> = staying.iter().map(|(_, share)| f64::from(share.replicas)).collect();
        Self { variance: variance(&loads), most_loaded, least_loaded, ..stats }
    }
}

fn variance(loads: &[f64]) -> f64 {
    let nodes = f64::from(count(loads.len()).max(1));
    let mean = loads.iter().sum::<f64>() / nodes;
    // `abs` because the sum of an empty iterator is -0.0.
    loads.iter().map(|load| (load - mean).powi(2)).sum::<f64>().abs() / nodes
}

fn count(length: usize) -> u32 {
    u32::try_from(length).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use clusterkit_core::control::{Command, ControlState, FirstTable, MemberIndex, Registration};
    use clusterkit_core::id::{BootId, ClusterId};
    use clusterkit_core::topology::{Cluster, ClusterConfig};

    use super::*;

    fn id(number: u64) -> NodeId {
        NodeId::new(&format!("n{number}")).expect("a node id")
    }

    fn registration(number: u64) -> Registration {
        let addrs = [7_000, 8_000].map(|port| format!("127.0.0.1:{}", port + number));
        Registration::new(id(number), StoreId(number), BootId(number), addrs)
    }

    /// Returns a cluster of four nodes with three partitions. The fourth node holds no replica.
    fn cluster() -> ControlState {
        let config = ClusterConfig { partition_count: 3, replication_factor: 1, ..ClusterConfig::default() };
        let cluster = Cluster { id: ClusterId(1), name: "test".to_owned(), config };
        let members = (1..=4).map(registration).collect();
        let table = FirstTable((0..3).map(|member| vec![MemberIndex(member)]).collect());
        let mut state = ControlState::default();
        state.apply(&Command::FormCluster { cluster, members, table }).expect("formed");
        state
    }

    #[test]
    fn draining_nodes_do_not_count_for_the_balance() {
        let mut state = cluster();
        let stats = |state: &ControlState| Stats::of(&state.topology);
        let all = stats(&state);
        assert_eq!((all.nodes.len(), all.least_loaded, all.variance), (4, Some(id(4)), 0.1875));
        state.apply(&Command::Drain { node: id(4) }).expect("accepted");
        let draining = stats(&state);
        assert!(draining.nodes.contains_key(&id(4)), "a draining node is still listed");
        assert_eq!((draining.least_loaded, draining.variance), (Some(id(1)), 0.0));
        state.apply(&Command::Leave { node: id(4) }).expect("accepted");
        let left = stats(&state);
        assert!(!left.nodes.contains_key(&id(4)));
        assert_eq!((left.most_loaded, left.least_loaded, left.variance), (Some(id(3)), Some(id(1)), 0.0));
    }

    #[test]
    fn the_balance_is_empty_while_all_nodes_drain() {
        let mut state = cluster();
        let nodes = state.topology.nodes.values_mut();
        nodes.for_each(|node| std::sync::Arc::make_mut(node).stage = MembershipStage::Leaving);
        let stats = Stats::of(&state.topology);
        assert_eq!((stats.most_loaded, stats.least_loaded, stats.variance), (None, None, 0.0));
        assert!(stats.variance.is_sign_positive());
    }
}
