//! Queries that read queues and jobs, and their results.

use bytes::Bytes;
use clusterkit_core::replica::LogTime;
use serde::{Deserialize, Serialize};

use super::limits::{RETRIES_DEFAULT, VISIBILITY_DEFAULT};
use super::{JobId, JobInfo, Millis, QueueAttributes, QueueId, QueueName, RateLimit};

/// A query of queues and jobs. Returns a [`QueueQueryResult`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueueQuery {
    /// Returns the time at which the next [`Tick`](super::QueueCommand::Tick) is due, in any namespace.
    Due,
    /// Lists the queues of all namespaces in this partition, in the order in which they were created, after the
    /// last queue of the previous page; `None` for the first page. Ignores the namespace of the request.
    Everything(Option<QueueId>),
    /// Reads a job.
    Job(JobId),
    /// Lists jobs of a queue without leasing them.
    Peek {
        /// The queue.
        queue: QueueName,
        /// The jobs to list.
        page: PeekRequest,
    },
    /// Lists the queues of the namespace in this partition, sorted by name, after the last queue of the previous
    /// page; `None` for the first page.
    Queues(Option<QueueName>),
    /// Returns whether a job of a queue can be leased now.
    Ready(QueueName),
    /// Returns the settings and statistics of a queue.
    Status(QueueName),
    /// Returns the attributes of a queue.
    Attributes(QueueName),
}

/// Selects jobs of a queue and their order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobSelection {
    /// All jobs, in the order in which they were added.
    All,
    /// Dead jobs, in the order in which they died.
    Dead,
    /// Jobs that are ready, in the order in which they will be leased.
    #[default]
    Ready,
}

/// A page of the jobs of a queue.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeekRequest {
    /// The jobs to list, and their order. If the queue has several lanes, the jobs are ordered within each
    /// lane, and the lanes follow one another.
    pub selection: JobSelection,
    /// Maximum number of jobs, from 1 to [`PAGE_JOBS_MAX`](super::limits::PAGE_JOBS_MAX). Other values are
    /// clamped.
    pub jobs_max: u32,
    /// Cursor of the previous page. `None` for the first page.
    pub cursor: Option<Bytes>,
}

/// The result of a [`QueueQuery`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum QueueQueryResult {
    /// The time of the next tick, which may have passed. `None` if nothing is going to be due.
    Due(Option<LogTime>),
    /// Queues of all namespaces.
    Everything {
        /// Id, namespace, name and status of each queue.
        queues: Vec<(QueueId, String, QueueName, QueueStatus)>,
        /// True if there are more queues after the last one.
        more: bool,
    },
    /// A job. `None` if it doesn't exist.
    Job(Option<JobInfo>),
    /// A page of jobs.
    Page {
        /// The jobs, in the selected order. May be empty although there are more pages.
        jobs: Vec<JobInfo>,
        /// Cursor of the next page. `None` after the last page.
        cursor: Option<Bytes>,
    },
    /// The queues of a namespace.
    Queues {
        /// Name and status of each queue.
        queues: Vec<(QueueName, QueueStatus)>,
        /// True if there are more queues after the last one.
        more: bool,
    },
    /// The queue doesn't exist.
    QueueUnknown,
    /// Whether a job can be leased.
    Ready {
        /// True if a job can be leased now. False if the queue is paused.
        is_ready: bool,
        /// Number of lanes of the queue.
        lanes: u32,
    },
    /// The settings and statistics of the queue.
    Status(QueueStatus),
    /// The attributes of the queue.
    Attributes(QueueAttributes),
}

/// The settings and statistics of a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueStatus {
    /// The settings.
    pub settings: QueueSettings,
    /// Number of jobs in each state.
    pub counts: JobCounts,
    /// Number of operations on jobs since the queue was created.
    pub totals: JobTotals,
    /// Time at which the oldest ready job became ready. `None` if no job is ready.
    pub ready_since: Option<LogTime>,
    /// The current time of the partition's log, to calculate how long the job has waited.
    pub now: LogTime,
}

impl QueueStatus {
    /// Adds the status of another lane of the same queue. Keeps the settings of this lane, but adds up the
    /// rate limits.
    pub fn add(&mut self, lane: &Self) {
        let (counts, totals) = (&mut self.counts, &mut self.totals);
        counts.blocked += lane.counts.blocked;
        counts.dead += lane.counts.dead;
        counts.delayed += lane.counts.delayed;
        counts.leased += lane.counts.leased;
        counts.ready += lane.counts.ready;
        totals.acked += lane.totals.acked;
        totals.enqueued += lane.totals.enqueued;
        totals.expired += lane.totals.expired;
        totals.leased += lane.totals.leased;
        totals.nacked += lane.totals.nacked;
        self.ready_since = self.ready_since.into_iter().chain(lane.ready_since).min();
        self.now = self.now.max(lane.now);
        if let (Some(rate), Some(more)) = (&mut self.settings.rate, lane.settings.rate) {
            rate.capacity = rate.capacity.saturating_add(more.capacity);
            rate.refill_millis = rate.refill_millis.saturating_add(more.refill_millis);
        }
    }
}

/// The settings of a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueSettings {
    /// True if the queue is paused: jobs can be added, but not leased.
    pub is_paused: bool,
    /// Rate limit for new jobs. `None` for no limit.
    pub rate: Option<RateLimit>,
    /// Default number of retries after a failure.
    pub retries_max: u32,
    /// Default duration of a lease.
    pub visibility: Millis,
    /// Number of partitions over which the jobs are spread.
    pub lanes: u32,
}

impl Default for QueueSettings {
    /// Returns the settings of a new queue.
    fn default() -> Self {
        let (retries_max, visibility) = (RETRIES_DEFAULT, Millis(VISIBILITY_DEFAULT));
        Self { is_paused: false, rate: None, retries_max, visibility, lanes: 1 }
    }
}

/// Number of jobs of a queue in each state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobCounts {
    /// Jobs that wait for an earlier job of their group.
    pub blocked: u64,
    /// Jobs that failed too often.
    pub dead: u64,
    /// Jobs that wait for their delay or retry.
    pub delayed: u64,
    /// Jobs that a worker holds.
    pub leased: u64,
    /// Jobs that can be leased.
    pub ready: u64,
}

/// Number of operations on jobs since their queue was created. A job counts once for each operation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = QueueTotals))]
pub struct JobTotals {
    /// Jobs that were acknowledged.
    pub acked: u64,
    /// Jobs that were added.
    pub enqueued: u64,
    /// Leases that expired.
    pub expired: u64,
    /// Leases that were granted.
    pub leased: u64,
    /// Failures that were reported.
    pub nacked: u64,
}
