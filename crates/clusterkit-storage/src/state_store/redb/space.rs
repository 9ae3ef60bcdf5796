//! Disk space for applied changes that are not written yet.
//!
//! Changes since the last checkpoint are in memory. The free disk space doesn't reflect them, and a checkpoint
//! that runs out of space stops the store. So a write is admitted only if the disk has room for all unwritten
//! changes plus the headroom.

use std::sync::atomic::{AtomicU64, Ordering};

use super::Inner;
use super::buffer::flush_cost_bytes;
use crate::limits::{PAGE_BYTES, STATE_BATCH_BYTES_MAX, STATE_CHANGES_MAX};
use crate::state_store::{StateError, WriteError};

/// Number of pages that a write changes in addition to its entries: rows, garbage, roots and branch pages.
const FIXED_PAGES: u64 = 16;

/// Maximum number of bytes that the next checkpoint has to write.
#[derive(Debug, Default)]
pub(super) struct CheckpointBytes {
    /// Bytes of writes in progress.
    admitted: AtomicU64,
    /// Bytes of writes that completed since the last checkpoint began.
    done: AtomicU64,
}

/// An admitted write. It counts as completed when this guard is dropped, whether it succeeded or not.
#[derive(Debug)]
pub(super) struct WritePermit<'a> {
    unwritten: &'a CheckpointBytes,
    cost_bytes: u64,
    /// True if there is no room for a flush of full buffers. Then write each change at once.
    pub(super) is_room_short: bool,
}

impl CheckpointBytes {
    fn bytes(&self) -> u64 {
        self.admitted.load(Ordering::Acquire).saturating_add(self.done.load(Ordering::Acquire))
    }

    pub(super) fn admit(&self, cost_bytes: u64) -> WritePermit<'_> {
        self.admitted.fetch_add(cost_bytes, Ordering::AcqRel);
        WritePermit { unwritten: self, cost_bytes, is_room_short: false }
    }

    /// Returns the bytes that a checkpoint which starts now is certain to write.
    pub(super) fn begin_checkpoint(&self) -> u64 {
        self.done.load(Ordering::Acquire)
    }

    pub(super) fn end_checkpoint(&self, covered: u64) {
        self.done.fetch_sub(covered, Ordering::AcqRel);
    }
}

impl Drop for WritePermit<'_> {
    fn drop(&mut self) {
        // Count the write twice for a moment, rather than not at all.
        self.unwritten.done.fetch_add(self.cost_bytes, Ordering::AcqRel);
        self.unwritten.admitted.fetch_sub(self.cost_bytes, Ordering::AcqRel);
    }
}

/// Returns the maximum space that changes of this many entries take. A value can occupy pages of up to twice
/// its size, and each entry can be on a page of its own.
pub(super) fn cost_bytes(entries: usize, bytes: usize) -> u64 {
    2 * bytes as u64 + (entries as u64 + FIXED_PAGES) * PAGE_BYTES as u64
}

impl Inner {
    /// Admits a write if there is room for it, after an early checkpoint if necessary.
    pub(super) fn admit(&self, cost_bytes: u64) -> Result<WritePermit<'_>, WriteError> {
        self.health.check()?;
        if self.is_ample(self.free_bytes()?, cost_bytes) {
            return Ok(self.unwritten.admit(cost_bytes));
        }
        let (mut free_bytes, mut needed_bytes) = self.room_for(cost_bytes)?;
        let waiting_bytes = self.waiting_bytes();
        if free_bytes < needed_bytes && waiting_bytes > 0 && free_bytes >= waiting_bytes {
            self.checkpoint()?;
            (free_bytes, needed_bytes) = self.room_for(cost_bytes)?;
        }
        if free_bytes < needed_bytes {
            return Err(WriteError::Full { free_bytes, needed_bytes });
        }
        let mut admitted = self.unwritten.admit(cost_bytes);
        admitted.is_room_short = free_bytes - needed_bytes < self.full_buffers_bytes();
        Ok(admitted)
    }

    /// Returns true if the store works and has [ample](Self::is_ample) room for a write of any size. Errors are left to
    /// [`admit`](Self::admit), which reports them.
    pub(super) fn has_room_for_any_write(&self) -> bool {
        let cost_bytes_max = cost_bytes(STATE_CHANGES_MAX, STATE_BATCH_BYTES_MAX);
        let is_ample = |free_bytes| self.is_ample(free_bytes, cost_bytes_max);
        !self.health.is_poisoned() && self.disk.free_bytes(&self.dir).is_ok_and(is_ample)
    }

    /// Returns true if `free_bytes` are enough for a write, for all unwritten changes, and for a flush of full buffers.
    fn is_ample(&self, free_bytes: u64, cost_bytes: u64) -> bool {
        let needed_bytes = self.headroom_bytes.saturating_add(self.full_buffers_bytes() + cost_bytes);
        let spare_bytes = free_bytes.saturating_sub(needed_bytes);
        // The first bound is higher, but needs no look at each file.
        spare_bytes > self.unwritten.bytes() || spare_bytes > self.waiting_bytes()
    }

    /// Returns the maximum number of bytes that a flush of all buffers writes when they are full.
    fn full_buffers_bytes(&self) -> u64 {
        flush_cost_bytes(self.file_cache_bytes / 4) * self.files.len() as u64
    }

    /// Returns the free space, and the space that must be free for a write.
    fn room_for(&self, cost_bytes: u64) -> Result<(u64, u64), StateError> {
        let needed_bytes =
            self.headroom_bytes.saturating_add(self.waiting_bytes()).saturating_add(cost_bytes);
        Ok((self.free_bytes()?, needed_bytes))
    }

    /// Returns the free disk space, in bytes. If it can't be measured, the store stops.
    pub(super) fn free_bytes(&self) -> Result<u64, StateError> {
        self.disk.free_bytes(&self.dir).map_err(|error| self.fail(error))
    }

    /// Returns the maximum number of bytes that wait for the next checkpoint. At most a quarter of each cache
    /// holds changed pages; redb has already written the rest.
    pub(super) fn waiting_bytes(&self) -> u64 {
        let cached = (self.file_cache_bytes / 4 * self.files.len()) as u64;
        let unwritten = self.unwritten.bytes();
        unwritten.min(cached + self.files().map(|file| flush_cost_bytes(file.buffer.bytes())).sum::<u64>())
    }
}
