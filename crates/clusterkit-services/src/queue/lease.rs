//! Leases jobs, and processes their results.

use std::time::Duration;

use clusterkit_core::hash::{MIX_INCREMENT, mix};
use clusterkit_core::replica::LogTime;

use super::change::Changes;
use super::limits::{BACKOFF_FIRST, BACKOFF_MAX, JITTER_PERCENT, JOBS_MAX, RETURNED_BYTES_MAX};
use super::row::{self, Body, Job};
use super::{Abort, later};
use clusterkit_api::codec::millis;
use clusterkit_api::queue::{
    JobId, JobLease, JobState, LeaseId, LeasedJob, Millis, QueueName, QueueResponse, SettleOutcome,
};

impl Changes<'_, '_> {
    pub(super) fn lease(
        &mut self,
        name: &QueueName,
        lanes: Option<u32>,
        jobs_max: u32,
        visibility: Option<Millis>,
    ) -> Result<QueueResponse, Abort> {
        let queue = self.existing(name)?;
        self.check_lanes(Some(queue), lanes)?;
        self.advance()?;
        let settings = self.queue(queue)?.settings;
        let mut leased = Vec::new();
        if settings.is_paused {
            return Ok(QueueResponse::Leased(leased));
        }
        let until = later(self.now, visibility.unwrap_or(settings.visibility).0);
        let jobs_max = (jobs_max as usize).clamp(1, JOBS_MAX);
        let mut bytes = 0;
        for (key, _) in self.range(&row::owned(row::READY, queue).all(), jobs_max)?.entries {
            let job = row::read_job_id(queue, &key);
            let found = self.state.get(&row::body(job))?.expect("a ready job has a body");
            bytes += found.len();
            if bytes > RETURNED_BYTES_MAX && !leased.is_empty() {
                break;
            }
            leased.push(self.grant(job, row::read(&found), until)?);
        }
        self.queue(queue)?.totals.leased += leased.len() as u64;
        Ok(QueueResponse::Leased(leased))
    }

    fn grant(&mut self, id: JobId, body: Body, until: LogTime) -> Result<LeasedJob, Abort> {
        let mut job = self.job(id)?.expect("a ready job exists");
        let lease = LeaseId(self.entry);
        (job.lease, job.tries) = (Some(lease), job.tries.saturating_add(1));
        self.set_state(id, &mut job, JobState::Leased { lease, until })?;
        let (Body { payload, headers }, Job { priority, tries, enqueued_at, .. }) = (body, job);
        Ok(LeasedJob { job: id, lease, until, payload, headers, priority, tries, enqueued_at })
    }

    pub(super) fn ack(&mut self, held: &[JobLease]) -> Result<QueueResponse, Abort> {
        self.each_held(held, |changes, id, job| {
            changes.remove(id, &job)?;
            changes.queue(id.queue)?.totals.acked += 1;
            Ok(SettleOutcome::Done)
        })
    }

    pub(super) fn extend(&mut self, held: &[JobLease], visibility: Duration) -> Result<QueueResponse, Abort> {
        let until = later(self.now, visibility);
        self.each_held(held, |changes, id, mut job| {
            // A later job of the group may have started since the lease expired.
            if !changes.claim_head(id, &job)? {
                return Ok(SettleOutcome::Stale);
            }
            let lease = job.lease.expect("the lease was checked");
            recover_lease(&mut job);
            changes.set_state(id, &mut job, JobState::Leased { lease, until })?;
            Ok(SettleOutcome::Done)
        })
    }

    pub(super) fn nack(
        &mut self,
        held: &[JobLease],
        reason: &str,
        delay: Option<Millis>,
        seed: u64,
    ) -> Result<QueueResponse, Abort> {
        let now = self.now;
        self.each_held(held, |changes, id, mut job| {
            changes.queue(id.queue)?.totals.nacked += 1;
            recover_lease(&mut job);
            (job.lease, job.failures) = (None, job.failures.saturating_add(1));
            let delay = delay.map_or_else(|| backoff(job.failures, mixed(seed, id)), |it| it.0);
            let state = match (job.failures > job.retries_max, millis::of(delay)) {
                (true, _) => JobState::Dead { at: now, reason: reason.to_owned() },
                (false, 0) => JobState::Ready { since: now },
                (false, _) => JobState::Delayed { until: later(now, delay) },
            };
            changes.set_state(id, &mut job, state)?;
            Ok(SettleOutcome::Done)
        })
    }

    pub(super) fn cancel(&mut self, jobs: &[JobId]) -> Result<QueueResponse, Abort> {
        let outcomes = jobs.iter().map(|id| match self.job_in(*id)? {
            Some(job) => self.discard(*id, &job).map(|()| SettleOutcome::Done),
            None => Ok(SettleOutcome::Unknown),
        });
        Ok(QueueResponse::Settled(outcomes.collect::<Result<_, _>>()?))
    }

    /// Calls `act` for each job whose latest lease is the given one. A lease stays valid after it expired, until
    /// the job is leased again or returned, so that finished work isn't repeated.
    fn each_held(
        &mut self,
        held: &[JobLease],
        act: impl Fn(&mut Self, JobId, Job) -> Result<SettleOutcome, Abort>,
    ) -> Result<QueueResponse, Abort> {
        let mut outcomes = Vec::with_capacity(held.len());
        for JobLease { job: id, lease } in held {
            outcomes.push(match self.job_in(*id)? {
                Some(job) if job.lease == Some(*lease) => act(self, *id, job)?,
                Some(_) => SettleOutcome::Stale,
                None => SettleOutcome::Unknown,
            });
        }
        Ok(QueueResponse::Settled(outcomes))
    }
}

/// Undoes the count of an expired lease when its worker reports back: the worker didn't crash.
fn recover_lease(job: &mut Job) {
    if !matches!(job.state, JobState::Leased { .. }) {
        job.lost_leases = job.lost_leases.saturating_sub(1);
    }
}

/// Returns the delay after a number of failures: [`BACKOFF_FIRST`], doubled with each further failure, with
/// jitter.
fn backoff(failures: u32, seed: u64) -> Duration {
    let doublings = failures.saturating_sub(1).min(32);
    let delay = millis::of(BACKOFF_FIRST).saturating_mul(1 << doublings).min(millis::of(BACKOFF_MAX));
    let percent = 100 - JITTER_PERCENT + seed % (2 * JITTER_PERCENT + 1);
    Duration::from_millis(delay * percent / 100)
}

/// Derives a random number for each job from the random number of the command (a step of SplitMix64).
fn mixed(seed: u64, id: JobId) -> u64 {
    // The result is replicated state, and is defined without the increment that `mix` adds.
    mix((seed ^ id.entry.rotate_left(32) ^ u64::from(id.index)).wrapping_sub(MIX_INCREMENT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_failure_doubles_the_delay() {
        let check =
            |failures, seed, expect| assert_eq!(backoff(failures, seed), Duration::from_millis(expect));
        check(1, 10, 100);
        check(1, 0, 90);
        check(1, 20, 110);
        check(2, 10, 200);
        check(5, 31, 1_600);
        check(10, 10, 51_200);
        check(11, 10, 60_000);
        check(u32::MAX, 20, 66_000);
    }
}
