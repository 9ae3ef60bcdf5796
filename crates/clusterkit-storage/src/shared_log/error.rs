//! Errors of a shared log: one enum for each operation, and [`LogError`] for a log that has stopped.

use std::path::PathBuf;

use super::stream::StreamId;
use crate::checked::ReadFileError;
use crate::disk::DiskError;
use crate::limits::{OFFSET_MAX, SEGMENT_BYTES_MAX, SHARED_SEGMENT_BYTES_MIN, SHARED_SEGMENTS_MAX};

/// Error of opening a log.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// Durable entries are damaged or missing, and the affected streams can't be identified: any stream may
    /// have lost data. The disk is unchanged. Don't retry and don't use a part of the log: set its directory
    /// aside and copy all partitions from other nodes.
    #[error(
        "entry {number} is damaged in {} at byte {position}, although all entries below {synced} were synced",
        segment.display()
    )]
    Damaged {
        /// Path of the segment.
        segment: PathBuf,
        /// Position of the first damaged entry in the file, in bytes.
        position: u64,
        /// Number of the damaged entry. Entries of all streams are counted together.
        number: u64,
        /// All entries below this number were synced, as far as there is proof.
        synced: u64,
    },
    /// The disk failed. Durable data is unaffected. Retry only in a new process.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The file `format` is damaged or has an unsupported version. The disk is unchanged. Set the directory
    /// aside, as for [`OpenError::Damaged`].
    #[error("the format file of the log cannot be used")]
    Format(#[source] ReadFileError),
    /// The directory has segments, but the file `format` is missing. The disk is unchanged. Set the directory
    /// aside, as for [`OpenError::Damaged`].
    #[error("{} has log segments, but the file `format` is missing", dir.display())]
    FormatMissing {
        /// Path of the directory.
        dir: PathBuf,
    },
    /// The log was created with another [`owner`](super::Options::owner). The disk is unchanged.
    #[error("the log in {} belongs to another owner; put the right log there", dir.display())]
    OtherOwner {
        /// Path of the directory.
        dir: PathBuf,
    },
    /// The segment size in the options is too small or too large. Nothing changed.
    #[error(
        "segment size {segment_bytes} is invalid; use {SHARED_SEGMENT_BYTES_MIN} to {SEGMENT_BYTES_MAX} bytes"
    )]
    SegmentBytes {
        /// Segment size in the options, in bytes.
        segment_bytes: u64,
    },
    /// There are no segments, or none of them starts with a readable table. The disk is unchanged. Set the
    /// directory aside, as for [`OpenError::Damaged`].
    #[error("the log in {} has no readable segment", dir.display())]
    SegmentsMissing {
        /// Path of the directory.
        dir: PathBuf,
    },
    /// The disk can't read a part of the log that may have held durable entries. The disk is unchanged. Retry
    /// once in a new process. If the same part fails again, treat it as damage: set the directory aside, as
    /// for [`OpenError::Damaged`].
    #[error("part of the log cannot be read")]
    Unreadable(#[source] DiskError),
}

/// The log has stopped because its disk failed, in this call or in an earlier one. Durable data is
/// unaffected. Stop the node.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LogError {
    /// The disk failed in this call, and the log is poisoned. It is unknown whether changes since the last
    /// sync are durable; the failed call documents what else is unknown. Don't retry: a second sync could
    /// succeed although data is lost.
    #[error("the log has stopped because its disk failed")]
    Disk(#[from] DiskError),
    /// An earlier call failed. Nothing changed.
    #[error(
        "the log has stopped because an earlier operation failed; check the disk, then open the log again"
    )]
    Poisoned,
}

/// Error of changing the log: appending records, changing a stream or its note, or preparing segments.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeError {
    /// The stream lost data, and this change could hide the loss. Nothing changed. Don't retry: remove the
    /// stream.
    #[error("stream {stream} is damaged: durable data is lost; restore it from another replica")]
    Damaged {
        /// Id of the stream.
        stream: StreamId,
    },
    /// The disk is full. Some space is reserved for changes of streams, and more of it for changes that free
    /// space. Nothing changed. Release records or remove streams, then sync twice, because a segment is freed
    /// by an entry that has to be durable, too. Run upkeep and retry.
    #[error("the disk is full: no space for another log segment; free disk space")]
    DiskFull(#[source] DiskError),
    /// A stream with this id already exists. Nothing changed. The existing stream can be removed.
    #[error("stream {stream} already exists; use another id")]
    Exists {
        /// Id of the stream.
        stream: StreamId,
    },
    /// The log has stopped. If the disk failed in this call, the next opening shows whether the change was
    /// made, and may find any number of appended records, from the first one on. If the log was poisoned
    /// before, nothing changed.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The start offset is not the end of the stream. Nothing changed. Get the stream's status and retry from
    /// its end.
    #[error("cannot append to stream {stream} at offset {start}: the stream ends at {end}; append there")]
    NotAtEnd {
        /// Id of the stream.
        stream: StreamId,
        /// Offset at which the records were to start.
        start: u64,
        /// End of the stream.
        end: u64,
    },
    /// The start offset exceeds [`OFFSET_MAX`]. Nothing changed; a retry can't help.
    #[error("start offset {offset} is too large (limit {OFFSET_MAX}); use a smaller one")]
    OffsetTooLarge {
        /// Requested start offset.
        offset: u64,
    },
    /// The offset is neither within the stream nor at its end. Nothing changed.
    #[error("offset {offset} is outside of stream {stream}; use an offset from {start} to {end}")]
    OutOfRange {
        /// Id of the stream.
        stream: StreamId,
        /// Requested offset.
        offset: u64,
        /// Start of the stream.
        start: u64,
        /// End of the stream.
        end: u64,
    },
    /// The log has the maximum number of segments. Nothing changed. Release records or remove streams,
    /// compact, then retry.
    #[error("the log is full (limit {SHARED_SEGMENTS_MAX} segments); release records, then compact")]
    SegmentsFull,
    /// All streams and their notes together exceed the space that a segment has for them. Nothing changed.
    /// Remove streams or shorten notes, then retry.
    #[error(
        "too many streams or too large notes (limit {bytes_max} bytes in total); use fewer streams or shorter notes"
    )]
    TableFull {
        /// Maximum size of all streams and notes, in bytes.
        bytes_max: usize,
    },
    /// A record exceeds [`RECORD_BYTES_MAX`](crate::limits::RECORD_BYTES_MAX), or a note
    /// [`NOTE_BYTES_MAX`](crate::limits::NOTE_BYTES_MAX). Nothing changed; a retry can't help.
    #[error("a {what} of {bytes} bytes is too large (limit {bytes_max}); write a smaller one")]
    TooLarge {
        /// `record` or `note`.
        what: &'static str,
        /// Size, in bytes.
        bytes: usize,
        /// Maximum size, in bytes.
        bytes_max: usize,
    },
    /// The stream doesn't exist. Nothing changed.
    #[error("stream {stream} does not exist; check the id")]
    Unknown {
        /// Id of the stream.
        stream: StreamId,
    },
}

/// Error of reading records. Nothing changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// The stream lost data. Don't retry: remove the stream and copy the partition from another node.
    #[error("stream {stream} is damaged: durable data is lost; restore it from another replica")]
    Damaged {
        /// Id of the stream.
        stream: StreamId,
    },
    /// The disk failed. Unlike a failed write or sync, a failed read doesn't stop the log.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The stream doesn't have all of these records: some were released or are not appended yet.
    #[error("cannot read beyond stream {stream}; read only from offset {start} to before {end}")]
    OutOfRange {
        /// Id of the stream.
        stream: StreamId,
        /// Start of the stream.
        start: u64,
        /// End of the stream.
        end: u64,
    },
    /// An earlier call failed. Stop the node.
    #[error(
        "the log has stopped because an earlier operation failed; check the disk, then open the log again"
    )]
    Poisoned,
    /// The record was damaged after the log was opened. Don't retry: remove the stream and copy the partition
    /// from another node, as for [`ReadError::Damaged`].
    #[error("record {offset} of stream {stream} is damaged in {} at byte {position}", segment.display())]
    Torn {
        /// Id of the stream.
        stream: StreamId,
        /// Offset of the record.
        offset: u64,
        /// Path of the segment.
        segment: PathBuf,
        /// Position of the record in the file, in bytes.
        position: u64,
    },
    /// The stream doesn't exist.
    #[error("stream {stream} does not exist; check the id")]
    Unknown {
        /// Id of the stream.
        stream: StreamId,
    },
}

/// Error of moving records during compaction.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CompactError {
    /// The log has stopped. This call has neither lost nor changed any record.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The disk failed to read a record. Other records may have been moved. Retry. If the error persists,
    /// remove the stream; otherwise the records of its segment are never moved.
    #[error("could not read a record during compaction; check the disk and retry")]
    Read(#[source] ReadError),
}
