//! Conversions from the types of `clusterkit-core` to the messages of `clusterkit.cluster.v1`.

use std::sync::Arc;

use clusterkit_core::handoff::Stage;
use clusterkit_core::hash::KeyHash;
use clusterkit_core::id::{NodeId, PartitionId};
use clusterkit_core::topology::{
    Cluster, EpochOrigin, EpochRecord, Health, HealthReason, HealthState, LateHook, Node, NodeStatus,
    Partition, PartitionHealth, RaftRole, ReplicaMove, ReplicaPlacement, Topology,
};

use super::cluster::v1;

/// Converts an enum to the one in the schema, which has variants with the same names.
macro_rules! convert_enum {
    ($from:ident => $to:ident { $($variant:ident),+ }) => {
        impl From<$from> for v1::$to {
            fn from(value: $from) -> Self {
                match value {
                    $($from::$variant => Self::$variant,)+
                }
            }
        }
    };
}

convert_enum!(EpochOrigin => EpochOrigin { First, Handover, Membership, Position, Unclean });
convert_enum!(HealthState => HealthState { Healthy, Degraded, Unavailable });
convert_enum!(NodeStatus => NodeStatus { Joining, Alive, Suspect, Dead, Leaving, Left, Stopping, Stopped });
convert_enum!(PartitionHealth => PartitionHealth { Ok, UnderReplicated, BelowMinInSync, Leaderless });
convert_enum!(RaftRole => NodeRole { Learner, Voter });
convert_enum!(Stage => HookStage { Prepare, CatchUp, Seal, Activate, Release });

impl From<&Topology> for v1::Topology {
    fn from(topology: &Topology) -> Self {
        Self {
            version: topology.version.0,
            route_version: topology.route_version.0,
            cluster: topology.cluster.as_deref().map(Into::into),
            nodes: topology.nodes.values().map(|node| node.as_ref().into()).collect(),
            partitions: topology
                .partitions
                .iter()
                .map(|record| v1::Partition::of(record, topology))
                .collect(),
        }
    }
}

impl v1::TopologyDelta {
    /// Returns the difference between two versions of a topology.
    ///
    /// Includes partitions of which only the health changed. The health isn't part of a partition's record in
    /// `clusterkit-core`, but is derived from the whole topology, so the delta of `clusterkit-core` isn't
    /// enough.
    #[must_use]
    pub fn between(older: &Topology, newer: &Topology) -> Self {
        let delta = newer.diff(older);
        // Both versions share most records, so comparing the `Arc`s usually compares only their addresses.
        let is_same = |before: &Arc<Partition>, record: &Arc<Partition>| {
            before == record && older.partition_health(before) == newer.partition_health(record)
        };
        let partitions = newer.partitions.iter().filter(|record| {
            !older.partitions.get(record.id.index()).is_some_and(|before| is_same(before, record))
        });
        Self {
            from_version: older.version.0,
            to_version: newer.version.0,
            route_version: newer.route_version.0,
            cluster: delta.cluster.as_deref().map(Into::into),
            nodes_changed: delta.nodes_changed.iter().map(|node| node.as_ref().into()).collect(),
            nodes_removed: names(&delta.nodes_removed),
            partitions_changed: partitions.map(|record| v1::Partition::of(record, newer)).collect(),
        }
    }
}

impl From<&Cluster> for v1::Cluster {
    fn from(cluster: &Cluster) -> Self {
        let config = &cluster.config;
        let (algorithm, partition_count) = (config.key_hash.to_string(), config.partition_count);
        Self {
            id: cluster.id.to_string(),
            name: cluster.name.clone(),
            hash_config: Some(v1::HashConfig { algorithm, partition_count }),
            replication_factor: config.replication_factor,
            strategy: config.strategy.to_string(),
        }
    }
}

impl v1::HashConfig {
    /// Returns the partition of `key`. Returns `None` if this version doesn't support the hash algorithm or
    /// if there are no partitions: then ask a node for the route.
    #[must_use]
    pub fn partition_of(&self, key: &[u8]) -> Option<PartitionId> {
        let key_hash: KeyHash = self.algorithm.parse().ok()?;
        (self.partition_count > 0).then(|| key_hash.partition_of(key, self.partition_count))
    }
}

impl From<&Node> for v1::Node {
    fn from(node: &Node) -> Self {
        Self {
            id: node.id.to_string(),
            node_addr: node.node_addr.clone(),
            public_addr: node.public_addr.clone(),
            zone: node.zone.clone(),
            weight: node.weight,
            role: v1::NodeRole::from(node.role).into(),
            holds_data: node.holds_data,
            status: v1::NodeStatus::from(node.status()).into(),
            incarnation: node.incarnation.0,
            software: node.software.clone(),
            metadata: node.metadata.clone(),
        }
    }
}

impl v1::Partition {
    /// Creates the message for `record`. `topology` must contain the partition, because its health is derived
    /// from the whole topology.
    #[must_use]
    pub fn of(record: &Partition, topology: &Topology) -> Self {
        Self {
            id: record.id.0,
            version: record.version.0,
            epoch: record.epoch.0,
            leader: record.leader.as_ref().map(ToString::to_string),
            replicas: record.replicas.iter().map(Into::into).collect(),
            in_sync: names(&record.in_sync),
            tainted: names(&record.tainted),
            min_in_sync: record.min_in_sync,
            transfer: record.transfer_target.as_ref().map(ToString::to_string),
            movement: record.replica_move.as_ref().map(Into::into),
            health: v1::PartitionHealth::from(topology.partition_health(record)).into(),
            unclean_epoch: record.unclean.map(|epoch| epoch.0),
            origin: v1::EpochOrigin::from(record.origin).into(),
            overrun: record.overrun.as_ref().map(Into::into),
        }
    }
}

impl From<&ReplicaPlacement> for v1::Replica {
    fn from(replica: &ReplicaPlacement) -> Self {
        Self { node: replica.node.to_string(), uid: replica.uid.0, lapses: replica.out_of_sync_count }
    }
}

impl From<&EpochRecord> for v1::EpochRecord {
    fn from(record: &EpochRecord) -> Self {
        let origin = v1::EpochOrigin::from(record.origin).into();
        Self { epoch: record.epoch.0, leader: record.leader.to_string(), origin }
    }
}

impl From<&LateHook> for v1::Overrun {
    fn from(overrun: &LateHook) -> Self {
        Self { node: overrun.node.to_string(), stage: v1::HookStage::from(overrun.stage).into() }
    }
}

impl From<&ReplicaMove> for v1::Move {
    fn from(movement: &ReplicaMove) -> Self {
        let source = movement.source.as_ref().map(ToString::to_string);
        Self { source, target: movement.target.to_string() }
    }
}

impl From<&Health> for v1::Health {
    fn from(health: &Health) -> Self {
        let reasons = health.reasons.iter().map(|reason| v1::HealthReason {
            code: reason.code().to_owned(),
            severity: v1::HealthState::from(reason.severity()).into(),
            message: reason.to_string(),
            node: node_of(reason).map(ToString::to_string),
            partitions: partitions_of(reason),
        });
        Self { state: v1::HealthState::from(health.state).into(), reasons: reasons.collect() }
    }
}

fn node_of(reason: &HealthReason) -> Option<&NodeId> {
    match reason {
        HealthReason::DiskFull { node, .. }
        | HealthReason::DiskScarce { node, .. }
        | HealthReason::HookOverran { node, .. }
        | HealthReason::NodeDown { node, .. }
        | HealthReason::NodeLeaving { node } => Some(node),
        _ => None,
    }
}

fn partitions_of(reason: &HealthReason) -> Option<u32> {
    match reason {
        HealthReason::Leaderless { partitions }
        | HealthReason::BelowMinInSync { partitions }
        | HealthReason::DataLossAccepted { partitions }
        | HealthReason::DataMissing { partitions, .. }
        | HealthReason::HookOverran { partitions, .. }
        | HealthReason::UnderReplicated { partitions, .. } => Some(*partitions),
        _ => None,
    }
}

/// Converts node ids to strings.
fn names<'a>(ids: impl IntoIterator<Item = &'a NodeId>) -> Vec<String> {
    ids.into_iter().map(ToString::to_string).collect()
}
