//! Limits what a query or a command reads while it runs in a task of the runtime instead of a storage thread.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use clusterkit_storage::state_store::{Query, RangeResult, StateError, StateView};

use super::limits::{DIRECT_READ_BYTES_MAX, DIRECT_READS_MAX};

/// View of the part of a state that is in memory. It fails for ranges, for large entries, and after a few reads.
#[derive(Debug)]
pub(super) struct MemoryView<'a> {
    state: &'a dyn StateView,
    read_count: AtomicUsize,
    has_failed: AtomicBool,
}

impl<'a> MemoryView<'a> {
    pub(super) fn new(state: &'a dyn StateView) -> Self {
        Self { state, read_count: AtomicUsize::new(0), has_failed: AtomicBool::new(false) }
    }

    /// Runs one query or command. Returns `None` if it fails or if one of its reads did, even if the state machine
    /// ignored that error: the result would differ from that of other replicas.
    pub(super) fn attempt<T, E>(&self, run: impl FnOnce() -> Result<T, E>) -> Option<T> {
        self.read_count.store(0, Ordering::Relaxed);
        run().ok().filter(|_| !self.has_failed.load(Ordering::Relaxed))
    }

    fn fail(&self) -> StateError {
        self.has_failed.store(true, Ordering::Relaxed);
        StateError::NotInMemory
    }
}

impl StateView for MemoryView<'_> {
    fn applied_offset(&self) -> u64 {
        self.state.applied_offset()
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        if self.read_count.fetch_add(1, Ordering::Relaxed) >= DIRECT_READS_MAX {
            return Err(self.fail());
        }
        let is_short = |value: &Option<Bytes>| value.as_ref().map_or(0, Bytes::len) <= DIRECT_READ_BYTES_MAX;
        self.state.get(key).ok().filter(is_short).ok_or_else(|| self.fail())
    }

    fn range(&self, _query: &Query<'_>) -> Result<RangeResult, StateError> {
        Err(self.fail())
    }
}
