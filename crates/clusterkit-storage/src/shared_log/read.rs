//! Reading records. The log is locked only while the records are located, not while they are read.

use std::ops::Range;

use bytes::Bytes;

use super::entry::EntryHeader;
use super::error::ReadError;
use super::{EntryKind, EntryLocation, HEADER_BYTES, Segment, SegmentId, SharedLog, StreamId};
use crate::disk::DiskError;
use crate::limits::READ_BYTES_MAX;

/// A read that is ready to run, on any thread. The records stay readable even if they are removed from the
/// log meanwhile.
#[derive(Debug)]
#[must_use = "nothing is read until this is run"]
pub struct PendingRead {
    stream: StreamId,
    runs: Vec<ContiguousRecords>,
}

/// Records that are stored without gaps.
#[derive(Debug)]
struct ContiguousRecords {
    offset: u64,
    locations: Vec<EntryLocation>,
    segment: Segment,
    /// The bytes of the records, if they are not written to the file yet.
    staged: Option<Bytes>,
}

impl PendingRead {
    /// Reads the records and returns them with their offsets.
    pub fn run(self) -> Result<Vec<(u64, Bytes)>, ReadError> {
        let mut records = Vec::new();
        for run in &self.runs {
            run.read(self.stream, &mut records)?;
        }
        Ok(records)
    }
}

impl ContiguousRecords {
    fn read(&self, stream: StreamId, records: &mut Vec<(u64, Bytes)>) -> Result<(), ReadError> {
        let start = self.start();
        let bytes = self.bytes()?;
        for (offset, location) in (self.offset..).zip(&self.locations) {
            let at = (u64::from(location.position) - start) as usize;
            let entry = bytes.slice(at.min(bytes.len())..(at + location.bytes() as usize).min(bytes.len()));
            let payload = self.payload(stream, offset, &entry).ok_or_else(|| ReadError::Torn {
                stream,
                offset,
                segment: self.segment.path.to_path_buf(),
                position: u64::from(location.position),
            })?;
            records.push((offset, payload));
        }
        Ok(())
    }

    /// Returns the payload of an entry if it is the entry of this record.
    fn payload(&self, stream: StreamId, offset: u64, entry: &Bytes) -> Option<Bytes> {
        let header = EntryHeader::decode(self.segment.key, entry)?;
        let payload = entry.slice(HEADER_BYTES..);
        let is_record = matches!(header.kind, EntryKind::Append | EntryKind::Move);
        let is_this = is_record && header.stream == stream && header.offset == offset;
        (is_this && header.fits(&payload)).then_some(payload)
    }

    fn bytes(&self) -> Result<Bytes, DiskError> {
        if let Some(staged) = &self.staged {
            return Ok(staged.clone());
        }
        let mut bytes = vec![0; (self.end() - self.start()) as usize];
        let filled = self.segment.file.read_at(self.start(), &mut bytes)?;
        bytes.truncate(filled);
        Ok(Bytes::from(bytes))
    }

    fn start(&self) -> u64 {
        u64::from(self.locations.first().expect("a run has at least one record").position)
    }

    fn end(&self) -> u64 {
        self.locations.last().expect("a run has at least one record").end()
    }

    fn is_followed_by(&self, location: &EntryLocation) -> bool {
        let adjacent = self.segment.id == location.segment && self.end() == u64::from(location.position);
        adjacent && location.end() - self.start() <= READ_BYTES_MAX as u64
    }
}

impl SharedLog {
    /// Locates the records that [`SharedLog::read`] would return. Allows the caller to release
    /// the log before the disk is read.
    pub fn begin_read(
        &self,
        stream: StreamId,
        range: Range<u64>,
        bytes_max: u64,
    ) -> Result<PendingRead, ReadError> {
        if self.poisoned {
            return Err(ReadError::Poisoned);
        }
        let found = self.index.stream(stream).ok_or(ReadError::Unknown { stream })?;
        if found.is_damaged() {
            return Err(ReadError::Damaged { stream });
        }
        let (start, end) = (found.start, found.end());
        if !range.is_empty() && (range.start < start || range.end > end) {
            return Err(ReadError::OutOfRange { stream, start, end });
        }
        Ok(self.plan_read(stream, range, bytes_max))
    }

    /// Like [`SharedLog::begin_read`], for records that are known to exist.
    pub(super) fn plan_read(&self, stream: StreamId, range: Range<u64>, bytes_max: u64) -> PendingRead {
        let mut runs: Vec<ContiguousRecords> = Vec::new();
        let mut left = bytes_max;
        for offset in range.clone() {
            let location = self.index.stream(stream).and_then(|stream| stream.location(offset));
            let location = location.expect("the range was checked before");
            if location.bytes() > left && offset > range.start {
                break;
            }
            left = left.saturating_sub(location.bytes());
            // A run is either completely in the file or completely in the buffer.
            let begins_staged = self.is_staged(location.segment, u64::from(location.position))
                && !runs.last().is_some_and(|run| self.is_staged(run.segment.id, run.start()));
            match runs.last_mut().filter(|run| !begins_staged && run.is_followed_by(&location)) {
                Some(run) => run.locations.push(location),
                None => runs.push(self.run_of(offset, location)),
            }
        }
        runs.iter_mut().for_each(|run| run.staged = self.staged_bytes(run));
        PendingRead { stream, runs }
    }

    fn run_of(&self, offset: u64, location: EntryLocation) -> ContiguousRecords {
        let segment = self.sealed.get(&location.segment).unwrap_or(&self.active).clone();
        assert_eq!(segment.id, location.segment, "a location must lie in an open segment");
        ContiguousRecords { offset, locations: vec![location], segment, staged: None }
    }

    /// Returns a copy of a run's bytes if they are not written to the file yet.
    fn staged_bytes(&self, run: &ContiguousRecords) -> Option<Bytes> {
        if !self.is_staged(run.segment.id, run.start()) {
            return None;
        }
        let staged_at = self.position - self.staged.len() as u64;
        let (start, end) = ((run.start() - staged_at) as usize, (run.end() - staged_at) as usize);
        Some(Bytes::copy_from_slice(&self.staged[start..end]))
    }

    fn is_staged(&self, segment: SegmentId, position: u64) -> bool {
        segment == self.active.id && position >= self.position - self.staged.len() as u64
    }
}
