//! Events derived from the difference between two versions of the topology.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::{
    EpochOrigin, Liveness, MembershipStage, Node, Partition, ReplicaMove, ReplicaPlacement, Topology,
};
use crate::handoff;
use crate::id::{Epoch, NodeId, PartitionId};

/// Event in the cluster. Every node sees the same events in the same order, because events are derived from
/// the versions of the topology alone. A node that received a snapshot misses the events before the
/// snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
#[derive(strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum TopologyEvent {
    /// The cluster has formed.
    ClusterFormed,
    /// The cluster configuration changed.
    ConfigChanged,
    /// A partition has a new leader, with a new epoch.
    LeaderElected {
        /// Partition with the new leader.
        partition: PartitionId,
        /// Node that leads the partition now.
        leader: NodeId,
        /// Fencing epoch of the new leader.
        epoch: Epoch,
        /// How the epoch began.
        origin: EpochOrigin,
        /// Previous leader, if there was one.
        previous: Option<NodeId>,
    },
    /// A partition has lost its leader and has no new one yet.
    LeaderLost {
        /// Partition without a leader.
        partition: PartitionId,
        /// Node that led the partition.
        leader: NodeId,
        /// Epoch that ended.
        epoch: Epoch,
    },
    /// A leader was elected although acknowledged writes may be missing.
    DataLossPossible {
        /// Partition that may have lost writes.
        partition: PartitionId,
        /// Epoch of the new leader.
        epoch: Epoch,
    },
    /// The in-sync set of a partition changed.
    InSyncChanged {
        /// Partition whose in-sync set changed.
        partition: PartitionId,
        /// New in-sync set.
        in_sync: BTreeSet<NodeId>,
    },
    /// A hook has exceeded its deadline and still runs.
    HookOverran {
        /// Partition that the hook runs for.
        partition: PartitionId,
        /// Node that runs the hook.
        node: NodeId,
        /// Stage that the hook belongs to.
        stage: handoff::Stage,
    },
    /// A late hook has ended, or the record of the partition now names a late hook of another node.
    HookOnTime {
        /// Partition that the hook ran for.
        partition: PartitionId,
        /// Node that ran the hook.
        node: NodeId,
    },
    /// The move of a replica has copied all data and waits for the next hook: `seal` on the old leader, or
    /// `activate` on the target once the target leads.
    MoveAdvanced {
        /// Partition whose replica moves.
        partition: PartitionId,
        /// Node that loses its replica. `None` if a replica is only added.
        source: Option<NodeId>,
        /// Node that gets the new replica.
        target: NodeId,
        /// Stage of the hook that the move waits for.
        stage: handoff::Stage,
    },
    /// The move of a replica began.
    MoveStarted {
        /// Partition whose replica moves.
        partition: PartitionId,
        /// Node that loses its replica. `None` if a replica is only added.
        source: Option<NodeId>,
        /// Node that gets the new replica.
        target: NodeId,
    },
    /// The move of a replica was completed or cancelled.
    MoveFinished {
        /// Partition whose replica moved.
        partition: PartitionId,
        /// Node that loses its replica. `None` if a replica is only added.
        source: Option<NodeId>,
        /// Node that gets the new replica.
        target: NodeId,
        /// True if the target holds a replica now, false if the move was cancelled.
        arrived: bool,
    },
    /// A node has sent no heartbeat for too long, or its process is confirmed down.
    NodeFailed {
        /// Node that failed.
        node: NodeId,
    },
    /// The first heartbeat of a newly registered node has arrived.
    NodeJoined {
        /// Node that joined.
        node: NodeId,
    },
    /// A node is being drained.
    NodeLeaving {
        /// Node that is leaving.
        node: NodeId,
    },
    /// A node has been drained and has left the cluster.
    NodeLeft {
        /// Node that left.
        node: NodeId,
    },
    /// Heartbeats arrive again from a node that was suspect or dead.
    NodeRecovered {
        /// Node that recovered.
        node: NodeId,
    },
    /// A node registered with the control plane and got a new incarnation.
    NodeRegistered {
        /// Node that registered.
        node: NodeId,
    },
    /// The record of a node was removed.
    NodeRemoved {
        /// Node that was removed.
        node: NodeId,
    },
    /// A node was stopped in an orderly way, for example for a restart.
    NodeStopped {
        /// Node that stopped.
        node: NodeId,
    },
    /// A node is about to stop and hands its partitions over to other leaders.
    NodeStopping {
        /// Node that is stopping.
        node: NodeId,
    },
    /// Some heartbeats of a node are missing.
    NodeSuspected {
        /// Node that is suspected to be down.
        node: NodeId,
    },
    /// A replica of a partition was placed on a node.
    ReplicaAdded {
        /// Partition that the replica belongs to.
        partition: PartitionId,
        /// Node that gets the replica.
        node: NodeId,
    },
    /// A replica of a partition was removed from a node.
    ReplicaRemoved {
        /// Partition that the replica belongs to.
        partition: PartitionId,
        /// Node that loses the replica.
        node: NodeId,
    },
}

impl TopologyEvent {
    /// Returns the name used in event streams and logs.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        self.into()
    }
}

impl Topology {
    /// Returns the events between `older` and this version: first those of nodes, then those of partitions,
    /// by number.
    #[must_use]
    pub fn events_since(&self, older: &Self) -> Vec<TopologyEvent> {
        let delta = self.diff(older);
        let mut events = Vec::new();
        if delta.cluster.is_some() {
            let formed = older.cluster.is_none();
            events.push(if formed { TopologyEvent::ClusterFormed } else { TopologyEvent::ConfigChanged });
        }
        for node in &delta.nodes_changed {
            node_events(older.node(&node.id), node, &mut events);
        }
        events.extend(delta.nodes_removed.into_iter().map(|node| TopologyEvent::NodeRemoved { node }));
        for partition in &delta.partitions_changed {
            partition_events(older.partition(partition.id), partition, &mut events);
        }
        events
    }
}

fn node_events(older: Option<&Node>, newer: &Node, events: &mut Vec<TopologyEvent>) {
    let node = newer.id.clone();
    if older.is_none_or(|older| older.incarnation != newer.incarnation) {
        events.push(TopologyEvent::NodeRegistered { node: node.clone() });
    }
    let before = older.map(|older| older.liveness);
    if before != Some(newer.liveness) {
        let node = node.clone();
        events.extend(match newer.liveness {
            Liveness::Joining => None,
            Liveness::Suspect => Some(TopologyEvent::NodeSuspected { node }),
            Liveness::Dead => Some(TopologyEvent::NodeFailed { node }),
            Liveness::Stopping => Some(TopologyEvent::NodeStopping { node }),
            Liveness::Stopped => Some(TopologyEvent::NodeStopped { node }),
            Liveness::Alive if before.is_none_or(|before| before == Liveness::Joining) => {
                Some(TopologyEvent::NodeJoined { node })
            }
            Liveness::Alive => Some(TopologyEvent::NodeRecovered { node }),
        });
    }
    if older.map(|older| older.stage) != Some(newer.stage) {
        match newer.stage {
            MembershipStage::Leaving => events.push(TopologyEvent::NodeLeaving { node }),
            MembershipStage::Left => events.push(TopologyEvent::NodeLeft { node }),
            MembershipStage::Member => {}
        }
    }
}

fn partition_events(older: Option<&Partition>, newer: &Partition, events: &mut Vec<TopologyEvent>) {
    let partition = newer.id;
    // Falling out of sync doesn't make a replica another one, so `out_of_sync_count` isn't compared.
    let has = |record: &Partition, replica: &ReplicaPlacement| {
        record.replicas.iter().any(|other| (&other.node, other.uid) == (&replica.node, replica.uid))
    };
    // Removals come first, because a node's replica may have been replaced by a new one.
    for replica in older.iter().flat_map(|old| &old.replicas).filter(|old| !has(newer, old)) {
        events.push(TopologyEvent::ReplicaRemoved { partition, node: replica.node.clone() });
    }
    for replica in newer.replicas.iter().filter(|new| !older.is_some_and(|old| has(old, new))) {
        events.push(TopologyEvent::ReplicaAdded { partition, node: replica.node.clone() });
    }
    if older.map(|old| &old.in_sync) != Some(&newer.in_sync) {
        events.push(TopologyEvent::InSyncChanged { partition, in_sync: newer.in_sync.clone() });
    }
    let (before, now) = (older.and_then(|old| old.replica_move.as_ref()), newer.replica_move.as_ref());
    if let Some(ReplicaMove { source, target }) = before.filter(|_| before != now).cloned() {
        let arrived = newer.holds(&target);
        events.push(TopologyEvent::MoveFinished { partition, source, target, arrived });
    }
    if let Some(ReplicaMove { source, target }) = now.filter(|_| before != now).cloned() {
        events.push(TopologyEvent::MoveStarted { partition, source, target });
    }
    leader_events(older, newer, events);
    events.extend(advance_event(older, newer));
    let (before, now) = (older.and_then(|old| old.overrun.as_ref()), newer.overrun.as_ref());
    if let Some(over) = before.filter(|before| now.is_none_or(|now| now.node != before.node)) {
        events.push(TopologyEvent::HookOnTime { partition, node: over.node.clone() });
    }
    if let Some(late) = now.filter(|_| before != now) {
        events.push(TopologyEvent::HookOverran { partition, node: late.node.clone(), stage: late.stage });
    }
}

fn leader_events(older: Option<&Partition>, newer: &Partition, events: &mut Vec<TopologyEvent>) {
    let partition = newer.id;
    let before = older.and_then(|old| old.leader.clone());
    if newer.unclean.is_some() && older.and_then(|old| old.unclean) != newer.unclean {
        events.push(TopologyEvent::DataLossPossible { partition, epoch: newer.epoch });
    }
    match &newer.leader {
        Some(leader) if older.map(|old| old.epoch) != Some(newer.epoch) => {
            let (leader, epoch, origin) = (leader.clone(), newer.epoch, newer.origin);
            events.push(TopologyEvent::LeaderElected { partition, leader, epoch, origin, previous: before });
        }
        Some(_) => {}
        None => events.extend(before.map(|leader| {
            let epoch = older.map_or(newer.epoch, |old| old.epoch);
            TopologyEvent::LeaderLost { partition, leader, epoch }
        })),
    }
}

/// Returns an event if the move of a replica now waits for its next hook.
fn advance_event(older: Option<&Partition>, newer: &Partition) -> Option<TopologyEvent> {
    let ReplicaMove { source, target } = newer.replica_move.clone()?;
    let seals = newer.transfer_target.is_some()
        && older.is_none_or(|old| old.transfer_target != newer.transfer_target);
    let arrives = newer.is_led_by(&target) && older.is_none_or(|old| old.leader != newer.leader);
    let stage = if seals { handoff::Stage::Seal } else { handoff::Stage::Activate };
    (seals || arrives).then_some(TopologyEvent::MoveAdvanced { partition: newer.id, source, target, stage })
}
