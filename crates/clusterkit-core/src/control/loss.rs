//! Replicas on disks that are unavailable, and data whose loss an operator accepts.
//!
//! Only a replica with every acknowledged write may lead a partition. While all such replicas are
//! unavailable, the partition has no leader and waits: for a node to return, or for the disk that a node had
//! before. If an operator knows that none of them will return, the operator accepts the loss, and the
//! remaining replica with the most data leads.

use alloc::collections::{BTreeMap, BTreeSet};

use super::apply::{ensure, install_leader, lapse};
use super::command::{Applied, CommandResult, MemberStatus, Rejected};
use super::election::most_complete;
use super::state::ControlState;
use crate::id::{NodeId, PartitionId, PartitionVersion, StoreId};
use crate::topology::{DataLoss, EpochOrigin, IntactReplica, Partition};

/// Returns the replica on `node` if it will still have every acknowledged write after it leaves the in-sync
/// set. That is so if there is no leader, because nothing is committed then.
pub(super) fn intact_copy(record: &Partition, node: &NodeId, store: StoreId) -> Option<IntactReplica> {
    let is_complete = record.leader.is_none() && record.is_electable(node);
    let uid = record.replica(node).filter(|_| is_complete)?.uid;
    Some(IntactReplica { node: node.clone(), store, uid })
}

// Disks that are replaced and come back.
impl ControlState {
    /// Handles the return of `node` with another disk. The replicas on the earlier disk are remembered if
    /// they may be the only ones with every acknowledged write. The replicas on the new disk start empty,
    /// unless the new disk is one that is remembered.
    pub(super) fn exchange_disk(&mut self, node: &NodeId, earlier: StoreId, store: StoreId) {
        self.change_partitions(self.partitions_of(node), |state, record| {
            let is_known = record.intact.iter().any(|copy| copy.node == *node && copy.store == store);
            if !is_known {
                record.intact.extend(intact_copy(record, node, earlier));
                state.replace_replica(record, node);
            }
            !is_known
        });
    }

    /// Handles the return of `node` with the disk `store`: replicas on it that still have every acknowledged
    /// write rejoin their in-sync sets.
    pub(super) fn readmit_intact(&mut self, node: &NodeId, store: StoreId) {
        self.change_partitions(self.partitions_of(node), |_, record| {
            let is_back = |copy: &mut IntactReplica| copy.node == *node && copy.store == store;
            let Some(copy) = record.intact.extract_if(.., is_back).next() else { return false };
            for replica in record.replicas.iter_mut().filter(|replica| replica.node == *node) {
                replica.uid = copy.uid;
            }
            record.in_sync.insert(node.clone());
            record.tainted.remove(node);
            true
        });
    }
}

// Data whose loss an operator accepts.
impl ControlState {
    /// Notes that an operator accepts the loss of writes in these partitions. Each partition must be waiting
    /// for unavailable replicas, and its record must have the given version.
    pub(super) fn accept_loss(&mut self, lost: &BTreeMap<PartitionId, PartitionVersion>) -> CommandResult {
        for (&partition, &version) in lost {
            let record = self.partition_at(partition, version)?;
            ensure(record, record.leader.is_none() && record.lacks_data(&self.topology))?;
        }
        self.change_partitions(lost.keys().copied(), |_, record| {
            record.loss = DataLoss::Accepted;
            true
        });
        Ok(if lost.is_empty() { Applied::Unchanged } else { Applied::Changed })
    }

    /// Notes that an operator has seen the data loss of these partitions. Health no longer reports it.
    pub(super) fn dismiss_loss(&mut self, partitions: &BTreeSet<PartitionId>) -> CommandResult {
        for &partition in partitions {
            if self.topology.partition(partition).is_none() {
                return Err(Rejected::UnknownPartition { partition });
            }
        }
        let mut outcome = Applied::Unchanged;
        self.change_partitions(partitions.iter().copied(), |_, record| {
            let is_reported = record.loss == DataLoss::Suffered;
            if is_reported {
                record.loss = DataLoss::Dismissed;
                outcome = Applied::Changed;
            }
            is_reported
        });
        Ok(outcome)
    }

    /// Rule F5: elects the live replica with the most data, after an operator accepted the loss of the rest.
    /// `statuses` must have an entry for each live replica and for no other, each from the current incarnation
    /// of its node.
    pub(super) fn elect_unclean(
        &self,
        record: &mut Partition,
        leader: &NodeId,
        statuses: &BTreeMap<NodeId, MemberStatus>,
    ) -> CommandResult {
        let is_due = record.leader.is_none() && record.loss == DataLoss::Accepted;
        ensure(record, is_due && record.lacks_data(&self.topology))?;
        let holders = record.replicas.iter().map(|replica| &replica.node);
        let living: BTreeSet<_> = holders.filter(|node| self.topology.is_live(node)).collect();
        ensure(record, living.into_iter().eq(statuses.keys()))?;
        for (node, status) in statuses {
            self.check_incarnation(node, status.incarnation)?;
        }
        if most_complete(statuses) != Some(leader) {
            return Err(Rejected::NotElectable { partition: record.id, node: leader.clone() });
        }
        for node in core::mem::take(&mut record.in_sync) {
            lapse(record, &node);
        }
        record.tainted.clear();
        record.in_sync.insert(leader.clone());
        // The other replicas raise the minimum again when they have caught up.
        record.min_in_sync = 1;
        install_leader(record, leader, EpochOrigin::Unclean);
        record.unclean = Some(record.epoch);
        record.loss = DataLoss::Suffered;
        Ok(Applied::Changed)
    }
}
