//! Jobs: how they are added, leased and listed.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use clusterkit_core::id::PartitionId;
use clusterkit_core::replica::LogTime;
use serde::{Deserialize, Serialize};

use super::limits::{DELAY_MAX, GROUP_BYTES_MAX, HEADERS_MAX, JOB_BYTES_MAX, KEY_BYTES_MAX, PRIORITY_MAX};
use super::response::{QueueLimit, QueueRefusal};
use crate::codec::{self, millis};

/// Id of a queue within its partition. A queue that is purged or created again gets a new id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct QueueId(pub u64);

/// Id of a job within its partition. Ids are reused only after a data loss.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct JobId {
    /// The queue.
    pub queue: QueueId,
    /// Offset in the log of the command that added the job, plus one.
    pub entry: u64,
    /// Position among the jobs of the command that added the job, counted from 0.
    pub index: u32,
}

impl fmt::Display for JobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.queue.0, self.entry, self.index)
    }
}

impl FromStr for JobId {
    type Err = InvalidJobId;

    fn from_str(text: &str) -> Result<Self, InvalidJobId> {
        let numbers = text.split('-').map(str::parse).collect::<Result<Vec<u64>, _>>();
        let Ok([queue, entry, index]) = numbers.as_deref() else { return Err(InvalidJobId) };
        let index = u32::try_from(*index).map_err(|_| InvalidJobId)?;
        let id = Self { queue: QueueId(*queue), entry: *entry, index };
        // Reject other spellings, such as leading zeros, so that each job has exactly one id as text.
        if id.to_string() == text { Ok(id) } else { Err(InvalidJobId) }
    }
}

/// The text isn't the id of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid job id; use the `job_id` of the response to `enqueue`")]
#[non_exhaustive]
pub struct InvalidJobId;

/// Fencing token of a lease. Each lease of a job has a higher token than the previous one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LeaseId(pub u64);

/// A job and its lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobLease {
    /// The job.
    pub job: JobId,
    /// The lease.
    pub lease: LeaseId,
}

/// Id of a job within the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JobHandle {
    /// Partition of the job's queue.
    pub partition: PartitionId,
    /// Id of the job within the partition.
    pub job: JobId,
}

impl fmt::Display for JobHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.partition.0, self.job)
    }
}

impl FromStr for JobHandle {
    type Err = InvalidJobId;

    fn from_str(text: &str) -> Result<Self, InvalidJobId> {
        let (partition, job) = text.split_once('-').ok_or(InvalidJobId)?;
        let partition = PartitionId(partition.parse().map_err(|_| InvalidJobId)?);
        let handle = Self { partition, job: job.parse()? };
        if handle.to_string() == text { Ok(handle) } else { Err(InvalidJobId) }
    }
}

/// A job and its lease, unique within the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeldJob {
    /// The job.
    pub job: JobHandle,
    /// The lease.
    pub lease: LeaseId,
}

impl HeldJob {
    /// Returns the partition, and the job and its lease within the partition.
    #[must_use]
    pub fn split(&self) -> (PartitionId, JobLease) {
        (self.job.partition, JobLease { job: self.job.job, lease: self.lease })
    }
}

/// Names and values that are stored with a payload, in order.
pub type Headers = Vec<(String, String)>;

/// A job to add to a queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewJob {
    /// The payload.
    pub payload: Bytes,
    /// The headers, at most [`HEADERS_MAX`].
    #[serde(deserialize_with = "codec::bounded::<HEADERS_MAX, _, _>")]
    pub headers: Headers,
    /// Priority, 0 to [`PRIORITY_MAX`]. Jobs with a higher priority are leased first.
    pub priority: u8,
    /// Time before the job can be leased, at most [`DELAY_MAX`].
    #[serde(with = "millis")]
    pub delay: Duration,
    /// Maximum number of retries after a failure, or [`RETRIES_UNLIMITED`](super::limits::RETRIES_UNLIMITED). Expired
    /// leases don't count. `None` for the default of the queue.
    pub retries_max: Option<u32>,
    /// Idempotency key. For [`KEY_LIFETIME`](super::limits::KEY_LIFETIME), no other job with this key is
    /// added to the queue, even if the job is acknowledged or dead. Cancelling or purging the job releases
    /// the key.
    pub key: Option<Bytes>,
    /// Name of a group, 1 to [`GROUP_BYTES_MAX`] bytes. Jobs of a group are leased one at a time, in the
    /// order in which they were added. While a job is leased or waits for a retry, later jobs of the group
    /// are blocked.
    pub group: Option<Bytes>,
}

impl NewJob {
    /// Creates a job with priority 0 and no delay.
    #[must_use]
    pub fn new(payload: impl Into<Bytes>) -> Self {
        let (payload, headers, delay) = (payload.into(), Headers::new(), Duration::ZERO);
        Self { payload, headers, priority: 0, delay, retries_max: None, key: None, group: None }
    }

    pub(super) fn check(&self) -> Result<(), QueueRefusal> {
        QueueLimit::JobBytes.check(job_bytes(&self.payload, &self.headers), JOB_BYTES_MAX)?;
        QueueLimit::Headers.check(self.headers.len(), HEADERS_MAX)?;
        QueueLimit::Priority.check(usize::from(self.priority), usize::from(PRIORITY_MAX))?;
        QueueLimit::KeyBytes.check(self.key.as_ref().map_or(0, Bytes::len), KEY_BYTES_MAX)?;
        if self.key.as_ref().is_some_and(Bytes::is_empty) {
            return Err(QueueRefusal::KeyEmpty);
        }
        QueueLimit::GroupBytes.check(self.group.as_ref().map_or(0, Bytes::len), GROUP_BYTES_MAX)?;
        if self.group.as_ref().is_some_and(Bytes::is_empty) {
            return Err(QueueRefusal::GroupEmpty);
        }
        if self.delay > DELAY_MAX { Err(QueueRefusal::DelayInvalid) } else { Ok(()) }
    }
}

/// Returns the size of payload and headers, in bytes.
pub fn job_bytes(payload: &Bytes, headers: &Headers) -> usize {
    payload.len() + headers.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>()
}

/// A job that was leased.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeasedJob {
    /// The job.
    pub job: JobId,
    /// The lease.
    pub lease: LeaseId,
    /// End of the lease. No other worker can lease the job before.
    pub until: LogTime,
    /// The payload.
    pub payload: Bytes,
    /// The headers.
    pub headers: Headers,
    /// The priority.
    pub priority: u8,
    /// Number of leases of the job, including this lease.
    pub tries: u32,
    /// Time at which the job was added.
    pub enqueued_at: LogTime,
}

/// The state of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobState {
    /// The job failed too often. It is kept until it is replayed or purged.
    Dead {
        /// Time at which the job became dead.
        at: LogTime,
        /// The last error.
        reason: String,
    },
    /// The job waits for its delay or retry.
    Delayed {
        /// End of the delay.
        until: LogTime,
    },
    /// A worker holds the job.
    Leased {
        /// The lease.
        lease: LeaseId,
        /// End of the lease.
        until: LogTime,
    },
    /// The job can be leased.
    Ready {
        /// Time at which the job became ready.
        since: LogTime,
    },
    /// The job is due, but waits for an earlier job of its group.
    Blocked {
        /// Time at which the job was due.
        since: LogTime,
    },
}

impl JobState {
    /// Returns the name of the state, in lower case.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::Dead { .. } => "dead",
            Self::Delayed { .. } => "delayed",
            Self::Leased { .. } => "leased",
            Self::Ready { .. } => "ready",
            Self::Blocked { .. } => "blocked",
        }
    }

    /// Returns the end of a lease or a delay, or else the time at which the job entered the state.
    #[must_use]
    pub fn time(&self) -> LogTime {
        match self {
            Self::Dead { at, .. } => *at,
            Self::Delayed { until } | Self::Leased { until, .. } => *until,
            Self::Ready { since } | Self::Blocked { since } => *since,
        }
    }

    /// Returns the last error of a dead job.
    #[must_use]
    pub fn reason(&self) -> Option<&str> {
        match self {
            Self::Dead { reason, .. } => Some(reason),
            _ => None,
        }
    }
}

/// A job as it is listed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobInfo {
    /// The job.
    pub job: JobId,
    /// The state.
    pub state: JobState,
    /// The payload.
    pub payload: Bytes,
    /// The headers.
    pub headers: Headers,
    /// The priority.
    pub priority: u8,
    /// Number of leases of the job.
    pub tries: u32,
    /// Number of leases that expired. At [`LOST_LEASES_MAX`](super::limits::LOST_LEASES_MAX), the job is
    /// dead.
    pub lost_leases: u32,
    /// Maximum number of retries after a failure.
    pub retries_max: u32,
    /// Time at which the job was added.
    pub enqueued_at: LogTime,
    /// The group. `None` if the job has no group.
    pub group: Option<Bytes>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_id_has_exactly_one_text_form() {
        let id = JobId { queue: QueueId(7), entry: 120, index: 3 };
        assert_eq!(id.to_string().parse(), Ok(id));
        for text in ["", "7-120", "7-120-3-1", "07-120-3", "7-120-+3", "7-120-4294967296", "a-b-c"] {
            assert_eq!(text.parse::<JobId>(), Err(InvalidJobId), "{text}");
        }
    }

    #[test]
    fn a_job_handle_has_exactly_one_text_form() {
        let job = JobId { queue: QueueId(7), entry: 120, index: 3 };
        let handle = JobHandle { partition: PartitionId(12), job };
        assert_eq!((handle.to_string().as_str(), "12-7-120-3".parse()), ("12-7-120-3", Ok(handle)));
        for text in ["", "12", "7-120-3", "012-7-120-3"] {
            assert!(text.parse::<JobHandle>().is_err(), "{text}");
        }
    }
}
