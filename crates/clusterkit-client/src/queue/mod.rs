//! The API of the work queues.

mod job;
mod worker;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use clusterkit_api::codec::millis;
use clusterkit_api::queue::json::{
    QueueAckJobs, QueueEnqueued, QueueEnqueuedJobs, QueueExtend, QueueHeldJob, QueueLease, QueueLeased,
    QueueNack, QueueNewJob, QueueNewJobs, QueueReady, QueueRemoved, QueueSettled, QueueStats, QueueSuccess,
};
use clusterkit_api::queue::{InvalidJobId, JobHandle, QueueName};
use hyper::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::client::Client;
use crate::error::{Error, ProtocolFault};
use crate::limits::QUEUE_WAIT;
use crate::net::{Call, CallKind, CallTarget, operation_error};
use crate::options::Read;
use crate::scope::Scope;

pub use job::{Job, LeaseOptions, NewJob};
pub use worker::{Worker, WorkerOptions};

/// A work queue. Returned by [`Client::queue`]. Cheap to clone.
///
/// Delivery is at least once: a job is leased to one worker at a time, again and again, until a worker
/// acknowledges it or the job is [dead](NewJob#structfield.retries_max). If a lease expires, another worker can lease the job. Calls with the old lease then fail
/// with [`Error::LeaseLost`].
///
/// Every call can fail with [`Error::Unavailable`], [`Error::Overloaded`], [`Error::Denied`] and
/// [`Error::Protocol`]. Changes can also fail with [`Error::NoSpace`] and [`Error::OutcomeUnknown`]. A failed
/// change may have taken effect only after `OutcomeUnknown` and `Protocol`. If the queue doesn't exist, calls
/// fail with [`Error::NotFound`], except [`enqueue`](Self::enqueue) and [`enqueue_many`](Self::enqueue_many),
/// which create the queue, and [`delete`](Self::delete).
#[derive(Debug, Clone)]
pub struct Queue {
    scope: Scope,
    name: Arc<str>,
}

impl Queue {
    pub(crate) fn new(client: Client, name: &str) -> Result<Self, Error> {
        name.parse::<QueueName>().map_err(|error| Error::invalid(error.to_string()))?;
        Ok(Self { scope: Scope::new(client), name: name.into() })
    }

    /// Returns the queue with the same name in another namespace.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidArgument`] unless the name has 1 to 64 letters, digits, `.`, `_` and `-`.
    pub fn namespace(&self, name: &str) -> Result<Self, Error> {
        Ok(Self { scope: self.scope.namespace(name)?, ..self.clone() })
    }

    /// Sets the maximum duration of each call, including retries. The default is
    /// [`Options::deadline`](crate::Options::deadline()).
    #[must_use]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.scope.deadline = deadline;
        self
    }

    /// Returns the name of the queue.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Adds a job to the queue, and creates the queue if it doesn't exist. Pass a payload of at most 1 MiB,
    /// or a [`NewJob`] to set more options. The job is added once, even if the request is retried.
    ///
    /// # Errors
    ///
    /// See [`Queue`]. Also [`Error::TooLarge`] if the job is too large, and [`Error::Overloaded`] if the rate
    /// limit of the queue is exceeded until the deadline.
    pub async fn enqueue(&self, job: impl Into<NewJob>) -> Result<JobHandle, Error> {
        let job = QueueNewJob::from(job.into());
        handle(&self.post(&self.path("/enqueue"), &job, CallKind::Write).await?)
    }

    /// Adds up to 1,024 jobs to the queue, all or none, and returns their ids in the same order. If the queue
    /// has lanes, the jobs of each lane are added all or none; after [`Error::OutcomeUnknown`], the jobs of
    /// some lanes may have been added.
    ///
    /// # Errors
    ///
    /// As for [`enqueue`](Self::enqueue).
    pub async fn enqueue_many(
        &self,
        jobs: impl IntoIterator<Item = impl Into<NewJob>>,
    ) -> Result<Vec<JobHandle>, Error> {
        let body = QueueNewJobs { jobs: jobs.into_iter().map(|job| job.into().into()).collect() };
        let enqueued: QueueEnqueuedJobs =
            self.post(&self.path("/enqueue/batch"), &body, CallKind::Write).await?;
        enqueued.jobs.iter().map(handle).collect()
    }

    /// Leases jobs that are ready, without waiting. Returns no jobs if none is ready. The order is by
    /// priority, then by the time at which the jobs became due, then by the time at which they were added.
    /// In a queue with lanes, this order holds within each lane.
    ///
    /// # Errors
    ///
    /// See [`Queue`]. After [`Error::OutcomeUnknown`], jobs may have been leased; they become ready again
    /// when these leases expire.
    pub async fn lease(&self, options: &LeaseOptions) -> Result<Vec<Job>, Error> {
        let visibility_ms = options.visibility.map(millis::of);
        let body = QueueLease { max_jobs: Some(options.jobs_max), visibility_ms };
        let leased: QueueLeased = self.post(&self.path("/lease"), &body, CallKind::Unnumbered).await?;
        let jobs: Option<Vec<_>> = leased.jobs.into_iter().map(Job::parse).collect();
        jobs.ok_or_else(|| Error::protocol(ProtocolFault::Body, ""))
    }

    /// Waits until a job is ready, at most for `wait` or 20 s. Returns false if no job became ready. Doesn't
    /// lease the job, so another worker may lease it first. If the queue doesn't exist yet, the call waits
    /// for its first job.
    ///
    /// # Errors
    ///
    /// See [`Queue`]. [`Error::NotFound`] if the queue still doesn't exist after the wait.
    pub async fn ready(&self, wait: Duration) -> Result<bool, Error> {
        let wait = wait.min(QUEUE_WAIT);
        let mut call = self.call(Method::GET, &self.path("/ready"), CallKind::Read(Read::Leader));
        (call.deadline, call.wait) = (call.deadline + wait, wait);
        Ok(self.scope.json::<QueueReady>(&call).await?.ready)
    }

    /// Acknowledges a job: it is done, and is removed from the queue.
    ///
    /// # Errors
    ///
    /// See [`Queue`]. Also [`Error::LeaseLost`] if another worker may have the job, or if the job no longer
    /// exists.
    pub async fn ack(&self, job: &Job) -> Result<(), Error> {
        self.post::<QueueSuccess>("/v1/ack", &QueueHeldJob::from(job), self.settling([job])).await.map(drop)
    }

    /// Acknowledges up to 1,024 jobs. Returns a result for each job, in the same order, with the errors of
    /// [`ack`](Self::ack). If a job is outside the first lane of the queue, the errors of single jobs aren't retried: call
    /// `ack` for each job whose error [is retryable](Error::is_retryable).
    pub async fn ack_many<'j>(&self, jobs: impl IntoIterator<Item = &'j Job>) -> Vec<Result<(), Error>> {
        let jobs: Vec<_> = jobs.into_iter().collect();
        self.try_ack_many(&jobs).await.unwrap_or_else(|error| vec![Err(error); jobs.len()])
    }

    async fn try_ack_many(&self, jobs: &[&Job]) -> Result<Vec<Result<(), Error>>, Error> {
        let body = QueueAckJobs { jobs: jobs.iter().copied().map(QueueHeldJob::from).collect() };
        let call = self.call(Method::POST, "/v1/ack/batch", self.settling(jobs.iter().copied())).json(&body);
        let reply = self.scope.run(&call).await?.found()?;
        let results = reply.json::<QueueSettled>()?.results;
        if results.len() != jobs.len() {
            return Err(Error::protocol(ProtocolFault::ResultCount, &reply.request_id));
        }
        let outcomes = results.into_iter().map(|settled| {
            let Some(error) = settled.error else { return Ok(()) };
            Err(operation_error(error, &reply.request_id, true))
        });
        Ok(outcomes.collect())
    }

    /// Reports that a job has failed. The job is retried after `delay`; without `delay`, after a delay that
    /// doubles with each failure. After too many failures, the job is dead and is no longer retried. `reason`
    /// is stored with the job.
    ///
    /// # Errors
    ///
    /// As for [`ack`](Self::ack). Also [`Error::TooLarge`] if `reason` has more than 1,024 bytes; the job stays leased.
    pub async fn nack(&self, job: &Job, reason: &str, delay: Option<Duration>) -> Result<(), Error> {
        let QueueHeldJob { job_id, lease_id } = job.into();
        let body = QueueNack { job_id, lease_id, reason: reason.to_owned(), delay_ms: delay.map(millis::of) };
        self.post::<QueueSuccess>("/v1/nack", &body, self.settling([job])).await.map(drop)
    }

    /// Extends the lease of a job, so that it expires after `visibility` from now, at most 12 hours.
    ///
    /// # Errors
    ///
    /// As for [`ack`](Self::ack).
    pub async fn extend(&self, job: &Job, visibility: Duration) -> Result<(), Error> {
        let QueueHeldJob { job_id, lease_id } = job.into();
        let body = QueueExtend { job_id, lease_id, visibility_ms: millis::of(visibility) };
        self.post::<QueueSuccess>("/v1/extend", &body, self.settling([job])).await.map(drop)
    }

    /// Returns the number of jobs in each state.
    pub async fn stats(&self) -> Result<QueueStats, Error> {
        let call = self.call(Method::GET, &self.path("/stats"), CallKind::Read(Read::Linearizable));
        self.scope.json(&call).await
    }

    /// Deletes the queue with all its jobs, and returns the number of deleted jobs. Returns 0 if the queue
    /// doesn't exist.
    ///
    /// # Errors
    ///
    /// See [`Queue`]. After [`Error::OutcomeUnknown`], the deletion may still be under way, so use a new name
    /// for new jobs.
    pub async fn delete(&self) -> Result<u64, Error> {
        let call = self.call(Method::DELETE, &self.path(""), CallKind::Sweep);
        match self.scope.run(&call).await?.unless_missing() {
            Some(reply) => Ok(reply.json::<QueueRemoved>()?.removed),
            None => Ok(0),
        }
    }

    /// Creates a worker that calls `handler` for each job of this queue, for several jobs concurrently. Start
    /// it with [`Worker::run_until`].
    pub fn worker<H, F, E>(&self, options: WorkerOptions, handler: H) -> Worker<H>
    where
        H: Fn(Job) -> F + Clone + Send + 'static,
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: fmt::Display + 'static,
    {
        Worker::new(self.clone(), options, handler)
    }

    /// Returns how to send acknowledgements and the like. The client has a session only with the partition of
    /// the queue's name, so requests for jobs in other lanes aren't numbered.
    fn settling<'j>(&self, jobs: impl IntoIterator<Item = &'j Job>) -> CallKind {
        let home = self.scope.client.partition_of(self.name.as_bytes());
        let is_home = |job: &Job| home.is_none_or(|home| job.id.partition == home);
        if jobs.into_iter().all(is_home) { CallKind::Write } else { CallKind::Unnumbered }
    }

    fn path(&self, rest: &str) -> String {
        format!("/v1/queues/{}{rest}", self.name)
    }

    fn call(&self, method: Method, path: &str, kind: CallKind) -> Call {
        self.scope.call(method, self.scope.query().after(path), kind, CallTarget::key(self.name.as_bytes()))
    }

    async fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
        kind: CallKind,
    ) -> Result<T, Error> {
        self.scope.json(&self.call(Method::POST, path, kind).json(body)).await
    }
}

fn handle(job: &QueueEnqueued) -> Result<JobHandle, Error> {
    job.job_id.parse().map_err(|error: InvalidJobId| Error::malformed(error, ""))
}
