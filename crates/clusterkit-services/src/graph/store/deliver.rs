//! Delivers the messages between partitions.

use std::collections::BTreeMap;
use std::time::Duration;

use clusterkit_core::id::PartitionId;
use clusterkit_core::time::Instant;
use clusterkit_data::WriteError;
use futures_util::stream::{self, StreamExt};

use super::GraphStore;
use crate::graph::limits::{DELIVERED_BYTES_MAX, DELIVERED_MAX, IN_FLIGHT_BYTES_MAX, PARTITIONS_AT_ONCE_MAX};
use crate::request::{RequestOptions, Result};
use clusterkit_api::Reply;
use clusterkit_api::graph::{
    GraphCommand, GraphPartitionQuery, GraphPartitionResult, MessageId, ReceivedMessages,
};

/// Interval at which new messages are looked for.
const POLL_EVERY: Duration = Duration::from_millis(50);
/// Interval while nothing changes.
const IDLE_POLL_EVERY: Duration = Duration::from_millis(200);
/// Maximum pause after a slow round.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Time after which a round begins no further step of building or deleting indexes. Deliveries wait meanwhile.
const TICKS_TIME_MAX: Duration = Duration::from_secs(1);
/// Timeout of a query or command to a partition that this node leads.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of a delivery to another partition.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for which a partition is skipped after a failed delivery, so that it doesn't delay the others. A partition that
/// isn't writable is skipped until it is.
const SKIP_TIME: Duration = Duration::from_secs(3);

impl GraphStore {
    /// Delivers the messages of the partitions that this node leads, and builds their indexes, until the
    /// future is dropped. Failures are retried. Each round is followed by a pause of four times its duration,
    /// so that more messages are delivered together under load.
    pub async fn deliver(&self) {
        // For each partition without remaining work, the offset up to which it was applied. Messages to skipped
        // partitions don't count as work.
        let mut done: BTreeMap<PartitionId, u64> = BTreeMap::new();
        // Partitions that didn't respond or weren't writable, and the times until which they are skipped.
        let mut skipped: BTreeMap<PartitionId, Instant> = BTreeMap::new();
        let (mut pause, mut idle_at, mut first) = (POLL_EVERY, None, PartitionId(0));
        loop {
            self.data.sleep(pause).await;
            let (begun, skipped_count) = (self.data.now(), skipped.len());
            skipped.retain(|partition, until| *until > begun || !self.data.is_writable(*partition));
            if skipped.len() < skipped_count {
                // Any partition may have messages to a partition that is no longer skipped.
                done.clear();
                idle_at = None;
            }
            // Without changes of the state or the topology, there is no new work.
            let version = (self.data.applied_count(), self.data.node().map(|node| node.topology().version));
            if idle_at == Some(version) {
                pause = IDLE_POLL_EVERY;
                continue;
            }
            let led = self.data.led_partitions();
            done.retain(|partition, _| led.contains(partition));
            let is_wanted = |partition: &PartitionId| {
                self.data.applied_offset(*partition) != done.get(partition).copied()
                    && self.data.is_writable(*partition)
            };
            // Under a backlog, a round serves only some partitions, and the next round continues after them.
            let wanted: Vec<_> =
                led.range(first..).chain(led.range(..first)).copied().filter(is_wanted).collect();
            let (served, settled) = self.run_round(&wanted, &mut skipped, &mut done).await;
            first = wanted.get(served).copied().unwrap_or(first);
            idle_at = (settled == wanted.len()).then_some(version);
            pause = (self.data.now().since(begun) * 4).clamp(POLL_EVERY, PAUSE_MAX);
        }
    }

    /// Does the work of some partitions. Adds those without remaining work to `done`. Returns the number of
    /// partitions that were served, and of those without remaining work.
    async fn run_round(
        &self,
        wanted: &[PartitionId],
        skipped: &mut BTreeMap<PartitionId, Instant>,
        done: &mut BTreeMap<PartitionId, u64>,
    ) -> (usize, usize) {
        let options = RequestOptions::of_leader(TIMEOUT);
        let query = GraphPartitionQuery::Work(skipped.keys().copied().collect());
        let works = stream::iter(wanted.to_vec()).map(|partition| self.read(partition, &query, &options));
        let mut works = works.buffer_unordered(PARTITIONS_AT_ONCE_MAX).boxed();
        let mut outgoing: BTreeMap<PartitionId, Vec<ReceivedMessages>> = BTreeMap::new();
        let (mut bytes, mut ticks, mut served, mut settled) = (0, Vec::new(), 0, 0);
        while bytes < IN_FLIGHT_BYTES_MAX
            && let Some(work) = works.next().await
        {
            served += 1;
            let Ok(Reply { value, position, .. }) = work else { continue };
            let GraphPartitionResult::Work { messages, tick } = value else { continue };
            let from = position.partition;
            if messages.is_empty() && !tick {
                done.insert(from, position.end);
                settled += 1;
            }
            if tick {
                ticks.push(from);
            }
            for (to, messages) in messages {
                bytes += messages.iter().map(|(_, message)| message.bytes()).sum::<usize>();
                outgoing.entry(to).or_default().push(ReceivedMessages { from, messages });
            }
        }
        drop(works);
        let commands = outgoing.into_iter().flat_map(|(to, all)| combine(all).map(move |part| (to, part)));
        let sends = stream::iter(commands).map(|(to, batches)| self.send(to, batches));
        let mut sends = sends.buffer_unordered(PARTITIONS_AT_ONCE_MAX).boxed();
        let mut acked: BTreeMap<PartitionId, Vec<(PartitionId, MessageId)>> = BTreeMap::new();
        while let Some((to, lasts)) = sends.next().await {
            if let Err(error) = &lasts {
                tracing::info!(target: "clusterkit::graph", partition = %to, %error, "could not deliver graph messages; trying again later");
                let skip_time = if self.data.is_writable(to) { SKIP_TIME } else { Duration::ZERO };
                skipped.insert(to, self.data.now() + skip_time);
            }
            for (from, last) in lasts.into_iter().flatten() {
                acked.entry(from).or_default().push((to, last));
            }
        }
        let removals =
            acked.into_iter().map(|(from, acked)| self.finish(from, GraphCommand::Delivered(acked)));
        let commands: Vec<_> = removals.collect();
        stream::iter(commands).buffer_unordered(PARTITIONS_AT_ONCE_MAX).collect::<()>().await;
        // One at a time, because all partitions share the threads that apply commands, and requests wait behind each tick.
        let until = self.data.now() + TICKS_TIME_MAX;
        for partition in ticks {
            if self.data.now() < until {
                self.finish(partition, GraphCommand::Tick).await;
            }
        }
        (served, settled)
    }

    /// Sends a command to a partition that this node leads. If the command fails, the next round repeats it.
    async fn finish(&self, partition: PartitionId, command: GraphCommand) {
        if self.data.is_writable(partition) {
            drop(self.run(partition, &command, &RequestOptions::of_leader(TIMEOUT)).await);
        }
    }

    /// Delivers messages to a partition. Returns the id of the last message from each sender.
    async fn send(
        &self,
        to: PartitionId,
        batches: Vec<ReceivedMessages>,
    ) -> (PartitionId, Result<Vec<(PartitionId, MessageId)>>) {
        // Checked for each delivery, because a node can die during a round.
        if !self.data.is_writable(to) {
            return (to, Err(WriteError::Unavailable.into()));
        }
        // The command needs no session: the partition skips messages that it has already processed.
        let options =
            RequestOptions { deadline: DELIVERY_TIMEOUT, repeat: false, ..RequestOptions::default() };
        let lasts = batches.iter().filter_map(|batch| Some((batch.from, batch.messages.last()?.0))).collect();
        let command = GraphCommand::Deliver(batches);
        let delivered = self.run(to, &command, &options).await;
        (to, delivered.map(|_| lasts))
    }
}

/// Combines the messages of several partitions into as few commands as possible.
fn combine(batches: Vec<ReceivedMessages>) -> impl Iterator<Item = Vec<ReceivedMessages>> {
    let (mut commands, mut count, mut bytes) = (Vec::new(), 0, 0);
    for batch in batches {
        let more: usize = batch.messages.iter().map(|(_, message)| message.bytes()).sum();
        (count, bytes) = (count + batch.messages.len(), bytes + more);
        if commands.is_empty() || count > DELIVERED_MAX || bytes > DELIVERED_BYTES_MAX {
            commands.push(Vec::new());
            (count, bytes) = (batch.messages.len(), more);
        }
        commands.last_mut().expect("a command was added above").push(batch);
    }
    commands.into_iter()
}
