//! A simple reference model of the service: a list of jobs that is searched each time.

use bytes::Bytes;

use crate::queue::limits::{KEY_LIFETIME, LOST_LEASES_MAX};
use crate::queue::{
    EnqueuedJob, JobCounts, JobId, JobLease, NewJob, QueueCommand, QueueId, QueueName, QueueRefusal,
    QueueResponse, SettleOutcome,
};
use clusterkit_api::codec::millis;

#[derive(Debug, Default)]
pub(super) struct ReferenceModel {
    queues: Vec<(QueueName, QueueId)>,
    jobs: Vec<Job>,
    /// Idempotency keys with their jobs, and the times at which they expire.
    keys: Vec<(QueueId, Bytes, JobId, u64)>,
}

#[derive(Debug, Clone)]
struct Job {
    id: JobId,
    new: NewJob,
    at: At,
    /// The latest lease. None if the job was returned.
    lease: Option<u64>,
    failures: u32,
    lost_leases: u32,
    /// True if this is the job of its group that may be leased.
    is_head: bool,
}

impl Job {
    /// Returns the state of the job once it is due.
    fn due(&self, since: u64) -> At {
        if self.new.group.is_some() && !self.is_head { At::Blocked(since) } else { At::Ready(since) }
    }

    /// Undoes the count of an expired lease, because its worker reported back.
    fn recover(&mut self) {
        if !matches!(self.at, At::Leased(_)) {
            self.lost_leases = self.lost_leases.saturating_sub(1);
        }
    }

    fn die(&mut self, at: u64) {
        (self.at, self.is_head) = (At::Dead(at), false);
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum At {
    Blocked(u64),
    Dead(u64),
    Delayed(u64),
    Leased(u64),
    Ready(u64),
}

impl ReferenceModel {
    /// Returns the expected response; for leases, only the ids of the jobs.
    pub(super) fn apply(
        &mut self,
        command: &QueueCommand,
        at: (u64, u64),
    ) -> Result<QueueResponse, Vec<JobId>> {
        let answer = self.carry_out(command, at);
        self.choose_heads();
        answer
    }

    fn carry_out(
        &mut self,
        command: &QueueCommand,
        (offset, now): (u64, u64),
    ) -> Result<QueueResponse, Vec<JobId>> {
        let entry = offset + 1;
        match command {
            QueueCommand::Ack(jobs) => Ok(self.each(jobs, |job, _| {
                job.at = At::Dead(u64::MAX);
                SettleOutcome::Done
            })),
            QueueCommand::Cancel(jobs) => {
                let mut outcomes = Vec::new();
                for id in jobs {
                    let before = self.jobs.len();
                    self.jobs.retain(|job| job.id != *id);
                    if self.jobs.len() < before {
                        self.keys.retain(|(_, _, job, _)| job != id);
                        outcomes.push(SettleOutcome::Done);
                    } else {
                        outcomes.push(SettleOutcome::Unknown);
                    }
                }
                Ok(QueueResponse::Settled(outcomes))
            }
            QueueCommand::Enqueue { queue, jobs, .. } => {
                let queue = self.queue(queue).unwrap_or_else(|| self.make(queue, entry));
                if jobs.iter().any(|job| job.group.is_some()) {
                    self.advance(now);
                }
                Ok(QueueResponse::Enqueued(self.enqueue(queue, jobs, entry, now)))
            }
            QueueCommand::Extend { jobs, visibility } => Ok(self.each(jobs, |job, is_behind| {
                if is_behind {
                    return SettleOutcome::Stale;
                }
                job.recover();
                job.at = At::Leased(now + millis::of(*visibility));
                job.is_head = job.new.group.is_some();
                SettleOutcome::Done
            })),
            QueueCommand::Lease { queue, jobs_max, visibility, .. } => {
                let Some(queue) = self.queue(queue) else {
                    return Ok(QueueResponse::Refused(QueueRefusal::QueueUnknown));
                };
                self.advance(now);
                let until = now + millis::of(visibility.expect("the random commands always set this").0);
                Err(self.lease(queue, *jobs_max as usize, entry, until))
            }
            QueueCommand::Nack { jobs, delay, .. } => Ok(self.each(jobs, |job, _| {
                let delay = millis::of(delay.expect("the random commands always set this").0);
                job.recover();
                (job.lease, job.failures) = (None, job.failures + 1);
                let is_over =
                    job.failures > job.new.retries_max.expect("the random commands always set this");
                match delay {
                    _ if is_over => job.die(now),
                    0 => job.at = job.due(now),
                    _ => job.at = At::Delayed(now + delay),
                }
                SettleOutcome::Done
            })),
            QueueCommand::Purge(queue) => {
                let Some(old) = self.queue(queue) else {
                    return Ok(QueueResponse::Refused(QueueRefusal::QueueUnknown));
                };
                let before = self.jobs.len();
                self.jobs.retain(|job| job.id.queue != old);
                self.queues.retain(|(_, id)| *id != old);
                self.make(queue, entry);
                Ok(done(before - self.jobs.len(), false))
            }
            QueueCommand::Replay { queue, jobs_max } => {
                let Some(queue) = self.queue(queue) else {
                    return Ok(QueueResponse::Refused(QueueRefusal::QueueUnknown));
                };
                self.advance(now);
                let mut dead: Vec<&mut Job> = self
                    .jobs
                    .iter_mut()
                    .filter(|job| job.id.queue == queue && matches!(job.at, At::Dead(_)))
                    .collect();
                dead.sort_by_key(|job| (job.at, job.id));
                let (all, count) = (dead.len(), (*jobs_max as usize).max(1).min(dead.len()));
                for job in dead.into_iter().take(count) {
                    (job.failures, job.lost_leases, job.at) = (0, 0, job.due(now));
                }
                Ok(done(count, all > count))
            }
            QueueCommand::Tick => Ok(done(self.advance(now), false)),
            other => unreachable!("{other:?} isn't among the random commands"),
        }
    }

    pub(super) fn counts(&self, queue: &QueueName) -> Option<JobCounts> {
        let queue = self.queue(queue)?;
        let count = |is: fn(At) -> bool| {
            self.jobs.iter().filter(|job| job.id.queue == queue && is(job.at)).count() as u64
        };
        Some(JobCounts {
            blocked: count(|at| matches!(at, At::Blocked(_))),
            dead: count(|at| matches!(at, At::Dead(_))),
            delayed: count(|at| matches!(at, At::Delayed(_))),
            leased: count(|at| matches!(at, At::Leased(_))),
            ready: count(|at| matches!(at, At::Ready(_))),
        })
    }

    fn queue(&self, name: &QueueName) -> Option<QueueId> {
        self.queues.iter().find(|(other, _)| other == name).map(|(_, id)| *id)
    }

    fn make(&mut self, name: &QueueName, entry: u64) -> QueueId {
        self.queues.push((name.clone(), QueueId(entry)));
        QueueId(entry)
    }

    fn enqueue(&mut self, queue: QueueId, jobs: &[NewJob], entry: u64, now: u64) -> Vec<EnqueuedJob> {
        let (mut index, mut enqueued) = (0, Vec::new());
        for new in jobs {
            let is_own = |known: &&(QueueId, Bytes, JobId, u64)| {
                known.0 == queue && Some(&known.1) == new.key.as_ref() && known.3 > now
            };
            if let Some((_, _, job, _)) = self.keys.iter().find(is_own) {
                enqueued.push(EnqueuedJob { job: *job, is_known: true });
                continue;
            }
            let id = JobId { queue, entry, index };
            index += 1;
            let delay = millis::of(new.delay);
            let mut job = Job {
                id,
                new: new.clone(),
                at: At::Delayed(now + delay),
                lease: None,
                failures: 0,
                lost_leases: 0,
                is_head: false,
            };
            if delay == 0 {
                job.at = job.due(now);
            }
            self.jobs.push(job);
            if let Some(key) = &new.key {
                self.keys.push((queue, key.clone(), id, now + millis::of(KEY_LIFETIME)));
            }
            enqueued.push(EnqueuedJob { job: id, is_known: false });
        }
        enqueued
    }

    fn lease(&mut self, queue: QueueId, jobs_max: usize, lease: u64, until: u64) -> Vec<JobId> {
        let is_ready = |job: &&mut Job| job.id.queue == queue && matches!(job.at, At::Ready(_));
        let mut ready: Vec<&mut Job> = self.jobs.iter_mut().filter(is_ready).collect();
        ready.sort_by_key(|job| (u8::MAX - job.new.priority, job.at, job.id));
        let given = ready.into_iter().take(jobs_max.max(1)).map(|job| {
            (job.lease, job.at) = (Some(lease), At::Leased(until));
            job.id
        });
        given.collect()
    }

    /// Calls `act` for each job with its latest lease, and true if another job is the head of its group. Jobs
    /// that are dead at `u64::MAX` are removed.
    fn each(&mut self, held: &[JobLease], act: impl Fn(&mut Job, bool) -> SettleOutcome) -> QueueResponse {
        let mut outcomes = Vec::new();
        for held in held {
            let heads: Vec<_> = self.jobs.iter().filter(|job| job.is_head).cloned().collect();
            let is_other = |job: &Job, head: &Job| {
                (job.id.queue, &job.new.group) == (head.id.queue, &head.new.group) && job.id != head.id
            };
            let job = self.jobs.iter_mut().find(|job| job.id == held.job);
            outcomes.push(match job {
                Some(job) if job.lease == Some(held.lease.0) => {
                    let is_behind = heads.iter().any(|head| is_other(job, head));
                    act(job, is_behind)
                }
                Some(_) => SettleOutcome::Stale,
                None => SettleOutcome::Unknown,
            });
            self.jobs.retain(|job| job.at != At::Dead(u64::MAX));
        }
        QueueResponse::Settled(outcomes)
    }

    fn advance(&mut self, now: u64) -> usize {
        let mut count = 0;
        for job in &mut self.jobs {
            let (At::Delayed(until) | At::Leased(until)) = job.at else { continue };
            if until > now {
                continue;
            }
            job.lost_leases += u32::from(matches!(job.at, At::Leased(_)));
            if matches!(job.at, At::Leased(_)) && job.lost_leases == LOST_LEASES_MAX {
                job.die(until);
            } else {
                job.at = job.due(until);
            }
            count += 1;
        }
        self.choose_heads();
        count
    }

    /// In each group without a head, the job that was due first becomes the head.
    fn choose_heads(&mut self) {
        let group = |job: &Job| (job.id.queue, job.new.group.clone());
        let headed: Vec<_> = self.jobs.iter().filter(|job| job.is_head).map(group).collect();
        let mut blocked: Vec<&mut Job> =
            self.jobs.iter_mut().filter(|job| matches!(job.at, At::Blocked(_))).collect();
        blocked.sort_by_key(|job| (job.at, job.id));
        let mut seen = headed;
        for job in blocked {
            let At::Blocked(since) = job.at else { unreachable!("others are left out") };
            if !seen.contains(&group(job)) {
                seen.push(group(job));
                (job.at, job.is_head) = (At::Ready(since), true);
            }
        }
    }
}

fn done(jobs: usize, more: bool) -> QueueResponse {
    QueueResponse::Done { jobs: u32::try_from(jobs).expect("few"), more }
}
