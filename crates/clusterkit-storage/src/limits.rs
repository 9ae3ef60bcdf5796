//! All limits of this crate. Assertions at compile time check how they relate.

/// Maximum payload of a record in a log, in bytes.
pub const RECORD_BYTES_MAX: usize = 16 << 20;
/// Default segment size, in bytes.
pub const SEGMENT_BYTES_DEFAULT: u64 = 64 << 20;
/// Largest segment size that the options accept, in bytes. Opening a log keeps up to two whole segments in
/// memory.
pub const SEGMENT_BYTES_MAX: u64 = 1 << 30;
/// Number of bytes that an append buffers before it writes them to the disk.
pub const WRITE_BYTES_MAX: usize = 1 << 20;
/// Maximum body of a checked file, in bytes. The file is read and written as a whole.
pub const CHECKED_BYTES_MAX: usize = 256 << 20;
/// Bytes that a disk is assumed to keep or lose together in a crash.
pub const PAGE_BYTES: usize = 4_096;
/// Bytes that a disk is assumed to write atomically.
pub const SECTOR_BYTES: usize = 512;

const _: () = assert!(PAGE_BYTES.is_multiple_of(SECTOR_BYTES));
const _: () = assert!(SEGMENT_BYTES_DEFAULT <= SEGMENT_BYTES_MAX);
// The last record of a segment may exceed the segment size, and positions in a segment are stored in 32 bits.
const _: () = assert!(SEGMENT_BYTES_MAX + (RECORD_BYTES_MAX + PAGE_BYTES) as u64 <= u32::MAX as u64);

/// Smallest segment size that the options of a [`SharedLog`](crate::shared_log::SharedLog) accept, in bytes.
pub const SHARED_SEGMENT_BYTES_MIN: u64 = 16 << 10;
/// Maximum number of segments of a shared log, not counting prepared ones. Each segment keeps a file open.
/// Opening a log reads all segments, so this limits the time to open it.
pub const SHARED_SEGMENTS_MAX: usize = 512;
/// Segments out of [`SHARED_SEGMENTS_MAX`] that appends can't use, so that compaction can still free others.
pub const SHARED_SEGMENTS_RESERVED: usize = 2;
/// Number of prepared segments that appends can't use. When the disk is full, truncations, releases,
/// removals, notes and compaction still fit into them.
pub const SHARED_SEGMENTS_SPARE: usize = 1;
/// Number of prepared segments that upkeep maintains: the spare segments and the next segment to write.
pub const SHARED_SEGMENTS_PREPARED: usize = SHARED_SEGMENTS_SPARE + 1;
/// Share of a segment (one in this many bytes) that compaction, new streams and notes leave free in the last
/// available segment, for changes that free space.
pub const SHARED_HEADROOM_SHARE: u64 = 8;
/// Highest offset at which a stream may start, so that offsets never overflow.
pub const OFFSET_MAX: u64 = 1 << 62;
/// Maximum size of a stream's note, in bytes.
pub const NOTE_BYTES_MAX: usize = 4_096;
/// Maximum size of the table of all streams and their notes at the start of each segment, in bytes.
pub const TABLE_BYTES_MAX: usize = 8 << 20;
/// The table of streams takes at most one in this many bytes of a segment.
pub const TABLE_SHARE: u64 = 4;
/// Maximum size of one read from the disk, in bytes, when adjacent records of a shared log are read.
pub const READ_BYTES_MAX: usize = 1 << 20;
/// Percentage of live bytes above which compaction leaves a segment alone.
pub const COMPACT_LIVE_PERCENT_MAX: u64 = 50;
/// Maximum number of record positions that one call of compaction examines.
pub const COMPACT_EXAMINED_MAX: usize = 1 << 20;
/// Distance between the positions that recovery remembers, in bytes. It may have to rewrite entries from
/// there on.
pub const TRAIL_BYTES: u64 = 64 << 10;

/// Number of unreadable pages after which opening a shared log treats the whole disk as failed.
pub const UNREADABLE_PAGES_MAX: usize = 4_096;

const _: () = assert!(SHARED_SEGMENT_BYTES_MIN <= SEGMENT_BYTES_DEFAULT);
const _: () = assert!(SHARED_SEGMENTS_RESERVED < SHARED_SEGMENTS_MAX);
// A table is stored like a record, preceded by the ids of all segments.
const _: () = assert!(TABLE_BYTES_MAX + 4 * (SHARED_SEGMENTS_MAX + 1) + 8 <= RECORD_BYTES_MAX);
// A table leaves most of even the smallest segment free for records.
const _: () = assert!(
    SHARED_SEGMENT_BYTES_MIN / TABLE_SHARE + 4 * (SHARED_SEGMENTS_MAX as u64 + 1)
        < SHARED_SEGMENT_BYTES_MIN / 2
);
const _: () = assert!(TABLE_BYTES_MAX > NOTE_BYTES_MAX + 64);
/// Default number of files of a durable state store. Each file holds the replicas of many partitions.
pub const STATE_FILES_DEFAULT: u16 = 16;
/// Maximum number of files of a state store. Each file is kept open and has its own cache.
pub const STATE_FILES_MAX: u16 = 256;
/// Default cache size of a state store, in bytes, shared by all its files.
pub const STATE_CACHE_BYTES_DEFAULT: usize = 256 << 20;
/// Smallest cache of one file of a state store, in bytes. A quarter of it buffers writes.
pub const STATE_FILE_CACHE_BYTES_MIN: usize = 256 << 10;
/// Default number of bytes that a state store leaves free on the disk. With less free space it refuses writes
/// that add data.
pub const STATE_HEADROOM_BYTES_DEFAULT: u64 = 64 << 20;
/// Maximum key size in a state store, in bytes.
pub const STATE_KEY_BYTES_MAX: usize = 64 << 10;
/// Maximum value size in a state store, in bytes: the payload of one log record.
pub const STATE_VALUE_BYTES_MAX: usize = RECORD_BYTES_MAX;
/// Maximum number of changes in one batch of a state store.
pub const STATE_CHANGES_MAX: usize = 65_536;
/// Maximum size of the keys and values that a state store applies or reads in one call, in bytes.
pub const STATE_BATCH_BYTES_MAX: usize = 64 << 20;
/// Maximum number of entries that a state store reads in one call.
pub const STATE_ENTRIES_MAX: usize = 65_536;
/// Maximum number of entries that one call of reclaim removes.
pub const STATE_RECLAIM_ENTRIES_MAX: usize = 65_536;
/// File size of a state store, in bytes, above which a file is compacted only when the disk is short of
/// space. The file's replicas wait until the file system has freed the space.
pub const STATE_COMPACT_BYTES_MAX: u64 = 256 << 20;
/// Size of the remaining entries of a file of a state store, in bytes, above which the file is compacted only when
/// disk space is scarce. The file's replicas wait while these entries are read several times.
pub const STATE_COMPACT_LIVE_BYTES_MAX: usize = 8 << 20;
/// Minimum number of reclaimable bytes for compacting a file of a state store. At least a quarter of the file
/// must be reclaimable, too.
pub const STATE_COMPACT_SLACK_MIN: u64 = 1 << 20;
/// Minimum free disk space for compacting a file of a state store, in bytes.
pub const STATE_COMPACT_ROOM_BYTES: u64 = 1 << 20;
/// Maximum number of pages and entries that one call of scrub checks.
pub const STATE_SCRUB_UNITS_MAX: usize = 65_536;

const _: () = assert!(STATE_FILES_DEFAULT <= STATE_FILES_MAX);
const _: () = assert!(STATE_CACHE_BYTES_DEFAULT / STATE_FILES_DEFAULT as usize >= STATE_FILE_CACHE_BYTES_MIN);
// The largest entry fits into a batch and into a snapshot chunk.
const _: () = assert!(STATE_KEY_BYTES_MAX + STATE_VALUE_BYTES_MAX <= STATE_BATCH_BYTES_MAX);
