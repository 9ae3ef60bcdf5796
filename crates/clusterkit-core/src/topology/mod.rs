//! Snapshot of the cluster: its configuration, its nodes and its partitions.

mod awaited;
mod delta;
mod event;
mod health;
mod node;
mod partition;

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

pub use self::awaited::AwaitedHook;
pub use self::delta::TopologyDelta;
pub use self::event::TopologyEvent;
pub use self::health::{Health, HealthReason, HealthState};
pub use self::node::{Liveness, MembershipStage, Node, NodeStatus, RaftRole};
pub use self::partition::{
    DataLoss, EPOCHS_KEPT, EpochOrigin, EpochRecord, IntactReplica, LateHook, Partition, PartitionHealth,
    ReplicaMove, ReplicaPlacement, UnavailableReplica,
};
use crate::hash::KeyHash;
use crate::id::{ClusterId, Epoch, Incarnation, NodeId, PartitionId, RouteVersion, StoreId, TopologyVersion};
use crate::placement::Strategy;

/// Immutable snapshot of the cluster.
///
/// Only the control state creates a topology, by applying a command. Before the cluster has formed, the
/// topology has no configuration and no partitions, and its version is 0.
///
/// Invariants:
/// - `partitions[p].id == p`, and there are `config.partition_count` partitions once the cluster has
///   formed;
/// - every replica is on a node in `nodes`;
/// - `route_version <= version`, and `route_version` grows with every change of a leader, a replica or an
///   address.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topology {
    /// Version of the topology. Grows with every change.
    pub version: TopologyVersion,
    /// Version of the routing data. Grows only when a leader, a replica, an address or the configuration changes.
    pub route_version: RouteVersion,
    /// Identity and configuration of the cluster. `None` before the cluster has formed.
    pub cluster: Option<Arc<Cluster>>,
    /// All registered nodes, by node id.
    pub nodes: BTreeMap<NodeId, Arc<Node>>,
    /// All partitions. The index is the partition number.
    pub partitions: Vec<Arc<Partition>>,
}

impl Topology {
    /// Returns the partition of `key`. `None` before the cluster has formed.
    #[must_use]
    pub fn partition_of(&self, key: &[u8]) -> Option<PartitionId> {
        let config = &self.cluster.as_ref()?.config;
        Some(config.key_hash.partition_of(key, config.partition_count))
    }

    /// Returns the route for requests that concern `key`. Costs one hash and one table lookup, without
    /// allocation. `None` before the cluster has formed.
    #[must_use]
    pub fn route(&self, key: &[u8]) -> Option<Route<'_>> {
        self.route_partition(self.partition_of(key)?)
    }

    /// Returns the route for requests to `partition`. `None` if the partition doesn't exist.
    #[must_use]
    pub fn route_partition(&self, partition: PartitionId) -> Option<Route<'_>> {
        let record = self.partition(partition)?;
        Some(Route {
            partition,
            epoch: record.epoch,
            leader: record.leader.as_ref(),
            replicas: &record.replicas,
        })
    }

    /// Returns the record of `partition`. `None` if the partition doesn't exist.
    #[must_use]
    pub fn partition(&self, partition: PartitionId) -> Option<&Partition> {
        self.partitions.get(partition.index()).map(AsRef::as_ref)
    }

    /// Returns the record of `node`. `None` if the node isn't registered.
    #[must_use]
    pub fn node(&self, node: &NodeId) -> Option<&Node> {
        self.nodes.get(node).map(AsRef::as_ref)
    }

    /// Returns the record of the node whose data directory is `store`. `None` if no such node is registered.
    #[must_use]
    pub fn node_of_store(&self, store: StoreId) -> Option<&Node> {
        self.nodes.values().map(AsRef::as_ref).find(|node| node.store == store)
    }

    /// Returns the number of replicas that each partition should have now: the configured replication
    /// factor, or the number of nodes that hold data and are not leaving, if that is lower.
    #[must_use]
    pub fn replication_factor_effective(&self) -> u32 {
        let Some(cluster) = &self.cluster else { return 0 };
        // Stops early, because callers ask once for each partition.
        let nodes = self.nodes.values().filter(|node| node.is_placement_target());
        (1..=cluster.config.replication_factor).zip(nodes).last().map_or(0, |(count, _)| count)
    }

    /// Returns the health of `partition`, compared with the configured replication factor. If only one node
    /// can hold data, one replica is enough: the operator of a single node knows that there is no second
    /// copy. That doesn't apply if `min_in_sync` asks for more.
    #[must_use]
    pub fn partition_health(&self, partition: &Partition) -> PartitionHealth {
        let configured = self.cluster.as_ref().map_or(0, |cluster| cluster.config.replication_factor);
        let allows_one =
            self.cluster.as_ref().is_some_and(|cluster| cluster.config.min_in_sync.unwrap_or(1) == 1);
        let wanted = if allows_one && self.replication_factor_effective() == 1 { 1 } else { configured };
        let in_sync_live = partition.in_sync.iter().filter(|id| self.is_live(id)).count();
        if partition.leader.is_none() {
            PartitionHealth::Leaderless
        } else if partition.is_blocked(self) {
            PartitionHealth::BelowMinInSync
        } else if in_sync_live < wanted as usize {
            PartitionHealth::UnderReplicated
        } else {
            PartitionHealth::Ok
        }
    }

    /// Returns true if `partition` exists, has a leader, and has enough live in-sync replicas to commit writes.
    #[must_use]
    pub fn is_writable(&self, partition: PartitionId) -> bool {
        self.partition(partition).is_some_and(|record| record.leader.is_some() && !record.is_blocked(self))
    }

    /// Returns true if too few live replicas of `partition` are complete, so that no leader could commit before another
    /// replica has returned or caught up. A tainted member doesn't count, because it may be empty.
    #[must_use]
    pub fn awaits_replica(&self, partition: PartitionId) -> bool {
        self.partition(partition)
            .is_some_and(|record| record.complete_count(self) < record.min_in_sync as usize)
    }

    /// Returns the partitions that `node` leads and that another live node could lead, now or once its
    /// replica is in sync. A node that is about to stop waits until no such partition is left.
    pub fn partitions_to_hand_over(&self, node: &NodeId) -> impl Iterator<Item = PartitionId> {
        let can_follow = move |other: &NodeId| {
            other != node && self.node(other).is_some_and(|other| other.is_live() && !other.is_stopping())
        };
        let led = self.partitions.iter().filter(move |record| record.is_led_by(node));
        led.filter(move |record| record.holders().any(can_follow)).map(|record| record.id)
    }

    /// Returns true if `node` is live in its run `incarnation`.
    pub(crate) fn is_live_run(&self, node: &NodeId, incarnation: Incarnation) -> bool {
        self.node(node).is_some_and(|node| node.incarnation == incarnation && node.is_live())
    }

    /// Returns true if the control plane considers `node` live. See [`Node::is_live`].
    #[must_use]
    pub fn is_live(&self, node: &NodeId) -> bool {
        self.node(node).is_some_and(Node::is_live)
    }
}

/// Destination of requests for a key or a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Route<'a> {
    /// Partition that the request concerns.
    pub partition: PartitionId,
    /// Epoch of `leader`. Send it with the request, so that a deposed leader refuses the request.
    pub epoch: Epoch,
    /// Node that takes writes. `None` while an election is in progress.
    pub leader: Option<&'a NodeId>,
    /// All replicas, leader included, in the order in which they were placed.
    pub replicas: &'a [ReplicaPlacement],
}

/// Identity and configuration of a formed cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// Id of the cluster. Nodes exchange it when they connect, so that nodes of two clusters
    /// never talk to each other.
    pub id: ClusterId,
    /// Name of the cluster, chosen by its operators.
    pub name: String,
    /// Configuration that all nodes share.
    pub config: ClusterConfig,
}

/// Configuration of the cluster as a whole, as opposed to the configuration of a node.
///
/// The nodes that form the cluster set these values; nodes that join later receive them. `partition_count`
/// and `key_hash` never change, because every key would have to move. The other values can change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterConfig {
    /// Number of partitions, default 64. Rule of thumb: 8 to 32 for each node that the cluster may grow to.
    pub partition_count: u32,
    /// Number of replicas of each partition, leader included, default 3.
    pub replication_factor: u32,
    /// Number of in-sync replicas, leader included, that must have a write before it is acknowledged.
    /// Default: half of the replicas, rounded up. Higher values lose fewer acknowledged writes when several
    /// disks fail at once; lower values keep a partition writable with fewer nodes. Capped at the number of
    /// replicas.
    pub min_in_sync: Option<u32>,
    /// Hash function that maps keys to partitions, default CRC16 slots.
    pub key_hash: KeyHash,
    /// How the first placement distributes the replicas, default balanced. Later placements only repair the
    /// existing one, whatever the strategy.
    pub strategy: Strategy,
}

impl ClusterConfig {
    /// Returns the minimum number of in-sync replicas for a partition with `replica_count` replicas.
    #[must_use]
    pub fn min_in_sync_of(&self, replica_count: u32) -> u32 {
        self.min_in_sync.unwrap_or(replica_count.div_ceil(2)).min(replica_count).max(1)
    }
}

impl Default for ClusterConfig {
    fn default() -> Self {
        Self {
            partition_count: 64,
            replication_factor: 3,
            min_in_sync: None,
            key_hash: KeyHash::default(),
            strategy: Strategy::default(),
        }
    }
}

#[cfg(test)]
mod tests;
