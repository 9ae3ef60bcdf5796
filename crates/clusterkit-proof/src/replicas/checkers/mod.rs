//! The invariants of the protocol, one per file. Each is checked only after steps that can violate it.
//!
//! C is the committed log of a partition: the longest prefix that any leader has committed. Records are
//! compared by the hash of all records up to them, so the cost of a check does not depend on the length of
//! the log.

mod i01;
mod i02;
mod i03;
mod i04;
mod i05;
mod i06;
mod i07;
mod i08;
mod i09;
mod i10;
mod i11;
mod i12;
mod i13;
mod i14;
mod i15;

use std::collections::{BTreeMap, HashMap};

use clusterkit_core::control::Command;
use clusterkit_core::id::{Epoch, Incarnation, NodeId, PartitionId, ReplicaUid};
use clusterkit_core::replica::{Operation, ReplicaKey, ReplicaStatus, RoleStatus, SessionRequest};
use clusterkit_core::topology::{Partition, Topology};

use super::machine::{Effect, KEYS, decode};
use super::node::{index, is_damaged};
use super::world::World;

/// The true state of a partition, which only the simulation knows.
#[derive(Debug, Clone, Default)]
pub(super) struct TruePartition {
    /// C: for each record, the hash of all records up to it, and the operation that it contains.
    committed: Vec<(u64, u64)>,
    /// For each record: its effect on the first replica that applied it, and the digest of the state after
    /// it.
    effects: Vec<(Effect, u64)>,
    /// For each key: the offset and the operation of every write.
    written: [Vec<(u64, u64)>; KEYS],
    /// Offset at which each request took effect.
    requests: HashMap<SessionRequest, u64>,
    /// Hash of every record that any log has ever contained, by offset and epoch.
    records: HashMap<(u64, Epoch), u64>,
    /// The leader of each epoch.
    leaders: HashMap<Epoch, (usize, Incarnation)>,
    /// For each node: the most records that one of its reads has included.
    shown_by_node: HashMap<usize, u64>,
    /// The same for the leader of each epoch.
    shown_by_leader: BTreeMap<Epoch, u64>,
    /// All records below this offset were acknowledged or shown to a client.
    pub(super) acknowledged: u64,
}

/// The state of a replica at the last check.
#[derive(Debug, Clone, Copy)]
pub(super) struct LastReplicaState {
    uid: ReplicaUid,
    epoch: Epoch,
    commit: u64,
    leads: bool,
}

/// A violation of an invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Violation {
    pub(super) invariant: &'static str,
    pub(super) partition: Option<PartitionId>,
    pub(super) text: String,
}

impl TruePartition {
    /// Returns the length of C.
    pub(super) fn end(&self) -> u64 {
        self.committed.len() as u64
    }

    /// Returns the hash of the first `end` records of C.
    fn hash(&self, end: u64) -> Option<u64> {
        match end.checked_sub(1) {
            None => Some(0),
            Some(last) => self.committed.get(last as usize).map(|(hash, _)| *hash),
        }
    }

    fn op(&self, offset: u64) -> Option<u64> {
        self.committed.get(offset as usize).map(|(_, op)| *op)
    }

    /// Returns the effect of a record.
    pub(super) fn effect(&self, offset: u64) -> Option<Effect> {
        self.effects.get(offset as usize).map(|(effect, _)| *effect)
    }
}

// Checks after a step of a node.
impl World {
    /// Checks the replicas of a node after an event. `touched` is the affected partition, if it is a single
    /// one.
    pub(in super::super) fn observe(&mut self, node: usize, touched: Option<PartitionId>) {
        match touched {
            Some(partition) => self.observe_replica(node, partition),
            None => {
                for partition in (0..self.settings.partitions).map(PartitionId) {
                    self.observe_replica(node, partition);
                }
            }
        }
    }

    fn observe_replica(&mut self, node: usize, partition: PartitionId) {
        let Some(status) = self.status(node, partition) else { return };
        let (seen, incarnation) = {
            let Some(process) = self.nodes[node].process.as_mut() else { return };
            let leads = matches!(status.role, RoleStatus::Leader { .. });
            let now =
                LastReplicaState { uid: status.key.uid, epoch: status.epoch, commit: status.commit, leads };
            (process.seen.insert(partition, now), process.incarnation)
        };
        let seen = seen.filter(|seen| seen.uid == status.key.uid);
        self.check_epoch_grows(node, &status, seen);
        if matches!(status.role, RoleStatus::Leader { .. }) {
            self.check_one_leader(node, &status, incarnation);
            self.check_in_sync_within_maximal(node, &status);
        }
        if seen.is_none_or(|seen| seen.commit != status.commit) {
            self.observe_commit(node, &status, seen);
        }
        self.check_lease(node, &status);
        self.write_notes(node, status.key, status.commit);
    }

    /// Checks a replica whose commit has changed.
    fn observe_commit(&mut self, node: usize, status: &ReplicaStatus, seen: Option<LastReplicaState>) {
        self.check_commit_grows(node, status, seen);
        let partition = status.key.partition;
        let leads = matches!(status.role, RoleStatus::Leader { .. });
        if leads && status.commit > self.ghosts[partition.index()].end() {
            self.extend_committed(node, status);
            self.check_other_leases(node, partition);
            self.check_members(partition);
            self.check_some_disk(partition);
        } else {
            self.check_commit_within(node, status);
        }
    }

    /// Updates C before a record is applied or acknowledged, since it may have been committed in the same
    /// step.
    pub(super) fn catch_up_with_commit(&mut self, node: usize, partition: PartitionId) {
        if let Some(status) = self.status(node, partition) {
            let seen =
                self.nodes[node].process.as_ref().and_then(|process| process.seen.get(&partition)).copied();
            let seen = seen.filter(|seen| seen.uid == status.key.uid);
            self.observe_commit(node, &status, seen);
        }
    }

    /// Extends C after a leader has committed new records.
    fn extend_committed(&mut self, node: usize, status: &ReplicaStatus) {
        self.check_leader_has_committed(node, status);
        let Some(store) = self.nodes[node].disk.store(status.key) else { return };
        let ghost = &mut self.ghosts[status.key.partition.index()];
        for offset in ghost.end()..status.commit {
            let Some(hash) = store.hash(offset + 1) else { break };
            let op = match store.record(offset).map(|record| &record.entry) {
                Some(Operation::Write { payload, .. }) => decode(payload).0,
                _ => 0,
            };
            ghost.committed.push((hash, op));
        }
    }

    /// Checks the disk of a node after a fault.
    pub(in super::super) fn check_disk(&mut self, node: usize) {
        let name = self.nodes[node].name.clone();
        for partition in (0..self.settings.partitions).map(PartitionId) {
            self.check_member(partition, &name);
            self.check_some_disk(partition);
        }
    }

    pub(in super::super) fn check_installed(&mut self, node: usize, key: ReplicaKey) {
        self.check_snapshot_committed(node, key);
        let name = self.nodes[node].name.clone();
        self.check_member(key.partition, &name);
    }
}

// Checks after a command of the control plane.
impl World {
    pub(in super::super) fn check_command(&mut self, before: &Topology, command: &Command) {
        if let Command::ReplaceReplica { node, .. } = command {
            self.nodes[index(node)].lost_something = false;
        }
        let after = self.control.topology.clone();
        self.check_versions_grow(before, &after);
        for (known, record) in before.partitions.iter().zip(&after.partitions) {
            if known.version != record.version {
                self.check_record(record);
                self.check_members(record.id);
                self.check_leader_knows_members(record);
            }
        }
    }

    /// Updates which losses the control plane knows, after a node has registered.
    pub(in super::super) fn note_registered(&mut self, node: usize) {
        let keys: Vec<_> = self.nodes[node].disk.stores().map(|(key, _)| *key).collect();
        let registration = self.nodes[node].registration(node);
        let is_unknown = |key: &ReplicaKey| {
            let store = self.nodes[node].disk.store(*key);
            store.is_some_and(is_damaged)
                && registration.replicas_damaged.get(&key.partition) != Some(&key.uid)
        };
        let knows_all = !keys.iter().any(is_unknown);
        self.nodes[node].lost_end = false;
        self.nodes[node].lost_something &= !knows_all;
    }
}

/// Returns the key of a node's replica, as named in the record.
fn key_of(record: &Partition, node: &NodeId) -> Option<(usize, ReplicaKey)> {
    let uid = record.replica(node)?.uid;
    Some((index(node), ReplicaKey { partition: record.id, uid }))
}
