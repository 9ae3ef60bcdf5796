//! Freeing and preparing segments. This takes long, so it can run on another thread.

use std::path::PathBuf;

use super::error::ChangeError;
use super::segment::SegmentDir;
use super::{Segment, SegmentId, SharedLog};
use crate::disk::DiskError;
use crate::limits::SHARED_SEGMENTS_PREPARED;

/// Upkeep that is ready to run, on any thread. Appends and syncs may continue meanwhile.
///
/// Dropping a pending upkeep leaves files behind, which the next opening removes. Keep the directory locked
/// until the upkeep has run or was dropped.
#[derive(Debug)]
#[must_use = "no segment is freed or prepared until the upkeep was run and finished"]
pub struct PendingUpkeep {
    dir: SegmentDir,
    segment_bytes: u64,
    obsolete: Vec<PathBuf>,
    create: Vec<SegmentId>,
}

/// An upkeep that has run. Pass it to [`SharedLog::finish_upkeep`], even if it failed.
#[derive(Debug)]
#[must_use = "the log ignores the upkeep until it is finished"]
pub struct FinishedUpkeep {
    prepared: Vec<Segment>,
    outcome: Result<(), DiskError>,
}

impl PendingUpkeep {
    /// Removes the files of freed segments and fills new segments with zeros. For each new segment, this
    /// takes as long as writing and syncing [`Options::segment_bytes`](super::Options::segment_bytes).
    pub fn run(self) -> FinishedUpkeep {
        let mut prepared = Vec::new();
        let outcome = self.run_into(&mut prepared);
        FinishedUpkeep { prepared, outcome }
    }

    fn run_into(&self, prepared: &mut Vec<Segment>) -> Result<(), DiskError> {
        self.obsolete.iter().try_for_each(|path| self.dir.disk.remove(path))?;
        for id in &self.create {
            prepared.push(self.dir.prepare(*id, self.segment_bytes)?);
        }
        Ok(())
    }
}

impl SharedLog {
    /// Prepares upkeep that frees unneeded segments and prepares new ones, up to
    /// [`SHARED_SEGMENTS_PREPARED`]. Returns `None` if there is nothing to do. Call this after each sync, and
    /// run only one upkeep at a time. If an append finds too few prepared segments, it prepares them itself
    /// and takes that much longer.
    pub fn begin_upkeep(&mut self) -> Option<PendingUpkeep> {
        if self.poisoned {
            return None;
        }
        // These files are no longer needed, not even by the next opening.
        let durable = self.obsolete_files.extract_if(.., |(number, _)| *number < self.synced_end);
        let obsolete: Vec<PathBuf> = durable.map(|(_, path)| path).collect();
        let missing = SHARED_SEGMENTS_PREPARED.saturating_sub(self.prepared.len());
        let create: Vec<SegmentId> = (0..missing).map(|_| self.next_id()).collect();
        let nothing = obsolete.is_empty() && create.is_empty();
        let (dir, segment_bytes) = (self.dir.clone(), self.segment_bytes);
        (!nothing).then_some(PendingUpkeep { dir, segment_bytes, obsolete, create })
    }

    /// Applies the result of an upkeep.
    pub fn finish_upkeep(&mut self, finished: FinishedUpkeep) -> Result<(), ChangeError> {
        self.check_poisoned()?;
        finished.prepared.into_iter().for_each(|segment| self.adopt(segment));
        finished.outcome.map_err(|error| self.prepare_failed(error))
    }

    /// Frees unneeded segments and prepares new ones on this thread.
    pub fn prepare_next(&mut self) -> Result<(), ChangeError> {
        self.check_poisoned()?;
        self.begin_upkeep().map_or(Ok(()), |pending| self.finish_upkeep(pending.run()))
    }

    /// Adds a prepared segment. Segments are used in the order of their ids, so a segment that comes too late
    /// is removed.
    fn adopt(&mut self, segment: Segment) {
        let newest = self.prepared.back().map_or(self.active.id, |segment| segment.id);
        if segment.id > newest {
            self.prepared.push_back(segment);
        } else {
            self.obsolete_files.push((0, segment.path.to_path_buf()));
        }
    }
}
