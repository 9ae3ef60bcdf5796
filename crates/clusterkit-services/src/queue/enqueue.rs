//! Adds jobs to a queue.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use clusterkit_core::replica::LogTime;
use clusterkit_storage::state_store::StateError;

use super::change::Changes;
use super::limits::{KEY_LIFETIME, REQUEST_KEY, REQUEST_KEY_LIFETIME, SHORT_KEY_LIFETIME, SHORT_KEY_PREFIX};
use super::row::{self, Body, Bucket, Job, KeyRow, TimerTarget};
use super::{Abort, RateLimit, later};
use clusterkit_api::codec::millis;
use clusterkit_api::queue::{
    EnqueuedJob, JobId, JobState, NewJob, QueueId, QueueLimit, QueueName, QueueRefusal, QueueResponse,
};

/// Cost of a job, in millionths of a token.
const TOKEN_MICROS: u64 = 1_000_000;

impl Changes<'_, '_> {
    pub(super) fn enqueue(
        &mut self,
        name: &QueueName,
        lanes: Option<u32>,
        jobs: &[NewJob],
    ) -> Result<QueueResponse, Abort> {
        let found = self.find(name)?;
        self.check_lanes(found, lanes)?;
        let mut known = match found {
            Some(queue) => self.known(queue, jobs)?,
            None => BTreeMap::new(),
        };
        let is_new = |job: &&NewJob| job.key.as_ref().is_none_or(|key| !known.contains_key(key));
        if let Some(queue) = found {
            let (now, count) = (self.now, count(jobs.iter().filter(is_new)));
            let queue = self.queue(queue)?;
            if let Some(rate) = queue.settings.rate {
                queue.bucket = queue.bucket.take(rate, count, now)?;
            }
        }
        let queue = found.unwrap_or_else(|| self.create(name));
        let has_groups = jobs.iter().any(|job| job.group.is_some());
        let in_group = has_groups.then(|| self.prepare_groups(queue)).transpose()?;
        let (mut enqueued, mut index) = (Vec::with_capacity(jobs.len()), 0);
        for new in jobs {
            if let Some(job) = new.key.as_ref().and_then(|key| known.get(key)) {
                enqueued.push(EnqueuedJob { job: *job, is_known: true });
                continue;
            }
            let job = JobId { queue, entry: self.entry, index };
            index += 1;
            if let Some(key) = &new.key {
                self.assign_key(key, job)?;
                known.insert(key.clone(), job);
            }
            self.add_new(job, new, in_group.as_ref())?;
            enqueued.push(EnqueuedJob { job, is_known: false });
        }
        Ok(QueueResponse::Enqueued(enqueued))
    }

    /// Returns the jobs that already exist for the keys of new jobs.
    fn known(&self, queue: QueueId, jobs: &[NewJob]) -> Result<BTreeMap<Bytes, JobId>, Abort> {
        let mut known = BTreeMap::new();
        for key in jobs.iter().filter_map(|job| job.key.as_ref()) {
            let key_row: Option<KeyRow> = self.state.get(&row::key(queue, key))?.map(row::read);
            if let Some(key_row) = key_row.filter(|key_row| key_row.until > self.now) {
                known.insert(key.clone(), key_row.job);
            }
        }
        Ok(known)
    }

    /// Adds a job. `in_group` is the state of a job that has a group and no delay.
    fn add_new(&mut self, id: JobId, new: &NewJob, in_group: Option<&JobState>) -> Result<(), StateError> {
        let now = self.now;
        let queue = self.queue(id.queue)?;
        queue.totals.enqueued += 1;
        let state = match (millis::of(new.delay), in_group) {
            (0, Some(state)) if new.group.is_some() => state.clone(),
            (0, _) => JobState::Ready { since: now },
            (delay, _) => JobState::Delayed { until: LogTime(now.0.saturating_add(delay)) },
        };
        let retries_max = new.retries_max.unwrap_or(queue.settings.retries_max);
        let key = new.key.clone().filter(|key| !is_session_key(key));
        let job = Job {
            state,
            priority: new.priority,
            lease: None,
            tries: 0,
            failures: 0,
            lost_leases: 0,
            retries_max,
            enqueued_at: now,
            key,
            group: new.group.clone(),
        };
        let body = Body { payload: new.payload.clone(), headers: new.headers.clone() };
        self.add(id, job, &body)
    }

    /// Assigns a key to a job. If the key has expired but wasn't removed yet, its old timer is removed.
    fn assign_key(&mut self, key: &Bytes, job: JobId) -> Result<(), StateError> {
        let (row, due) = (row::key(job.queue, key), TimerTarget::Key(job.queue, key.clone()));
        let before: Option<KeyRow> = self.state.get(&row)?.map(row::read);
        if let Some(before) = before {
            self.state.delete(row::timer(before.until, &due));
        }
        let lifetime = if is_session_key(key) {
            REQUEST_KEY_LIFETIME
        } else if key.starts_with(SHORT_KEY_PREFIX) {
            SHORT_KEY_LIFETIME
        } else {
            KEY_LIFETIME
        };
        let until = later(self.now, lifetime);
        self.state.put(row, row::write(&KeyRow { job, until }));
        self.state.put(row::timer(until, &due), Bytes::new());
        Ok(())
    }
}

/// Returns the number of jobs, without those that repeat a key.
fn count<'a>(jobs: impl Iterator<Item = &'a NewJob>) -> u64 {
    let mut keys = BTreeSet::new();
    jobs.filter(|job| job.key.as_ref().is_none_or(|key| keys.insert(key))).count() as u64
}

/// Returns true if an idempotency key has the form of those that are derived from requests of sessions. Such a key
/// outlives its job, because the request may be repeated. Don't accept such keys from clients.
#[must_use]
pub fn is_session_key(key: &[u8]) -> bool {
    // The first byte isn't enough: a random binary key of a user can have it, too.
    let [REQUEST_KEY, numbers @ ..] = key else { return false };
    let is_number = |part: &[u8]| !part.is_empty() && part.iter().all(u8::is_ascii_digit);
    let mut parts = numbers.split(|byte| *byte == b'.');
    parts.clone().count() == 4 && parts.all(is_number)
}

impl Bucket {
    pub(super) fn full(rate: RateLimit, now: LogTime) -> Self {
        Self { tokens_micros: capacity(rate), filled_at: now }
    }

    /// Takes a token for each job. Returns the remaining tokens.
    fn take(self, rate: RateLimit, jobs: u64, now: LogTime) -> Result<Self, QueueRefusal> {
        let wanted = jobs * TOKEN_MICROS;
        if wanted > capacity(rate) {
            let (size, limit) = (jobs, u64::from(rate.capacity));
            return Err(QueueRefusal::TooLarge { what: QueueLimit::JobsAtOnce, size, limit });
        }
        // A thousandth of a token per second is a millionth per millisecond.
        let gained = (now.0.saturating_sub(self.filled_at.0)).saturating_mul(rate.refill_millis);
        let available = self.tokens_micros.saturating_add(gained).min(capacity(rate));
        if available < wanted {
            let after_millis = (wanted - available).div_ceil(rate.refill_millis);
            return Err(QueueRefusal::RateLimited { after_millis });
        }
        Ok(Self { tokens_micros: available - wanted, filled_at: now })
    }
}

fn capacity(rate: RateLimit) -> u64 {
    u64::from(rate.capacity) * TOKEN_MICROS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_refilled_over_time() {
        let rate = RateLimit { capacity: 10, refill_millis: 500 };
        let mut bucket = Bucket::full(rate, LogTime(0));
        let mut take = |jobs, now| bucket.take(rate, jobs, LogTime(now)).map(|left| bucket = left);
        assert_eq!(take(10, 0), Ok(()));
        assert_eq!(take(1, 0), Err(QueueRefusal::RateLimited { after_millis: 2_000 }));
        assert_eq!(take(1, 1_999), Err(QueueRefusal::RateLimited { after_millis: 1 }));
        assert_eq!(take(1, 2_000), Ok(()));
        assert_eq!(take(10, 21_999), Err(QueueRefusal::RateLimited { after_millis: 1 }));
        assert_eq!(take(10, 1_000_000), Ok(()));
        let too_many = QueueRefusal::TooLarge { what: QueueLimit::JobsAtOnce, size: 11, limit: 10 };
        assert_eq!(take(11, 9_000_000), Err(too_many));
    }
}
