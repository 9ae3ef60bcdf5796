//! Jobs, and options for leasing them.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use clusterkit_api::codec::millis;
use clusterkit_api::queue::JobHandle;
use clusterkit_api::queue::json::{QueueHeldJob, QueueLeasedJob, QueueNewJob};
use clusterkit_api::text::{json_or_base64, payload_of};

use crate::wire::time_of;

/// A job to add to a queue. Each payload converts to a job with the default options: priority 0, no delay.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NewJob {
    /// The payload. At most 1 MiB, together with the headers.
    pub payload: Bytes,
    /// Names and values for the worker, at most 64.
    pub headers: BTreeMap<String, String>,
    /// The priority, from 0 to 9. Jobs with a higher priority are leased first.
    pub priority: u8,
    /// Time until the job becomes ready, at most 366 days.
    pub delay: Duration,
    /// Maximum number of retries after failures. `None` for the setting of the queue, which is 3 by default. Expired
    /// leases count separately: a job is dead after 10 of them, unless this value is `u32::MAX`.
    pub retries_max: Option<u32>,
    /// A key of at most 256 bytes that prevents duplicates for 24 hours: if a job with the same key was added
    /// to the queue, no other job is added, and the call returns the id of the first one. Acknowledged and
    /// dead jobs keep their key; cancelled and purged jobs release it. In a queue with lanes, a duplicate is only
    /// recognised if it has the same `group`.
    pub idempotency_key: Option<String>,
    /// The name of a group, 1 to 128 bytes. Jobs of a group are leased one at a time, in the order in which
    /// they were added. While one of them is leased or waits for a retry, the later ones are blocked. A delayed
    /// job joins its group when the delay is over.
    pub group: Option<String>,
}

impl NewJob {
    /// Creates a job with this payload, priority 0 and no delay.
    #[must_use]
    pub fn new(payload: impl Into<Bytes>) -> Self {
        Self {
            payload: payload.into(),
            headers: BTreeMap::new(),
            priority: 0,
            delay: Duration::ZERO,
            retries_max: None,
            idempotency_key: None,
            group: None,
        }
    }

    /// Adds a header.
    #[must_use]
    pub fn header(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.headers.insert(name.into(), value.into());
        self
    }

    /// Sets the priority, from 0 to 9.
    #[must_use]
    pub fn priority(mut self, priority: u8) -> Self {
        self.priority = priority;
        self
    }

    /// Sets the time until the job becomes ready.
    #[must_use]
    pub fn delay(mut self, delay: Duration) -> Self {
        self.delay = delay;
        self
    }

    /// Sets the maximum number of retries after failures.
    #[must_use]
    pub fn retries_max(mut self, retries_max: u32) -> Self {
        self.retries_max = Some(retries_max);
        self
    }

    /// Sets the key that prevents duplicates. See the field `idempotency_key`.
    #[must_use]
    pub fn idempotency_key(mut self, key: impl Into<String>) -> Self {
        self.idempotency_key = Some(key.into());
        self
    }

    /// Sets the group, whose jobs are processed one at a time and in order.
    #[must_use]
    pub fn group(mut self, group: impl Into<String>) -> Self {
        self.group = Some(group.into());
        self
    }
}

impl<P: Into<Bytes>> From<P> for NewJob {
    fn from(payload: P) -> Self {
        Self::new(payload)
    }
}

impl From<NewJob> for QueueNewJob {
    fn from(job: NewJob) -> Self {
        let (payload, payload_base64) = json_or_base64(&job.payload);
        Self {
            payload,
            payload_base64,
            headers: job.headers,
            priority: job.priority,
            delay_ms: millis::of(job.delay),
            max_retries: job.retries_max,
            idempotency_key: job.idempotency_key,
            group: job.group,
        }
    }
}

/// Options of [`Queue::lease`](crate::Queue::lease).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeaseOptions {
    /// Maximum number of jobs, from 1 to 1,024. Default: 1.
    pub jobs_max: u32,
    /// Duration of the lease, at most 12 hours. `None` for the setting of the queue, which is 30 s by default.
    pub visibility: Option<Duration>,
}

impl LeaseOptions {
    /// Sets the maximum number of jobs.
    #[must_use]
    pub fn jobs_max(mut self, jobs_max: u32) -> Self {
        self.jobs_max = jobs_max;
        self
    }

    /// Sets the duration of the lease.
    #[must_use]
    pub fn visibility(mut self, visibility: Duration) -> Self {
        self.visibility = Some(visibility);
        self
    }
}

impl Default for LeaseOptions {
    fn default() -> Self {
        Self { jobs_max: 1, visibility: None }
    }
}

/// A leased job.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Job {
    /// The id of the job.
    pub id: JobHandle,
    /// The payload.
    pub payload: Bytes,
    /// The headers that were set when the job was added.
    pub headers: BTreeMap<String, String>,
    /// The priority, from 0 to 9.
    pub priority: u8,
    /// Number of times that the job was leased, including this time.
    pub tries: u32,
    /// The fencing token of the lease. Each further lease of the job has a higher one, so a store can reject
    /// writes of workers with an expired lease.
    pub lease: u64,
    /// When the lease expires, by the clocks of the nodes. Until then no other worker gets the job.
    pub leased_until: SystemTime,
    /// When the job was added to the queue, by the clocks of the nodes.
    pub enqueued_at: SystemTime,
}

impl Job {
    /// Converts the JSON of a leased job. Returns `None` if a field is malformed.
    pub(super) fn parse(job: QueueLeasedJob) -> Option<Self> {
        Some(Self {
            id: job.id.parse().ok()?,
            payload: payload_of(job.payload, job.payload_base64.as_deref()).ok()?,
            headers: job.headers,
            priority: job.priority,
            tries: job.tries,
            lease: job.lease_id.parse().ok()?,
            leased_until: time_of(job.leased_until_ms)?,
            enqueued_at: time_of(job.enqueued_at_ms)?,
        })
    }
}

impl From<&Job> for QueueHeldJob {
    fn from(job: &Job) -> Self {
        Self { job_id: job.id.to_string(), lease_id: job.lease.to_string() }
    }
}
