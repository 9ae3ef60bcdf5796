//! The topology as clients get it from `GET /v1/topology`.

use std::sync::Arc;

use clusterkit::{Epoch, KeyHash, PartitionId, PartitionVersion};
use serde::Deserialize;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

use crate::http::{Http, HttpError};
use crate::store::RouteVersion;

/// A version of the cluster topology, with the fields that a client needs.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct TopologyView {
    /// Version of the topology. Grows with every change.
    pub version: u64,
    /// All registered nodes.
    pub nodes: Vec<NodeView>,
    /// All partitions. The partition with id `n` is at index `n`.
    pub partitions: Vec<PartitionView>,
    hash_config: Option<HashView>,
}

/// A node of the cluster.
#[derive(Debug, Clone, Deserialize)]
pub struct NodeView {
    /// Node id.
    pub id: String,
    /// State of the node; `alive` if it is healthy.
    pub status: String,
    /// Address for clients.
    pub public_addr: String,
    /// Names and values that the program has set.
    pub metadata: std::collections::BTreeMap<String, String>,
}

/// A partition of the cluster.
#[derive(Debug, Clone, Deserialize)]
pub struct PartitionView {
    /// Partition id.
    pub id: PartitionId,
    /// Version of the partition's record. Grows with every change of the record.
    pub version: PartitionVersion,
    /// Fencing epoch. Grows with every change of the leader.
    pub epoch: Epoch,
    /// Leader of the partition, if there is one.
    pub leader: Option<String>,
    /// Nodes with a replica, including replicas that are still being copied.
    pub replicas: Vec<ReplicaView>,
    /// Nodes in the in-sync set: their replicas have all acknowledged writes.
    pub in_sync: Vec<String>,
    /// State of the partition; `ok` if it is healthy.
    pub health: String,
    movement: Option<serde_json::Value>,
    transfer: Option<String>,
}

/// A replica of a partition.
#[derive(Debug, Clone, Deserialize)]
pub struct ReplicaView {
    /// Node that holds the replica.
    pub node: String,
}

#[derive(Debug, Clone, Deserialize)]
struct HashView {
    algorithm: String,
    partition_count: u32,
}

impl TopologyView {
    /// Fetches the topology from the node at `addr`.
    ///
    /// # Errors
    ///
    /// Returns an [`HttpError`] if the request fails.
    pub async fn fetch(http: &Http, addr: &str) -> Result<Self, HttpError> {
        http.get(addr, "/v1/topology").await?.success()
    }

    /// Returns the partition of `key`, or `None` if the cluster has not formed yet.
    #[must_use]
    pub fn partition_of(&self, key: &str) -> Option<&PartitionView> {
        let hash = self.hash_config.as_ref()?;
        let algorithm: KeyHash = hash.algorithm.parse().ok()?;
        self.partitions.get(algorithm.partition_of(key.as_bytes(), hash.partition_count).index())
    }

    /// Returns the client address of `node`.
    #[must_use]
    pub fn addr(&self, node: &str) -> Option<&str> {
        self.nodes.iter().find(|known| known.id == node).map(|known| known.public_addr.as_str())
    }

    /// Returns the number of partitions of which `node` holds a replica.
    #[must_use]
    pub fn copies_of(&self, node: &str) -> usize {
        self.partitions.iter().filter(|record| record.is_held_by(node)).count()
    }

    /// Returns true if every partition has a leader and all its replicas, nothing moves, and every
    /// registered node is alive and holds at least one replica.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        let led = self.partitions.iter().all(|record| record.health == "ok" && !record.is_moving());
        let manned = self.nodes.iter().all(|node| node.status == "alive" && self.copies_of(&node.id) > 0);
        !self.partitions.is_empty() && led && manned
    }
}

impl PartitionView {
    /// Returns the epoch and version to send with a request that was routed by this record.
    #[must_use]
    pub fn routed(&self) -> RouteVersion {
        RouteVersion { epoch: self.epoch, version: self.version }
    }

    fn is_held_by(&self, node: &str) -> bool {
        self.replicas.iter().any(|replica| replica.node == node)
    }

    fn is_moving(&self) -> bool {
        self.movement.is_some() || self.transfer.is_some()
    }
}

/// Cache of the newest topology that a client knows.
#[derive(Debug)]
pub struct TopologyCache {
    http: Http,
    /// Addresses from the configuration, used if no node of the known topology responds.
    seeds: Vec<String>,
    newest: watch::Sender<Arc<TopologyView>>,
    refreshed: Mutex<Instant>,
}

impl TopologyCache {
    /// Creates an empty cache that fetches the topology from `seeds`.
    #[must_use]
    pub fn new(http: Http, seeds: Vec<String>) -> Self {
        let (newest, refreshed) = (watch::Sender::new(Arc::default()), Mutex::new(Instant::now()));
        Self { http, seeds, newest, refreshed }
    }

    /// Returns the cached topology.
    #[must_use]
    pub fn current(&self) -> Arc<TopologyView> {
        Arc::clone(&self.newest.borrow())
    }

    /// Fetches the topology, unless another task has started to fetch it since this call. An older topology
    /// than the cached one is ignored.
    pub async fn refresh(&self) {
        let wanted = Instant::now();
        let mut refreshed = self.refreshed.lock().await;
        if *refreshed > wanted {
            return;
        }
        *refreshed = Instant::now();
        let known = self.current();
        let living = known.nodes.iter().filter(|node| node.status == "alive").map(|node| &node.public_addr);
        for addr in living.chain(&self.seeds) {
            if let Ok(view) = TopologyView::fetch(&self.http, addr).await {
                self.newest.send_if_modified(|known| {
                    let is_newer = view.version > known.version;
                    if is_newer {
                        *known = Arc::new(view);
                    }
                    is_newer
                });
                return;
            }
        }
    }
}
