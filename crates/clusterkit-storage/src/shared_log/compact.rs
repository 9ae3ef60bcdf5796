//! Moving needed records out of sparse segments, so that these segments can be freed.

use super::error::{ChangeError, CompactError, ReadError};
use super::{EntryKind, EntryLocation, SegmentId, SharedLog, StreamId};
use crate::limits::{COMPACT_EXAMINED_MAX, COMPACT_LIVE_PERCENT_MAX, SHARED_SEGMENTS_MAX};

/// Progress of compaction in the segment that it empties.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cursor {
    segment: SegmentId,
    stream: StreamId,
    offset: u64,
}

/// Result of [`SharedLog::compact`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CompactionProgress {
    /// Size of the moved records, in bytes, including their headers.
    pub moved_bytes: u64,
    /// Number of records that were damaged after the log was opened. Their streams are now marked as damaged.
    pub lost_count: u64,
    /// True if no segment is worth compacting, or if there is no room to move records to. Otherwise call
    /// again.
    pub done: bool,
}

enum CompactionStep {
    Examined,
    Record(StreamId, u64, EntryLocation),
    SegmentDone,
}

impl SharedLog {
    /// Moves records of the sparsest segment to the end of the log: about `budget_bytes` of them, exceeded by
    /// one record at most. Later syncs free the segment once all its records were moved. Segments with more
    /// than [`COMPACT_LIVE_PERCENT_MAX`] percent of needed data are left alone. This call reads and writes on
    /// the caller's thread and competes with appends, so use a budget that is small compared to their volume.
    pub fn compact(&mut self, budget_bytes: u64) -> Result<CompactionProgress, CompactError> {
        self.check_poisoned()?;
        let mut progress = CompactionProgress::default();
        let mut examined = 0;
        while progress.moved_bytes < budget_bytes && examined < COMPACT_EXAMINED_MAX {
            let Some(cursor) = self.compact_cursor() else {
                progress.done = true;
                break;
            };
            match self.next_in(cursor, &mut examined) {
                CompactionStep::Examined => {}
                CompactionStep::Record(stream, offset, location) => {
                    if !self.make_room_to_move(location)? {
                        progress.done = true;
                        break;
                    }
                    if self.move_record(stream, offset)? {
                        progress.moved_bytes += location.bytes();
                    } else {
                        progress.lost_count += 1;
                    }
                }
                CompactionStep::SegmentDone => self.cursor = None,
            }
        }
        Ok(progress)
    }

    /// Returns the position where compaction continues: in the segment that it is emptying, or else in the
    /// sparsest segment.
    fn compact_cursor(&mut self) -> Option<Cursor> {
        let held = self.cursor.filter(|cursor| self.index.live_bytes(cursor.segment) > 0);
        self.cursor =
            held.or_else(|| Some(Cursor { segment: self.sparsest()?, stream: StreamId(0), offset: 0 }));
        self.cursor
    }

    fn sparsest(&self) -> Option<SegmentId> {
        // Segments with a damaged table come first, because they keep others from being freed.
        let without_table = self.segments_without_table.iter().filter(|id| self.sealed.contains_key(id));
        if let Some(id) = without_table.copied().find(|id| self.index.live_bytes(*id) > 0) {
            return Some(id);
        }
        let live_max = self.segment_bytes * COMPACT_LIVE_PERCENT_MAX / 100;
        let live = self.sealed.keys().map(|id| (self.index.live_bytes(*id), *id));
        live.filter(|(bytes, _)| (1..=live_max).contains(bytes)).min().map(|(_, id)| id)
    }

    /// Returns the next record in the cursor's segment, and moves the cursor past it.
    fn next_in(&mut self, cursor: Cursor, examined: &mut usize) -> CompactionStep {
        let mut from = cursor.offset;
        for (id, stream) in self.index.streams_from(cursor.stream) {
            from = from.max(stream.start);
            let skipped = (from - stream.start) as usize;
            for (offset, location) in (from..).zip(stream.locations.iter().skip(skipped)) {
                *examined += 1;
                let found = location.segment == cursor.segment;
                if found || *examined >= COMPACT_EXAMINED_MAX {
                    self.cursor = Some(Cursor { stream: id, offset: offset + 1, ..cursor });
                    return if found {
                        CompactionStep::Record(id, offset, *location)
                    } else {
                        CompactionStep::Examined
                    };
                }
            }
            *examined += 1;
            from = 0;
        }
        CompactionStep::SegmentDone
    }

    /// Makes room to move a record, and returns false if too little room would be left for changes of
    /// streams.
    fn make_room_to_move(&mut self, location: EntryLocation) -> Result<bool, CompactError> {
        let bytes = location.length as usize + self.headroom(EntryKind::Move);
        match self.make_room([bytes], SHARED_SEGMENTS_MAX, 0) {
            Ok(()) => Ok(true),
            Err(ChangeError::Log(error)) => Err(CompactError::Log(error)),
            Err(_) => {
                // The cursor is already past the record: start over.
                self.cursor = None;
                Ok(false)
            }
        }
    }

    /// Moves a record and returns true. If the record is damaged, gives it up and returns false: its stream
    /// is marked as damaged, and the other records of the segment can still be moved.
    fn move_record(&mut self, stream: StreamId, offset: u64) -> Result<bool, CompactError> {
        let pending = self.plan_read(stream, offset..offset + 1, 0);
        let mut records = match pending.run() {
            Ok(records) => records,
            Err(ReadError::Torn { .. }) => {
                self.index.set_location(stream, offset, EntryLocation::LOST);
                return Ok(false);
            }
            Err(error) => return Err(CompactError::Read(error)),
        };
        let (_, payload) = records.pop().expect("a read returns at least one record");
        self.push(EntryKind::Move, stream, offset, &payload)?;
        Ok(true)
    }
}
