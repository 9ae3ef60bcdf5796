//! The state of all streams, the locations of their records, and the amount of needed data in each segment.
//! Both a running log and recovery apply each change in the order of the entries.

use std::collections::{BTreeMap, VecDeque};

use bytes::{Buf, BufMut, Bytes};

use super::entry::{EntryHeader, EntryKind};
use super::segment::SegmentId;
use super::stream::{EntryLocation, Stream, StreamId, StreamLoss};

/// Size of a stream's row in a table, in bytes, without its note.
pub(super) const ROW_BYTES: usize = 38;
/// Flag of a row that has a note. The lower bits are those of [`StreamLoss`].
const NOTE: u16 = 1 << StreamLoss::BITS;

/// Invariants:
/// - `live` maps each segment to the size of the entries that locations refer to, and has no zeros.
/// - `table_bytes` is the size of the rows of all streams.
#[derive(Debug, Default)]
pub(super) struct Index {
    streams: BTreeMap<StreamId, Stream>,
    live: BTreeMap<SegmentId, u64>,
    pub(super) table_bytes: usize,
}

/// A stream's row in a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) stream: StreamId,
    pub(super) start: u64,
    pub(super) end: u64,
    pub(super) last: u64,
    pub(super) note: Option<Bytes>,
    pub(super) loss: StreamLoss,
}

impl Index {
    pub(super) fn stream(&self, stream: StreamId) -> Option<&Stream> {
        self.streams.get(&stream)
    }

    pub(super) fn streams(&self) -> impl Iterator<Item = (StreamId, &Stream)> {
        self.streams.iter().map(|(id, stream)| (*id, stream))
    }

    /// Returns the streams with ids from `first` on.
    pub(super) fn streams_from(&self, first: StreamId) -> impl Iterator<Item = (StreamId, &Stream)> {
        self.streams.range(first..).map(|(id, stream)| (*id, stream))
    }

    /// Returns the size of the needed entries in a segment, in bytes.
    pub(super) fn live_bytes(&self, segment: SegmentId) -> u64 {
        self.live.get(&segment).copied().unwrap_or(0)
    }

    /// Returns the number of a stream's newest entry, or 0 if the stream doesn't exist.
    pub(super) fn last(&self, stream: StreamId) -> u64 {
        self.streams.get(&stream).map_or(0, |stream| stream.last)
    }

    /// Applies an entry at `location` to its stream, which must exist unless the entry creates it. Entries that belong
    /// to no stream change nothing.
    pub(super) fn apply(&mut self, entry: &EntryHeader, location: EntryLocation, payload: &[u8]) {
        let (id, offset) = (entry.stream, entry.offset);
        match entry.kind {
            EntryKind::Append => self.append(id, location),
            EntryKind::Create => self.create(id, offset),
            EntryKind::Lose => self.lose(id, StreamLoss::from_bits(offset)),
            EntryKind::Move => self.set_location(id, offset, location),
            // Copied: otherwise the note would keep a large buffer in memory.
            EntryKind::Note => self.note(id, Bytes::copy_from_slice(payload)),
            EntryKind::Release => self.release(id, offset),
            EntryKind::Remove => return self.remove(id),
            EntryKind::Reset => self.reset(id, offset),
            EntryKind::Truncate => self.truncate(id, offset),
            EntryKind::Free | EntryKind::Seal | EntryKind::Skip | EntryKind::Table => return,
        }
        self.stream_mut(id).last = entry.number;
    }

    /// Marks a stream's note as lost: only the header of entry `number` could be read.
    pub(super) fn lose_note(&mut self, id: StreamId, number: u64) {
        let stream = self.stream_mut(id);
        stream.last = number;
        stream.note_lost = true;
    }

    /// Marks a stream as broken because some of its entries up to `last` are missing.
    pub(super) fn break_stream(&mut self, id: StreamId, last: u64) {
        if !self.streams.contains_key(&id) {
            self.create(id, 0);
        }
        self.clear(id);
        let stream = self.stream_mut(id);
        stream.last = last;
        stream.broken = true;
    }

    /// Removes a stream from the index.
    pub(super) fn remove(&mut self, id: StreamId) {
        if self.streams.contains_key(&id) {
            self.clear(id);
            let stream = self.streams.remove(&id).expect("the stream was just found");
            self.table_bytes -= ROW_BYTES + stream.note.map_or(0, |note| note.len());
        }
    }

    /// Applies the row of a stream that is not in the index, or that misses no entries except those of freed
    /// segments. Records whose location is unknown count as lost until later entries move or remove them.
    pub(super) fn adopt(&mut self, row: &Row) {
        if !self.streams.contains_key(&row.stream) {
            self.create(row.stream, row.start);
        }
        if row.start < self.stream_mut(row.stream).start {
            self.reset(row.stream, row.start);
        }
        self.release(row.stream, row.start);
        self.truncate(row.stream, row.end);
        let stream = self.stream_mut(row.stream);
        while stream.end() < row.end {
            stream.locations.push_back(EntryLocation::LOST);
            stream.lost_count += 1;
        }
        self.adopt_note(row);
    }

    /// Applies everything from the row of a broken stream except its range.
    pub(super) fn adopt_note(&mut self, row: &Row) {
        let stream = self.streams.get_mut(&row.stream).expect("the stream was created before");
        self.table_bytes -= stream.note.as_ref().map_or(0, Bytes::len);
        self.table_bytes += row.note.as_ref().map_or(0, Bytes::len);
        stream.note.clone_from(&row.note);
        stream.last = row.last;
        stream.note_lost = row.loss.note;
        self.lose(row.stream, row.loss);
    }

    /// Marks streams as broken that have records in segments which are not held.
    pub(super) fn break_outside(&mut self, held: impl Fn(SegmentId) -> bool) {
        if self.live.keys().all(|segment| held(*segment)) {
            return;
        }
        let is_outside = |at: &EntryLocation| *at != EntryLocation::LOST && !held(at.segment);
        let outside = self.streams.iter().filter(|(_, stream)| stream.locations.iter().any(is_outside));
        let outside: Vec<(StreamId, u64)> = outside.map(|(id, stream)| (*id, stream.last)).collect();
        outside.into_iter().for_each(|(id, last)| self.break_stream(id, last));
    }

    pub(super) fn encode_rows(&self, buffer: &mut Vec<u8>) {
        for (id, stream) in &self.streams {
            let flags = stream.loss().bits() | if stream.note.is_some() { NOTE } else { 0 };
            let note = stream.note.as_deref().unwrap_or_default();
            buffer.put_u64_le(id.0);
            buffer.put_u64_le(stream.start);
            buffer.put_u64_le(stream.end());
            buffer.put_u64_le(stream.last);
            buffer.put_u16_le(flags);
            buffer.put_u32_le(u32::try_from(note.len()).expect("the note's size was checked before"));
            buffer.put_slice(note);
        }
    }

    fn stream_mut(&mut self, id: StreamId) -> &mut Stream {
        self.streams.get_mut(&id).expect("changes are applied only to existing streams")
    }

    fn create(&mut self, id: StreamId, start: u64) {
        self.remove(id);
        self.streams.insert(id, Stream { start, ..Stream::default() });
        self.table_bytes += ROW_BYTES;
    }

    fn append(&mut self, id: StreamId, location: EntryLocation) {
        self.add_live_bytes(location);
        let stream = self.stream_mut(id);
        stream.lost_count += usize::from(location == EntryLocation::LOST);
        stream.locations.push_back(location);
    }

    /// Changes the location of a record, if the stream still has it.
    pub(super) fn set_location(&mut self, id: StreamId, offset: u64, location: EntryLocation) {
        let stream = self.stream_mut(id);
        let Some(slot) = stream.locations.get_mut(offset.wrapping_sub(stream.start) as usize) else {
            return;
        };
        let old = std::mem::replace(slot, location);
        stream.lost_count += usize::from(location == EntryLocation::LOST);
        stream.lost_count -= usize::from(old == EntryLocation::LOST);
        self.add_live_bytes(location);
        self.subtract_live_bytes([old]);
    }

    /// Marks data of a stream as permanently lost. Its records no longer keep their segments alive.
    fn lose(&mut self, id: StreamId, loss: StreamLoss) {
        if loss.broken {
            self.clear(id);
        }
        let stream = self.stream_mut(id);
        stream.broken |= loss.broken;
        stream.note_lost |= loss.note;
        stream.recorded_loss = loss;
        if loss.records && !stream.broken {
            let locations = std::mem::take(&mut stream.locations);
            stream.lost_count = locations.len();
            stream.locations = locations.iter().map(|_| EntryLocation::LOST).collect();
            self.subtract_live_bytes(locations);
        }
    }

    fn note(&mut self, id: StreamId, note: Bytes) {
        self.table_bytes += note.len();
        let stream = self.stream_mut(id);
        stream.note_lost = false;
        let old = stream.note.replace(note);
        self.table_bytes -= old.map_or(0, |note| note.len());
    }

    fn release(&mut self, id: StreamId, below: u64) {
        let stream = self.stream_mut(id);
        let count = below.saturating_sub(stream.start).min(stream.locations.len() as u64);
        let gone: Vec<EntryLocation> = stream.locations.drain(..count as usize).collect();
        stream.start = stream.start.max(below);
        self.forget(id, gone);
    }

    fn truncate(&mut self, id: StreamId, end: u64) {
        let stream = self.stream_mut(id);
        let count = end.saturating_sub(stream.start).min(stream.locations.len() as u64);
        let gone: Vec<EntryLocation> = stream.locations.drain(count as usize..).collect();
        self.forget(id, gone);
    }

    /// Removes all records. Lost records no longer matter, but the note may be lost, too.
    fn reset(&mut self, id: StreamId, start: u64) {
        self.clear(id);
        let stream = self.stream_mut(id);
        stream.start = start;
        stream.note_lost |= stream.broken;
        stream.broken = false;
        stream.recorded_loss = StreamLoss {
            note: stream.recorded_loss.note || stream.recorded_loss.broken,
            ..StreamLoss::default()
        };
    }

    fn clear(&mut self, id: StreamId) {
        let start = self.stream_mut(id).start;
        self.truncate(id, start);
        self.stream_mut(id).locations = VecDeque::new();
    }

    fn forget(&mut self, id: StreamId, gone: Vec<EntryLocation>) {
        let lost = gone.iter().filter(|location| **location == EntryLocation::LOST).count();
        self.stream_mut(id).lost_count -= lost;
        self.subtract_live_bytes(gone);
    }

    fn add_live_bytes(&mut self, location: EntryLocation) {
        if location != EntryLocation::LOST {
            *self.live.entry(location.segment).or_default() += location.bytes();
        }
    }

    fn subtract_live_bytes(&mut self, locations: impl IntoIterator<Item = EntryLocation>) {
        for location in locations.into_iter().filter(|location| *location != EntryLocation::LOST) {
            let live = self.live.get_mut(&location.segment).expect("each location is counted in its segment");
            *live -= location.bytes();
            if *live == 0 {
                self.live.remove(&location.segment);
            }
        }
    }
}

impl Row {
    /// Decodes the row at the start of `bytes` and advances `bytes` past it.
    pub(super) fn decode(bytes: &mut Bytes) -> Option<Self> {
        let stream = StreamId(bytes.try_get_u64_le().ok()?);
        let start = bytes.try_get_u64_le().ok()?;
        let end = bytes.try_get_u64_le().ok()?;
        let last = bytes.try_get_u64_le().ok()?;
        let flags = bytes.try_get_u16_le().ok()?;
        let length = bytes.try_get_u32_le().ok()? as usize;
        if length > bytes.len() || start > end {
            return None;
        }
        let note = bytes.split_to(length);
        let note = (flags & NOTE != 0).then_some(note);
        Some(Row { stream, start, end, last, note, loss: StreamLoss::from_bits(u64::from(flags)) })
    }
}
