//! Limits of the work queues that affect clients.

use std::time::Duration;

use clusterkit_core::replica::PAYLOAD_BYTES_MAX;

/// Maximum length of the name of a queue, in bytes.
pub const QUEUE_BYTES_MAX: usize = 128;
/// Maximum size of a job, in bytes: payload, and names and values of its headers.
pub const JOB_BYTES_MAX: usize = 1 << 20;
/// Maximum number of levels of arrays and objects in a payload that is sent as JSON.
pub const PAYLOAD_DEPTH_MAX: usize = 64;
/// Maximum number of headers of a job.
pub const HEADERS_MAX: usize = 64;
/// Maximum length of an idempotency key, in bytes. It has at least one byte.
pub const KEY_BYTES_MAX: usize = 256;
/// Maximum length of the name of a group, in bytes. It has at least one byte.
pub const GROUP_BYTES_MAX: usize = 128;
/// Maximum length of the error of a failed job, in bytes.
pub const REASON_BYTES_MAX: usize = 1_024;
/// Maximum number of jobs in a request.
pub const JOBS_MAX: usize = 1_024;
/// Maximum size of all jobs in a request, in bytes.
pub const BATCH_BYTES_MAX: usize = PAYLOAD_BYTES_MAX - BATCH_OVERHEAD_BYTES;
/// Maximum size of the jobs in a response, in bytes. A single job always fits. A lease from a queue with several
/// lanes can return up to twice this size.
pub const RETURNED_BYTES_MAX: usize = 4 << 20;
/// The highest priority. Jobs with a higher priority are leased first.
pub const PRIORITY_MAX: u8 = 9;
/// Number of retries after a failure, unless the job or its queue sets another.
pub const RETRIES_DEFAULT: u32 = 3;
/// Number of retries with which a job never becomes dead, neither by failures nor by expired leases.
pub const RETRIES_UNLIMITED: u32 = u32::MAX;
/// Number of expired leases after which a job is dead. It is high enough for restarts of workers and nodes,
/// and stops jobs that crash every worker.
pub const LOST_LEASES_MAX: u32 = 10;
/// Default duration of a lease.
pub const VISIBILITY_DEFAULT: Duration = Duration::from_secs(30);
/// Maximum duration of a lease. A lease can be extended any number of times.
pub const VISIBILITY_MAX: Duration = Duration::from_secs(12 * 60 * 60);
/// Maximum delay of a job.
pub const DELAY_MAX: Duration = Duration::from_secs(366 * 24 * 60 * 60);
/// Time for which an idempotency key prevents duplicates of its job. Cancelling or purging the job ends it
/// early.
pub const KEY_LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);
/// Start of idempotency keys that prevent duplicates only for [`SHORT_KEY_LIFETIME`].
pub const SHORT_KEY_PREFIX: &[u8] = b"\xffshort\xff";
/// Lifetime of a key with [`SHORT_KEY_PREFIX`]: the deduplication interval of SQS.
pub const SHORT_KEY_LIFETIME: Duration = Duration::from_secs(5 * 60);
/// Maximum size of the names and values of a queue's attributes, in bytes.
pub const ATTRIBUTES_BYTES_MAX: usize = 32 << 10;
/// Delay after the first failure of a job. It doubles with each further failure.
pub const BACKOFF_FIRST: Duration = Duration::from_millis(100);
/// Maximum delay after a failure.
pub const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// Maximum number of jobs in a page.
pub const PAGE_JOBS_MAX: usize = 256;
/// Maximum number of queues in a page.
pub const PAGE_QUEUES_MAX: usize = 1_024;
/// Maximum number of lanes of a queue. It can't have more lanes than the cluster has partitions, either.
pub const LANES_MAX: u32 = 64;
/// Space for the encoding of a batch, in bytes: the header, and numbers, lengths, keys and groups of the
/// jobs. The lengths of many headers can exceed it; the partition then refuses a full batch as too large.
const BATCH_OVERHEAD_BYTES: usize = 512 << 10;
const _: () = assert!(JOBS_MAX * (KEY_BYTES_MAX + GROUP_BYTES_MAX + 64) <= BATCH_OVERHEAD_BYTES);
const _: () = assert!(GROUP_BYTES_MAX <= u8::MAX as usize);
const _: () = assert!(JOB_BYTES_MAX <= BATCH_BYTES_MAX && JOB_BYTES_MAX <= RETURNED_BYTES_MAX);
