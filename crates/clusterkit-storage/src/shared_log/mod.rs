//! The log of a node, shared by the replicas of all its partitions. Each replica writes a stream of records.
//! All streams are stored in one sequence of entries, so that one sync makes them all durable.
//!
//! # Guarantees
//!
//! - Each change is an entry in the same sequence: a record, or the creation, truncation, release, reset,
//!   removal or note of a stream. After a crash, the log holds a prefix of that sequence, which includes at
//!   least everything that was [synced](SharedLog::sync). So each change becomes durable with the next sync,
//!   in order and without a sync of its own. Records that were truncated, released, reset or removed don't
//!   come back once a later entry is durable.
//! - The log verifies each entry when it is opened and each record again when it is read: the checksum, the
//!   stream and the offset. It never returns a wrong record.
//! - Opening detects missing or damaged entries that were synced, as far as there is proof that they were
//!   (see below).
//! - A stream that lost data stays damaged until it is reset or removed, and refuses all other changes.
//!   Entries and tables record the loss before the segments that prove it are freed.
//! - After a failed write or sync, the log is poisoned for good. A full disk is not a failed write: appends
//!   are refused without any change, while truncations, releases, removals and notes still fit into a spare
//!   segment, so that space can be freed.
//!
//! # Torn tail or hole
//!
//! Where an entry is expected but the bytes are invalid, there are two cases. After the last synced entry,
//! the bytes are a torn tail: the remains of a write that a crash interrupted. They are cut off. Before the
//! last synced entry, they are a hole in acknowledged data.
//!
//! Two things prove what was synced. Each entry has a mark: the number below which all entries were durable
//! when it was written. Entries after a hole count, too. And the file `mark` is written after each sync;
//! [`SharedLog::sync_with_mark`] makes it durable, or the operating system does within seconds. So damage to
//! a synced entry is mistaken for a torn tail only if the entry belongs to the last sync before a power failure
//! within those seconds, or if nothing after the entry is left. Both need a power failure and a disk that
//! broke its promise at the same time. A file that ends within an entry, or right after one, is damaged, because
//! segments have their full size before they are used.
//!
//! A torn tail is overwritten with zeros, and the log skips the numbers of its entries. So if a disk that
//! ignores flushes brings the tail back, old and new entries don't form one sequence, and opening finds a torn
//! tail or a hole. Old entries can still go unnoticed in three cases: the segment had no room to record the skip,
//! the process ended between the zeros and the skip, or the old tail reaches the end of its segment and the next
//! segment has been freed.
//!
//! A range that the disk can't read is a hole if valid entries follow. If the log may end there, opening
//! fails with [`OpenError::Unreadable`].
//!
//! A hole affects only the streams that lost an entry in it. They are identified by the header of the damaged
//! entry, which has its own checksum, or by later entries: each entry names the previous entry of its stream,
//! and each segment starts with a table that names the newest entry of every stream. The log then opens,
//! reports the damaged places and streams in [`Recovery::damage`], serves the other streams as usual and
//! refuses to read the damaged ones. If the affected streams can't be identified, opening fails with
//! [`OpenError::Damaged`]. A damaged table that follows freed segments can affect all streams, because only
//! that table says what happened to them in those segments.
//!
//! If only a table shows that a stream may have lost an entry, the stream gets its range and note from that
//! table, and is damaged if it still needs a record from before the table. This can include an intact stream
//! that was changed in a freed segment between the hole and the table.
//!
//! # Files
//!
//! Segments are filled with zeros before they are used ([upkeep](SharedLog::begin_upkeep)), so that a sync
//! doesn't have to write file metadata. Each segment starts with a table of all segments and streams. So
//! there is no manifest, and any segment without needed records can be freed, not only the oldest: first an
//! entry says that the segment is free, and once the entry is durable, the file is removed.
//! [`SharedLog::compact`] moves the records of sparse segments to the end of the log, so that a stream with a
//! few old records doesn't keep whole segments alive. The file `format` marks the directory as a shared log
//! and has the format version and the owner.
//!
//! # Cost
//!
//! An entry takes 48 bytes plus its payload. A stream takes 38 bytes plus its note in each segment's table. A
//! record takes 12 bytes of memory. Opening reads each of the at most [`SHARED_SEGMENTS_MAX`] segments, one
//! after the other, and keeps up to two of them in memory.
//!
//! # Threads
//!
//! A [`SharedLog`] has one owner, and its calls block. The owner can run each [`PendingRead`] and
//! [`PendingUpkeep`] on another thread, and append meanwhile.
//!
//! Only one [`SharedLog`] may have a directory open. The caller ensures that with a
//! [lock](crate::disk::Disk::lock).

mod compact;
mod entry;
mod entry_reader;
mod error;
mod index;
mod read;
mod recovery;
mod replay;
mod segment;
mod stream;
mod sync;
mod table;
mod upkeep;
mod write;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

pub use self::compact::CompactionProgress;
pub use self::error::{ChangeError, CompactError, LogError, OpenError, ReadError};
pub use self::read::PendingRead;
pub use self::recovery::{DamagedPlace, LogDamage, Recovery, TornTail};
pub use self::stream::{StreamId, StreamStatus};
pub use self::upkeep::{FinishedUpkeep, PendingUpkeep};

use self::compact::Cursor;
use self::entry::{EntryKind, HEADER_BYTES};
use self::index::{Index, ROW_BYTES};
use self::segment::{Segment, SegmentDir, SegmentId};
use self::stream::{EntryLocation, Stream};
use crate::disk::DiskFile;
use crate::limits::{
    NOTE_BYTES_MAX, OFFSET_MAX, RECORD_BYTES_MAX, SEGMENT_BYTES_DEFAULT, SHARED_SEGMENTS_MAX,
    SHARED_SEGMENTS_RESERVED, SHARED_SEGMENTS_SPARE,
};

/// Options for opening a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Segment size, in bytes. Default: [`SEGMENT_BYTES_DEFAULT`]; allowed:
    /// [`SHARED_SEGMENT_BYTES_MIN`](crate::limits::SHARED_SEGMENT_BYTES_MIN) to
    /// [`SEGMENT_BYTES_MAX`](crate::limits::SEGMENT_BYTES_MAX). The whole size is allocated when a segment is
    /// prepared, and [`SHARED_SEGMENTS_PREPARED`](crate::limits::SHARED_SEGMENTS_PREPARED) segments are
    /// prepared ahead. Space is freed in whole segments; the smaller they are, the larger is the share of
    /// their stream tables. A record that is larger than a segment gets a segment of its own. The size may
    /// differ from one opening to the next.
    pub segment_bytes: u64,
    /// Random number that a new log mixes into its checksums. It prevents that a record which a client made
    /// up is taken for an entry when recovery searches for valid entries after damage. An existing log keeps
    /// its salt.
    pub salt: u64,
    /// Id of the owner, which a new log stores. A log that has stored another id is refused. Default: `None`,
    /// which accepts any log.
    pub owner: Option<u64>,
    /// Free disk space, in bytes, that the log leaves to others, such as a state store that must write before
    /// this log can release records. With less free space, the log prepares no segments, as if the disk were
    /// full. Default: 0.
    pub free_bytes_min: u64,
    /// Replaces `free_bytes_min` while the log has no segment that it could free, in bytes. Default: 0.
    pub free_bytes_min_urgent: u64,
}

impl Options {
    /// Creates options with this salt and defaults for everything else.
    pub fn new(salt: u64) -> Self {
        let segment_bytes = SEGMENT_BYTES_DEFAULT;
        Options { segment_bytes, salt, owner: None, free_bytes_min: 0, free_bytes_min_urgent: 0 }
    }
}

/// A log on disk that many streams share. See the [module](self) for its guarantees.
///
/// ```
/// use std::{path::Path, sync::Arc};
/// use bytes::Bytes;
/// use clusterkit_sim_disk::SimDisk;
/// use clusterkit_storage::shared_log::{Options, SharedLog, StreamId};
///
/// let disk = SimDisk::new();
/// let options = Options { segment_bytes: 1 << 20, ..Options::new(0) };
/// let (mut log, _) = SharedLog::open(Arc::new(disk.clone()), Path::new("/log"), &options)?;
/// let (red, blue) = (StreamId(1), StreamId(2));
/// log.create(red, 0)?;
/// log.create(blue, 100)?;
/// log.append(red, 0, &[Bytes::from("a"), Bytes::from("b")])?;
/// log.append(blue, 100, &[Bytes::from("c")])?;
/// log.sync()?;
/// log.append(red, 2, &[Bytes::from("not synced")])?;
///
/// disk.crash_clean();
/// let (log, _) = SharedLog::open(Arc::new(disk), Path::new("/log"), &options)?;
/// assert_eq!(log.stream(red).unwrap().records, 0..2);
/// assert_eq!(log.read(blue, 100..101, 1_000)?, [(100, Bytes::from("c"))]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// Invariants:
/// - Entries below `synced_end` are durable. Later entries are in the files of `unsynced` and in `active`.
///   The bytes in `staged` belong at the end of `active` and are not written to the file yet.
/// - The ids of `sealed`, `active` and `prepared` increase, in this order.
/// - Every location in the index lies in `sealed` or `active`.
/// - `make_room` is called before an entry is pushed.
#[derive(Debug)]
pub struct SharedLog {
    dir: SegmentDir,
    segment_bytes: u64,
    index: Index,
    sealed: BTreeMap<SegmentId, Segment>,
    active: Segment,
    /// Position in `active` of the next entry.
    position: u64,
    staged: Vec<u8>,
    number_next: u64,
    synced_end: u64,
    /// Sealed segments that are not durable yet.
    unsynced: Vec<Segment>,
    prepared: VecDeque<Segment>,
    id_next: SegmentId,
    /// Files that may be removed once the entry with this number is durable.
    obsolete_files: Vec<(u64, PathBuf)>,
    mark: Arc<dyn DiskFile>,
    cursor: Option<Cursor>,
    /// Segments whose table is damaged. No segment before them is freed.
    segments_without_table: BTreeSet<SegmentId>,
    /// Segments from a hole up to the next readable table. That table's segment isn't freed, because it shows which
    /// streams are intact.
    segments_with_hole: BTreeSet<SegmentId>,
    poisoned: bool,
}

impl SharedLog {
    /// Creates an empty stream whose first record will have the offset `start`, at most [`OFFSET_MAX`].
    pub fn create(&mut self, stream: StreamId, start: u64) -> Result<(), ChangeError> {
        self.check_poisoned()?;
        if self.index.stream(stream).is_some() {
            return Err(ChangeError::Exists { stream });
        }
        check_start(start)?;
        self.check_table(self.index.table_bytes + ROW_BYTES)?;
        self.change(EntryKind::Create, stream, start, &[])
    }

    /// Appends records to a stream. `start` must be the stream's end. The records are readable at once.
    pub fn append(&mut self, stream: StreamId, start: u64, payloads: &[Bytes]) -> Result<(), ChangeError> {
        let end = self.undamaged_stream(stream)?.end();
        if start != end {
            return Err(ChangeError::NotAtEnd { stream, start, end });
        }
        if let Some(bytes) = payloads.iter().map(Bytes::len).find(|bytes| *bytes > RECORD_BYTES_MAX) {
            return Err(ChangeError::TooLarge { what: "record", bytes, bytes_max: RECORD_BYTES_MAX });
        }
        let segments_max = SHARED_SEGMENTS_MAX - SHARED_SEGMENTS_RESERVED;
        self.make_room(payloads.iter().map(Bytes::len), segments_max, SHARED_SEGMENTS_SPARE)?;
        for (offset, payload) in (start..).zip(payloads) {
            self.push(EntryKind::Append, stream, offset, payload)?;
        }
        Ok(())
    }

    /// Removes the records from offset `end` on. `end` may be anything from the stream's start, which removes
    /// all records, to its end, which changes nothing.
    pub fn truncate(&mut self, id: StreamId, end: u64) -> Result<(), ChangeError> {
        let stream = self.undamaged_stream(id)?;
        check_range(id, end, stream.start..stream.end())?;
        if end == stream.end() {
            return Ok(());
        }
        self.change(EntryKind::Truncate, id, end, &[])
    }

    /// Removes the records below an offset, typically because a snapshot covers them. `below` can be at most
    /// the stream's end, which removes all records. Does nothing if these records were already released.
    pub fn release(&mut self, id: StreamId, below: u64) -> Result<(), ChangeError> {
        let stream = self.undamaged_stream(id)?;
        check_range(id, below, 0..stream.end())?;
        if below <= stream.start {
            return Ok(());
        }
        self.change(EntryKind::Release, id, below, &[])
    }

    /// Removes all records and continues the stream at offset `start`, at most [`OFFSET_MAX`]. Used after a
    /// snapshot was installed. The stream keeps its note.
    pub fn reset(&mut self, stream: StreamId, start: u64) -> Result<(), ChangeError> {
        self.stream_to_change(stream)?;
        check_start(start)?;
        self.change(EntryKind::Reset, stream, start, &[])
    }

    /// Removes a stream and its records.
    pub fn remove(&mut self, stream: StreamId) -> Result<(), ChangeError> {
        self.stream_to_change(stream)?;
        self.change(EntryKind::Remove, stream, 0, &[])
    }

    /// Replaces the stream's note: a small value of the user, of at most [`NOTE_BYTES_MAX`] bytes.
    pub fn set_note(&mut self, id: StreamId, note: &[u8]) -> Result<(), ChangeError> {
        let stream = self.undamaged_stream(id)?;
        if note.len() > NOTE_BYTES_MAX {
            return Err(ChangeError::TooLarge { what: "note", bytes: note.len(), bytes_max: NOTE_BYTES_MAX });
        }
        let old = stream.note.as_ref().map_or(0, Bytes::len);
        self.check_table(self.index.table_bytes - old + note.len())?;
        self.change(EntryKind::Note, id, 0, note)
    }

    /// Reads records from the start of `range` on: all of them, or as many as fit into `bytes_max` bytes
    /// including their headers, but at least one.
    pub fn read(
        &self,
        stream: StreamId,
        range: Range<u64>,
        bytes_max: u64,
    ) -> Result<Vec<(u64, Bytes)>, ReadError> {
        self.begin_read(stream, range, bytes_max)?.run()
    }

    /// Returns the status of a stream, or `None` if it doesn't exist.
    pub fn stream(&self, stream: StreamId) -> Option<StreamStatus> {
        self.index.stream(stream).map(|found| found.status(stream))
    }

    /// Returns the status of all streams, ordered by id.
    pub fn streams(&self) -> Vec<StreamStatus> {
        self.index.streams().map(|(id, stream)| stream.status(id)).collect()
    }

    /// Returns the number of segments with entries. Compact before it reaches [`SHARED_SEGMENTS_MAX`].
    pub fn segment_count(&self) -> usize {
        self.sealed.len() + 1
    }

    /// Returns the segment size, in bytes. A segment with a larger record exceeds it.
    pub fn segment_bytes(&self) -> u64 {
        self.segment_bytes
    }

    /// Returns the size of all records that are still needed, in bytes, including their headers.
    pub fn live_bytes(&self) -> u64 {
        let ids = self.sealed.keys().chain([&self.active.id]);
        ids.map(|id| self.index.live_bytes(*id)).sum()
    }

    /// Returns the part of [`live_bytes`](Self::live_bytes) that belongs to the records of a stream from `offset` on.
    /// Takes time in proportion to their number.
    pub fn live_bytes_from(&self, stream: StreamId, offset: u64) -> u64 {
        let Some(stream) = self.index.stream(stream) else { return 0 };
        let skipped = offset.saturating_sub(stream.start) as usize;
        stream.locations.iter().skip(skipped).map(EntryLocation::bytes).sum()
    }

    /// Makes everything durable, like [`SharedLog::sync_with_mark`].
    pub fn close(mut self) -> Result<(), LogError> {
        self.sync_with_mark()
    }

    /// Returns the stream to change.
    fn stream_to_change(&self, id: StreamId) -> Result<&Stream, ChangeError> {
        self.check_poisoned()?;
        self.index.stream(id).ok_or(ChangeError::Unknown { stream: id })
    }

    /// Returns the stream to change, for changes that need the stream to be undamaged.
    fn undamaged_stream(&self, id: StreamId) -> Result<&Stream, ChangeError> {
        let stream = self.stream_to_change(id)?;
        if stream.is_damaged() { Err(ChangeError::Damaged { stream: id }) } else { Ok(stream) }
    }

    fn check_poisoned(&self) -> Result<(), LogError> {
        if self.poisoned { Err(LogError::Poisoned) } else { Ok(()) }
    }

    fn check_table(&self, bytes: usize) -> Result<(), ChangeError> {
        let bytes_max = self.table_bytes_max();
        if bytes > bytes_max { Err(ChangeError::TableFull { bytes_max }) } else { Ok(()) }
    }

    /// Appends an entry that changes one stream. The caller has checked the change.
    fn change(
        &mut self,
        kind: EntryKind,
        stream: StreamId,
        offset: u64,
        payload: &[u8],
    ) -> Result<(), ChangeError> {
        self.make_room([payload.len() + self.headroom(kind)], SHARED_SEGMENTS_MAX, 0)?;
        self.push(kind, stream, offset, payload)?;
        Ok(())
    }
}

fn check_start(offset: u64) -> Result<(), ChangeError> {
    if offset > OFFSET_MAX { Err(ChangeError::OffsetTooLarge { offset }) } else { Ok(()) }
}

/// Checks that an offset lies within a stream or at its end.
fn check_range(stream: StreamId, offset: u64, held: Range<u64>) -> Result<(), ChangeError> {
    let Range { start, end } = held;
    let inside = (start..=end).contains(&offset);
    if inside { Ok(()) } else { Err(ChangeError::OutOfRange { stream, offset, start, end }) }
}
