//! Measures the free disk space, and keeps a reserve for small files.
//!
//! Most of what is needed on a full disk is prepared in advance: segments of the log exist already, and
//! states leave some space free. But other programs may use up the free space. So a spare file takes up a
//! little space as well. It is removed when the disk is full, so that small files, such as those of the
//! control plane, can still be written.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use clusterkit_storage::disk::{Disk, DiskError, OpenMode};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use super::limits::SPARE_BYTES;

const SPARE_NAME: &str = "spare";
/// Size of the chunks in which the spare file is written, in bytes.
const SPARE_CHUNK_BYTES: usize = 1 << 20;

/// Operations that the free disk space allows. Later levels allow fewer operations.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum SpaceLevel {
    /// All operations.
    #[default]
    Ample,
    /// All operations. The log keeps fewer records for replicas that are behind, and the node's health shows
    /// a warning.
    Scarce,
    /// No commands that add data.
    Low,
    /// No commands, because states have no room for them, or changes already wait for room. The node recovers
    /// by itself when there is free space. Queries are still answered.
    Exhausted,
}

/// Free space of a disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DiskSpace {
    pub(crate) level: SpaceLevel,
    pub(crate) free_bytes: u64,
    /// Free disk space below which commands that add data are refused, in bytes.
    pub(crate) reserve_bytes: u64,
}

impl DiskSpace {
    /// Returns the free disk space from which on commands may add data again, in bytes. It is larger than the
    /// reserve, so that the level doesn't change with every write on an almost full disk.
    pub(crate) fn resume_bytes(&self) -> u64 {
        self.reserve_bytes.saturating_add(self.reserve_bytes / 4)
    }

    /// Returns the level for an amount of free space. It also depends on the previous level.
    fn level_of(&self, free_bytes: u64) -> SpaceLevel {
        let margin = self.reserve_bytes / 4;
        let is_below = |mark: u64, level: SpaceLevel| {
            let was_below = self.level >= level;
            free_bytes < if was_below { mark.saturating_add(margin) } else { mark }
        };
        // Slightly more space is enough to leave this level, because deletes must be accepted as soon as
        // possible.
        let headroom = state_headroom(self.reserve_bytes);
        let was_exhausted = self.level == SpaceLevel::Exhausted;
        if free_bytes < if was_exhausted { headroom.saturating_add(margin / 16) } else { headroom } {
            SpaceLevel::Exhausted
        } else if is_below(self.reserve_bytes, SpaceLevel::Low) {
            SpaceLevel::Low
        } else if is_below(self.reserve_bytes.saturating_mul(WARNING_RESERVES), SpaceLevel::Scarce) {
            SpaceLevel::Scarce
        } else {
            SpaceLevel::Ample
        }
    }
}

/// Number of reserves below which free disk space counts as scarce.
const WARNING_RESERVES: u64 = 4;

/// The states leave the reserve divided by this number free. With less free space they accept no batch, so
/// that applied records can still be made durable.
const STATE_SHARE: u64 = 3;

/// Returns the free space that states leave on the disk, in bytes.
pub(crate) fn state_headroom(reserve_bytes: u64) -> u64 {
    reserve_bytes / STATE_SHARE
}

/// Returns the free space that a new segment of the log leaves on the disk, in bytes. It is more than states
/// leave, because states have to become durable before the log can release records.
pub(crate) fn log_headroom(reserve_bytes: u64) -> u64 {
    reserve_bytes / 2
}

/// Like [`log_headroom`], for a log that can't continue without a new segment. States keep a little room for deletes.
pub(crate) fn urgent_log_headroom(reserve_bytes: u64) -> u64 {
    reserve_bytes / 8 * 3
}

/// Measures the free space of a disk.
#[derive(Debug)]
pub(crate) struct DiskGauge {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    space: Mutex<DiskSpace>,
    /// Number of workers that wait for disk space.
    stalled: AtomicUsize,
    /// True if the spare file exists.
    has_spare: Mutex<bool>,
}

impl DiskGauge {
    pub(super) fn new(disk: Arc<dyn Disk>, dir: &Path, reserve_bytes: u64) -> Self {
        let space = Mutex::new(DiskSpace { reserve_bytes, ..DiskSpace::default() });
        let has_spare = Mutex::new(disk.exists(&dir.join(SPARE_NAME)).unwrap_or(false));
        let gauge = Self { disk, dir: dir.to_path_buf(), space, stalled: AtomicUsize::new(0), has_spare };
        gauge.measure();
        gauge
    }

    /// Measures the free disk space. Returns true if the level has changed.
    pub(super) fn measure(&self) -> bool {
        // If the disk can't be measured, the previous values remain.
        let Ok(free_bytes) = self.disk.free_bytes(&self.dir) else { return false };
        if free_bytes < SPARE_BYTES {
            self.remove_spare();
        }
        let mut space = self.space.lock();
        let is_stalled = self.stalled.load(Ordering::Acquire) > 0;
        let level = if is_stalled { SpaceLevel::Exhausted } else { space.level_of(free_bytes) };
        let before = std::mem::replace(&mut space.level, level);
        space.free_bytes = free_bytes;
        if level != before {
            log_level_change(&space, before);
        }
        level != before
    }

    fn remove_spare(&self) {
        let mut has_spare = self.has_spare.lock();
        if *has_spare {
            *has_spare = false;
            // If the removal fails, the disk is as full as before.
            let is_removed = self.disk.remove(&self.dir.join(SPARE_NAME)).is_ok();
            warn!(
                is_removed,
                "the disk is full; removing the spare file, so that small files can still be written; free disk space"
            );
        }
    }

    /// Creates the spare file, if it is missing and the disk has room.
    pub(super) fn keep_spare(&self) {
        let mut has_spare = self.has_spare.lock();
        if !*has_spare && self.space().level < SpaceLevel::Low {
            // The file doesn't have to survive a crash. If it can't be written now, a later call tries again.
            *has_spare = self.write_spare().is_ok();
            if !*has_spare {
                // Nothing else would remove the part that was written.
                self.disk.remove(&self.dir.join(SPARE_NAME)).ok();
            }
        }
    }

    fn write_spare(&self) -> Result<(), DiskError> {
        let file = self.disk.open(&self.dir.join(SPARE_NAME), OpenMode::Create)?;
        let chunk = vec![0; SPARE_CHUNK_BYTES];
        (0..SPARE_BYTES).step_by(SPARE_CHUNK_BYTES).try_for_each(|at| file.write_at(at, &chunk))
    }

    /// Notes that a worker has begun or stopped to wait for disk space.
    pub(super) fn note_stalled(&self, is_stalled: bool) {
        if is_stalled {
            self.stalled.fetch_add(1, Ordering::AcqRel);
        } else {
            self.stalled.fetch_sub(1, Ordering::AcqRel);
        }
    }

    pub(crate) fn space(&self) -> DiskSpace {
        *self.space.lock()
    }
}

fn log_level_change(space: &DiskSpace, before: SpaceLevel) {
    let DiskSpace { level, free_bytes, reserve_bytes } = *space;
    match level {
        SpaceLevel::Ample => info!(free_bytes, "the disk has enough free space again"),
        SpaceLevel::Scarce if before > level => {
            info!(free_bytes, "the disk has room for more data again, but free space is still scarce");
        }
        SpaceLevel::Scarce => warn!(
            free_bytes,
            reserve_bytes,
            "the disk is getting full; below the reserve, writes that add data are refused; delete data or free disk space"
        ),
        SpaceLevel::Low => warn!(
            free_bytes,
            resume_bytes = space.resume_bytes(),
            "the disk is nearly full; writes that add data are refused; delete data or free disk space"
        ),
        SpaceLevel::Exhausted => warn!(
            free_bytes,
            "the disk is full; all writes wait for free space; remove other files from the disk"
        ),
    }
}

#[cfg(test)]
mod tests {
    use clusterkit_sim_disk::SimDisk;
    use clusterkit_storage::disk::Operation;

    use super::*;

    #[test]
    fn an_incomplete_spare_file_takes_no_space() {
        let disk = Arc::new(SimDisk::new());
        let gauge = DiskGauge::new(disk.clone(), Path::new(""), 0);
        disk.fail(Operation::Write, 1);
        gauge.keep_spare();
        assert!(!disk.will_fail(Operation::Write), "the file was written in part");
        assert!(!disk.exists(Path::new(SPARE_NAME)).unwrap());
        gauge.keep_spare();
        assert!(disk.exists(Path::new(SPARE_NAME)).unwrap());
    }

    #[test]
    fn a_level_is_left_only_with_more_free_space_than_it_was_entered_with() {
        let mut space = DiskSpace { reserve_bytes: 100, ..DiskSpace::default() };
        let steps = [
            (400, SpaceLevel::Ample),
            (399, SpaceLevel::Scarce),
            (424, SpaceLevel::Scarce),
            (425, SpaceLevel::Ample),
            (99, SpaceLevel::Low),
            (124, SpaceLevel::Low),
            (125, SpaceLevel::Scarce),
            (100, SpaceLevel::Scarce),
            (33, SpaceLevel::Low),
            (32, SpaceLevel::Exhausted),
            (33, SpaceLevel::Exhausted),
            (34, SpaceLevel::Low),
            (0, SpaceLevel::Exhausted),
            (425, SpaceLevel::Ample),
        ];
        for (free_bytes, expect) in steps {
            space.level = space.level_of(free_bytes);
            assert_eq!(space.level, expect, "{free_bytes}");
        }
    }
}
