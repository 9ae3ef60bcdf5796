//! A segment file: entries without gaps, followed by zeros.
//!
//! A segment is filled with zeros before it is used, so that later syncs have no file metadata to write. It
//! has a temporary name until it is filled and synced.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::disk::{Disk, DiskError, DiskFile, OpenMode, Operation};
use crate::limits::WRITE_BYTES_MAX;

const SUFFIX: &str = ".seg";
const SUFFIX_UNFINISHED: &str = ".new";

/// Id of a segment, starting at 1. Ids increase. An id is reused only if no used segment had it, or if a
/// crash left nothing of the newest segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SegmentId(pub(super) u32);

impl SegmentId {
    pub(super) fn next(self) -> SegmentId {
        SegmentId(self.0.checked_add(1).expect("a log has fewer than four billion segments"))
    }
}

/// Start value for the checksums of all headers in a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ChecksumKey(pub(super) u32);

impl ChecksumKey {
    pub(super) fn new(salt: u64, id: SegmentId) -> Self {
        ChecksumKey(crc32c::crc32c_append(crc32c::crc32c(&salt.to_le_bytes()), &id.0.to_le_bytes()))
    }
}

/// The directory of a log's segments, and the settings for creating segments.
#[derive(Clone, Debug)]
pub(super) struct SegmentDir {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) root: Arc<Path>,
    pub(super) salt: u64,
    pub(super) free_bytes_min: u64,
    pub(super) free_bytes_min_urgent: u64,
}

/// An open segment.
#[derive(Clone, Debug)]
pub(super) struct Segment {
    pub(super) id: SegmentId,
    pub(super) key: ChecksumKey,
    pub(super) path: Arc<Path>,
    pub(super) file: Arc<dyn DiskFile>,
    /// Size of the file when it was opened or filled, in bytes.
    pub(super) capacity: u64,
}

impl SegmentDir {
    pub(super) fn open(&self, id: SegmentId) -> Result<Segment, DiskError> {
        let file = self.disk.open(&self.path(id), OpenMode::Write)?;
        let capacity = file.length()?;
        Ok(self.segment(id, Arc::from(file), capacity))
    }

    /// Creates a segment that is filled with zeros. When this method returns, the segment is durable under
    /// its final name. If the disk is full, returns [`io::ErrorKind::StorageFull`] and leaves no file behind.
    pub(super) fn prepare(&self, id: SegmentId, bytes: u64) -> Result<Segment, DiskError> {
        // Check the free space first, so that repeated attempts don't fill the disk completely.
        if self.disk.free_bytes(&self.root)? < bytes.saturating_add(self.free_bytes_min) {
            return Err(DiskError::new(Operation::Write, &self.root, io::ErrorKind::StorageFull.into()));
        }
        let path = self.path(id);
        let unfinished = path.with_extension(&SUFFIX_UNFINISHED[1..]);
        let file = match self.fill(&unfinished, bytes) {
            Err(error) if is_full(&error) => {
                // Without a free inode, the file was never created.
                if self.disk.exists(&unfinished)? {
                    self.disk.remove(&unfinished)?;
                }
                return Err(error);
            }
            outcome => outcome?,
        };
        self.disk.rename(&unfinished, &path)?;
        self.disk.sync_dir(&self.root)?;
        Ok(self.segment(id, file, bytes))
    }

    pub(super) fn path(&self, id: SegmentId) -> PathBuf {
        self.root.join(format!("{:010}{SUFFIX}", id.0))
    }

    fn fill(&self, path: &Path, bytes: u64) -> Result<Arc<dyn DiskFile>, DiskError> {
        let file: Arc<dyn DiskFile> = Arc::from(self.disk.open(path, OpenMode::Create)?);
        write_zeros(&*file, 0, bytes)?;
        file.sync_all()?;
        Ok(file)
    }

    fn segment(&self, id: SegmentId, file: Arc<dyn DiskFile>, capacity: u64) -> Segment {
        Segment { id, key: ChecksumKey::new(self.salt, id), path: Arc::from(self.path(id)), file, capacity }
    }
}

/// Returns true if the disk is full or the user's quota is used up.
pub(super) fn is_full(error: &DiskError) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Writes zeros from `start` to `end`.
pub(super) fn write_zeros(file: &dyn DiskFile, start: u64, end: u64) -> Result<(), DiskError> {
    let zeros = vec![0; end.saturating_sub(start).min(WRITE_BYTES_MAX as u64) as usize];
    for at in (start..end).step_by(WRITE_BYTES_MAX) {
        let count = (end - at).min(zeros.len() as u64);
        file.write_at(at, &zeros[..count as usize])?;
    }
    Ok(())
}

/// Returns the id of a segment from its file name, or `None` for other files.
pub(super) fn id_in_name(name: &str) -> Option<SegmentId> {
    name.strip_suffix(SUFFIX)?.parse().ok().map(SegmentId)
}

/// Returns true if this is the temporary name of an unfinished segment.
pub(super) fn is_unfinished(name: &str) -> bool {
    name.strip_suffix(SUFFIX_UNFINISHED).is_some_and(|id| id.parse::<u32>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exceeded_quota_counts_as_a_full_disk() {
        let is_full =
            |kind: io::ErrorKind| is_full(&DiskError::new(Operation::Write, Path::new("/"), kind.into()));
        assert!(is_full(io::ErrorKind::StorageFull) && is_full(io::ErrorKind::QuotaExceeded));
        assert!(!is_full(io::ErrorKind::Other));
    }
}
