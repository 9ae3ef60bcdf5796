//! Responses of work queues to commands, and events for clients that watch a queue.

use serde::{Deserialize, Serialize};

use super::limits::{DELAY_MAX, LANES_MAX, VISIBILITY_MAX};
use super::{JobId, LeasedJob, QueueName};

/// The result of a [`QueueCommand`](super::QueueCommand).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueueResponse {
    /// The command was carried out.
    Done {
        /// Number of affected jobs.
        jobs: u32,
        /// True if there may be more jobs. Repeat the command to process them.
        more: bool,
    },
    /// The jobs were added. They are in the order of the request.
    Enqueued(Vec<EnqueuedJob>),
    /// Jobs were leased. Empty if no job is ready or the queue is paused.
    Leased(Vec<LeasedJob>),
    /// The command was refused. Nothing changed.
    Refused(QueueRefusal),
    /// The result for each job, in the order of the request.
    Settled(Vec<SettleOutcome>),
}

/// A change of a queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum QueueEvent {
    /// Waiting workers should read this queue again: jobs became ready, or the queue was created or got lanes.
    Ready(QueueName),
}

/// A job that was added to a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnqueuedJob {
    /// Id of the job.
    pub job: JobId,
    /// True if an earlier job has the same idempotency key. Then this is the earlier job, and nothing was
    /// added.
    pub is_known: bool,
}

/// The result of an operation on a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SettleOutcome {
    /// The operation was carried out.
    Done,
    /// The lease is outdated: the job was leased again or returned, or a later job of its group has started.
    /// Nothing changed.
    Stale,
    /// The job doesn't exist: it was acknowledged, cancelled or purged. Nothing changed.
    Unknown,
}

/// Reason why a command or query was refused. Nothing changed. A retry helps only if the variant says so.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum QueueRefusal {
    /// The delay is above [`DELAY_MAX`].
    #[error("the delay of the job is too long; use at most {} days", DELAY_MAX.as_secs() / 86_400)]
    DelayInvalid,
    /// The idempotency key is empty.
    #[error("the idempotency key is empty; use at least one byte")]
    KeyEmpty,
    /// The number of lanes can't be changed from the given number: the queue has jobs, remembers idempotency keys, or
    /// already has several lanes.
    #[error(
        "cannot change the queue's {0} lane(s): the number changes only once, from one to several, while the \
         queue is empty and remembers no idempotency keys; use a queue with another name"
    )]
    LanesFixed(u32),
    /// The number of lanes is 0, above [`LANES_MAX`], or above the number of partitions.
    #[error(
        "invalid number of lanes; use 1 to {LANES_MAX}, and at most as many as the cluster has partitions"
    )]
    LanesInvalid,
    /// The queue has this number of lanes, and not the one that the sender assumed. Choose the lane again and
    /// repeat the command.
    #[error("the queue has {0} lane(s), not the expected number; read its settings and retry")]
    LanesOther(u32),
    /// The queue doesn't exist. A retry helps after a job was added to it.
    #[error("there is no such queue; check the name and the namespace")]
    QueueUnknown,
    /// The rate limit of the queue is exceeded. Retry after the given time.
    #[error("the rate limit of the queue is exceeded; retry in {after_millis} ms")]
    RateLimited {
        /// Time to wait, in milliseconds.
        after_millis: u64,
    },
    /// The rate limit has a capacity or refill rate of 0, or less than one token for each lane.
    #[error(
        "invalid rate limit; use a capacity of at least 1 and a refill rate of at least 0.001, each \
         multiplied by the number of lanes"
    )]
    RateInvalid,
    /// A limit is exceeded.
    #[error("{} ({size}, limit {limit}); {}", what.problem(), what.advice())]
    TooLarge {
        /// The limit that is exceeded.
        what: QueueLimit,
        /// The actual size.
        size: u64,
        /// The maximum size.
        limit: u64,
    },
    /// The duration of the lease is 0 or above [`VISIBILITY_MAX`].
    #[error("invalid lease duration; use more than 0 and at most {} hours", VISIBILITY_MAX.as_secs() / 3_600)]
    VisibilityInvalid,
    /// The name of the group is empty.
    #[error("the name of the group is empty; leave out `group` for a job without a group")]
    GroupEmpty,
}

/// A limit of work queues. The values are constants in [`limits`](super::limits), except for the capacity of a rate limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueueLimit {
    /// Size of all jobs in a request, in bytes.
    BatchBytes,
    /// Number of headers of a job.
    Headers,
    /// Size of payload and headers, in bytes.
    JobBytes,
    /// Number of jobs in a request.
    Jobs,
    /// Number of jobs in a request, if the capacity of the queue's rate limit is lower than the general
    /// limit.
    JobsAtOnce,
    /// Length of an idempotency key, in bytes.
    KeyBytes,
    /// Priority of a job.
    Priority,
    /// Length of the error of a failed job, in bytes.
    ReasonBytes,
    /// Length of the name of a group, in bytes.
    GroupBytes,
    /// Size of the attributes of a queue, in bytes.
    AttributesBytes,
}

impl QueueLimit {
    /// Checks a size.
    ///
    /// # Errors
    ///
    /// Returns [`QueueRefusal::TooLarge`] if the size is above the limit.
    pub fn check(self, size: usize, limit: usize) -> Result<(), QueueRefusal> {
        let (size, limit) = (size as u64, limit as u64);
        if size <= limit { Ok(()) } else { Err(QueueRefusal::TooLarge { what: self, size, limit }) }
    }

    fn advice(self) -> &'static str {
        match self {
            Self::BatchBytes | Self::Jobs => "split the request",
            Self::JobsAtOnce => {
                "split the request, or raise the rate limit's `capacity` (--burst), which lanes share"
            }
            Self::AttributesBytes | Self::KeyBytes | Self::ReasonBytes | Self::GroupBytes => {
                "send fewer bytes"
            }
            Self::Headers => "use fewer headers",
            Self::JobBytes => "store large data elsewhere, and put a reference into the job",
            Self::Priority => "use a lower priority",
        }
    }

    fn problem(self) -> &'static str {
        match self {
            Self::AttributesBytes => "the attributes of the queue have too many bytes",
            Self::BatchBytes => "the jobs of the request have too many bytes",
            Self::Headers => "the job has too many headers",
            Self::JobBytes => "the job has too many bytes",
            Self::Jobs => "the request has too many jobs",
            Self::JobsAtOnce => "the request has more jobs than the rate limit allows",
            Self::KeyBytes => "the idempotency key has too many bytes",
            Self::Priority => "the priority is too high",
            Self::ReasonBytes => "the reason has too many bytes",
            Self::GroupBytes => "the name of the group has too many bytes",
        }
    }
}
