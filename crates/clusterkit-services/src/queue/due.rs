//! Processes due jobs, leases and idempotency keys, and removes the rows of deleted queues.

use bytes::Bytes;

use super::Abort;
use super::change::{Changes, index_key};
use super::limits::{DUE_MAX, GARBAGE_QUEUES_MAX, GARBAGE_ROWS_MAX, LOST_LEASES_MAX, RETRIES_UNLIMITED};
use super::row::{self, Job, KeyRow, TimerTarget};
use clusterkit_api::queue::{JobId, JobState, QueueId, QueueResponse};

impl Changes<'_, '_> {
    pub(super) fn tick(&mut self) -> Result<QueueResponse, Abort> {
        let (jobs, more) = self.advance()?;
        let is_clean = self.clean()?;
        Ok(QueueResponse::Done { jobs, more: more || !is_clean })
    }

    /// Processes everything that is due, the earliest first. Returns the number of processed timers, and true if
    /// there are more.
    pub(super) fn advance(&mut self) -> Result<(u32, bool), Abort> {
        let found = self.range(&row::timers(self.now), DUE_MAX)?;
        let count = u32::try_from(found.entries.len()).expect("the number is limited");
        for (timer, _) in found.entries {
            match row::read_timer(&timer) {
                (_, TimerTarget::Job(id)) => match self.job(id)? {
                    Some(job) => self.job_due(id, job)?,
                    // The queue was purged or deleted.
                    None => self.state.delete(timer),
                },
                (at, TimerTarget::Key(queue, key)) => {
                    self.state.delete(timer);
                    let row = row::key(queue, &key);
                    let key_row: Option<KeyRow> = self.state.get(&row)?.map(row::read);
                    if key_row.is_some_and(|key_row| key_row.until == at) {
                        self.state.delete(row);
                    }
                }
            }
        }
        self.advance_groups()?;
        Ok((count, !found.is_complete))
    }

    /// Processes due timers before jobs join groups of `queue`, and returns the state in which these jobs begin. If
    /// timers remain, the jobs get a timer too, so that they can't overtake a delayed job that is due.
    pub(super) fn prepare_groups(&mut self, queue: QueueId) -> Result<JobState, Abort> {
        let (_, has_backlog) = self.advance()?;
        Ok(if has_backlog && self.queue(queue)?.counts.delayed > 0 {
            JobState::Delayed { until: self.now }
        } else {
            JobState::Ready { since: self.now }
        })
    }

    fn job_due(&mut self, id: JobId, mut job: Job) -> Result<(), Abort> {
        let state = match job.state {
            JobState::Leased { until, .. } => {
                self.queue(id.queue)?.totals.expired += 1;
                job.lost_leases = job.lost_leases.saturating_add(1);
                if job.lost_leases >= LOST_LEASES_MAX && job.retries_max != RETRIES_UNLIMITED {
                    let reason = format!(
                        "{LOST_LEASES_MAX} leases expired; check if the job crashes its workers or needs a longer lease"
                    );
                    JobState::Dead { at: until, reason }
                } else {
                    JobState::Ready { since: until }
                }
            }
            JobState::Delayed { until } => JobState::Ready { since: until },
            JobState::Blocked { .. } | JobState::Dead { .. } | JobState::Ready { .. } => return Ok(()),
        };
        Ok(self.set_state(id, &mut job, state)?)
    }

    /// Removes rows of deleted queues, together with their timers. Returns true if none are left.
    fn clean(&mut self) -> Result<bool, Abort> {
        let garbage = self.range(&row::all_garbage(), GARBAGE_QUEUES_MAX)?;
        let mut rows_max = GARBAGE_ROWS_MAX;
        for (row, _) in garbage.entries {
            let queue = row::read_queue(&row);
            for kind in row::OWNED {
                if rows_max == 0 {
                    return Ok(false);
                }
                let found = self.range(&row::owned(kind, queue).all(), rows_max)?;
                rows_max -= found.entries.len();
                for (row, value) in found.entries {
                    self.remove_garbage(queue, kind, row, &value);
                }
                if !found.is_complete {
                    return Ok(false);
                }
            }
            self.state.delete(row);
        }
        Ok(garbage.is_complete)
    }

    /// Removes a row of a queue, together with the rows that it refers to.
    fn remove_garbage(&mut self, queue: QueueId, kind: u8, row: Bytes, value: &Bytes) {
        if kind == row::JOB {
            let id = row::read_job_id(queue, &row);
            self.state.delete(row::body(id));
            self.state.delete(index_key(id, &row::read(value)));
        } else if kind == row::KEY {
            let KeyRow { until, .. } = row::read(value);
            self.state.delete(row::timer(until, &TimerTarget::Key(queue, row::read_key(&row))));
        }
        self.state.delete(row);
    }
}
