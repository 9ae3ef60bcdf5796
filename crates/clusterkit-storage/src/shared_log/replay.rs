//! Rebuilds the state of all streams from the entries in order, and finds the streams that lost data.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use bytes::Bytes;

use super::entry::{EntryHeader, EntryKind};
use super::entry_reader::{ExpectedSegment, FoundEntry, Gap};
use super::index::{Index, Row};
use super::segment::SegmentId;
use super::stream::{EntryLocation, Stream, StreamId};
use super::table::SegmentTable;
use crate::limits::TRAIL_BYTES;

/// Invariants:
/// - `trail` starts at or before the first entry that may not be synced, and continues with positions at
///   distances of about [`TRAIL_BYTES`].
/// - `unattributed_losses` and `lost` are in ascending order.
#[derive(Debug, Default)]
pub(super) struct Replay {
    pub(super) index: Index,
    /// Segments that were not freed.
    pub(super) kept: BTreeSet<SegmentId>,
    /// Entries below this number were synced, as far as the entries read so far prove.
    pub(super) mark: u64,
    /// Locations of damage: index of the segment among the sources, and position.
    pub(super) holes: Vec<(usize, u64)>,
    /// Segments whose table is lost. Earlier segments are needed to understand them.
    pub(super) segments_without_table: BTreeSet<SegmentId>,
    /// Segments from a loss of entries up to the next readable table, which says which streams it affects.
    pub(super) segments_with_hole: BTreeSet<SegmentId>,
    /// Numbers of lost entries whose streams are not identified yet.
    pub(super) unattributed_losses: Vec<Range<u64>>,
    pub(super) trail: VecDeque<EntryPosition>,
    /// Numbers of the entries that were lost since the last table, except holes that are fully explained.
    pub(super) lost: Vec<Range<u64>>,
    /// Segment and entry number of the seal since the last table, if there is one.
    pub(super) seal: Option<(SegmentId, u64)>,
}

/// Location of an entry.
#[derive(Clone, Copy, Debug)]
pub(super) struct EntryPosition {
    pub(super) number: u64,
    pub(super) at: usize,
    pub(super) position: u64,
}

impl Replay {
    /// Applies the next entry.
    pub(super) fn entry(&mut self, source: &ExpectedSegment, found: &FoundEntry) {
        let header = &found.header;
        self.mark = self.mark.max(header.mark());
        self.remember_position(found);
        match header.kind {
            EntryKind::Free => self.kept.retain(|id| u64::from(id.0) != header.offset),
            EntryKind::Seal => self.seal = Some((source.id, header.number)),
            EntryKind::Skip => {}
            EntryKind::Table => self.table(source, found),
            _ => {
                let position = u32::try_from(found.position).expect("limits keep positions in 32 bits");
                let location = EntryLocation { segment: source.id, position, length: header.length };
                self.stream_entry(header, found, location);
            }
        }
        if !self.lost.is_empty() {
            self.segments_with_hole.insert(source.id);
        }
    }

    /// Handles a gap before the end of the synced entries.
    pub(super) fn hole(&mut self, source: &ExpectedSegment, gap: &Gap) {
        self.holes.push((gap.at, gap.position));
        if gap.position == 0 {
            self.segments_without_table.insert(source.id);
        }
        if let Some(header) = gap.header.filter(|header| header.kind.has_stream()) {
            return self.lost_payload(&header);
        }
        self.kept.insert(source.id);
        // If only the table at the start of the segment is lost, its contents are known from earlier entries, unless
        // earlier segments were freed.
        let is_table = gap.header.is_some() || gap.position == 0 && gap.lost.end - gap.lost.start == 1;
        if gap.jump || !is_table {
            self.segments_with_hole.insert(source.id);
            self.lost.push(gap.lost.clone());
            self.unattributed_losses.push(gap.lost.clone());
        }
    }

    fn table(&mut self, source: &ExpectedSegment, found: &FoundEntry) {
        let Some(table) = SegmentTable::decode(found.payload.clone()) else {
            self.segments_without_table.insert(source.id);
            self.holes.push((found.at, found.position));
            self.unattributed_losses.push(found.header.number..found.header.number + 1);
            return;
        };
        // A table always lists the segment before its own. If that is the sealed segment, no segments were freed
        // in between, so missing numbers mean that the seal belongs to an old torn tail.
        if let Some((sealed, number)) = self.seal.take()
            && table.segments.iter().nth_back(1) == Some(&sealed)
            && number + 1 < found.header.number
        {
            self.holes.push((found.at, found.position));
            self.segments_with_hole.insert(sealed);
            self.lost.push(number + 1..found.header.number);
        }
        self.kept = table.segments.into_iter().collect();
        let listed: BTreeSet<StreamId> = table.rows.iter().map(|row| row.stream).collect();
        let gone: Vec<StreamId> =
            self.index.streams().map(|(id, _)| id).filter(|id| !listed.contains(id)).collect();
        gone.into_iter().for_each(|id| self.index.remove(id));
        table.rows.into_iter().for_each(|row| self.row(row));
        self.unattributed_losses.clear();
        self.lost.clear();
    }

    fn row(&mut self, mut row: Row) {
        // Copy the note: otherwise it would keep the large read buffer in memory.
        row.note = row.note.map(|note| Bytes::copy_from_slice(&note));
        // An entry of the stream with a higher number than `row.last` belongs to an old torn tail.
        let last = self.index.last(row.stream);
        let hit = last > row.last || self.lost_between(last, row.last);
        let is_broken = self.index.stream(row.stream).is_some_and(|stream| stream.broken);
        if row.loss.broken || hit && is_broken {
            self.index.break_stream(row.stream, row.last);
        } else if hit {
            // The hole may have replaced any record, so no known location can be trusted. The row has the range
            // and the note. Its records count as lost unless later entries move or remove them.
            self.index.remove(row.stream);
        }
        match self.index.stream(row.stream) {
            Some(stream) if stream.broken => self.index.adopt_note(&row),
            _ => self.index.adopt(&row),
        }
    }

    /// Returns true if an entry after `last`, up to and including `next`, is lost. After freed segments, the lost
    /// entry may belong to another stream.
    fn lost_between(&self, last: u64, next: u64) -> bool {
        self.lost.iter().any(|lost| lost.start.max(last + 1) < lost.end.min(next.saturating_add(1)))
    }

    fn stream_entry(&mut self, header: &EntryHeader, found: &FoundEntry, location: EntryLocation) {
        if self.is_continued_by(header) {
            return self.index.apply(header, location, &found.payload);
        }
        let was_broken = self.index.stream(header.stream).is_some_and(|stream| stream.broken);
        if !was_broken && self.lost.is_empty() {
            self.holes.push((found.at, found.position));
        }
        self.attribute_loss(header);
        self.index.break_stream(header.stream, header.number);
        if matches!(header.kind, EntryKind::Note | EntryKind::Remove | EntryKind::Reset) {
            self.index.apply(header, location, &found.payload);
        }
    }

    /// Returns true if no entry of the stream is missing before this one.
    fn is_continued_by(&self, header: &EntryHeader) -> bool {
        if matches!(header.kind, EntryKind::Create) {
            return true;
        }
        let continues = |stream: &Stream| {
            let at_end = header.kind != EntryKind::Append || header.offset == stream.end();
            !stream.broken && at_end && header.follows(stream.last)
        };
        self.index.stream(header.stream).is_some_and(continues)
    }

    /// Handles an entry that doesn't follow the last known entry of its stream, which proves that a hole
    /// affects this stream. If a hole lost exactly one entry and this entry names it as its previous one, the
    /// hole is fully explained and affects no other stream.
    fn attribute_loss(&mut self, header: &EntryHeader) {
        let previous = header.previous();
        // This runs for each later entry of a broken stream, and there can be thousands of holes.
        for losses in [&mut self.unattributed_losses, &mut self.lost] {
            if let Ok(index) =
                losses.binary_search_by_key(&(previous, previous + 1), |lost| (lost.start, lost.end))
            {
                losses.remove(index);
            }
        }
    }

    /// Handles an entry whose payload is lost but whose header is valid.
    fn lost_payload(&mut self, header: &EntryHeader) {
        let id = header.stream;
        if !self.is_continued_by(header) {
            self.attribute_loss(header);
            self.index.break_stream(id, header.number);
            return;
        }
        match header.kind {
            EntryKind::Append | EntryKind::Move => self.index.apply(header, EntryLocation::LOST, &[]),
            _ => self.index.lose_note(id, header.number),
        }
    }

    fn remember_position(&mut self, found: &FoundEntry) {
        let here = EntryPosition { number: found.header.number, at: found.at, position: found.position };
        let is_near =
            |last: &EntryPosition| last.at == here.at && here.position - last.position < TRAIL_BYTES;
        if !self.trail.back().is_some_and(is_near) {
            self.trail.push_back(here);
        }
        while self.trail.get(1).is_some_and(|second| second.number <= self.mark) {
            self.trail.pop_front();
        }
    }
}
