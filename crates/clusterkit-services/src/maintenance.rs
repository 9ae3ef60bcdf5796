//! Background work of a service, such as removing expired entries. The leader of each partition runs it.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use clusterkit_core::id::PartitionId;
use clusterkit_core::replica::{Ack, LogTime};
use clusterkit_core::time::Instant;
use clusterkit_data::{Data, ReadConsistency, ReadOptions, WriteOptions};
use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt};

/// Timeout of a query or command.
const TIMEOUT: Duration = Duration::from_secs(1);
/// A backlog gets one more concurrent command each time it has lasted this long, so that it can keep up with writes.
const BACKLOG_SPEEDUP_EVERY: Duration = Duration::from_secs(30);
/// Maximum number of partitions that are processed concurrently.
const PARTITIONS_AT_ONCE_MAX: usize = 16;
/// Interval of full rounds. These find new deadlines in partitions that had none, and partitions that this
/// node has started to lead.
const FULL_ROUND_EVERY: Duration = Duration::from_secs(1);

/// Runs a step of bulk work, and then pauses for half of its duration. A response shows only that the leader has applied a
/// command. Without the pause, a slightly slower follower falls ever further behind, and the partitions that it leads wait.
pub(crate) async fn paced<T>(data: &Data, step: impl Future<Output = T>) -> T {
    let begun = data.now();
    let result = step.await;
    data.sleep(data.now().since(begun) / 2).await;
    result
}

/// The background work of one service.
#[derive(Debug, Clone)]
pub(crate) struct MaintenanceTask {
    /// Query that returns the next deadline.
    pub(crate) query: Bytes,
    /// Decodes the response to the query. Returns `None` if it is invalid, and `Some(None)` if there is no
    /// deadline.
    pub(crate) due: fn(&[u8]) -> Option<Option<LogTime>>,
    /// Command that processes everything that is due.
    pub(crate) command: Bytes,
    /// Returns true if the response to the command says that more is due.
    pub(crate) has_more: fn(&[u8]) -> bool,
    /// Interval at which deadlines are checked.
    pub(crate) every: Duration,
}

/// The next deadline of a partition, and the offset up to which the partition was applied when the deadline
/// was read. The log's clock may differ from the wall clock, so the deadline is stored as an instant of the
/// local clock.
#[derive(Debug, Clone, Copy)]
struct NextDeadline {
    applied: u64,
    at: Option<Instant>,
}

/// The partitions in which more is due than one command processes. They take turns, because all partitions share the
/// threads that apply commands, and requests would wait behind the large commands of every partition.
#[derive(Debug, Default)]
struct Backlog {
    partitions: VecDeque<PartitionId>,
    /// Since when there have been partitions without interruption.
    since: Option<Instant>,
}

impl Backlog {
    /// Removes the partitions whose turn it is.
    fn take_next(&mut self, now: Instant) -> Vec<PartitionId> {
        let age = now.since(*self.since.get_or_insert(now));
        let count = 1 + (age.as_secs() / BACKLOG_SPEEDUP_EVERY.as_secs()) as usize;
        self.partitions.drain(..count.min(PARTITIONS_AT_ONCE_MAX).min(self.partitions.len())).collect()
    }
}

impl MaintenanceTask {
    /// Processes due work in the partitions that this node leads, until the future is dropped. Failures are
    /// retried in the next round. A partition is queried only if its deadline has passed or its state has
    /// changed, so idle partitions cost nothing.
    pub(crate) async fn run(self, data: &Data) {
        // The value is `None` until the partition was queried for the first time.
        let mut known: BTreeMap<PartitionId, Option<NextDeadline>> = BTreeMap::new();
        let mut full_round_at: Option<Instant> = None;
        let mut seen = None;
        let mut backlog = Backlog::default();
        loop {
            // Without a deadline, only full rounds can find new work.
            let has_deadline = known.values().any(|due| due.is_none_or(|due| due.at.is_some()));
            let round_at = if has_deadline {
                data.now() + self.every
            } else {
                full_round_at.unwrap_or_else(|| data.now()) + FULL_ROUND_EVERY
            };
            self.process_backlog(data, &mut backlog, round_at).await;
            data.sleep(round_at.since(data.now())).await;
            let now = data.now();
            let is_full_round = full_round_at.is_none_or(|at| now.since(at) >= FULL_ROUND_EVERY);
            if is_full_round {
                full_round_at = Some(now);
                let version = (data.node().map(|node| node.topology().version), data.applied_count());
                if !has_deadline && seen.replace(version) == Some(version) {
                    continue;
                }
                let led = data.led_partitions();
                known.retain(|partition, _| led.contains(partition));
                for partition in led {
                    known.entry(partition).or_default();
                }
            }
            let has_changed =
                |partition, due: &NextDeadline| data.applied_offset(partition) != Some(due.applied);
            let is_wanted = |(partition, due): &(&PartitionId, &Option<NextDeadline>)| match due {
                None => true,
                Some(due) if due.at.is_some_and(|at| at <= now) => true,
                Some(due) => (due.at.is_some() || is_full_round) && has_changed(**partition, due),
            };
            let wanted = known.iter().filter(is_wanted).map(|(partition, _)| *partition);
            let wanted: Vec<_> = wanted.filter(|partition| !backlog.partitions.contains(partition)).collect();
            let wanted_count = wanted.len();
            let visits = wanted.into_iter().map(|partition| self.visit(data, partition));
            let visits = stream::iter(visits).buffer_unordered(PARTITIONS_AT_ONCE_MAX);
            let found: Vec<_> = visits.filter_map(std::future::ready).collect().await;
            if found.len() < wanted_count {
                // Query the partitions that failed again, even if nothing changes.
                seen = None;
            }
            for (partition, due, has_more) in found {
                known.insert(partition, Some(due));
                backlog.partitions.extend(has_more.then_some(partition));
            }
        }
    }

    /// Processes the backlog until it is empty or `until` has passed. A partition whose command fails leaves the backlog, and
    /// the next round visits it again.
    async fn process_backlog(&self, data: &Data, backlog: &mut Backlog, until: Instant) {
        while !backlog.partitions.is_empty() && data.now() < until {
            let process = async |partition| {
                (data.is_writable(partition) && self.run_command(data, partition).await).then_some(partition)
            };
            let unfinished =
                paced(data, join_all(backlog.take_next(data.now()).into_iter().map(process))).await;
            backlog.partitions.extend(unfinished.into_iter().flatten());
        }
        if backlog.partitions.is_empty() {
            backlog.since = None;
        }
    }

    /// Reads the next deadline of a partition, and sends one command if work is due. Also returns whether more is due.
    /// Returns `None` if the partition isn't writable or the query fails.
    async fn visit(&self, data: &Data, partition: PartitionId) -> Option<(PartitionId, NextDeadline, bool)> {
        if !data.is_writable(partition) {
            return None;
        }
        let options = ReadOptions { read: ReadConsistency::Leader, deadline: TIMEOUT, forward: false };
        let result = data.query(partition, self.query.clone(), &options).await.ok()?;
        let at = (self.due)(&result.response)?;
        let left = at.map(|at| Duration::from_millis(at.0.saturating_sub(result.time.0)));
        let has_more = left == Some(Duration::ZERO) && self.run_command(data, partition).await;
        // The log's clock may run faster than real time to catch up with the wall clock.
        let at = left.map(|left| data.now() + left * 9 / 10);
        Some((partition, NextDeadline { applied: result.applied, at }, has_more))
    }

    /// Returns true if the command has succeeded and more is due.
    async fn run_command(&self, data: &Data, partition: PartitionId) -> bool {
        // The command needs no session: if it is applied twice, the second one processes what has become due
        // since.
        let options = WriteOptions {
            ack: Ack::InSync,
            deadline: TIMEOUT,
            forward: false,
            repeat: false,
            ..WriteOptions::default()
        };
        let written = data.write(partition, self.command.clone(), &options).await;
        written.ok().and_then(|written| written.response).is_some_and(|response| (self.has_more)(&response))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lasting_backlog_gets_more_concurrent_commands() {
        let mut backlog = Backlog { partitions: (0..22).map(PartitionId).collect(), since: None };
        let counts = [0, 0, 1, 99, 99]
            .map(|steps| backlog.take_next(Instant::default() + BACKLOG_SPEEDUP_EVERY * steps).len());
        assert_eq!(counts, [1, 1, 2, PARTITIONS_AT_ONCE_MAX, 2]);
    }
}
