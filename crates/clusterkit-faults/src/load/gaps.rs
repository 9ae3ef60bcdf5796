//! Measures the longest time without an acknowledged write in each partition.
//!
//! For each partition, a client continuously writes one of its keys. It prefers the node that has responded
//! last, and uses a short timeout. So a gap shows how long the partition had no leader that clients could
//! find, and does not include client timeouts.

use std::ops::Range;
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use super::LoadState;
use crate::failure::Failure;
use crate::http::{Connection, Request, Response};
use crate::limits::{HEAL_TIMEOUT, RETRY_PAUSE};

/// Timeout of a write.
const TIMEOUT: Duration = Duration::from_millis(300);
/// Pause between two writes.
const PAUSE: Duration = Duration::from_millis(25);
/// Number of keys tried per partition, until there is a key for each partition.
const TRIES_PER_PARTITION: usize = 200;

/// The gaps of all partitions.
#[derive(Debug)]
pub(super) struct Gaps {
    partitions: Vec<Mutex<PartitionGaps>>,
}

/// The gaps of a partition. All times are in microseconds.
#[derive(Debug, Default)]
struct PartitionGaps {
    /// Time of the last acknowledged write.
    last: Option<u64>,
    longest: Range<u64>,
}

impl PartitionGaps {
    /// Counts the gap from the last acknowledged write to `now`.
    fn extend_to(&mut self, now: u64) {
        if let Some(last) = self.last.filter(|last| now.saturating_sub(*last) > length(&self.longest)) {
            self.longest = last..now;
        }
    }
}

/// A time without an acknowledged write in a partition.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct WriteGap {
    pub(crate) length: Duration,
    /// Time since the start of the gap.
    pub(crate) age: Duration,
}

impl Gaps {
    pub(super) fn new(partitions: u32) -> Self {
        Self { partitions: (0..partitions).map(|_| Mutex::default()).collect() }
    }

    /// Notes that a write of a partition was acknowledged at the time `now`.
    pub(super) fn note(&self, partition: usize, now: u64) {
        let mut gaps = self.partitions[partition].lock().unwrap_or_else(PoisonError::into_inner);
        gaps.extend_to(now);
        gaps.last = Some(now);
    }

    /// Returns the longest gap that is still open at the time `now`.
    pub(super) fn open(&self, now: u64) -> Duration {
        let last = |gaps: &Mutex<PartitionGaps>| gaps.lock().unwrap_or_else(PoisonError::into_inner).last;
        let oldest = self.partitions.iter().filter_map(last).min();
        Duration::from_micros(now.saturating_sub(oldest.unwrap_or(now)))
    }

    /// Returns the longest gap of all partitions since the last call, including gaps that are still open at
    /// the time `now`.
    pub(super) fn take(&self, now: u64) -> WriteGap {
        let take_longest = |gaps: &Mutex<PartitionGaps>| {
            let mut gaps = gaps.lock().unwrap_or_else(PoisonError::into_inner);
            gaps.extend_to(now);
            std::mem::replace(&mut gaps.longest, now..now)
        };
        let longest = self.partitions.iter().map(take_longest).max_by_key(length).unwrap_or_default();
        let age = Duration::from_micros(now.saturating_sub(longest.start));
        WriteGap { length: Duration::from_micros(length(&longest)), age }
    }
}

fn length(gap: &Range<u64>) -> u64 {
    gap.end - gap.start
}

/// Returns a key for each partition. All replicas of the cluster must be in sync.
pub(super) fn keys(traffic: &LoadState) -> Result<Vec<String>, Failure> {
    let mut keys = vec![None; traffic.gaps.partitions.len()];
    let mut connection = Connection::new(traffic.nodes[0].addr);
    for number in 0..keys.len() * TRIES_PER_PARTITION {
        if keys.iter().all(Option::is_some) {
            break;
        }
        let key = format!("g{number}");
        let answer = put(&mut connection, &key);
        if let Some(place) = answer.and_then(|answer| partition(&answer)).and_then(|at| keys.get_mut(at)) {
            *place = Some(key);
        }
    }
    let missing = || Failure::Waited {
        wanted: "a key of each partition",
        waited: HEAL_TIMEOUT,
        last: "no write was acknowledged".to_owned(),
    };
    keys.into_iter().collect::<Option<_>>().ok_or_else(missing)
}

/// Returns the partition in which a write was acknowledged.
fn partition(answer: &Response) -> Option<usize> {
    answer.header("ck-partition")?.parse().ok()
}

/// Writes a key, and returns the response if the write was acknowledged.
fn put(connection: &mut Connection, key: &str) -> Option<Response> {
    let target = format!("/v1/kv/{key}?timeout={}ms", TIMEOUT.as_millis());
    let request = Request { method: "PUT", target: &target, ..Request::default() };
    connection.ask(&request, TIMEOUT).ok().filter(Response::is_ok)
}

/// Writes the key of a partition until the load ends.
pub(super) fn run(traffic: &LoadState, partition: usize, key: &str) {
    let mut connections: Vec<_> = traffic.nodes.iter().map(|node| Connection::new(node.addr)).collect();
    let mut node = partition % connections.len();
    while !traffic.is_over() {
        if put(&mut connections[node], key).is_some() {
            traffic.end_gap(partition);
            thread::sleep(PAUSE);
        } else {
            node = (node + 1) % connections.len();
            thread::sleep(RETRY_PAUSE);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_gap_is_reported_once_and_an_open_gap_each_time() {
        let gaps = Gaps::new(2);
        let check = |now, expect| assert_eq!(gaps.take(now).length, Duration::from_micros(expect), "{now}");
        check(5, 0);
        gaps.note(0, 10);
        gaps.note(1, 10);
        gaps.note(1, 50);
        gaps.note(0, 55);
        check(60, 45);
        check(62, 12);
    }

    /// The length alone would attribute the gap to a fault that was injected at the time 40.
    #[test]
    fn a_gap_that_has_ended_still_reports_when_it_began() {
        let gaps = Gaps::new(1);
        [10, 50, 70, 90].into_iter().for_each(|now| gaps.note(0, now));
        let expected = WriteGap { length: Duration::from_micros(40), age: Duration::from_micros(90) };
        assert_eq!(gaps.take(100), expected);
    }
}
