//! Compaction: returning the space of removed entries to the disk.
//!
//! redb reuses the space of removed entries for new ones, but never shortens its file. A compaction moves
//! pages from the end of the file to free pages and truncates the file. redb does that in one go and with
//! exclusive access, so requests to the file's replicas wait meanwhile. Therefore only one file is compacted
//! at a time, and only if much space has stayed free for a while. redb reads all remaining pages several times, so
//! a file with many entries is compacted only under [`DiskPressure`].

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use ::redb::{CompactionError, CompactionMode};
use parking_lot::{Condvar, Mutex};

use super::Inner;
use super::file::StateFile;
use crate::limits::{
    STATE_COMPACT_BYTES_MAX, STATE_COMPACT_LIVE_BYTES_MAX, STATE_COMPACT_ROOM_BYTES, STATE_COMPACT_SLACK_MIN,
};
use crate::state_store::{DiskPressure, StateError};

/// Maximum time that a compaction waits until existing snapshots of its file are dropped. New snapshots wait
/// as well, so the time is short.
const VIEWS_TIMEOUT: Duration = Duration::from_millis(100);
/// Number of checkpoints during which space must stay free before a file is compacted for it. With a
/// checkpoint every five seconds, the space has been free for 15 to 30 seconds.
const SLACK_CHECKPOINTS: u64 = 3;

impl Inner {
    /// Compacts the file with the most reclaimable space, among those that are worth it and have no
    /// snapshots. The manifest is locked meanwhile, because a file can't be checkpointed and compacted at the
    /// same time.
    pub(super) fn compact(&self, pressure: DiskPressure) -> Result<bool, StateError> {
        self.health.check()?;
        let _manifest = self.manifest.lock();
        // A compaction writes all applied changes, like a checkpoint.
        if self.free_bytes()? < self.waiting_bytes().saturating_add(STATE_COMPACT_ROOM_BYTES) {
            return Ok(false);
        }
        let mut worthwhile: Vec<_> = self.files().filter(|file| file.is_worth_compacting(pressure)).collect();
        worthwhile.sort_by_key(|file| Reverse(file.slack.now()));
        for file in worthwhile {
            match file.compact(pressure) {
                Ok(false) => {}
                Ok(true) => return Ok(true),
                // The next checkpoint reports the damage.
                Err(error) => return self.damage_of(&file, error).map(|_| true),
            }
        }
        Ok(false)
    }
}

impl StateFile {
    fn is_worth_compacting(&self, pressure: DiskPressure) -> bool {
        let file_bytes = self.pages.written_bytes();
        let is_disk_short = pressure == DiskPressure::High;
        let is_small = file_bytes <= STATE_COMPACT_BYTES_MAX;
        if is_disk_short && is_small && !self.slack.is_known.load(Ordering::Relaxed) {
            return file_bytes > STATE_COMPACT_SLACK_MIN;
        }
        let slack = if is_disk_short { self.slack.now() } else { self.slack.lasting.load(Ordering::Relaxed) };
        slack >= STATE_COMPACT_SLACK_MIN.max(file_bytes / 4) && (is_small || is_disk_short)
    }

    /// Returns true if so few entries are left that a compaction is short. To find out, reads these entries. After the
    /// result false, reads them again only when the reclaimable space has grown.
    fn is_nearly_empty(&self) -> Result<bool, StateError> {
        let slack = self.slack.lasting.load(Ordering::Relaxed);
        if slack < self.slack.postponed.load(Ordering::Relaxed) + STATE_COMPACT_SLACK_MIN {
            return Ok(false);
        }
        let is_nearly_empty = self.entries_fit(STATE_COMPACT_LIVE_BYTES_MAX)?;
        self.slack.postponed.store(if is_nearly_empty { 0 } else { slack }, Ordering::Relaxed);
        Ok(is_nearly_empty)
    }

    /// Compacts the file. Returns false if it has snapshots, or if requests would wait long without need.
    fn compact(&self, pressure: DiskPressure) -> Result<bool, StateError> {
        if pressure == DiskPressure::None && !self.is_nearly_empty()? {
            return Ok(false);
        }
        let Some(_closed) = self.gate.close(VIEWS_TIMEOUT) else { return Ok(false) };
        let is_done = self.run_exclusive(|database| match database.compact(CompactionMode::Balanced) {
            Err(CompactionError::TransactionInProgress) => Ok(false),
            outcome => Ok(outcome.map(|_| true)?),
        })?;
        if is_done {
            self.slack.reset();
        }
        Ok(is_done)
    }
}

/// Estimate of the free space in a file that removed entries left, in bytes.
#[derive(Debug, Default)]
pub(super) struct ReclaimableSpace {
    bytes: AtomicU64,
    /// Minimum since `lasting` was last updated.
    least: AtomicU64,
    /// Minimum over the last [`SLACK_CHECKPOINTS`] checkpoints. Low if new entries soon reuse free space.
    lasting: AtomicU64,
    /// Minimum of `lasting` since the file last had too many entries for a compaction, or 0.
    postponed: AtomicU64,
    checkpoints: AtomicU64,
    /// True once the file was compacted after it was opened. Before that, space that an earlier process freed
    /// may be missing from the estimate.
    is_known: AtomicBool,
}

impl ReclaimableSpace {
    pub(super) fn restore(&self, bytes: u64) {
        self.bytes.store(bytes, Ordering::Relaxed);
    }

    pub(super) fn now(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(super) fn note_checkpoint(&self) {
        if (self.checkpoints.fetch_add(1, Ordering::Relaxed) + 1).is_multiple_of(SLACK_CHECKPOINTS) {
            let lasting = self.least.swap(self.now(), Ordering::Relaxed);
            self.lasting.store(lasting, Ordering::Relaxed);
            self.postponed.fetch_min(lasting, Ordering::Relaxed);
        }
    }

    fn reset(&self) {
        for slack in [&self.bytes, &self.least, &self.lasting, &self.postponed] {
            slack.store(0, Ordering::Relaxed);
        }
        self.is_known.store(true, Ordering::Relaxed);
    }

    pub(super) fn note_removed(&self, bytes: usize) {
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Counts the growth of the file during a snapshot, which has kept replaced pages from being reused. Snapshots can
    /// overlap, so their numbers aren't added up.
    pub(super) fn note_snapshot(&self, growth_bytes: u64) {
        self.bytes.fetch_max(growth_bytes, Ordering::Relaxed);
    }

    /// Subtracts the size of new entries, which reuse free space first.
    pub(super) fn note_added(&self, bytes: usize) {
        // The closure always returns a value, so the update can't fail.
        let _ = self.bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, |slack| {
            Some(slack.saturating_sub(bytes as u64))
        });
        self.least.fetch_min(self.now(), Ordering::Relaxed);
    }
}

/// Prevents that a file is compacted while it has snapshots. Reads that end with their call need no pass.
#[derive(Debug, Default)]
pub(super) struct SnapshotGate {
    state: Mutex<GateState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct GateState {
    views: usize,
    is_closed: bool,
}

/// Allows its holder to keep a snapshot.
#[derive(Debug)]
pub(super) struct SnapshotPass(Arc<SnapshotGate>);

/// While this guard exists, there are no snapshots, and new ones wait.
struct SnapshotBarrier<'a>(&'a SnapshotGate);

impl SnapshotGate {
    /// Returns a pass for a snapshot. Waits while the file is being compacted.
    pub(super) fn enter(self: &Arc<Self>) -> SnapshotPass {
        let mut state = self.state.lock();
        self.changed.wait_while(&mut state, |state| state.is_closed);
        state.views += 1;
        SnapshotPass(Arc::clone(self))
    }

    fn close(&self, timeout: Duration) -> Option<SnapshotBarrier<'_>> {
        let mut state = self.state.lock();
        state.is_closed = true;
        let closed = SnapshotBarrier(self);
        self.changed.wait_while_for(&mut state, |state| state.views > 0, timeout);
        let is_free = state.views == 0;
        drop(state);
        is_free.then_some(closed)
    }
}

impl Drop for SnapshotPass {
    fn drop(&mut self) {
        self.0.state.lock().views -= 1;
        self.0.changed.notify_all();
    }
}

impl Drop for SnapshotBarrier<'_> {
    fn drop(&mut self) {
        self.0.state.lock().is_closed = false;
        self.0.changed.notify_all();
    }
}
