//! The topology, as far as the client needs it to route requests.

use std::collections::{BTreeMap, BTreeSet};

use clusterkit_api::cluster::{HashConfig, Node, Topology};
use clusterkit_core::hash::KeyHash;
use clusterkit_core::id::PartitionId;

/// A version of the cluster's topology.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Routes {
    /// The route version, which is also the `ETag` of the topology.
    pub(crate) version: u64,
    /// The id of the cluster.
    pub(crate) cluster: String,
    /// The hash function and the number of partitions. `None` if this client doesn't support the function, or
    /// gets other results than the cluster.
    hash: Option<(KeyHash, u32)>,
    /// Public addresses, by node name.
    pub(crate) nodes: BTreeMap<String, String>,
    /// Public addresses of nodes that are declared dead. They don't respond, even if a connection to them is
    /// still open.
    pub(crate) dead: BTreeSet<String>,
    partitions: Vec<Route>,
}

/// The leader and the replicas of a partition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Route {
    pub(crate) epoch: u64,
    /// Name of the leader. `None` during an election.
    pub(crate) leader: Option<String>,
    /// Names of the nodes with a replica.
    pub(crate) holders: Vec<String>,
}

/// The response isn't a usable topology.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidTopology {
    #[error("the response isn't a topology")]
    Malformed(#[from] serde_json::Error),
    #[error("the cluster has not formed yet")]
    NotFormed,
}

impl Routes {
    /// Parses the response of `GET /v1/topology`.
    pub(crate) fn read(json: &[u8]) -> Result<Self, InvalidTopology> {
        let topology: Topology = serde_json::from_slice(json)?;
        let (Some(cluster), Some(hash)) = (topology.cluster, topology.hash_config) else {
            return Err(InvalidTopology::NotFormed);
        };
        let nodes = topology.nodes.iter();
        let is_dead = |node: &&Node| matches!(node.status.as_str(), "dead" | "stopped");
        let is_member = |node: &&Node| node.status != "left" && !node.public_addr.is_empty();
        let routes = topology.partitions.into_iter().map(|partition| Route {
            epoch: partition.epoch,
            leader: partition.leader,
            holders: partition.replicas.into_iter().map(|replica| replica.node).collect(),
        });
        let mut dead: BTreeSet<_> =
            nodes.clone().filter(is_dead).map(|node| node.public_addr.clone()).collect();
        // A new node may have taken over the address of a dead one.
        for node in nodes.clone().filter(|node| is_member(node) && !is_dead(node)) {
            dead.remove(&node.public_addr);
        }
        Ok(Self {
            version: topology.route_version,
            cluster: cluster.id,
            hash: supported_hash(&hash),
            dead,
            nodes: nodes.filter(is_member).map(|node| (node.id.clone(), node.public_addr.clone())).collect(),
            partitions: routes.collect(),
        })
    }

    pub(crate) fn partition_of(&self, key: &[u8]) -> Option<PartitionId> {
        self.hash.map(|(hash, count)| hash.partition_of(key, count))
    }

    pub(crate) fn partition_count(&self) -> usize {
        self.partitions.len()
    }

    pub(crate) fn route(&self, partition: PartitionId) -> Option<&Route> {
        self.partitions.get(partition.0 as usize)
    }

    pub(crate) fn addr(&self, node: &str) -> Option<&str> {
        self.nodes.get(node).map(String::as_str)
    }

    /// Returns the public address of the leader of `partition`. `None` if it is unknown.
    pub(crate) fn leader(&self, partition: PartitionId) -> Option<&str> {
        self.addr(self.route(partition)?.leader.as_deref()?)
    }

    /// Returns true if `other` is a known topology of another cluster.
    pub(crate) fn is_foreign_to(&self, other: &Self) -> bool {
        !other.cluster.is_empty() && self.cluster != other.cluster
    }

    /// Returns true if this topology should replace `other`: it is newer, or belongs to another cluster.
    pub(crate) fn supersedes(&self, other: &Self) -> bool {
        self.cluster != other.cluster || self.version > other.version
    }
}

/// Returns the hash function and the number of partitions. `None` if this client doesn't support the function, or
/// gets other results than the cluster.
fn supported_hash(config: &HashConfig) -> Option<(KeyHash, u32)> {
    let hash: KeyHash = config.algorithm.parse().ok()?;
    let count = Some(config.partition_count).filter(|count| *count > 0)?;
    config
        .samples
        .iter()
        .all(|sample| hash.partition_of(sample.key.as_bytes(), count).0 == sample.partition)
        .then_some((hash, count))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use clusterkit_api::cluster::{Cluster, HashSample, Partition, Replica};

    use super::*;

    fn topology(hash: &str, sample: u32) -> Vec<u8> {
        let node = |id: &str, status: &str, addr: &str| Node {
            id: id.to_owned(),
            status: status.to_owned(),
            public_addr: addr.to_owned(),
            ..Node::default()
        };
        let hash = HashConfig {
            algorithm: hash.to_owned(),
            partition_count: 16,
            samples: vec![HashSample { key: "123456789".to_owned(), partition: sample }],
            ..HashConfig::default()
        };
        let replicas = vec![Replica { node: "n1".to_owned(), ..Replica::default() }];
        let topology = Topology {
            cluster: Some(Cluster { id: "c1".to_owned(), name: "x".to_owned() }),
            route_version: 7,
            hash_config: Some(hash),
            nodes: vec![node("n1", "alive", "h1:1"), node("n2", "left", "h2:1")],
            partitions: vec![Partition { epoch: 3, replicas, ..Partition::default() }],
            ..Topology::default()
        };
        serde_json::to_vec(&topology).unwrap()
    }

    #[test]
    fn the_hash_function_is_used_only_if_it_matches_the_samples() {
        let check = |hash: &str, sample: u32, expect: Option<u32>| {
            let routes = Routes::read(&topology(hash, sample)).unwrap();
            assert_eq!(routes.partition_of(b"123456789").map(|partition| partition.0), expect, "{hash}");
        };
        // 0x31C3 is slot 12,739 of 16,384, and 16 partitions have 1,024 slots each.
        check("crc16-slots", 12, Some(12));
        check("crc16-slots", 13, None);
        check("of-tomorrow", 12, None);
    }

    #[test]
    fn a_topology_has_the_addresses_of_members_and_the_routes_of_partitions() {
        let routes = Routes::read(&topology("crc16-slots", 12)).unwrap();
        assert_eq!((routes.version, routes.cluster.as_str()), (7, "c1"));
        assert_eq!((routes.addr("n1"), routes.addr("n2")), (Some("h1:1"), None));
        let route = Route { epoch: 3, leader: None, holders: vec!["n1".to_owned()] };
        assert_eq!(routes.route(PartitionId(0)), Some(&route));
        assert_eq!(routes.route(PartitionId(1)), None);
    }

    #[test]
    fn a_cluster_that_has_not_formed_has_no_routes() {
        let json =
            r#"{"cluster":null,"version":0,"route_version":0,"hash_config":null,"nodes":[],"partitions":[]}"#;
        assert_matches!(Routes::read(json.as_bytes()), Err(InvalidTopology::NotFormed));
        assert_matches!(Routes::read(b"<html>"), Err(InvalidTopology::Malformed(_)));
    }

    #[test]
    fn only_a_newer_topology_of_the_same_cluster_replaces_another() {
        let of =
            |cluster: &str, version| Routes { cluster: cluster.to_owned(), version, ..Routes::default() };
        assert!(of("a", 1).supersedes(&Routes::default()));
        assert!(of("a", 2).supersedes(&of("a", 1)));
        assert!(!of("a", 1).supersedes(&of("a", 1)));
        assert!(of("b", 1).supersedes(&of("a", 1)) && of("b", 1).is_foreign_to(&of("a", 1)));
        assert!(!of("a", 1).is_foreign_to(&of("a", 1)) && !of("a", 1).is_foreign_to(&Routes::default()));
    }
}
