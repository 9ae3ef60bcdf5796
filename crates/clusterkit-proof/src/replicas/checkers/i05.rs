//! I5: records of the same offset and epoch are equal, and so are all records before them.
//!
//! Reasons: this is Raft's log matching; rule W5.

use clusterkit_core::id::Epoch;
use clusterkit_core::replica::{LogTime, ReplicaKey};

use super::super::world::World;

impl World {
    /// Checks records that were appended to a log. `heads` are their epochs and times.
    pub(in super::super) fn check_appended(
        &mut self,
        node: usize,
        key: ReplicaKey,
        first: u64,
        end: u64,
        last_time: Option<LogTime>,
        heads: &[(Epoch, LogTime)],
    ) {
        self.check_times_grow(node, key, last_time, heads);
        let Some(store) = self.nodes[node].disk.store(key) else { return };
        let ghost = &mut self.ghosts[key.partition.index()];
        let hashes = (first..end)
            .zip(heads)
            .filter_map(|(offset, head)| Some((offset, head.0, store.hash(offset + 1)?)));
        let other = hashes
            .into_iter()
            .find(|(offset, epoch, hash)| *ghost.records.entry((*offset, *epoch)).or_insert(*hash) != *hash);
        if let Some((offset, epoch, _)) = other {
            self.violate("I5", Some(key.partition), || {
                format!("n{node} has a different record at {offset} in epoch {epoch}, or before it")
            });
        }
    }
}
