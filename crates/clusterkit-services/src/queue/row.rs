//! Keys and values of the rows that the [module](super) lists.

use std::ops::Range;

use bytes::{Buf, Bytes};
use clusterkit_core::replica::LogTime;
use serde::{Deserialize, Serialize};

use super::limits::PRIORITY_MAX;
use crate::rows::RowKey;
pub(super) use crate::rows::{read, write};
use clusterkit_api::queue::{
    Headers, JobCounts, JobId, JobState, JobTotals, LeaseId, QueueId, QueueName, QueueSettings,
};
use clusterkit_api::{Namespace, SERVICE_QUEUE};

const ATTRIBUTES: u8 = b'a';
const BODY: u8 = b'b';
pub(super) const DEAD: u8 = b'd';
const GARBAGE: u8 = b'g';
const HEAD: u8 = b'h';
pub(super) const JOB: u8 = b'j';
pub(super) const KEY: u8 = b'k';
const NAME: u8 = b'n';
const QUEUE: u8 = b'q';
pub(super) const READY: u8 = b'r';
const TIMER: u8 = b't';
const BLOCKED: u8 = b'w';

/// Kinds of rows to remove with a queue. Each refers to the other rows of the queue.
pub(super) const OWNED: [u8; 3] = [HEAD, JOB, KEY];

/// The row of a queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Queue {
    pub(super) namespace: String,
    pub(super) name: QueueName,
    pub(super) settings: QueueSettings,
    pub(super) counts: JobCounts,
    pub(super) totals: JobTotals,
    pub(super) bucket: Bucket,
}

/// The token bucket of a rate limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Bucket {
    /// Available tokens, in millionths.
    pub(super) tokens_micros: u64,
    pub(super) filled_at: LogTime,
}

/// The row of a job: everything that may change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Job {
    pub(super) state: JobState,
    pub(super) priority: u8,
    /// The latest lease. `None` if the job was returned since.
    pub(super) lease: Option<LeaseId>,
    /// Number of leases.
    pub(super) tries: u32,
    /// Number of failures.
    pub(super) failures: u32,
    pub(super) lost_leases: u32,
    pub(super) retries_max: u32,
    pub(super) enqueued_at: LogTime,
    /// The idempotency key, if a user has set it.
    pub(super) key: Option<Bytes>,
    pub(super) group: Option<Bytes>,
}

/// The parts of a job that never change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Body {
    pub(super) payload: Bytes,
    pub(super) headers: Headers,
}

/// The job that an idempotency key belongs to, and the time at which the key expires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KeyRow {
    pub(super) job: JobId,
    pub(super) until: LogTime,
}

/// The subject of a timer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum TimerTarget {
    Job(JobId),
    Key(QueueId, Bytes),
}

fn begin(kind: u8) -> RowKey {
    RowKey::new(SERVICE_QUEUE, kind)
}

/// Returns the start of the keys of all rows of a kind that belong to a queue.
pub(super) fn owned(kind: u8, queue: QueueId) -> RowKey {
    begin(kind).u64(queue.0)
}

pub(super) fn name(namespace: &Namespace, name: &str) -> Bytes {
    begin(NAME).namespace(namespace).bytes(name).into()
}

pub(super) fn attributes(namespace: &Namespace, name: &QueueName) -> Bytes {
    begin(ATTRIBUTES).namespace(namespace).bytes(name.as_str()).into()
}

pub(super) fn queue(id: QueueId) -> Bytes {
    owned(QUEUE, id).into()
}

/// Returns the id of the queue from the key of a queue row or a garbage row.
pub(super) fn read_queue(row: &Bytes) -> QueueId {
    QueueId(row.slice(2..).get_u64())
}

/// Returns the range of all queues, or of those that follow `after`.
pub(super) fn queues(after: Option<QueueId>) -> Range<Bytes> {
    let all = begin(QUEUE).all();
    after.map_or(all.start, |after| queue(QueueId(after.0 + 1)))..all.end
}

pub(super) fn garbage(id: QueueId) -> Bytes {
    owned(GARBAGE, id).into()
}

pub(super) fn all_garbage() -> Range<Bytes> {
    begin(GARBAGE).all()
}

pub(super) fn job(id: JobId) -> Bytes {
    of_job(owned(JOB, id.queue), id)
}

pub(super) fn body(id: JobId) -> Bytes {
    of_job(owned(BODY, id.queue), id)
}

pub(super) fn key(id: QueueId, key: &[u8]) -> Bytes {
    owned(KEY, id).bytes(key).into()
}

/// Returns the idempotency key from the key of its row.
pub(super) fn read_key(row: &Bytes) -> Bytes {
    row.slice(10..)
}

/// Returns the key of the row with the head of a group.
pub(super) fn head(id: QueueId, group: &[u8]) -> Bytes {
    owned(HEAD, id).bytes(group).into()
}

/// Returns the index key of a blocked job.
pub(super) fn blocked(id: JobId, group: &[u8], since: LogTime) -> Bytes {
    of_job(owned(BLOCKED, id.queue).short(group).u64(since.0), id)
}

/// Returns the range of the blocked jobs of a group, in order.
pub(super) fn all_blocked(queue: QueueId, group: &[u8]) -> Range<Bytes> {
    owned(BLOCKED, queue).short(group).all()
}

/// Returns the index key of a ready job. The keys are sorted by priority, highest first, then by the time at which
/// the job became ready.
pub(super) fn ready(id: JobId, priority: u8, since: LogTime) -> Bytes {
    of_job(owned(READY, id.queue).bytes([PRIORITY_MAX - priority]).u64(since.0), id)
}

pub(super) fn dead(id: JobId, at: LogTime) -> Bytes {
    of_job(owned(DEAD, id.queue).u64(at.0), id)
}

/// Returns the job of an index key. Each index key ends with the job.
pub(super) fn read_job_id(queue: QueueId, row: &Bytes) -> JobId {
    let mut rest = row.slice(row.len() - 12..);
    JobId { queue, entry: rest.get_u64(), index: rest.get_u32() }
}

/// Returns the time in the index key of a ready or blocked job.
pub(super) fn read_since(row: &Bytes) -> LogTime {
    LogTime(row.slice(row.len() - 20..).get_u64())
}

/// Returns the range of the ready jobs with a priority.
pub(super) fn ready_of(queue: QueueId, priority: u8) -> Range<Bytes> {
    owned(READY, queue).bytes([PRIORITY_MAX - priority]).all()
}

pub(super) fn timer(at: LogTime, due: &TimerTarget) -> Bytes {
    let row = begin(TIMER).u64(at.0);
    match due {
        TimerTarget::Job(id) => of_job(row.bytes([JOB]).u64(id.queue.0), *id),
        TimerTarget::Key(queue, key) => row.bytes([KEY]).u64(queue.0).bytes(key).into(),
    }
}

pub(super) fn read_timer(row: &Bytes) -> (LogTime, TimerTarget) {
    let mut rest = row.slice(2..);
    let (at, kind, queue) = (LogTime(rest.get_u64()), rest.get_u8(), QueueId(rest.get_u64()));
    let due =
        if kind == JOB { TimerTarget::Job(read_job_id(queue, row)) } else { TimerTarget::Key(queue, rest) };
    (at, due)
}

/// Returns the range of the timers up to and including a time.
pub(super) fn timers(until: LogTime) -> Range<Bytes> {
    begin(TIMER).up_to(until)
}

/// Returns the range of all queue names of a namespace, or of those that follow `after`.
pub(super) fn names(namespace: &Namespace, after: Option<&QueueName>) -> Range<Bytes> {
    let names = begin(NAME).namespace(namespace);
    let all = names.clone().all();
    after.map_or(all.start, |after| names.bytes(after.as_str()).bytes([0]).into())..all.end
}

fn of_job(row: RowKey, id: JobId) -> Bytes {
    row.u64(id.entry).u32(id.index).into()
}
