//! A worker, which leases and processes the jobs of a queue.

use std::fmt;
use std::pin::pin;
use std::time::Duration;

use clusterkit_api::queue::limits::{JOBS_MAX, REASON_BYTES_MAX};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tracing::warn;

use super::{Job, LeaseOptions, Queue};
use crate::error::Error;
use crate::limits::{QUEUE_WAIT, WORKER_PAUSE};

/// Options of a [`Worker`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WorkerOptions {
    /// Maximum number of jobs that are processed concurrently, at least 1. Default: 1.
    pub concurrency: usize,
    /// Duration of a lease. Default: 30 s. The worker extends the lease after each third of this time. If the
    /// process fails, other workers get its jobs after this time. Should be longer than the [deadline](Queue::deadline)
    /// of the queue: if the request for a lease takes longer than the lease, the handler may start, but is cancelled at once.
    pub visibility: Duration,
}

impl WorkerOptions {
    /// Sets the maximum number of jobs that are processed concurrently. 0 counts as 1.
    #[must_use]
    pub fn concurrency(mut self, concurrency: usize) -> Self {
        self.concurrency = concurrency.max(1);
        self
    }

    /// Sets the duration of a lease.
    #[must_use]
    pub fn visibility(mut self, visibility: Duration) -> Self {
        self.visibility = visibility;
        self
    }
}

impl Default for WorkerOptions {
    fn default() -> Self {
        Self { concurrency: 1, visibility: Duration::from_secs(30) }
    }
}

/// Processes the jobs of a queue, several concurrently. Created by [`Queue::worker`].
///
/// - If the handler succeeds, the worker acknowledges the job. If the handler returns an error or panics, the
///   job has failed, and the queue retries it later. The text of the error is stored with the job.
/// - The worker extends the lease while the handler runs. If the lease expires nevertheless, because the
///   process was suspended or no node could be reached, the handler is cancelled at its next `await`, because
///   another worker may have the job.
/// - A handler must not block its thread, which may be needed to extend the lease. Use [`tokio::task::spawn_blocking`].
/// - Each job is processed at least once, and more than once only after a failure. So handlers must be
///   idempotent.
/// - Lost leases, results that can't be reported and the first of a series of temporary errors are logged with
///   [`tracing`], as warnings.
#[derive(Debug)]
pub struct Worker<H> {
    queue: Queue,
    options: WorkerOptions,
    handler: H,
}

impl<H, F, E> Worker<H>
where
    H: Fn(Job) -> F + Clone + Send + 'static,
    F: Future<Output = Result<(), E>> + Send + 'static,
    E: fmt::Display + 'static,
{
    pub(super) fn new(queue: Queue, options: WorkerOptions, handler: H) -> Self {
        let concurrency = options.concurrency.max(1);
        Self { queue, options: options.concurrency(concurrency), handler }
    }

    /// Processes jobs until the future `stop` is ready. Then the worker leases no more jobs, and finishes the
    /// running ones. Temporary errors are retried without a limit. A request for leases that is under way isn't cancelled,
    /// so without a cluster, the stop can take as long as the [deadline](Queue::deadline) of the queue. The stop also waits for
    /// the report of each result, which is retried for the duration of a lease. Dropping the future cancels the running handlers;
    /// their jobs return when the leases expire.
    ///
    /// # Errors
    ///
    /// An error for which a retry doesn't help, such as [`Error::Protocol`] if the cluster has no work
    /// queues. The worker finishes the running jobs first.
    pub async fn run_until(self, stop: impl Future<Output = ()>) -> Result<(), Error> {
        let (mut running, mut stop) = (JoinSet::new(), pin!(stop));
        let (mut may_be_ready, mut is_failing) = (true, false);
        let outcome = loop {
            let waited = tokio::select! {
                biased;
                () = &mut stop => break Ok(()),
                waited = self.wait(&mut running, may_be_ready) => waited,
            };
            // Not part of the `select!`: a cancelled request could have leased jobs, which nobody would
            // process.
            let taken = match waited {
                Ok(()) => self.take(&mut running).await,
                Err(error) => Err(error),
            };
            (may_be_ready, is_failing) = match taken {
                Ok(jobs) => (jobs > 0, false),
                Err(error) if error.is_retryable() => {
                    if !is_failing {
                        warn!(%error, "could not lease jobs; trying again");
                    }
                    sleep(WORKER_PAUSE).await;
                    (true, true)
                }
                Err(error) => break Err(error),
            };
        };
        while running.join_next().await.is_some() {}
        outcome
    }

    /// Waits until fewer jobs are running than allowed and, unless `may_be_ready` is true, until a job is
    /// ready.
    async fn wait(&self, running: &mut JoinSet<()>, may_be_ready: bool) -> Result<(), Error> {
        while running.len() >= self.options.concurrency {
            running.join_next().await;
        }
        let mut is_ready = may_be_ready;
        while !is_ready {
            is_ready = match self.queue.ready(QUEUE_WAIT).await {
                // The queue doesn't exist yet. A node has waited for it, but a proxy may respond at once.
                Err(Error::NotFound { .. }) => {
                    sleep(WORKER_PAUSE).await;
                    false
                }
                ready => ready?,
            };
        }
        Ok(())
    }

    /// Leases and starts as many jobs as the concurrency allows, and returns their number.
    async fn take(&self, running: &mut JoinSet<()>) -> Result<usize, Error> {
        while running.try_join_next().is_some() {}
        let (asked, visibility) = (Instant::now(), self.options.visibility);
        let room = (self.options.concurrency - running.len()).min(JOBS_MAX) as u32;
        let options = LeaseOptions::default().visibility(visibility).jobs_max(room);
        let jobs = match self.queue.lease(&options).await {
            // The queue was deleted.
            Err(Error::NotFound { .. }) => Vec::new(),
            jobs => jobs?,
        };
        let count = jobs.len();
        for job in jobs {
            let held = RunningJob { queue: self.queue.clone(), job, visibility, until: asked + visibility };
            running.spawn(held.work(self.handler.clone()));
        }
        Ok(count)
    }
}

/// A job that is being processed.
struct RunningJob {
    queue: Queue,
    job: Job,
    visibility: Duration,
    /// The earliest time at which the lease expires.
    until: Instant,
}

impl RunningJob {
    /// Runs the handler, and reports the result to the queue.
    async fn work<H, F, E>(mut self, handler: H)
    where
        H: Fn(Job) -> F + Send + 'static,
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: fmt::Display,
    {
        // The handler has its own task, so that panics are detected.
        let mut handling = JoinSet::new();
        let job = self.job.clone();
        // With `#`, errors of anyhow and eyre include their causes.
        handling.spawn(async move { handler(job).await.map_err(|error| format!("{error:#}")) });
        let outcome = tokio::select! {
            Some(outcome) = handling.join_next() => outcome,
            () = self.hold() => {
                handling.shutdown().await;
                return warn!(job = %self.job.id, "lost a lease, and cancelled its handler; if frequent, raise the visibility");
            }
        };
        self.end(outcome.unwrap_or_else(|_| {
            Err("the handler panicked; see the panic message in the worker's output".to_owned())
        }))
        .await;
    }

    /// Extends the lease regularly. Returns when the lease has expired or is lost.
    async fn hold(&mut self) {
        let mut extend_at = self.until - self.visibility / 3 * 2;
        let mut is_failing = false;
        while Instant::now() < self.until {
            sleep_until(extend_at.min(self.until)).await;
            let asked = Instant::now();
            let extended = timeout_at(self.until, self.queue.extend(&self.job, self.visibility)).await;
            (extend_at, is_failing) = match extended {
                Ok(Ok(())) => {
                    self.until = asked + self.visibility;
                    (asked + self.visibility / 3, false)
                }
                Ok(Err(Error::LeaseLost { .. })) | Err(_) => return,
                Ok(Err(error)) => {
                    if !is_failing {
                        warn!(job = %self.job.id, %error, "could not extend a lease; trying again");
                    }
                    (Instant::now() + WORKER_PAUSE, true)
                }
            };
        }
    }

    /// Reports the result of the handler. Retries for the duration of a lease; after that, another worker may
    /// have the job.
    async fn end(&self, outcome: Result<(), String>) {
        let until = Instant::now() + self.visibility;
        loop {
            let reported = match &outcome {
                Ok(()) => self.queue.ack(&self.job).await,
                Err(reason) => self.queue.nack(&self.job, bounded(reason), None).await,
            };
            match reported {
                Err(error) if error.is_retryable() && Instant::now() < until => sleep(WORKER_PAUSE).await,
                Err(error) => {
                    return warn!(job = %self.job.id, %error, "could not report a result; the job may run again");
                }
                Ok(()) => return,
            }
        }
    }
}

/// Shortens the text of an error to the length that a queue stores.
fn bounded(reason: &str) -> &str {
    &reason[..reason.floor_char_boundary(REASON_BYTES_MAX)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_error_is_cut_between_characters() {
        assert_eq!(bounded("it broke"), "it broke");
        assert_eq!(bounded(&"a".repeat(2_000)).len(), REASON_BYTES_MAX);
        assert_eq!(bounded(&"\u{20ac}".repeat(1_000)).len(), REASON_BYTES_MAX - 1);
    }
}
