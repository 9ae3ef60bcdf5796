//! Replicas that may have lost data: they leave the in-sync set or can't lead, and damaged replicas start
//! again under a new uid.

use alloc::collections::BTreeMap;

use super::apply::{end_leadership, ensure, lapse, remove_or_taint};
use super::command::{Applied, CommandResult};
use super::state::ControlState;
use crate::id::{Incarnation, NodeId, PartitionId, ReplicaUid};
use crate::topology::Partition;

impl ControlState {
    /// Rule F2: taints a replica whose node reported missing or damaged data.
    pub(super) fn taint(&self, record: &mut Partition, node: &NodeId, run: Incarnation) -> CommandResult {
        self.check_incarnation(node, run)?;
        ensure(record, !record.is_led_by(node) && record.holds(node))?;
        if !record.is_electable(node) {
            return Ok(Applied::Unchanged);
        }
        record.transfer_target.take_if(|target| target == node);
        remove_or_taint(record, node);
        if record.in_sync.contains(node) {
            // The replica stays in the set and has to catch up once more. If it had left the set, its earlier
            // progress would already be void.
            lapse(record, node);
        }
        Ok(Applied::Changed)
    }

    /// Rule D2: replaces a damaged replica by a new one on the same node.
    pub(super) fn renew_replica(
        &mut self,
        record: &mut Partition,
        node: &NodeId,
        run: Incarnation,
    ) -> CommandResult {
        self.check_incarnation(node, run)?;
        ensure(record, record.holds(node))?;
        // The node may have been declared dead in the same round, which has listed this replica as intact.
        let uid = record.replica(node).map(|replica| replica.uid);
        record.intact.retain(|copy| Some(copy.uid) != uid);
        self.replace_replica(record, node);
        Ok(Applied::Changed)
    }

    /// Rule D2, for replicas that a node found damaged before it registered.
    pub(super) fn renew_damaged(&mut self, node: &NodeId, damaged: &BTreeMap<PartitionId, ReplicaUid>) {
        self.change_partitions(self.partitions_of(node), |state, record| {
            let uid = record.replica(node).map(|replica| &replica.uid);
            let is_damaged = damaged.get(&record.id).is_some_and(|damaged| Some(damaged) == uid);
            if is_damaged {
                state.replace_replica(record, node);
            }
            is_damaged
        });
    }

    /// Gives the replica of `node` a new uid. The replica can't lead until it has caught up.
    pub(super) fn replace_replica(&mut self, record: &mut Partition, node: &NodeId) {
        let uid = self.next_uid();
        for replica in record.replicas.iter_mut().filter(|replica| replica.node == *node) {
            replica.uid = uid;
        }
        end_leadership(record, node);
        remove_or_taint(record, node);
    }

    /// Rule R3: all replicas of `node` may have lost acknowledged writes.
    pub(super) fn distrust_replicas(&mut self, node: &NodeId) {
        self.change_partitions(self.partitions_of(node), |_, record| {
            let held = record.in_sync.contains(node);
            remove_or_taint(record, node);
            held
        });
    }
}
