//! I12: at least one disk has C, as long as fewer disks than the minimum size of the in-sync set have lost
//! data.
//!
//! Reasons: rule S5 (the last replica standing, KIP-966).

use clusterkit_core::id::PartitionId;

use super::super::world::World;
use super::key_of;

impl World {
    pub(super) fn check_some_disk(&mut self, partition: PartitionId) {
        let Some(record) = self.control.topology.partition(partition) else { return };
        let mut holders = record.replicas.iter().filter_map(|replica| key_of(record, &replica.node));
        let is_intact =
            |node: usize, key| self.nodes[node].disk.store(key).is_none_or(|store| !store.damaged);
        if !holders.any(|(node, key)| self.has_committed(node, key) && is_intact(node, key)) {
            self.violate("I12", Some(partition), || "no disk has all committed records".to_owned());
        }
    }
}
