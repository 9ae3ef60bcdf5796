//! I11: a linearizable read includes all records that were committed when it began, other reads include
//! the records that rule L6 names, and every read returns the state at the offset that it names.
//!
//! Reasons: rules L4 to L6.

use clusterkit_core::id::PartitionId;
use clusterkit_core::replica::ReadConsistency;

use super::super::clients::ClientOperation;
use super::super::requests::{Evaluated, Reading};
use super::super::world::World;

impl World {
    /// Returns the number of records that a read must include if it arrives at `node` now.
    pub(in super::super) fn least_to_read(
        &self,
        node: usize,
        partition: PartitionId,
        consistency: ReadConsistency,
    ) -> u64 {
        let ghost = &self.ghosts[partition.index()];
        match consistency {
            ReadConsistency::Any => ghost.shown_by_node.get(&node).copied().unwrap_or(0),
            ReadConsistency::Leader => {
                let epoch = self.status(node, partition).map_or_default(|status| status.epoch);
                ghost.shown_by_leader.range(..=epoch).map(|(_, shown)| *shown).max().unwrap_or(0)
            }
            ReadConsistency::Linearizable => ghost.end(),
            ReadConsistency::Session { min_end } => min_end,
        }
    }

    /// Checks the result of a read that a node is about to return.
    pub(in super::super) fn check_served(&mut self, node: usize, reading: &Reading, evaluated: &Evaluated) {
        let ClientOperation::Read { key, consistency } = reading.request.asked else { return };
        let partition = reading.request.partition;
        let (applied, least) = (evaluated.applied, reading.least);
        let epoch = self.status(node, partition).map(|status| status.epoch);
        let ghost = &mut self.ghosts[partition.index()];
        let shown = ghost.shown_by_node.entry(node).or_default();
        *shown = applied.max(*shown);
        if let (Some(epoch), ReadConsistency::Leader | ReadConsistency::Linearizable) = (epoch, consistency) {
            let shown = ghost.shown_by_leader.entry(epoch).or_default();
            *shown = applied.max(*shown);
        }
        if applied < least {
            self.violate("I11", Some(partition), || {
                format!("n{node} reads at {applied}, but the read must include {least} records")
            });
        }
        let written = &self.ghosts[partition.index()].written[key];
        let count = written.partition_point(|(offset, _)| *offset < applied);
        let expected = count.checked_sub(1).map_or(0, |last| written[last].1);
        let value = evaluated.values[key];
        if value != expected {
            self.violate("I11", Some(partition), || {
                format!("n{node} reads {value} of key {key} at {applied}; expected {expected}")
            });
        }
    }

    /// Checks a read that a client has received: it includes all records that were acknowledged before the
    /// read began.
    pub(in super::super) fn check_read_floor(&mut self, partition: PartitionId, applied: u64, floor: u64) {
        if applied < floor {
            self.violate("I11", Some(partition), || {
                format!("a read includes {applied} records, but {floor} were acknowledged before it began")
            });
        }
    }
}
