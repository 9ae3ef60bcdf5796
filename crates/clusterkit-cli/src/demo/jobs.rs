//! Clients that enqueue jobs at a fixed rate, workers that process them, and a check of every job.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use clusterkit_client::{Client, Error, Job, JobHandle, LeaseOptions, NewJob, Queue};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::ledger::{Ledger, Outcome, Verdict};
use super::load::{Load, names};
use crate::failure::{Failure, Result};

/// Number of workers per queue.
const WORKERS: usize = 2;
/// Maximum number of jobs per lease request.
const JOBS_AT_ONCE: u32 = 16;
/// Duration of leases: short, so that the jobs of crashed workers are redelivered during the trial.
const VISIBILITY: Duration = Duration::from_secs(2);
/// Maximum number of retries of a job: high enough for workers that are too slow for their leases.
const RETRIES: u32 = 1_000;
/// One in this many jobs is not acknowledged at its first delivery, as if its worker had crashed.
const ABANDONED_EVERY: u32 = 50;
/// Time that a worker waits for jobs, and after an error.
const WAIT: Duration = Duration::from_millis(500);
/// Maximum time to finish all jobs after the last one was enqueued.
const DONE_TIMEOUT: Duration = Duration::from_secs(60);

/// The deliveries of the jobs with the same number. There should be only one such job.
#[derive(Debug, Default)]
struct JobDeliveries {
    ids: BTreeSet<JobHandle>,
    /// The end of each lease, by lease id.
    leases: BTreeMap<u64, SystemTime>,
    /// The first lease under which the job was successfully acknowledged.
    done: Option<u64>,
    /// The last lease whose acknowledgement had an unknown outcome.
    maybe_done: Option<u64>,
}

impl JobDeliveries {
    fn note_ack(&mut self, lease: u64, outcome: Outcome) {
        match outcome {
            Outcome::Acked => self.done = Some(self.done.map_or(lease, |first| first.min(lease))),
            Outcome::Unknown => self.maybe_done = self.maybe_done.max(Some(lease)),
            _ => {}
        }
    }

    /// Returns whether the job may have been acknowledged. A later lease shows that an acknowledgement had no effect.
    fn may_be_done(&self) -> bool {
        self.done.is_some() || self.maybe_done.as_ref() >= self.leases.keys().next_back()
    }

    /// Returns whether the job was delivered after it was done, or while another lease was valid. All times
    /// come from the clock of the partition's log, which does not depend on the leader.
    fn is_wrong(&self) -> bool {
        let is_after_end = self.leases.last_key_value().is_some_and(|(last, _)| Some(*last) > self.done);
        let mut next = self.leases.values().skip(1);
        let is_early =
            self.leases.values().any(|held| next.next().is_some_and(|next| *next - VISIBILITY < *held));
        self.ids.len() > 1 || is_early || self.done.is_some() && is_after_end
    }
}

/// Workers that process the jobs of all queues.
#[derive(Default)]
pub(super) struct Workers {
    queues: Vec<Queue>,
    /// The deliveries that the workers have seen, by the number of the job.
    seen: Arc<Mutex<BTreeMap<u32, JobDeliveries>>>,
    tasks: JoinSet<()>,
    stop: CancellationToken,
}

impl Workers {
    /// Starts the workers, and a load that enqueues jobs. The payload of a job is its number.
    pub(super) fn start(&mut self, client: &Client, rate: u32, partitions: u32) -> Result<Load> {
        let names = names(client, partitions, |number| format!("jobs-{number}"));
        let queues = names.iter().map(|(_, name)| client.queue(name));
        self.queues = queues.collect::<Result<_, _>>().map_err(Failure::Demo)?;
        for queue in self.queues.iter().cycle().take(self.queues.len() * WORKERS) {
            self.tasks.spawn(work(queue.clone(), Arc::clone(&self.seen), self.stop.clone()));
        }
        let queues = self.queues.clone();
        Ok(Load::start(rate, names, move |_, number| {
            let queue = queues[number as usize % queues.len()].clone();
            let job = NewJob::new(number.to_string()).retries_max(RETRIES);
            async move { queue.enqueue(job).await.map(drop) }
        }))
    }

    /// Waits until all jobs are done, and checks every job.
    pub(super) async fn check(mut self, ledger: &Ledger) -> Verdict {
        // If the time limit is exceeded, the remaining jobs count as lost.
        drop(tokio::time::timeout(DONE_TIMEOUT, until_empty(&self.queues)).await);
        self.stop.cancel();
        while self.tasks.join_next().await.is_some() {}
        let (seen, mut verdict) = (self.seen.lock(), Verdict::default());
        for ((_, number), outcome) in &ledger.writes {
            if verdict.count(*outcome) {
                verdict.lost += u64::from(!seen.get(number).is_some_and(JobDeliveries::may_be_done));
            }
        }
        for seen in seen.values() {
            verdict.duplicated += u64::from(seen.is_wrong());
            verdict.redelivered += seen.leases.len().saturating_sub(1) as u64;
        }
        verdict
    }
}

async fn until_empty(queues: &[Queue]) {
    for queue in queues {
        loop {
            match queue.stats().await {
                Ok(stats) if stats.ready + stats.blocked + stats.inflight + stats.delayed == 0 => break,
                // No job was ever added to this queue.
                Err(Error::NotFound { .. }) => break,
                _ => tokio::time::sleep(WAIT).await,
            }
        }
    }
}

/// Leases jobs and acknowledges them, except some at their first delivery, as if the worker had crashed.
async fn work(queue: Queue, seen: Arc<Mutex<BTreeMap<u32, JobDeliveries>>>, stop: CancellationToken) {
    let options = LeaseOptions::default().jobs_max(JOBS_AT_ONCE).visibility(VISIBILITY);
    while !stop.is_cancelled() {
        match queue.ready(WAIT).await {
            Ok(true) => {}
            Ok(false) => continue,
            Err(_) => {
                tokio::time::sleep(WAIT).await;
                continue;
            }
        }
        // If the response is lost, the leased jobs are redelivered later.
        let Ok(jobs) = queue.lease(&options).await else { continue };
        let number = |job: &Job| std::str::from_utf8(&job.payload).ok().and_then(|text| text.parse().ok());
        let jobs: Vec<(u32, Job)> = jobs.into_iter().filter_map(|job| Some((number(&job)?, job))).collect();
        for (number, job) in &jobs {
            let mut seen = seen.lock();
            let seen = seen.entry(*number).or_default();
            seen.leases.insert(job.lease, job.leased_until);
            seen.ids.insert(job.id);
        }
        let done: Vec<_> =
            jobs.into_iter().filter(|(number, job)| job.tries > 1 || number % ABANDONED_EVERY != 0).collect();
        let acked = queue.ack_many(done.iter().map(|(_, job)| job)).await;
        for ((number, job), end) in done.iter().zip(acked) {
            seen.lock().entry(*number).or_default().note_ack(job.lease, Outcome::of(&end));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_may_be_redelivered_only_after_its_lease_and_never_when_done() {
        let at = |millis| SystemTime::UNIX_EPOCH + VISIBILITY + Duration::from_millis(millis);
        let check = |leases: &[(u64, u64)], done, expect: bool| {
            let leases = leases.iter().map(|(lease, millis)| (*lease, at(*millis))).collect();
            let seen = JobDeliveries { leases, done, ..JobDeliveries::default() };
            assert_eq!(seen.is_wrong(), expect, "{seen:?}");
        };
        check(&[(1, 0)], None, false);
        check(&[(1, 0)], Some(1), false);
        check(&[(1, 0), (5, 2_000)], Some(5), false);
        check(&[(1, 0), (5, 1_999)], Some(5), true);
        check(&[(1, 0), (5, 2_000)], Some(1), true);
    }

    #[test]
    fn a_later_delivery_does_not_hide_a_lost_acknowledgement_or_job() {
        let check = |outcomes: &[Outcome], expect: (bool, bool)| {
            let mut seen = JobDeliveries::default();
            for (lease, outcome) in (1..).zip(outcomes) {
                seen.leases.insert(lease.into(), SystemTime::UNIX_EPOCH + VISIBILITY * lease);
                seen.note_ack(lease.into(), *outcome);
            }
            assert_eq!((seen.is_wrong(), seen.may_be_done()), expect, "{outcomes:?}");
        };
        check(&[Outcome::Acked, Outcome::Acked], (true, true));
        check(&[Outcome::Unknown, Outcome::Acked], (false, true));
        check(&[Outcome::Failed, Outcome::Unknown], (false, true));
        check(&[Outcome::Unknown, Outcome::Failed], (false, false));
    }
}
