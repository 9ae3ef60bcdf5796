//! Internal limits of the work queues, in addition to the [limits](clusterkit_api::queue::limits) that affect
//! clients.

use std::time::Duration;

use clusterkit_api::NAMESPACE_BYTES_MAX;
pub(super) use clusterkit_api::queue::limits::*;
use clusterkit_data::{COMMAND_BYTES_MAX, COMMAND_CHANGES_MAX, RESPONSE_BYTES_MAX};

/// First byte of idempotency keys that are derived from a request of a session.
pub(super) const REQUEST_KEY: u8 = 0;
/// Lifetime of such a key. It can be short, because clients repeat a request soon.
pub(super) const REQUEST_KEY_LIFETIME: Duration = Duration::from_secs(10 * 60);
/// Jitter of the delay after a failure, in percent.
pub(super) const JITTER_PERCENT: u64 = 10;
/// Interval at which the leader checks for due work.
pub(super) const TICK_EVERY: Duration = Duration::from_millis(100);
/// Maximum number of due jobs and keys that a command processes in addition to its own work. Also the limit
/// of a [`Tick`](super::QueueCommand::Tick).
pub(super) const DUE_MAX: usize = 1_024;
/// Maximum number of deleted queues that a tick cleans up.
pub(super) const GARBAGE_QUEUES_MAX: usize = 256;
/// Maximum number of rows of deleted queues that a tick removes. Each may refer to two further rows.
pub(super) const GARBAGE_ROWS_MAX: usize = 2_048;
/// Time to wait for the preferred lane before all lanes are asked for jobs.
pub(super) const HEAD_START: Duration = Duration::from_millis(50);
/// With a short deadline, the head start is only this fraction of it, which leaves time for the other reads and a write.
pub(super) const HEAD_STARTS_PER_DEADLINE: u32 = 10;
/// Timeout for asking a lane whether it has jobs. A lane may have no leader at the moment and must not delay
/// the others.
pub(super) const LANE_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of queues with several lanes that a node remembers. Above it, the node forgets all and
/// learns them again.
pub(super) const LANES_KNOWN_MAX: usize = 4_096;
/// Maximum number of partitions that are queried concurrently.
pub(super) const PARTITIONS_AT_ONCE_MAX: usize = 16;
/// Maximum number of rows that a command changes for one of its jobs: job, body, index row, key, timer of the
/// key, and [`GROUP_ROWS`].
const JOB_ROWS: usize = 5 + GROUP_ROWS;
/// Maximum number of rows that change for a due job: job, old and new index row, and [`GROUP_ROWS`].
const DUE_ROWS: usize = 3 + GROUP_ROWS;
/// Maximum number of rows that change when a group gets another head: old head, new head, job, old and new
/// index row.
const GROUP_ROWS: usize = 5;
/// Maximum size of a row without data of users, in bytes.
const ROW_BYTES_MAX: usize = 128 + NAMESPACE_BYTES_MAX + QUEUE_BYTES_MAX;
const _: () = assert!(RETURNED_BYTES_MAX < RESPONSE_BYTES_MAX);
// So the limits of an enqueue also cover a replay.
const _: () = assert!(DUE_MAX * DUE_ROWS <= JOBS_MAX * JOB_ROWS);
const _: () = assert!(JOBS_MAX * JOB_ROWS + DUE_MAX * DUE_ROWS < COMMAND_CHANGES_MAX);
const _: () = assert!(GARBAGE_QUEUES_MAX + GARBAGE_ROWS_MAX * 3 + DUE_MAX * DUE_ROWS < COMMAND_CHANGES_MAX);
const _: () = assert!(
    BATCH_BYTES_MAX
        + (JOBS_MAX * JOB_ROWS + DUE_MAX * DUE_ROWS) * (ROW_BYTES_MAX + KEY_BYTES_MAX + GROUP_BYTES_MAX)
        <= COMMAND_BYTES_MAX
);
