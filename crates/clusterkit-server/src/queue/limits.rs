//! Limits of the routes of queues, beside those of the queues themselves.

use std::time::Duration;

use clusterkit_api::queue::limits::{
    BATCH_BYTES_MAX, JOB_BYTES_MAX, JOBS_MAX, KEY_BYTES_MAX, PAGE_JOBS_MAX, RETURNED_BYTES_MAX,
};

/// Maximum size of the JSON of a job.
pub(super) const JOB_BODY_BYTES_MAX: usize = 2 << 20;
/// Maximum size of the JSON of several jobs.
pub(super) const BATCH_BODY_BYTES_MAX: usize = 16 << 20;
/// Maximum size of a gRPC response.
pub(super) const GRPC_RESPONSE_BYTES_MAX: usize = 16 << 20;
/// Maximum size of the JSON that names jobs with their leases.
pub(super) const HELD_BODY_BYTES_MAX: usize = 256 << 10;
/// Default number of jobs of a page.
pub(super) const PAGE_LIMIT_DEFAULT: u32 = 10;

/// Maximum time that a request waits for jobs.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(60);
/// How long a request that starts to wait for jobs waits for partitions without a leader.
pub(super) const WATCH_TIMEOUT: Duration = Duration::from_millis(500);
/// Time after which a waiting request looks for jobs again, if a lane didn't respond.
pub(super) const RECHECK_DELAY: Duration = Duration::from_millis(500);
/// Timeout of the read with which a request without a permit checks that its queue is unavailable.
pub(super) const CHECK_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of requests that wait for jobs at this node.
pub(crate) const WAITS_MAX: usize = 16_384;
/// Maximum number of waiting requests that watch the same queue, and of those that look for its jobs, at a time.
pub(super) const LEASE_PERMITS_MAX: usize = 4;
/// Interval at which a node reads the counts of its queues for metrics.
pub(super) const MEASURE_INTERVAL: Duration = Duration::from_secs(5);
/// Interval at which a waiting request reads its queue while the node has no controller.
pub(super) const CUT_OFF_INTERVAL: Duration = Duration::from_secs(1);
/// Longest timeout of a waiting request's reads while the node has no controller, so that its client soon tries another node.
pub(super) const CUT_OFF_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of queues in the metrics of a node.
pub(super) const MEASURED_QUEUES_MAX: usize = 1_024;

const _: () = assert!(JOB_BYTES_MAX / 3 * 4 + 2 * KEY_BYTES_MAX < JOB_BODY_BYTES_MAX, "a job fits in base64");
const _: () = assert!(BATCH_BYTES_MAX / 3 * 4 < BATCH_BODY_BYTES_MAX, "a batch fits in base64");
const _: () = assert!(2 * (RETURNED_BYTES_MAX + JOB_BYTES_MAX) <= GRPC_RESPONSE_BYTES_MAX);
const _: () = assert!(JOBS_MAX * 128 < HELD_BODY_BYTES_MAX, "with room for the names of fields");
const _: () = assert!(PAGE_LIMIT_DEFAULT as usize <= PAGE_JOBS_MAX);
