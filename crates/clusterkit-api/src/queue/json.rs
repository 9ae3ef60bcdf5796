//! The JSON bodies of the routes of queues and jobs. The server and the clients share these types.

use std::collections::BTreeMap;
use std::time::Duration;

use clusterkit_core::id::PartitionId;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
#[cfg(feature = "openapi")]
use utoipa::ToSchema;

use super::{JobHandle, JobInfo, JobTotals, LeasedJob, NewJob, QueueName, QueueStatus, RateLimit};
use crate::OperationError;
use crate::codec::millis;
use crate::text::{InvalidBytes, json_or_base64, payload_of};

/// A job to add to a queue.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct QueueNewJob {
    /// The payload, if it is JSON. Workers receive it unchanged.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<Value>))]
    pub payload: Option<Box<RawValue>>,
    /// The payload in base64, if it is not JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload_base64: Option<String>,
    /// Names and values that workers receive with the payload, at most 64.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, String>,
    /// 0 to 9. Jobs of higher priority are leased first.
    pub priority: u8,
    /// Delay before the job is ready, in milliseconds.
    pub delay_ms: u64,
    /// Maximum number of retries after a failure. Default: the queue's setting. Expired leases don't count.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(format = Int64))]
    pub max_retries: Option<u32>,
    /// For 24 hours no other job with this key is added, and the response names this job. Acknowledged and dead jobs keep their key,
    /// cancelled and purged jobs don't.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idempotency_key: Option<String>,
    /// Jobs of one group are leased one at a time, in the order in which they were added. While one is leased or waits for a retry,
    /// the later ones are blocked. 1 to 128 bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
}

impl TryFrom<QueueNewJob> for NewJob {
    type Error = InvalidBytes;

    fn try_from(job: QueueNewJob) -> Result<Self, InvalidBytes> {
        Ok(Self {
            payload: payload_of(job.payload, job.payload_base64.as_deref())?,
            headers: job.headers.into_iter().collect(),
            priority: job.priority,
            delay: Duration::from_millis(job.delay_ms),
            retries_max: job.max_retries,
            key: job.idempotency_key.map(Into::into),
            group: job.group.map(Into::into),
        })
    }
}

/// Jobs to add to a queue, all or none.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
#[serde(deny_unknown_fields)]
pub struct QueueNewJobs {
    /// The jobs, in order.
    pub jobs: Vec<QueueNewJob>,
}

/// A job that was added to a queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct QueueEnqueued {
    /// The id of the job.
    pub job_id: String,
    /// True if a job with the same idempotency key existed, so that nothing was added.
    pub duplicate: bool,
}

impl From<(JobHandle, bool)> for QueueEnqueued {
    fn from((job, duplicate): (JobHandle, bool)) -> Self {
        Self { job_id: job.to_string(), duplicate }
    }
}

/// Jobs that were added to a queue.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct QueueEnqueuedJobs {
    /// The jobs, in the order of the request.
    pub jobs: Vec<QueueEnqueued>,
}

/// `ready` is true if a job can be leased now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct QueueReady {
    /// True if a job is ready.
    pub ready: bool,
}

/// Options of a lease.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct QueueLease {
    /// Maximum number of jobs: 1 by default, 1,024 at most.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_jobs: Option<u32>,
    /// Duration of the leases in milliseconds. Default: the setting of the queue, initially 30 s.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub visibility_ms: Option<u64>,
}

/// Leased jobs.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct QueueLeased {
    /// The jobs; empty if none is ready.
    pub jobs: Vec<QueueLeasedJob>,
}

/// A leased job.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct QueueLeasedJob {
    /// The id of the job.
    pub id: String,
    /// The name of the queue.
    pub queue: String,
    /// The payload, if it is JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<Value>))]
    pub payload: Option<Box<RawValue>>,
    /// The payload in base64, if it is not JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload_base64: Option<String>,
    /// The headers of the job.
    pub headers: BTreeMap<String, String>,
    /// The priority of the job.
    pub priority: u8,
    /// How often the job was leased, including this time.
    pub tries: u32,
    /// Id of the lease, for `ack`, `nack` and `extend`. Each lease of a job has a different id.
    pub lease_id: String,
    /// End of the lease, in milliseconds since 1970. No other worker gets the job before.
    pub leased_until_ms: u64,
    /// The time at which the job was added, in milliseconds since 1970.
    pub enqueued_at_ms: u64,
}

impl QueueLeasedJob {
    /// Describes a leased job.
    #[must_use]
    pub fn new(queue: &QueueName, handle: JobHandle, job: LeasedJob) -> Self {
        let (payload, payload_base64) = json_or_base64(&job.payload);
        Self {
            id: handle.to_string(),
            queue: queue.to_string(),
            payload,
            payload_base64,
            headers: job.headers.into_iter().collect(),
            priority: job.priority,
            tries: job.tries,
            lease_id: job.lease.0.to_string(),
            leased_until_ms: job.until.0,
            enqueued_at_ms: job.enqueued_at.0,
        }
    }
}

/// Settings of a queue. Omitted settings stay unchanged.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct QueueSettings {
    /// True to stop leasing jobs. They can still be added.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paused: Option<bool>,
    /// Maximum number of retries after a failure, for jobs that don't set their own.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(format = Int64))]
    pub max_retries: Option<u32>,
    /// Default duration of leases, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub visibility_ms: Option<u64>,
    /// Number of partitions that share the jobs, at most 64, for more throughput than one partition has. The
    /// number can be set only once, while the queue is empty and remembers no idempotency keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lanes: Option<u32>,
}

/// How many dead jobs to change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct QueueDead {
    /// Maximum number of jobs, lane by lane and the oldest first; all by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_jobs: Option<u32>,
}

/// A token bucket. Each job that is added takes one token.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
#[serde(deny_unknown_fields)]
pub struct QueueRate {
    /// Maximum number of tokens. The bucket starts full.
    #[cfg_attr(feature = "openapi", schema(format = Int64))]
    pub capacity: u32,
    /// Tokens that are added each second.
    pub refill_rate: f64,
}

impl From<RateLimit> for QueueRate {
    fn from(rate: RateLimit) -> Self {
        Self { capacity: rate.capacity, refill_rate: rate.refill_rate() }
    }
}

/// The rate limit of a queue.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct QueueRateLimit {
    /// Maximum number of tokens; 0 without a limit.
    #[cfg_attr(feature = "openapi", schema(format = Int64))]
    pub capacity: u32,
    /// Tokens that are added each second.
    pub refill_rate: f64,
    /// True if the queue has a limit.
    pub exists: bool,
}

impl From<Option<RateLimit>> for QueueRateLimit {
    fn from(rate: Option<RateLimit>) -> Self {
        let known = rate.map_or(QueueRate { capacity: 0, refill_rate: 0.0 }, QueueRate::from);
        Self { capacity: known.capacity, refill_rate: known.refill_rate, exists: rate.is_some() }
    }
}

/// The number of jobs that were removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct QueueRemoved {
    /// The number of jobs.
    pub removed: u64,
}

/// The number of dead jobs that are ready again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct QueueReplayed {
    /// The number of jobs.
    pub replayed: u64,
}

/// All queues of a namespace.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct Queues {
    /// The names of the queues.
    pub queues: Vec<String>,
    /// The settings and counts of each queue.
    pub items: Vec<Queue>,
}

/// Settings and counts of a queue.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct Queue {
    /// The name of the queue.
    pub name: String,
    /// The number of jobs in each state.
    #[serde(flatten)]
    pub stats: QueueStats,
    /// True if no jobs are leased.
    pub paused: bool,
    /// Maximum number of retries after a failure, for jobs that don't set their own.
    #[cfg_attr(feature = "openapi", schema(format = Int64))]
    pub max_retries: u32,
    /// Default duration of leases, in milliseconds.
    pub visibility_ms: u64,
    /// The rate limit; null without one.
    pub rate_limit: Option<QueueRate>,
    /// Number of partitions that share the jobs.
    pub lanes: u32,
    /// The partitions that share the jobs.
    pub partitions: Vec<u32>,
    /// Counts since the queue was created.
    pub totals: JobTotals,
}

impl Queue {
    /// Describes a queue that is in `partitions`.
    #[must_use]
    pub fn new(name: &QueueName, status: &QueueStatus, partitions: &[PartitionId]) -> Self {
        let QueueStatus { settings, totals, .. } = status;
        Self {
            name: name.to_string(),
            stats: status.into(),
            paused: settings.is_paused,
            max_retries: settings.retries_max,
            visibility_ms: millis::of(settings.visibility.0),
            rate_limit: settings.rate.map(Into::into),
            lanes: settings.lanes,
            partitions: partitions.iter().map(|partition| partition.0).collect(),
            totals: *totals,
        }
    }
}

/// The number of jobs in each state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct QueueStats {
    /// Jobs that can be leased.
    pub ready: u64,
    /// Jobs that wait for earlier jobs of their groups.
    pub blocked: u64,
    /// Leased jobs.
    pub inflight: u64,
    /// Jobs whose delay hasn't passed yet.
    pub delayed: u64,
    /// Dead jobs.
    pub dlq: u64,
    /// Age of the oldest ready job in milliseconds; null if none is ready.
    pub oldest_ready_ms: Option<u64>,
}

impl From<&QueueStatus> for QueueStats {
    fn from(status: &QueueStatus) -> Self {
        let counts = status.counts;
        Self {
            ready: counts.ready,
            blocked: counts.blocked,
            inflight: counts.leased,
            delayed: counts.delayed,
            dlq: counts.dead,
            oldest_ready_ms: status.ready_since.map(|since| status.now.0.saturating_sub(since.0)),
        }
    }
}

/// A page of jobs.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct QueueJobs {
    /// The jobs, in order.
    pub items: Vec<QueueJob>,
    /// The start of the next page; null after the last page.
    pub next_cursor: Option<String>,
}

/// A job.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct QueueJob {
    /// The id of the job.
    pub id: String,
    /// `ready`, `blocked`, `leased`, `delayed` or `dead`.
    pub state: String,
    /// End of the lease or delay, or the time at which the job became ready, blocked or dead, in milliseconds since 1970.
    pub at_ms: u64,
    /// For a dead job: the reason of its last failure.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The payload, if it is JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<Value>))]
    pub payload: Option<Box<RawValue>>,
    /// The payload in base64, if it is not JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload_base64: Option<String>,
    /// The headers of the job.
    pub headers: BTreeMap<String, String>,
    /// The priority of the job.
    pub priority: u8,
    /// How often the job was leased.
    pub tries: u32,
    /// Number of expired leases of the job. At 10 the job is dead.
    pub lost_leases: u32,
    /// How often the job is retried after a failure.
    #[cfg_attr(feature = "openapi", schema(format = Int64))]
    pub max_retries: u32,
    /// The time at which the job was added, in milliseconds since 1970.
    pub enqueued_at_ms: u64,
    /// The group of the job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
}

impl QueueJob {
    /// Describes a job.
    #[must_use]
    pub fn new(handle: JobHandle, job: JobInfo) -> Self {
        let (payload, payload_base64) = json_or_base64(&job.payload);
        Self {
            id: handle.to_string(),
            state: job.state.name().to_owned(),
            at_ms: job.state.time().0,
            reason: job.state.reason().map(str::to_owned),
            payload,
            payload_base64,
            headers: job.headers.into_iter().collect(),
            priority: job.priority,
            tries: job.tries,
            lost_leases: job.lost_leases,
            max_retries: job.retries_max,
            enqueued_at_ms: job.enqueued_at.0,
            group: job.group.map(|group| String::from_utf8_lossy(&group).into_owned()),
        }
    }
}

/// A job with its lease.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
#[serde(deny_unknown_fields)]
pub struct QueueHeldJob {
    /// The id of the job.
    pub job_id: String,
    /// The id of the lease.
    pub lease_id: String,
}

/// Jobs that are done.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
#[serde(deny_unknown_fields)]
pub struct QueueAckJobs {
    /// The jobs with their leases.
    pub jobs: Vec<QueueHeldJob>,
}

/// A job that failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
#[serde(deny_unknown_fields)]
pub struct QueueNack {
    /// The id of the job.
    pub job_id: String,
    /// The id of the lease.
    pub lease_id: String,
    /// Reason for the failure. Shown with dead jobs.
    #[serde(default)]
    pub reason: String,
    /// Delay of the retry in milliseconds; by default 100 ms, doubled with each failure.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay_ms: Option<u64>,
}

/// Jobs that failed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
#[serde(deny_unknown_fields)]
pub struct QueueNackJobs {
    /// The jobs with their leases.
    pub jobs: Vec<QueueHeldJob>,
    /// Reason for the failure. Shown with dead jobs.
    #[serde(default)]
    pub reason: String,
    /// Delay of the retry in milliseconds; by default 100 ms, doubled with each failure.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay_ms: Option<u64>,
}

/// A lease to extend.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
#[serde(deny_unknown_fields)]
pub struct QueueExtend {
    /// The id of the job.
    pub job_id: String,
    /// The id of the lease.
    pub lease_id: String,
    /// Duration of the lease from now on, in milliseconds.
    pub visibility_ms: u64,
}

/// Leases to extend.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
#[serde(deny_unknown_fields)]
pub struct QueueExtendJobs {
    /// The jobs with their leases.
    pub jobs: Vec<QueueHeldJob>,
    /// Duration of the leases from now on, in milliseconds.
    pub visibility_ms: u64,
}

/// The request succeeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct QueueSuccess {
    /// Always true: the request succeeded.
    pub success: bool,
}

/// The results for several jobs, in the order of the request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct QueueSettled {
    /// One result for each job.
    pub results: Vec<QueueSettledJob>,
}

/// The result for one job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct QueueSettledJob {
    /// True unless there is an error.
    pub success: bool,
    /// The reason why the job was not updated.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<OperationError>,
}

impl From<Result<(), OperationError>> for QueueSettledJob {
    fn from(result: Result<(), OperationError>) -> Self {
        Self { success: result.is_ok(), error: result.err() }
    }
}
