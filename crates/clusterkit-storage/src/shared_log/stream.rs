//! The state of one stream in memory: its range, its note, and the location of each record.

use std::collections::VecDeque;
use std::fmt;
use std::ops::Range;

use bytes::Bytes;

use super::entry::HEADER_BYTES;
use super::segment::SegmentId;

/// Permanent id of a stream: the uid of one replica of a partition. Don't reuse the id of a removed stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(pub u64);

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Status of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamStatus {
    /// Id of the stream.
    pub stream: StreamId,
    /// Offsets of the records in the stream. Lower offsets were released; the next record is appended at the
    /// end. Meaningless for a damaged stream.
    pub records: Range<u64>,
    /// The latest note, if one was ever set.
    pub note: Option<Bytes>,
    /// True if the stream lost durable data. Its records can't be read. Remove the stream and copy the
    /// partition from another node under a new uid.
    pub damaged: bool,
    /// True if only the contents of records are lost. Then `records` and `note` are correct, and a
    /// [`reset`](super::SharedLog::reset) repairs the stream.
    pub lacks_only_records: bool,
}

/// Location of a record's entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EntryLocation {
    pub(super) segment: SegmentId,
    pub(super) position: u32,
    /// Size of the payload, in bytes.
    pub(super) length: u32,
}

impl EntryLocation {
    /// Location of a record that is lost.
    pub(super) const LOST: EntryLocation = EntryLocation { segment: SegmentId(0), position: 0, length: 0 };

    /// Returns the size of the entry, in bytes, including its header.
    pub(super) fn bytes(&self) -> u64 {
        HEADER_BYTES as u64 + u64::from(self.length)
    }

    /// Returns the position of the next entry in the segment.
    pub(super) fn end(&self) -> u64 {
        u64::from(self.position) + self.bytes()
    }
}

/// The kinds of data that a stream lost. Recorded in entries and tables, because the segments that prove the
/// loss may be freed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct StreamLoss {
    /// Entries are missing that define the stream's range or records.
    pub(super) broken: bool,
    /// The newest note is lost.
    pub(super) note: bool,
    /// At least one record is lost.
    pub(super) records: bool,
}

impl StreamLoss {
    /// Number of flag bits of [`StreamLoss`]. Tables store further flags in the bits above.
    pub(super) const BITS: u32 = 3;

    pub(super) fn bits(self) -> u16 {
        u16::from(self.broken) | u16::from(self.note) << 1 | u16::from(self.records) << 2
    }

    pub(super) fn from_bits(bits: u64) -> Self {
        StreamLoss { broken: bits & 1 != 0, note: bits & 2 != 0, records: bits & 4 != 0 }
    }
}

/// One stream.
///
/// Invariants:
/// - `locations[i]` is the location of the record `start + i`; `lost_count` of them are [`EntryLocation::LOST`].
/// - `last` is the number of the stream's newest entry.
/// - `recorded_loss` is the loss that entries and tables have recorded. It never exceeds the actual loss.
#[derive(Clone, Debug, Default)]
pub(super) struct Stream {
    pub(super) start: u64,
    pub(super) locations: VecDeque<EntryLocation>,
    pub(super) last: u64,
    pub(super) note: Option<Bytes>,
    /// The newest note could not be read.
    pub(super) note_lost: bool,
    /// Entries are missing that define the stream. Its range and locations are meaningless.
    pub(super) broken: bool,
    pub(super) lost_count: usize,
    pub(super) recorded_loss: StreamLoss,
}

impl Stream {
    pub(super) fn end(&self) -> u64 {
        self.start + self.locations.len() as u64
    }

    pub(super) fn is_damaged(&self) -> bool {
        self.loss() != StreamLoss::default()
    }

    pub(super) fn loss(&self) -> StreamLoss {
        StreamLoss { broken: self.broken, note: self.note_lost, records: self.lost_count > 0 }
    }

    /// Returns the location of a record, or `None` if the stream doesn't hold it.
    pub(super) fn location(&self, offset: u64) -> Option<EntryLocation> {
        self.locations.get(offset.checked_sub(self.start)? as usize).copied()
    }

    pub(super) fn status(&self, stream: StreamId) -> StreamStatus {
        StreamStatus {
            stream,
            records: self.start..self.end(),
            note: self.note.clone(),
            damaged: self.is_damaged(),
            lacks_only_records: self.loss() == StreamLoss { records: true, ..StreamLoss::default() },
        }
    }
}
