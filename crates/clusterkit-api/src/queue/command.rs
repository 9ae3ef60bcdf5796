//! Commands that change queues and jobs.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::limits::{
    ATTRIBUTES_BYTES_MAX, BATCH_BYTES_MAX, DELAY_MAX, JOBS_MAX, LANES_MAX, REASON_BYTES_MAX, VISIBILITY_MAX,
};
use super::{JobId, JobLease, NewJob, QueueLimit, QueueName, QueueRefusal, job_bytes};
use crate::codec::{self, millis};

/// A change of queues and jobs. Returns a [`QueueResponse`](super::QueueResponse).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueueCommand {
    /// Acknowledges jobs: they are removed and never leased again.
    Ack(#[serde(deserialize_with = "codec::bounded::<JOBS_MAX, _, _>")] Vec<JobLease>),
    /// Removes jobs in any state, together with their idempotency keys. A worker that holds such a job gets
    /// an error when it extends or acknowledges the job.
    Cancel(#[serde(deserialize_with = "codec::bounded::<JOBS_MAX, _, _>")] Vec<JobId>),
    /// Changes a setting of a queue. Creates the queue if it is missing.
    Configure {
        /// The queue.
        queue: QueueName,
        /// The new setting.
        change: QueueSetting,
    },
    /// Deletes a queue with all its jobs. Takes effect immediately; disk space is freed later. A queue with
    /// several lanes is not deleted, but emptied and reset.
    Delete(QueueName),
    /// Adds jobs to a queue, all or none. Creates the queue if it is missing.
    Enqueue {
        /// The queue.
        queue: QueueName,
        /// The jobs, in order.
        #[serde(deserialize_with = "codec::bounded::<JOBS_MAX, _, _>")]
        jobs: Vec<NewJob>,
        /// Number of lanes that the sender assumes, set only for the first lane. Another number is refused
        /// with [`QueueRefusal::LanesOther`].
        lanes: Option<u32>,
    },
    /// Extends leases. An expired lease can be extended, too, unless the job has been leased again.
    Extend {
        /// The jobs and their leases.
        #[serde(deserialize_with = "codec::bounded::<JOBS_MAX, _, _>")]
        jobs: Vec<JobLease>,
        /// The new duration of the leases, counted from now, at most [`VISIBILITY_MAX`].
        #[serde(with = "millis")]
        visibility: Duration,
    },
    /// Leases jobs that are ready: by priority, then by when they were due, then in the order in which they
    /// were added. At most one job of each group is leased.
    Lease {
        /// The queue.
        queue: QueueName,
        /// Maximum number of jobs. 0 counts as 1.
        jobs_max: u32,
        /// Duration of the leases, at most [`VISIBILITY_MAX`]. `None` for the default of the queue.
        visibility: Option<Millis>,
        /// Number of lanes that the sender assumes, as in [`Enqueue`](Self::Enqueue).
        lanes: Option<u32>,
    },
    /// Returns failed jobs. Each is retried after a delay, or becomes dead if it has no retries left.
    Nack {
        /// The jobs and their leases.
        #[serde(deserialize_with = "codec::bounded::<JOBS_MAX, _, _>")]
        jobs: Vec<JobLease>,
        /// The error, which is shown with dead jobs.
        reason: String,
        /// Delay before the retry, at most [`DELAY_MAX`]. `None` for exponential backoff.
        delay: Option<Millis>,
        /// Random number of the sender, for the jitter of the backoff.
        random: u64,
    },
    /// Removes all jobs of a queue, leased jobs included, and their idempotency keys. Takes effect
    /// immediately; disk space is freed later.
    Purge(QueueName),
    /// Removes dead jobs of a queue and their idempotency keys, starting with those that died first.
    PurgeDead {
        /// The queue.
        queue: QueueName,
        /// Maximum number of jobs.
        jobs_max: u32,
    },
    /// Makes dead jobs of a queue ready again, starting with those that died first. Their retries start
    /// again. A job with a group comes after the jobs of the group that are already due.
    Replay {
        /// The queue.
        queue: QueueName,
        /// Maximum number of jobs.
        jobs_max: u32,
    },
    /// Processes everything that is due in the partition, in all queues: delayed jobs, expired leases and
    /// idempotency keys, and rows of deleted queues. The leader of the partition proposes it when
    /// [`QueueQuery::Due`](super::QueueQuery::Due) returns a time that has passed.
    Tick,
    /// Creates a queue with attributes. Changes nothing if the queue exists.
    Create {
        /// The queue.
        queue: QueueName,
        /// The attributes.
        attributes: QueueAttributes,
    },
    /// Changes attributes of an existing queue, all or none.
    SetAttributes {
        /// The queue.
        queue: QueueName,
        /// The attributes to add or replace.
        set: QueueAttributes,
        /// Names of the attributes to remove.
        remove: Vec<String>,
    },
}

/// Names and values that are stored with a queue until it is deleted, and have no effect on the queue itself. The SQS
/// protocol keeps its settings in them.
pub type QueueAttributes = BTreeMap<String, String>;

/// A duration in whole milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Millis(#[serde(with = "millis")] pub Duration);

/// A setting of a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueueSetting {
    /// True to pause the queue: jobs can be added, but not leased.
    Paused(bool),
    /// Rate limit for new jobs. `None` for no limit.
    Rate(Option<RateLimit>),
    /// Number of retries after a failure, for jobs that don't set their own.
    RetriesMax(u32),
    /// Duration of leases, for requests that don't set their own.
    Visibility(Millis),
    /// Number of partitions over which the jobs are spread, at most [`LANES_MAX`]. Can be changed only once,
    /// from 1, while the queue is empty and remembers no idempotency keys.
    Lanes(u32),
}

/// A token bucket. Each new job takes a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RateLimit {
    /// Maximum number of tokens. The bucket is full at first.
    pub capacity: u32,
    /// Refill rate, in thousandths of a token per second.
    pub refill_millis: u64,
}

impl RateLimit {
    /// The valid numbers of tokens per second.
    pub const REFILL_RATES: RangeInclusive<f64> = 0.001..=1e15;

    /// Creates a limit from the number of tokens per second. Returns `None` unless the number is in
    /// [`REFILL_RATES`](Self::REFILL_RATES).
    #[must_use]
    pub fn new(capacity: u32, refill_rate: f64) -> Option<Self> {
        let refill_millis = (refill_rate * 1_000.0).round() as u64;
        Self::REFILL_RATES.contains(&refill_rate).then_some(Self { capacity, refill_millis })
    }

    /// Returns the refill rate in tokens per second.
    #[must_use]
    pub fn refill_rate(&self) -> f64 {
        self.refill_millis as f64 / 1_000.0
    }
}

impl QueueCommand {
    /// Checks everything that doesn't depend on the state.
    ///
    /// # Errors
    ///
    /// Returns the reason why the command is invalid.
    pub fn check(&self) -> Result<(), QueueRefusal> {
        match self {
            Self::Ack(jobs) => check_count(jobs.len()),
            Self::Cancel(jobs) => check_count(jobs.len()),
            Self::Configure { change, .. } => change.check(),
            Self::Create { attributes, .. } | Self::SetAttributes { set: attributes, .. } => {
                check_attributes(attributes)
            }
            Self::Enqueue { jobs, .. } => check_jobs(jobs),
            Self::Extend { jobs, visibility } => {
                check_count(jobs.len())?;
                check_visibility(*visibility)
            }
            Self::Lease { visibility, .. } => visibility.map_or(Ok(()), |it| check_visibility(it.0)),
            Self::Nack { jobs, reason, delay, .. } => {
                check_count(jobs.len())?;
                QueueLimit::ReasonBytes.check(reason.len(), REASON_BYTES_MAX)?;
                let is_valid = delay.is_none_or(|delay| delay.0 <= DELAY_MAX);
                if is_valid { Ok(()) } else { Err(QueueRefusal::DelayInvalid) }
            }
            _ => Ok(()),
        }
    }

    /// Returns true if the command can add data. When the disk is nearly full, only other commands are
    /// accepted, so that workers can still process jobs and empty the queues.
    pub fn may_grow(&self) -> bool {
        match self {
            Self::Enqueue { .. } => true,
            Self::Ack(..)
            | Self::Cancel(..)
            | Self::Configure { .. }
            | Self::Create { .. }
            | Self::Delete(..)
            | Self::Extend { .. }
            | Self::Lease { .. }
            | Self::Nack { .. }
            | Self::Purge(..)
            | Self::PurgeDead { .. }
            | Self::Replay { .. }
            | Self::SetAttributes { .. }
            | Self::Tick => false,
        }
    }
}

impl QueueSetting {
    /// Checks everything that doesn't depend on the state.
    ///
    /// # Errors
    ///
    /// Returns the reason why the setting is invalid.
    pub fn check(&self) -> Result<(), QueueRefusal> {
        match self {
            Self::Rate(Some(rate)) if rate.capacity == 0 || rate.refill_millis == 0 => {
                Err(QueueRefusal::RateInvalid)
            }
            Self::Visibility(visibility) => check_visibility(visibility.0),
            Self::Lanes(lanes) if !(1..=LANES_MAX).contains(lanes) => Err(QueueRefusal::LanesInvalid),
            Self::Lanes(_) | Self::Paused(_) | Self::Rate(_) | Self::RetriesMax(_) => Ok(()),
        }
    }
}

fn check_count(jobs: usize) -> Result<(), QueueRefusal> {
    QueueLimit::Jobs.check(jobs, JOBS_MAX)
}

/// Checks the jobs of a request.
///
/// # Errors
///
/// Returns an error if there are too many jobs, or one of them is invalid.
pub fn check_jobs(jobs: &[NewJob]) -> Result<(), QueueRefusal> {
    check_count(jobs.len())?;
    jobs.iter().try_for_each(NewJob::check)?;
    let bytes = jobs.iter().map(|job| job_bytes(&job.payload, &job.headers)).sum();
    QueueLimit::BatchBytes.check(bytes, BATCH_BYTES_MAX)
}

/// Checks the size of the attributes of a queue.
///
/// # Errors
///
/// Returns an error if they exceed [`ATTRIBUTES_BYTES_MAX`].
pub fn check_attributes(attributes: &QueueAttributes) -> Result<(), QueueRefusal> {
    let bytes = attributes.iter().map(|(name, value)| name.len() + value.len()).sum();
    QueueLimit::AttributesBytes.check(bytes, ATTRIBUTES_BYTES_MAX)
}

fn check_visibility(visibility: Duration) -> Result<(), QueueRefusal> {
    let is_valid = !visibility.is_zero() && visibility <= VISIBILITY_MAX;
    if is_valid { Ok(()) } else { Err(QueueRefusal::VisibilityInvalid) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_exact_to_a_thousandth() {
        assert_eq!(RateLimit::new(10, 0.5), Some(RateLimit { capacity: 10, refill_millis: 500 }));
        assert_eq!([-1.0, 0.000_5, 1e18, f64::NAN].map(|rate| RateLimit::new(10, rate)), [None; 4]);
    }
}
