//! Writes the rows and events of a command.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use clusterkit_core::replica::LogTime;
use clusterkit_data::{LogEntry, Transaction};
use clusterkit_storage::state_store::{RangeResult, StateError};

use super::Abort;
use super::row::{self, Bucket, Job, KeyRow, Queue, TimerTarget};
use crate::rows::first;
use clusterkit_api::queue::{
    JobCounts, JobId, JobState, JobTotals, QueueEvent, QueueId, QueueName, QueueRefusal, QueueSettings,
};
use clusterkit_api::{Namespace, ServiceRequest};

/// The changes of one command.
///
/// Invariants after [`finish`](Self::finish):
/// - A job has a row, a body, and one index row: ready, blocked, dead, or a timer.
/// - A group has a head if one of its jobs is ready, leased or waits for a retry. This job is the head.
/// - A job is blocked only if its group has a head.
/// - The counts of a queue match its jobs.
/// - Each row of a deleted queue is either removed by the cleanup, or is a timer whose job or key is missing.
pub(super) struct Changes<'a, 's> {
    /// Namespace of the command.
    pub(super) namespace: &'a Namespace,
    pub(super) state: &'a mut Transaction<'s>,
    /// Offset of the command, plus one.
    pub(super) entry: u64,
    pub(super) now: LogTime,
    /// Queues that were read, with their changes.
    queues: BTreeMap<QueueId, Queue>,
    /// Queues in which jobs became ready.
    pub(super) woken: BTreeSet<QueueId>,
    /// Groups whose head was acknowledged, removed, or is dead.
    headless: BTreeSet<(QueueId, Bytes)>,
}

impl<'a, 's> Changes<'a, 's> {
    pub(super) fn new(
        namespace: &'a Namespace,
        state: &'a mut Transaction<'s>,
        entry: &LogEntry<'_>,
    ) -> Self {
        let (queues, woken, headless) = (BTreeMap::new(), BTreeSet::new(), BTreeSet::new());
        Self { namespace, state, entry: entry.offset + 1, now: entry.time, queues, woken, headless }
    }

    /// Writes the changed queues, and sends events for jobs that became ready.
    pub(super) fn finish(mut self) -> Result<(), StateError> {
        self.advance_groups()?;
        for (id, queue) in &self.queues {
            self.state.put(row::queue(*id), row::write(queue));
        }
        for queue in self.woken.iter().filter_map(|id| self.queues.get(id)) {
            let namespace = Namespace::read(queue.namespace.as_bytes()).expect("stored names are valid");
            self.state.emit(QueueEvent::Ready(queue.name.clone()).encode(&namespace));
        }
        Ok(())
    }

    pub(super) fn range(&self, range: &Range<Bytes>, entries_max: usize) -> Result<RangeResult, StateError> {
        self.state.range(&first(range, None, entries_max))
    }
}

// Queues.
impl Changes<'_, '_> {
    pub(super) fn find(&self, name: &QueueName) -> Result<Option<QueueId>, StateError> {
        Ok(self.state.get(&row::name(self.namespace, name.as_str()))?.map(row::read))
    }

    /// Returns a queue, or refuses the command if the queue doesn't exist.
    pub(super) fn existing(&self, name: &QueueName) -> Result<QueueId, Abort> {
        Ok(self.find(name)?.ok_or(QueueRefusal::QueueUnknown)?)
    }

    /// Returns the number of lanes of a queue. A missing queue will be created with one.
    pub(super) fn lanes(&mut self, found: Option<QueueId>) -> Result<u32, StateError> {
        Ok(match found {
            Some(id) => self.queue(id)?.settings.lanes,
            None => 1,
        })
    }

    /// Refuses a command if its sender assumes another number of lanes. It would add jobs to the wrong lane, or
    /// miss jobs in other lanes.
    pub(super) fn check_lanes(&mut self, found: Option<QueueId>, known: Option<u32>) -> Result<(), Abort> {
        let Some(known) = known else { return Ok(()) };
        let lanes = self.lanes(found)?;
        if known == lanes { Ok(()) } else { Err(QueueRefusal::LanesOther(lanes).into()) }
    }

    /// Creates a queue with default settings. Wakes waiting workers, which would otherwise report it as unknown.
    pub(super) fn create(&mut self, name: &QueueName) -> QueueId {
        let id = self.register(Queue {
            namespace: self.namespace.as_str().to_owned(),
            name: name.clone(),
            settings: QueueSettings::default(),
            counts: JobCounts::default(),
            totals: JobTotals::default(),
            bucket: Bucket { tokens_micros: 0, filled_at: self.now },
        });
        self.woken.insert(id);
        id
    }

    /// Gives a queue of this namespace a new id. No jobs belong to it yet.
    pub(super) fn register(&mut self, queue: Queue) -> QueueId {
        let id = QueueId(self.entry);
        self.state.put(row::name(self.namespace, queue.name.as_str()), row::write(&id));
        self.queues.insert(id, queue);
        id
    }

    /// Deletes a queue, or refuses the command if the queue doesn't exist. Its rows are removed later.
    pub(super) fn unregister(&mut self, name: &QueueName) -> Result<Queue, Abort> {
        let id = self.existing(name)?;
        let queue = self.queue(id)?.clone();
        self.queues.remove(&id);
        self.woken.remove(&id);
        self.state.delete(row::name(self.namespace, queue.name.as_str()));
        self.state.delete(row::queue(id));
        self.state.put(row::garbage(id), Bytes::new());
        Ok(queue)
    }

    /// Returns an existing queue.
    pub(super) fn queue(&mut self, id: QueueId) -> Result<&mut Queue, StateError> {
        let exists = self.load(id)?;
        assert!(exists, "a queue that was found by its name or job exists");
        Ok(self.queues.get_mut(&id).expect("the queue was loaded above"))
    }

    fn load(&mut self, id: QueueId) -> Result<bool, StateError> {
        if !self.queues.contains_key(&id) {
            let Some(found) = self.state.get(&row::queue(id))? else { return Ok(false) };
            self.queues.insert(id, row::read(&found));
        }
        Ok(true)
    }
}

// Jobs.
impl Changes<'_, '_> {
    /// Returns a job. Returns `None` if the job or its queue doesn't exist.
    pub(super) fn job(&mut self, id: JobId) -> Result<Option<Job>, StateError> {
        if !self.load(id.queue)? {
            return Ok(None);
        }
        Ok(self.state.get(&row::job(id))?.map(row::read))
    }

    /// Returns a job if its queue is in the namespace.
    pub(super) fn job_in(&mut self, id: JobId) -> Result<Option<Job>, StateError> {
        let job = self.job(id)?;
        let is_own =
            self.queues.get(&id.queue).is_some_and(|queue| queue.namespace == self.namespace.as_str());
        Ok(job.filter(|_| is_own))
    }

    pub(super) fn add(&mut self, id: JobId, mut job: Job, body: &row::Body) -> Result<(), StateError> {
        self.state.put(row::body(id), row::write(body));
        self.block_unless_head(id, &mut job)?;
        self.store_job(id, &job)
    }

    /// Changes the state of a job. A ready job becomes blocked if another job is the head of its group.
    pub(super) fn set_state(&mut self, id: JobId, job: &mut Job, state: JobState) -> Result<(), StateError> {
        self.unindex_job(id, job)?;
        job.state = state;
        if matches!(job.state, JobState::Dead { .. }) {
            self.release_head(id, job)?;
        }
        self.block_unless_head(id, job)?;
        self.store_job(id, job)
    }

    pub(super) fn remove(&mut self, id: JobId, job: &Job) -> Result<(), StateError> {
        self.unindex_job(id, job)?;
        self.release_head(id, job)?;
        self.state.delete(row::job(id));
        self.state.delete(row::body(id));
        Ok(())
    }

    /// Removes an unfinished job and its idempotency key, so that a new job with this key can be added.
    pub(super) fn discard(&mut self, id: JobId, job: &Job) -> Result<(), StateError> {
        if let Some(key) = &job.key {
            let row = row::key(id.queue, key);
            let key_row: Option<KeyRow> = self.state.get(&row)?.map(row::read);
            // The key may have expired and belong to a later job.
            if let Some(key_row) = key_row.filter(|key_row| key_row.job == id) {
                self.state.delete(row);
                self.state.delete(row::timer(key_row.until, &TimerTarget::Key(id.queue, key.clone())));
            }
        }
        self.remove(id, job)
    }

    fn store_job(&mut self, id: JobId, job: &Job) -> Result<(), StateError> {
        *count(&mut self.queue(id.queue)?.counts, &job.state) += 1;
        self.state.put(index_key(id, job), Bytes::new());
        self.state.put(row::job(id), row::write(job));
        if matches!(job.state, JobState::Ready { .. }) {
            self.woken.insert(id.queue);
        }
        Ok(())
    }

    fn unindex_job(&mut self, id: JobId, job: &Job) -> Result<(), StateError> {
        *count(&mut self.queue(id.queue)?.counts, &job.state) -= 1;
        self.state.delete(index_key(id, job));
        Ok(())
    }
}

// Groups.
impl Changes<'_, '_> {
    fn head(&self, queue: QueueId, group: &[u8]) -> Result<Option<JobId>, StateError> {
        Ok(self.state.get(&row::head(queue, group))?.map(row::read))
    }

    /// Blocks a ready job if another job is the head of its group.
    fn block_unless_head(&mut self, id: JobId, job: &mut Job) -> Result<(), StateError> {
        if let JobState::Ready { since } = job.state
            && !self.claim_head(id, job)?
        {
            job.state = JobState::Blocked { since };
        }
        Ok(())
    }

    /// Returns true if the job has no group or is the head of its group. If the group has no head, the job
    /// becomes the head.
    pub(super) fn claim_head(&mut self, id: JobId, job: &Job) -> Result<bool, StateError> {
        let Some(group) = &job.group else { return Ok(true) };
        let head = self.head(id.queue, group)?;
        if head.is_none() {
            self.state.put(row::head(id.queue, group), row::write(&id));
        }
        Ok(head.is_none_or(|head| head == id))
    }

    fn release_head(&mut self, id: JobId, job: &Job) -> Result<(), StateError> {
        if let Some(group) = &job.group
            && self.head(id.queue, group)? == Some(id)
        {
            self.headless.insert((id.queue, group.clone()));
        }
        Ok(())
    }

    /// Makes the next job ready in each group that lost its head. This runs once for all jobs of a command,
    /// so that cancelling many jobs of a group doesn't make each of them ready first.
    pub(super) fn advance_groups(&mut self) -> Result<(), StateError> {
        for (queue, group) in std::mem::take(&mut self.headless) {
            self.state.delete(row::head(queue, &group));
            if let Some((key, _)) = self.range(&row::all_blocked(queue, &group), 1)?.entries.pop() {
                let id = row::read_job_id(queue, &key);
                let mut job = self.job(id)?.expect("a blocked job exists");
                self.set_state(id, &mut job, JobState::Ready { since: row::read_since(&key) })?;
            }
        }
        Ok(())
    }
}

fn count<'c>(counts: &'c mut JobCounts, state: &JobState) -> &'c mut u64 {
    match state {
        JobState::Blocked { .. } => &mut counts.blocked,
        JobState::Dead { .. } => &mut counts.dead,
        JobState::Delayed { .. } => &mut counts.delayed,
        JobState::Leased { .. } => &mut counts.leased,
        JobState::Ready { .. } => &mut counts.ready,
    }
}

/// Returns the key of the row that indexes a job by its state.
pub(super) fn index_key(id: JobId, job: &Job) -> Bytes {
    match &job.state {
        JobState::Blocked { since } => {
            row::blocked(id, job.group.as_ref().expect("only jobs of a group are blocked"), *since)
        }
        JobState::Dead { at, .. } => row::dead(id, *at),
        JobState::Delayed { until } | JobState::Leased { until, .. } => {
            row::timer(*until, &TimerTarget::Job(id))
        }
        JobState::Ready { since } => row::ready(id, job.priority, *since),
    }
}
