//! Writing entries: making room, switching segments and buffering writes.

use std::mem;

use super::entry::{EntryHeader, EntryOrder};
use super::error::{ChangeError, LogError};
use super::segment::is_full;
use super::table::{SegmentTable, prefix_bytes};
use super::{EntryKind, EntryLocation, HEADER_BYTES, SegmentId, SharedLog, StreamId};
use crate::disk::DiskError;
use crate::limits::{
    SHARED_HEADROOM_SHARE, SHARED_SEGMENTS_MAX, TABLE_BYTES_MAX, TABLE_SHARE, WRITE_BYTES_MAX,
};

impl SharedLog {
    /// Returns the maximum size of all streams and their notes in a table, in bytes.
    pub(super) fn table_bytes_max(&self) -> usize {
        TABLE_BYTES_MAX.min((self.segment_bytes / TABLE_SHARE) as usize)
    }

    /// Makes sure that entries with payloads of these sizes can be pushed, that the log then has at most
    /// `segments_max` segments, and that `spare` prepared segments are left. Prepares missing segments
    /// itself.
    pub(super) fn make_room(
        &mut self,
        payload_bytes: impl IntoIterator<Item = usize>,
        segments_max: usize,
        spare: usize,
    ) -> Result<(), ChangeError> {
        let (mut rolls, mut used) = (0, 0);
        let (mut position, mut capacity) = (self.position, self.active.capacity);
        for bytes in payload_bytes {
            if !fits(position, bytes, capacity) {
                rolls += 1;
                if self.segment_count() + rolls > segments_max {
                    return Err(ChangeError::SegmentsFull);
                }
                let begin = self.table_end_after(rolls);
                used += self.prepare_beyond(used, bytes_of(begin, bytes))?;
                (position, capacity) = (begin, self.prepared[used - 1].capacity);
            }
            position += (HEADER_BYTES + bytes) as u64;
        }
        while self.prepared.len() < used + spare {
            self.prepare(self.segment_bytes)?;
        }
        Ok(())
    }

    /// Returns the number of bytes that an entry of this kind must leave free in the last available segment.
    /// Entries that add data leave room for entries that free space, which in turn leave room for the entries
    /// that free segments.
    pub(super) fn headroom(&self, kind: EntryKind) -> usize {
        if !self.prepared.is_empty() && self.segment_count() < SHARED_SEGMENTS_MAX {
            return 0;
        }
        let share = self.segment_bytes / SHARED_HEADROOM_SHARE;
        let headroom = match kind {
            EntryKind::Create | EntryKind::Move | EntryKind::Note => share,
            _ => (share / 2).min((self.sealed.len() * HEADER_BYTES) as u64),
        };
        headroom as usize
    }

    /// Returns true if an entry without a payload fits into the active or a prepared segment.
    pub(super) fn has_room_for_entry(&self) -> bool {
        let bytes = bytes_of(self.table_end_after(1), 0);
        self.has_room(0) || self.prepared.iter().any(|segment| segment.capacity >= bytes)
    }

    /// Returns true if the active segment has room for another entry.
    fn has_room(&self, payload_bytes: usize) -> bool {
        fits(self.position, payload_bytes, self.active.capacity)
    }

    /// Appends an entry, applies it to its stream, and returns its number. The entry may stay in the buffer until
    /// [`SharedLog::flush`].
    pub(super) fn push(
        &mut self,
        kind: EntryKind,
        stream: StreamId,
        offset: u64,
        payload: &[u8],
    ) -> Result<u64, LogError> {
        if !self.has_room(payload.len()) {
            self.start_next_segment(payload.len())?;
        }
        let (header, location) = self.stage(kind, stream, offset, payload);
        if self.staged.len() >= WRITE_BYTES_MAX {
            self.flush()?;
        }
        self.index.apply(&header, location, payload);
        Ok(header.number)
    }

    /// Writes the buffered entries to the file.
    pub(super) fn flush(&mut self) -> Result<(), DiskError> {
        if self.staged.is_empty() {
            return Ok(());
        }
        let written = self.active.file.write_at(self.position - self.staged.len() as u64, &self.staged);
        self.poisoned |= written.is_err();
        self.staged.clear();
        self.staged.shrink_to(WRITE_BYTES_MAX);
        written
    }

    /// Appends the table at the start of the active segment.
    pub(super) fn push_table(&mut self) {
        let ids: Vec<SegmentId> = self.sealed.keys().copied().chain([self.active.id]).collect();
        let table = SegmentTable::encode(&ids, &self.index);
        self.stage(EntryKind::Table, StreamId(0), 0, &table);
    }

    /// Durably skips the numbers of a torn tail, up to `number_end`. Does nothing if the active segment has no room
    /// for the entry.
    pub(super) fn skip_numbers(&mut self, number_end: u64) -> Result<(), DiskError> {
        if self.number_next >= number_end || !self.has_room(self.headroom(EntryKind::Skip)) {
            return Ok(());
        }
        self.stage(EntryKind::Skip, StreamId(0), number_end, &[]);
        self.number_next = number_end;
        self.write_durably()
    }

    pub(super) fn next_id(&mut self) -> SegmentId {
        let id = self.id_next;
        self.id_next = id.next();
        id
    }

    /// Makes sure that a segment of at least `bytes` follows the first `used` prepared segments. Returns the
    /// number of prepared segments after these, up to and including that segment; smaller segments are
    /// skipped.
    fn prepare_beyond(&mut self, used: usize, bytes: u64) -> Result<usize, ChangeError> {
        if let Some(skipped) = self.prepared.iter().skip(used).position(|segment| segment.capacity >= bytes) {
            return Ok(skipped + 1);
        }
        self.prepare(self.segment_bytes.max(bytes))?;
        Ok(self.prepared.len() - used)
    }

    /// Returns the end of the table in the segment that is `rolls` segments after the active one.
    fn table_end_after(&self, rolls: usize) -> u64 {
        (HEADER_BYTES + prefix_bytes(self.segment_count() + rolls) + self.index.table_bytes) as u64
    }

    /// Switches to the next segment that has room for an entry of this size. The next sync also covers the
    /// old segment.
    fn start_next_segment(&mut self, payload_bytes: usize) -> Result<(), DiskError> {
        let bytes = bytes_of(self.table_end_after(1), payload_bytes);
        let mut next = self.prepared.pop_front().expect("`make_room` is called before an entry is pushed");
        while next.capacity < bytes {
            self.obsolete_files.push((0, next.path.to_path_buf()));
            next = self.prepared.pop_front().expect("`make_room` is called before an entry is pushed");
        }
        self.stage(EntryKind::Seal, StreamId(0), u64::from(next.id.0), &[]);
        self.flush()?;
        let old = mem::replace(&mut self.active, next);
        self.unsynced.push(old.clone());
        self.sealed.insert(old.id, old);
        self.position = 0;
        self.push_table();
        Ok(())
    }

    fn stage(
        &mut self,
        kind: EntryKind,
        stream: StreamId,
        offset: u64,
        payload: &[u8],
    ) -> (EntryHeader, EntryLocation) {
        let previous = if kind.has_stream() { self.index.last(stream) } else { 0 };
        let order = EntryOrder { number: self.number_next, previous, synced_end: self.synced_end };
        let header = EntryHeader::new(kind, stream, offset, order, payload);
        header.encode(self.active.key, &mut self.staged);
        self.staged.extend_from_slice(payload);
        let position = u32::try_from(self.position).expect("limits keep positions in 32 bits");
        self.number_next += 1;
        self.position += header.bytes();
        (header, EntryLocation { segment: self.active.id, position, length: header.length })
    }

    /// Prepares a segment on this thread.
    fn prepare(&mut self, bytes: u64) -> Result<(), ChangeError> {
        let id = self.next_id();
        let mut dir = self.dir.clone();
        // The active segment can be freed only after the log has moved on to another one.
        if self.sealed.is_empty() {
            dir.free_bytes_min = dir.free_bytes_min_urgent;
        }
        let segment = dir.prepare(id, bytes).map_err(|error| self.prepare_failed(error))?;
        self.prepared.push_back(segment);
        Ok(())
    }

    /// Handles an error of preparing a segment. Unless the disk is full, the log is poisoned.
    pub(super) fn prepare_failed(&mut self, error: DiskError) -> ChangeError {
        if is_full(&error) {
            return ChangeError::DiskFull(error);
        }
        self.poisoned = true;
        ChangeError::Log(error.into())
    }
}

/// Returns true if the entry and the seal after it fit. Nothing is written beyond the zero-filled part of a
/// segment.
fn fits(position: u64, payload_bytes: usize, capacity: u64) -> bool {
    bytes_of(position, payload_bytes) <= capacity
}

/// Returns the end of a segment with an entry at this position and the seal after it.
fn bytes_of(position: u64, payload_bytes: usize) -> u64 {
    position + (2 * HEADER_BYTES + payload_bytes) as u64
}
