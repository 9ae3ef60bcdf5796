//! All limits of a node's storage. Their relations are checked at compile time.

use std::time::Duration;

use clusterkit_core::replica::{PAYLOAD_BYTES_MAX, SESSIONS_ENDED_MAX, SessionConfig};
use clusterkit_storage::limits::{
    NOTE_BYTES_MAX, RECORD_BYTES_MAX, SHARED_SEGMENTS_MAX, STATE_BATCH_BYTES_MAX, STATE_CHANGES_MAX,
    STATE_RECLAIM_ENTRIES_MAX, STATE_SCRUB_UNITS_MAX,
};

use crate::limits::{COMMAND_BYTES_MAX, COMMAND_CHANGES_MAX, RESPONSE_BYTES_MAX};

/// Minimum number of threads that apply records; there is at least one for each shard. A replica always uses the
/// same thread.
pub(crate) const STATE_THREADS_MIN: usize = 2;
/// Maximum size of a batch of records that is applied in the engine's task, in bytes. The other partitions of the
/// shard wait meanwhile.
pub(crate) const DIRECT_APPLY_BYTES_MAX: usize = 32 << 10;
/// Number of threads that answer queries. While fewer queries than this are slow, the others don't have to
/// wait for them.
pub(crate) const QUERY_THREADS: usize = 4;
/// Nice value of the query threads, relative to the process. While all cores are busy, each gets a third of the time of another thread,
/// so that scans delay heartbeats and writes less.
pub(crate) const QUERY_NICE: i32 = 5;
/// Maximum number of entries that a query or a command may read in the caller's task. Other tasks and writes wait meanwhile.
pub(crate) const DIRECT_READS_MAX: usize = 16;
/// Maximum size of each of these entries, in bytes.
pub(crate) const DIRECT_READ_BYTES_MAX: usize = 64 << 10;
/// Size of a queue above which the engine refuses writes, in bytes. Writes that were already accepted are
/// still added.
pub(crate) const QUEUED_BYTES_MAX: usize = 64 << 20;
/// Maximum number of inputs that a worker takes from its queue in one step.
pub(crate) const STEP_INPUTS_MAX: usize = 4_096;
/// Maximum size of the inputs that a worker takes from its queue in one step, in bytes. It takes at least one
/// input.
pub(crate) const STEP_BYTES_MAX: usize = 16 << 20;
/// Maximum number of reads or upkeep tasks that wait for their thread. Beyond this, the log worker does the
/// work itself.
pub(crate) const BACKGROUND_TASKS_MAX: usize = 1_024;
/// Maximum time between two checkpoints of the states. After a restart, the records since the last checkpoint
/// are applied again. Each checkpoint costs three syncs per changed file, and delays writes.
pub(crate) const CHECKPOINT_PAUSE: Duration = Duration::from_secs(5);
/// Size of the records that are appended to the log before an early checkpoint, in bytes.
pub(crate) const CHECKPOINT_BYTES: u64 = 64 << 20;
/// [`CHECKPOINT_BYTES`] while disk space is short: the free space doesn't yet show the data that is still to be written.
pub(crate) const CHECKPOINT_BYTES_SCARCE: u64 = 16 << 20;
/// How often a worker that waits for disk space tries again, and how often the log worker measures a disk
/// that is short of space.
pub(crate) const SPACE_RETRY: Duration = Duration::from_secs(1);
/// Size of the spare file that is removed when the disk is full, in bytes. The disk counts as full when it
/// has less free space than this.
pub(crate) const SPARE_BYTES: u64 = 4 << 20;
/// Maximum number of state files that one step of maintenance compacts.
pub(crate) const COMPACT_FILES: usize = 4;
/// Number of records below a checkpoint that a log keeps for replicas that are slightly behind.
pub(crate) const RECORDS_KEPT: u64 = 4_096;
/// Number of log segments up to which every replica keeps [`RECORDS_KEPT`] records. It is lower if the states
/// take up less space than these segments, because a replica that is far behind then catches up faster with a
/// snapshot. With more segments, all replicas keep fewer records. With twice as many, they keep none.
pub(crate) const KEPT_SEGMENTS: usize = 16;
/// Lower bound of [`KEPT_SEGMENTS`], for small states. Also used while disk space is scarce.
pub(crate) const KEPT_SEGMENTS_MIN: usize = 2;
/// Number of log segments from which on a checkpoint may evict the largest tail that is kept for a snapshot.
pub(crate) const TAILS_SEGMENTS_EVICT: usize = TAILS_SEGMENTS_MAX - 8;
/// Number of log segments from which on no records are kept for followers that are sent a snapshot.
pub(crate) const TAILS_SEGMENTS_MAX: usize = 128;
/// Number of entries of removed replicas that one step of maintenance frees.
pub(crate) const RECLAIM_ENTRIES: usize = 32_768;
/// Number of pages and entries that one step of maintenance checks for damage.
pub(crate) const SCRUB_UNITS: usize = 4_096;
/// Number of maintenance steps between two complete checks for damage: ten minutes, or less if much is
/// written.
pub(crate) const SCRUB_PAUSE_STEPS: u32 = 120;
/// Number of log segments above which the log is compacted.
pub(crate) const COMPACT_SEGMENTS: usize = 8;
/// Size of the data that one step of the log worker moves to compact the log, in bytes.
pub(crate) const COMPACT_BYTES: u64 = 1 << 20;
/// How often damaged storage is set aside before an operator has to check the disk.
pub(crate) const SET_ASIDE_MAX: usize = 8;
/// Maximum number of damages that wait to be repaired. Further ones are found again later.
pub(crate) const DAMAGES_MAX: usize = 1_024;
/// Size of the log data that recovery reads at once, in bytes.
pub(crate) const RECOVERY_BYTES: u64 = 1 << 20;
/// Size of the changes after which a part of a batch is written to the state store, in bytes.
pub(crate) const PART_BYTES: usize = 16 << 20;
/// Number of changes or of records after which a part of a batch is written to the state store. Other replicas of the thread then get a turn.
pub(crate) const PART_CHANGES: usize = 512;
/// Maximum size of a record in the log without its payload, in bytes.
pub(crate) const RECORD_HEADER_BYTES_MAX: usize = 42;
/// Maximum size of a note, in bytes.
pub(crate) const NOTE_LENGTH_MAX: usize = 64;

const _: () = assert!(PAYLOAD_BYTES_MAX + RECORD_HEADER_BYTES_MAX <= RECORD_BYTES_MAX);
const _: () = assert!(NOTE_LENGTH_MAX <= NOTE_BYTES_MAX);
// The log is compacted before it reaches this size, and most of it remains for records that no checkpoint
// covers yet.
const _: () = assert!(COMPACT_SEGMENTS < KEPT_SEGMENTS && KEPT_SEGMENTS_MIN < KEPT_SEGMENTS);
const _: () =
    assert!(2 * KEPT_SEGMENTS < TAILS_SEGMENTS_EVICT && TAILS_SEGMENTS_MAX <= SHARED_SEGMENTS_MAX / 2);
const _: () = assert!(STEP_BYTES_MAX <= QUEUED_BYTES_MAX);
const _: () = assert!(RECLAIM_ENTRIES <= STATE_RECLAIM_ENTRIES_MAX && SCRUB_UNITS <= STATE_SCRUB_UNITS_MAX);
// The last command of a part that is almost full still fits into the same batch: its changes, its response,
// and the rows of sessions and epochs.
const _: () =
    assert!(PART_BYTES + COMMAND_BYTES_MAX + RESPONSE_BYTES_MAX + 1 + ROWS_BYTES <= STATE_BATCH_BYTES_MAX);
const _: () = assert!(PART_CHANGES + COMMAND_CHANGES_MAX + SESSION_ROWS + 4 <= STATE_CHANGES_MAX);
const _: () = assert!((PART_CHANGES + SESSION_ROWS) * SESSION_ROW_BYTES < ROWS_BYTES);
/// Number of rows of the sessions that one record can end, with the default number of responses each.
const SESSION_ROWS: usize = 2 * SESSIONS_ENDED_MAX * (1 + SessionConfig::RESPONSES_MAX_DEFAULT);
/// Size of the row of a session, or of a response without its content, in bytes.
const SESSION_ROW_BYTES: usize = 64;
/// Size of the library's rows in a batch, without the content of responses, in bytes.
const ROWS_BYTES: usize = 2 << 20;
