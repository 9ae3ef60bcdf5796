//! Queries of queues and jobs.

use std::ops::Range;

use bytes::Bytes;
use clusterkit_core::replica::LogTime;
use clusterkit_data::View;
use clusterkit_storage::state_store::{RangeResult, StateError};

use super::limits::{PAGE_JOBS_MAX, PAGE_QUEUES_MAX, PRIORITY_MAX, RETURNED_BYTES_MAX};
use super::row::{self, Body, Job, Queue};
use crate::rows::first;
use clusterkit_api::Namespace;
use clusterkit_api::queue::{
    JobId, JobInfo, JobSelection, PeekRequest, QueueId, QueueName, QueueQuery, QueueQueryResult, QueueStatus,
    job_bytes,
};

/// Answers a query.
pub(crate) fn query(
    namespace: &Namespace,
    query: &QueueQuery,
    now: LogTime,
    state: &View<'_>,
) -> Result<QueueQueryResult, StateError> {
    let reader = Reader { namespace, now, state };
    match query {
        QueueQuery::Attributes(queue) => reader.attributes(queue),
        QueueQuery::Due => reader.due(),
        QueueQuery::Everything(after) => reader.everything(*after),
        QueueQuery::Job(job) => reader.job(*job),
        QueueQuery::Peek { queue, page } => reader.page(queue, page),
        QueueQuery::Queues(after) => reader.queues(after.as_ref()),
        QueueQuery::Ready(queue) => reader.is_ready(queue),
        QueueQuery::Status(queue) => reader.status(queue),
    }
}

struct Reader<'a> {
    namespace: &'a Namespace,
    now: LogTime,
    state: &'a View<'a>,
}

impl Reader<'_> {
    fn attributes(&self, name: &QueueName) -> Result<QueueQueryResult, StateError> {
        if self.find(name)?.is_none() {
            return Ok(QueueQueryResult::QueueUnknown);
        }
        let attributes = self.state.get(&row::attributes(self.namespace, name))?.map(row::read);
        Ok(QueueQueryResult::Attributes(attributes.unwrap_or_default()))
    }

    fn due(&self) -> Result<QueueQueryResult, StateError> {
        if !self.range(&row::all_garbage(), 1)?.entries.is_empty() {
            return Ok(QueueQueryResult::Due(Some(LogTime(0))));
        }
        let first = self.range(&row::timers(LogTime(u64::MAX)), 1)?;
        Ok(QueueQueryResult::Due(first.entries.first().map(|(timer, _)| row::read_timer(timer).0)))
    }

    fn job(&self, id: JobId) -> Result<QueueQueryResult, StateError> {
        let is_own = self.queue(id.queue)?.is_some_and(|queue| queue.namespace == self.namespace.as_str());
        Ok(QueueQueryResult::Job(if is_own { self.job_info(id)? } else { None }))
    }

    fn page(&self, name: &QueueName, page: &PeekRequest) -> Result<QueueQueryResult, StateError> {
        let Some((queue, _)) = self.find(name)? else { return Ok(QueueQueryResult::QueueUnknown) };
        let kind = match page.selection {
            JobSelection::All => row::JOB,
            JobSelection::Dead => row::DEAD,
            JobSelection::Ready => row::READY,
        };
        let range = row::owned(kind, queue).all();
        let after = page.cursor.as_ref().filter(|cursor| range.contains(*cursor));
        let jobs_max = (page.jobs_max as usize).clamp(1, PAGE_JOBS_MAX);
        let found = self.state.range(&first(&range, after, jobs_max))?;
        let (mut jobs, mut cursor, mut bytes) = (Vec::new(), None, 0);
        for (key, _) in found.entries {
            let Some(job) = self.job_info(row::read_job_id(queue, &key))? else { continue };
            bytes += job_bytes(&job.payload, &job.headers);
            if bytes > RETURNED_BYTES_MAX && !jobs.is_empty() {
                return Ok(QueueQueryResult::Page { jobs, cursor });
            }
            jobs.push(job);
            cursor = Some(key);
        }
        Ok(QueueQueryResult::Page { jobs, cursor: cursor.filter(|_| !found.is_complete) })
    }

    fn everything(&self, after: Option<QueueId>) -> Result<QueueQueryResult, StateError> {
        let found = self.range(&row::queues(after), PAGE_QUEUES_MAX)?;
        let mut queues = Vec::new();
        for (id, queue) in found.entries {
            let (id, queue): (_, Queue) = (row::read_queue(&id), row::read(&queue));
            let status = self.status_of(id, &queue)?;
            queues.push((id, queue.namespace, queue.name, status));
        }
        Ok(QueueQueryResult::Everything { queues, more: !found.is_complete })
    }

    fn queues(&self, after: Option<&QueueName>) -> Result<QueueQueryResult, StateError> {
        let found = self.range(&row::names(self.namespace, after), PAGE_QUEUES_MAX)?;
        let mut queues = Vec::new();
        for (_, id) in found.entries {
            let id = row::read(id);
            if let Some(queue) = self.queue(id)? {
                let status = self.status_of(id, &queue)?;
                queues.push((queue.name, status));
            }
        }
        Ok(QueueQueryResult::Queues { queues, more: !found.is_complete })
    }

    fn is_ready(&self, name: &QueueName) -> Result<QueueQueryResult, StateError> {
        let Some((_, queue)) = self.find(name)? else { return Ok(QueueQueryResult::QueueUnknown) };
        let is_ready = queue.counts.ready > 0 && !queue.settings.is_paused;
        Ok(QueueQueryResult::Ready { is_ready, lanes: queue.settings.lanes })
    }

    fn status(&self, name: &QueueName) -> Result<QueueQueryResult, StateError> {
        let Some((id, queue)) = self.find(name)? else { return Ok(QueueQueryResult::QueueUnknown) };
        Ok(QueueQueryResult::Status(self.status_of(id, &queue)?))
    }

    fn status_of(&self, id: QueueId, queue: &Queue) -> Result<QueueStatus, StateError> {
        let Queue { settings, counts, totals, .. } = *queue;
        let ready_since = if counts.ready > 0 { self.ready_since(id)? } else { None };
        Ok(QueueStatus { settings, counts, totals, ready_since, now: self.now })
    }

    /// Returns when the oldest ready job became ready. Within a priority, this is the first job.
    fn ready_since(&self, id: QueueId) -> Result<Option<LogTime>, StateError> {
        let mut since = None;
        for priority in 0..=PRIORITY_MAX {
            let first = self.range(&row::ready_of(id, priority), 1)?;
            let first = first.entries.first().map(|(key, _)| row::read_since(key));
            since = since.into_iter().chain(first).min();
        }
        Ok(since)
    }

    fn find(&self, name: &QueueName) -> Result<Option<(QueueId, Queue)>, StateError> {
        let id = self.state.get(&row::name(self.namespace, name.as_str()))?.map(row::read);
        let Some(id) = id else { return Ok(None) };
        Ok(self.queue(id)?.map(|queue| (id, queue)))
    }

    fn queue(&self, id: QueueId) -> Result<Option<Queue>, StateError> {
        Ok(self.state.get(&row::queue(id))?.map(row::read))
    }

    fn job_info(&self, id: JobId) -> Result<Option<JobInfo>, StateError> {
        let job: Option<Job> = self.state.get(&row::job(id))?.map(row::read);
        let body: Option<Body> = self.state.get(&row::body(id))?.map(row::read);
        Ok(job.zip(body).map(|(job, body)| info(id, job, body)))
    }

    fn range(&self, range: &Range<Bytes>, entries_max: usize) -> Result<RangeResult, StateError> {
        self.state.range(&first(range, None, entries_max))
    }
}

fn info(job: JobId, parts: Job, Body { payload, headers }: Body) -> JobInfo {
    let Job { state, priority, tries, lost_leases, retries_max, enqueued_at, group, .. } = parts;
    JobInfo { job, state, payload, headers, priority, tries, lost_leases, retries_max, enqueued_at, group }
}
