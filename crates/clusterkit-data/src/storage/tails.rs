//! Keeps log records for followers that are sent a snapshot. Without these records, a follower of a busy
//! partition would need the next snapshot as soon as it has installed one.

use std::collections::BTreeMap;
use std::sync::Arc;

use clusterkit_core::replica::ReplicaKey;
use parking_lot::Mutex;

/// The log tails that are kept, even if a checkpoint covers them.
#[derive(Debug, Default)]
pub(crate) struct Tails(Mutex<TailTable>);

#[derive(Debug, Default)]
struct TailTable {
    number_last: u64,
    /// First offset of each tail.
    starts: BTreeMap<(ReplicaKey, u64), u64>,
}

/// The records of a replica from an offset on. The log keeps them while there is room, until this value is
/// dropped.
#[derive(Debug)]
pub(crate) struct KeptTail {
    tails: Arc<Tails>,
    id: (ReplicaKey, u64),
}

impl Tails {
    /// Keeps all records that the log of a replica has now.
    pub(crate) fn keep(self: &Arc<Self>, key: ReplicaKey) -> KeptTail {
        let mut table = self.0.lock();
        table.number_last += 1;
        let id = (key, table.number_last);
        table.starts.insert(id, 0);
        KeptTail { tails: Arc::clone(self), id }
    }

    /// Returns the offset from which on each log is kept.
    pub(crate) fn starts(&self) -> BTreeMap<ReplicaKey, u64> {
        let mut starts = BTreeMap::new();
        for ((key, _), start) in &self.0.lock().starts {
            let first = starts.entry(*key).or_insert(*start);
            *first = (*start).min(*first);
        }
        starts
    }

    /// Returns the replica and the start of each tail whose snapshot is open.
    pub(super) fn begun(&self) -> Vec<(ReplicaKey, u64)> {
        let table = self.0.lock();
        table.starts.iter().map(|((key, _), start)| (*key, *start)).filter(|(_, start)| *start > 0).collect()
    }

    /// Stops keeping the tails of a replica that begin at `start`, for good.
    pub(crate) fn evict(&self, key: ReplicaKey, start: u64) {
        self.0.lock().starts.retain(|(other, _), first| (*other, *first) != (key, start));
    }
}

impl KeptTail {
    pub(crate) fn is_evicted(&self) -> bool {
        !self.tails.0.lock().starts.contains_key(&self.id)
    }

    /// Releases the records below `start`.
    pub(crate) fn begin_at(&self, start: u64) {
        self.tails.0.lock().starts.entry(self.id).and_modify(|first| *first = start);
    }
}

impl Drop for KeptTail {
    fn drop(&mut self) {
        self.tails.0.lock().starts.remove(&self.id);
    }
}
