//! Conversions from the topology.

use clusterkit_core::control::Applied;
use clusterkit_core::hash::{KeyHash, SLOT_COUNT};
use clusterkit_core::text::counted;
use clusterkit_core::topology;

use super::{
    Changed, Cluster, HashConfig, HashSample, Health, Hook, Movement, Node, Partition, Reason, Replica,
};

/// Sample keys whose partitions are published, so that clients can test their own hash function.
const SAMPLE_KEYS: [&str; 3] = ["user:1", "{user:1}.cart", "123456789"];

impl From<&topology::Cluster> for Cluster {
    fn from(cluster: &topology::Cluster) -> Self {
        Self { id: cluster.id.to_string(), name: cluster.name.clone() }
    }
}

impl From<&topology::Cluster> for HashConfig {
    fn from(cluster: &topology::Cluster) -> Self {
        let (hash, partition_count) = (cluster.config.key_hash, cluster.config.partition_count);
        let samples = SAMPLE_KEYS.map(|key| HashSample {
            key: key.to_owned(),
            partition: hash.partition_of(key.as_bytes(), partition_count).0,
        });
        Self {
            algorithm: hash.as_str().to_owned(),
            partition_count,
            slot_count: (hash == KeyHash::Crc16Slots).then_some(SLOT_COUNT),
            key_tags: true,
            samples: samples.into(),
        }
    }
}

impl From<&topology::Node> for Node {
    fn from(node: &topology::Node) -> Self {
        Self {
            id: node.id.to_string(),
            status: node.status().as_str().to_owned(),
            node_addr: node.node_addr.clone(),
            public_addr: node.public_addr.clone(),
            zone: node.zone.clone(),
            weight: node.weight,
            role: match node.role {
                topology::RaftRole::Learner => "learner".to_owned(),
                topology::RaftRole::Voter => "voter".to_owned(),
            },
            holds_data: node.holds_data,
            incarnation: node.incarnation.0,
            store: node.store.to_string(),
            software: node.software.clone(),
            metadata: node.metadata.clone(),
        }
    }
}

impl Movement {
    /// Describes a replica move. `awaits` is the hook that it is waiting for.
    #[must_use]
    pub fn new(movement: &topology::ReplicaMove, awaits: Option<topology::AwaitedHook>) -> Self {
        Self {
            source: movement.source.as_ref().map(ToString::to_string),
            target: movement.target.to_string(),
            awaits: awaits.map(|hook| Hook { node: hook.node.to_string(), stage: hook.stage.to_string() }),
        }
    }
}

impl From<&topology::LateHook> for Hook {
    fn from(overrun: &topology::LateHook) -> Self {
        Self { node: overrun.node.to_string(), stage: overrun.stage.as_str().to_owned() }
    }
}

impl Partition {
    /// Describes the partition `record` of `topology`.
    #[must_use]
    pub fn new(topology: &topology::Topology, record: &topology::Partition) -> Self {
        let replicas = record.replicas.iter().map(|replica| Replica {
            node: replica.node.to_string(),
            uid: replica.uid.0,
            lapses: replica.out_of_sync_count,
        });
        let movement = record
            .replica_move
            .as_ref()
            .map(|movement| Movement::new(movement, record.hook_awaited_by_move()));
        Self {
            id: record.id.0,
            name: record.id.to_string(),
            version: record.version.0,
            epoch: record.epoch.0,
            origin: record.origin.as_str().to_owned(),
            leader: record.leader.as_ref().map(ToString::to_string),
            replicas: replicas.collect(),
            in_sync: record.in_sync.iter().map(ToString::to_string).collect(),
            min_in_sync: record.min_in_sync,
            transfer: record.transfer_target.as_ref().map(ToString::to_string),
            movement,
            overrun: record.overrun.as_ref().map(Hook::from),
            health: topology.partition_health(record).as_str().to_owned(),
        }
    }
}

impl Health {
    /// Describes the health of the cluster with this topology. All interfaces show the same sentence.
    #[must_use]
    pub fn new(health: &topology::Health, topology: &topology::Topology) -> Self {
        let reasons = health.reasons.iter().map(|reason| Reason {
            code: reason.code().to_owned(),
            severity: reason.severity().as_str().to_owned(),
            message: reason.to_string(),
        });
        let members = topology.nodes.values().filter(|node| node.status() != topology::NodeStatus::Left);
        Self {
            state: health.state.as_str().to_owned(),
            sentence: sentence(health, members.count(), topology.partitions.len()),
            reasons: reasons.collect(),
        }
    }
}

/// Formats the health and its reasons as one line.
fn sentence(health: &topology::Health, node_count: usize, partition_count: usize) -> String {
    if health.reasons.is_empty() {
        let (nodes, partitions) = (counted(node_count, "node"), counted(partition_count, "partition"));
        return format!("{}: {nodes}, {partitions}, all led and in sync", health.state);
    }
    let reasons: Vec<_> = health.reasons.iter().map(ToString::to_string).collect();
    format!("{}: {}", health.state, reasons.join("; "))
}

impl From<Applied> for Changed {
    fn from(applied: Applied) -> Self {
        Self { changed: applied != Applied::Unchanged }
    }
}

#[cfg(test)]
mod tests {
    use clusterkit_core::topology::{HealthReason, HealthState};

    use super::*;

    #[test]
    fn health_sentence_contains_state_and_reasons() {
        let health = |state, reasons| sentence(&topology::Health { state, reasons }, 1, 64);
        assert_eq!(
            health(HealthState::Healthy, Vec::new()),
            "healthy: 1 node, 64 partitions, all led and in sync"
        );
        let reasons = vec![HealthReason::NoController, HealthReason::Leaderless { partitions: 2 }];
        let expect = "unavailable: this node has no contact with a majority of the voters, \
                      so it can't change the cluster; 2 partitions have no leader";
        assert_eq!(health(HealthState::Unavailable, reasons), expect);
    }
}
