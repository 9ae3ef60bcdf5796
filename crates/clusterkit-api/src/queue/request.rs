//! The requests of clients. Each becomes one or more [`QueueCommand`](super::QueueCommand)s or
//! [`QueueQuery`](super::QueueQuery)s.

use std::time::Duration;

use super::{HeldJob, JobHandle, NewJob, PeekRequest, QueueAttributes, QueueName, QueueSetting};

/// Adds jobs to a queue, all or none, and creates the queue if it doesn't exist. If the queue has several lanes, the jobs of each
/// lane are added all or none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Enqueue {
    /// The queue.
    pub queue: QueueName,
    /// The jobs, at most 1,024.
    pub jobs: Vec<NewJob>,
}

/// Leases jobs that are ready: by priority, then by the time at which they were due, then in the order in which they were added.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lease {
    /// The queue.
    pub queue: QueueName,
    /// Maximum number of jobs.
    pub jobs_max: u32,
    /// Duration of the leases; `None` for the default of the queue.
    pub visibility: Option<Duration>,
    /// How long to wait if no job is ready.
    pub wait: Duration,
}

/// Removes one job: leases it and acknowledges it. If the response is lost, so is the job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pop {
    /// The queue.
    pub queue: QueueName,
    /// How long to wait if no job is ready.
    pub wait: Duration,
    /// Whether the response has the payload as a JSON string, which needs more memory than the plain bytes.
    pub is_escaped: bool,
}

/// Waits until a job is ready. Another client may lease it first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WaitForJob {
    /// The queue.
    pub queue: QueueName,
    /// Maximum time to wait for a job.
    pub wait: Duration,
}

/// Ends or extends leases. Each partition succeeds or fails separately.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settle {
    /// The jobs with their leases, at most 1,024.
    pub jobs: Vec<HeldJob>,
    /// The change.
    pub action: SettleAction,
}

/// The action of a [`Settle`] request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SettleAction {
    /// The jobs are done and never come back.
    Ack,
    /// The jobs failed. They are retried, or dead after too many failures.
    Nack {
        /// Reason for the failure. Shown with dead jobs.
        reason: String,
        /// Delay of the retry; by default 100 ms, doubled with each failure.
        delay: Option<Duration>,
    },
    /// The leases last for this duration from now on.
    Extend(Duration),
}

/// Removes jobs, also leased ones, at most 1,024.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CancelJobs(pub Vec<JobHandle>);

/// Changes settings of a queue, one after the other, and creates the queue if it doesn't exist.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigureQueue {
    /// The queue.
    pub queue: QueueName,
    /// The settings.
    pub settings: Vec<QueueSetting>,
}

/// Creates a queue with attributes. Changes nothing if the queue exists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateQueue {
    /// The queue.
    pub queue: QueueName,
    /// The attributes.
    pub attributes: QueueAttributes,
}

/// Changes attributes of an existing queue, all or none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetQueueAttributes {
    /// The queue.
    pub queue: QueueName,
    /// The attributes to add or replace.
    pub set: QueueAttributes,
    /// Names of the attributes to remove.
    pub remove: Vec<String>,
}

/// Reads the attributes of a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetQueueAttributes(pub QueueName);

/// Reads the default duration of the leases of a queue. Needs only its first lane.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetVisibility(pub QueueName);

/// Changes many jobs of a queue. Returns their number. After an error, some jobs may be changed, and the same request
/// changes the rest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeQueue {
    /// The queue.
    pub queue: QueueName,
    /// The change.
    pub action: QueueAction,
}

/// The action of a [`ChangeQueue`] request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QueueAction {
    /// Deletes the queue with all its jobs.
    Delete,
    /// Removes all jobs, also leased ones. The settings stay.
    Purge,
    /// Removes dead jobs lane by lane, the oldest first.
    PurgeDead {
        /// Maximum number of jobs.
        jobs_max: u32,
    },
    /// Makes dead jobs ready again, lane by lane and the oldest first, as if they had never been tried.
    Replay {
        /// Maximum number of jobs.
        jobs_max: u32,
    },
}

/// Reads the settings and counts of a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetQueue(pub QueueName);

/// Lists all queues of the namespace with their settings and counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListQueues;

/// Lists jobs of a queue without leasing them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListJobs {
    /// The queue.
    pub queue: QueueName,
    /// The selection of jobs, and the page to return.
    pub page: PeekRequest,
}

/// Reads a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GetJob(pub JobHandle);
