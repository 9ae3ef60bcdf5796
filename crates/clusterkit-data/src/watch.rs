//! Watches of the events of a partition.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clusterkit::ClusterKit;
use clusterkit_core::id::{Epoch, PartitionId};
use clusterkit_core::replica::EpochIndex;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, OptionFuture};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use crate::events::{EventHub, Filter};
use crate::limits::EVENTS_RETRY;
use crate::relay::{self, FollowGuard};
use crate::shared::Shared;
use crate::wire::PartitionEvents;

/// A watch of the events that the state machine emits for the commands of a partition: in order, each event
/// once, starting at an offset.
///
/// A watch works on every node, and returns the same events on all nodes. A node with an in-sync replica
/// returns the events of that replica. Any other node receives them from nodes that have one, and continues
/// at the next node when such a node fails or the partition moves.
///
/// A follower can apply a command before its leader does. To read the effect of an event, use a linearizable
/// query, or a session query whose `min_end` is the offset of the event plus 1.
pub struct Watch {
    shared: Arc<Shared>,
    partition: PartitionId,
    /// Position of the next command. `None` if the watch begins now.
    next: Option<WatchPosition>,
    source: EventSource,
    filter: Option<Filter>,
    fetch: Option<Fetch>,
}

/// A request for events that this node lacks. It runs as a task, so that a watch advances even if each call is cancelled.
struct Fetch {
    from: WatchPosition,
    task: AbortOnDropHandle<Option<Fetched>>,
}

enum Fetched {
    Events { events: Events, next: WatchPosition },
    Lost,
}

/// Returns true for the events that a [filtered](Watch::filter) watch wants. The watches of several partitions can share a predicate.
pub type EventPredicate = Arc<dyn Fn(&[u8]) -> bool + Send + Sync>;

/// Shows how far a [filtered](Watch::filter) watch has advanced while another task awaits it.
pub struct WatchFilter {
    shared: Arc<Shared>,
    partition: PartitionId,
    filter: Filter,
}

impl WatchFilter {
    /// Returns the position up to which the watch has skipped events. The watch has returned all wanted events
    /// before this position. `None` if the watch isn't skipping; then its last [position](Watch::position) applies.
    #[must_use]
    pub fn skipped_to(&self) -> Option<WatchPosition> {
        let hubs = [&self.shared.events, &self.shared.relays.events];
        let skipping = hubs.iter().find_map(|hub| hub.skipped_to(self.partition, &self.filter));
        skipping.or_else(|| *self.filter.stop.position.lock())
    }
}

impl fmt::Debug for WatchFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WatchFilter").field("partition", &self.partition).finish_non_exhaustive()
    }
}

/// Position of a watch. Another watch can continue from it, on any node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchPosition {
    /// Offset of the next command.
    pub offset: u64,
    /// Epoch of the command before `offset`. An unclean election can undo commands, and then their offsets
    /// are used again. The epoch shows whether this happened before this position. Without an epoch, this
    /// can't be detected.
    pub epoch: Option<Epoch>,
}

impl WatchPosition {
    /// Returns the position at `offset` in a log with these epochs.
    pub(crate) fn within(offset: u64, epochs: &EpochIndex) -> Self {
        Self { offset, epoch: Some(epochs.before(offset)) }
    }
}

impl From<u64> for WatchPosition {
    /// Creates a position from an offset alone, such as the `applied` offset of a query, or the offset of a write that
    /// wasn't [replayed](crate::WriteResponse::offset).
    fn from(offset: u64) -> Self {
        Self { offset, epoch: None }
    }
}

/// Source of the events, with a receiver that is notified of new ones.
enum EventSource {
    Own(watch::Receiver<()>),
    Others { changed: watch::Receiver<()>, _followed: FollowGuard },
}

impl Drop for Watch {
    fn drop(&mut self) {
        if let Some(filter) = &self.filter {
            self.hub().stop_skipping(self.partition, filter);
        }
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch")
            .field("partition", &self.partition)
            .field("next", &self.next)
            .finish_non_exhaustive()
    }
}

/// The next events are no longer available on any node that could be asked, or an unclean election has undone
/// commands whose events were returned. Read the state of the partition, which contains the effects of all
/// commands. The watch continues at `next`, and may return events whose effects are already in that state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("events of {partition} from offset {from} on are no longer available; read its state again")]
pub struct EventsLost {
    /// Partition that is watched.
    pub partition: PartitionId,
    /// Offset of the command that was expected next.
    pub from: u64,
    /// Offset of the command at which the watch continues.
    pub next: u64,
}

type Events = Vec<(u64, Bytes)>;

impl Watch {
    pub(crate) fn new(shared: Arc<Shared>, partition: PartitionId, next: Option<WatchPosition>) -> Self {
        let source = EventSource::Own(shared.events.watch(partition));
        Self { shared, partition, next, source, filter: None, fetch: None }
    }

    /// Limits the watch to the events for which `is_wanted` returns true, in place of an earlier filter.
    ///
    /// Every command wakes all watches of its partition that have no filter, so use a filter if there are many
    /// watches. The node calls `is_wanted` while it applies commands: it must be fast, must not panic, and
    /// must not use the node. While the watch skips events, [`progress`](Self::progress) need not return, and
    /// the returned handle has the position.
    pub fn filter(&mut self, is_wanted: EventPredicate) -> WatchFilter {
        self.stop_skipping();
        let filter = self.filter.insert(Filter::new(is_wanted)).clone();
        WatchFilter { shared: self.shared.clone(), partition: self.partition, filter }
    }

    /// Returns the position of the next command whose events will be returned, or of a later one. Another
    /// watch can continue from there. A watch that begins now waits until its position is known; it returns
    /// the events of every command that is written afterwards. Returns `None` when the node stops.
    pub async fn position(&mut self) -> Option<WatchPosition> {
        self.stop_skipping();
        while self.next.is_none() {
            self.step().await?;
        }
        self.next
    }

    /// Returns the next events with the offsets of their commands: at least one event, and all events of a
    /// command together. Waits while no node can provide events. Returns `None` when the node stops. This
    /// method is cancel safe: dropping the future loses no events.
    ///
    /// # Errors
    ///
    /// Returns [`EventsLost`] if the watch is too far behind, or if the partition has lost data. The
    /// watch can still be used.
    pub async fn next(&mut self) -> Option<Result<Events, EventsLost>> {
        loop {
            let result = self.progress().await?;
            if !result.as_ref().is_ok_and(Vec::is_empty) {
                return Some(result);
            }
        }
    }

    /// Like [`next`](Self::next), but also returns an empty list when the position has passed commands without events.
    /// Use it to keep a saved position recent: a node that has restarted can't continue from an old one.
    pub async fn progress(&mut self) -> Option<Result<Events, EventsLost>> {
        loop {
            if let Some(mut result) = self.step().await? {
                if let (Ok(events), Some(filter)) = (&mut result, &self.filter) {
                    events.retain(|(_, event)| (filter.is_wanted)(event));
                }
                return Some(result);
            }
        }
    }

    /// Calls `advance_or_wait`. The future is boxed, so that other crates don't compile the requests to other nodes again.
    fn step(&mut self) -> BoxFuture<'_, Option<Option<Result<Events, EventsLost>>>> {
        Box::pin(self.advance_or_wait())
    }

    /// Advances the watch, or waits for an event that may advance it.
    async fn advance_or_wait(&mut self) -> Option<Option<Result<Events, EventsLost>>> {
        // Before the engine runs, the positions of the replicas are unknown.
        if !self.shared.is_running().await {
            return None;
        }
        let node = self.shared.node.get()?.clone();
        if self.stop_skipping() {
            return Some(Some(Ok(Events::new())));
        }
        self.fetch.take_if(|fetch| Some(fetch.from) != self.next);
        let mut topology = node.watch();
        let (current, mut missed) = (topology.current(), self.shared.detours.watch_missed());
        let is_own = relay::is_own(&current, self.partition, node.node_id());
        // A replica receives no records if its node has missed a newer epoch, or the replica's removal from the in-sync set.
        let is_in_sync = relay::is_own(&self.shared.detours.newest(current), self.partition, node.node_id());
        let mut outdated = self.shared.detours.watch_outdated();
        let is_outdated = self.shared.detours.is_outdated(self.shared.clock.now(), self.partition);
        self.listen(is_own && is_in_sync && !is_outdated);
        match self.hub().read(self.partition, self.next) {
            PartitionEvents::Events { events, next, epochs, .. } => {
                let before = self.next;
                self.advance(next, &epochs);
                if self.next != before {
                    return Some(Some(Ok(events)));
                }
            }
            // A stopped node can't ask other nodes.
            PartitionEvents::Forgotten { .. } if self.shared.stop.is_cancelled() => return None,
            PartitionEvents::Forgotten { applied, epochs } => {
                return Some(self.catch_up(&node, WatchPosition::within(applied, &epochs)).await);
            }
            PartitionEvents::NotHeld => {}
            PartitionEvents::Diverged { applied, epochs } => {
                return Some(self.report_lost(WatchPosition::within(applied, &epochs)));
            }
        }
        let skips =
            |filter: &&Filter| self.next.is_some_and(|next| self.hub().skip(self.partition, next, filter));
        let skipping = self.filter.as_ref().filter(skips);
        let (EventSource::Own(changed) | EventSource::Others { changed, .. }) = &mut self.source;
        let moved =
            topology.wait_for(|topology| relay::is_own(topology, self.partition, node.node_id()) != is_own);
        tokio::select! {
            changed = changed.changed(), if skipping.is_none() => changed.ok()?,
            Some(()) = OptionFuture::from(skipping.map(|filter| filter.stop.wake.notified())) => {}
            moved = moved => drop(moved?),
            () = self.shared.until_outdated(self.partition), if !is_outdated => {}
            _ = missed.changed() => {}
            _ = outdated.changed(), if is_outdated => {}
            () = self.shared.stop.cancelled() => return None,
        }
        Some(None)
    }

    /// Continues after the events that the filter has skipped. Returns true if this changes the position.
    fn stop_skipping(&mut self) -> bool {
        let Some(filter) = &self.filter else { return false };
        self.hub().stop_skipping(self.partition, filter);
        let stopped_at = filter.stop.position.lock().take();
        stopped_at.is_some_and(|position| self.next.replace(position) != Some(position))
    }

    /// Selects the source of the events, and marks its notifications as seen.
    fn listen(&mut self, is_own: bool) {
        match (&mut self.source, is_own) {
            (EventSource::Own(changed), true) | (EventSource::Others { changed, .. }, false) => {
                changed.mark_unchanged();
            }
            (EventSource::Others { .. }, true) => {
                self.source = EventSource::Own(self.shared.events.watch(self.partition));
            }
            (EventSource::Own(_), false) => {
                let changed = self.shared.relays.events.watch(self.partition);
                let _followed = FollowGuard::begin(&self.shared, self.partition);
                self.source = EventSource::Others { changed, _followed };
            }
        }
    }

    fn hub(&self) -> &EventHub {
        match &self.source {
            EventSource::Own(_) => &self.shared.events,
            EventSource::Others { .. } => &self.shared.relays.events,
        }
    }

    /// Advances to `next`. A source that is behind this position is ignored, because it doesn't know the
    /// position's epoch.
    fn advance(&mut self, next: u64, epochs: &EpochIndex) {
        if self.next.is_none_or(|known| known.offset < next) {
            self.next = Some(WatchPosition::within(next, epochs));
        }
    }

    /// Continues at `applied`, and returns an error that reports the gap.
    fn report_lost(&mut self, applied: WatchPosition) -> Option<Result<Events, EventsLost>> {
        let from = self.next.replace(applied)?.offset;
        Some(Err(EventsLost { partition: self.partition, from, next: applied.offset }))
    }

    /// Asks other nodes for events that this node no longer has, or never received. `applied` is where this
    /// node can continue.
    async fn catch_up(
        &mut self,
        node: &ClusterKit,
        applied: WatchPosition,
    ) -> Option<Result<Events, EventsLost>> {
        let from = self.next?;
        let running = self.fetch.get_or_insert_with(|| {
            let request = fetch(self.shared.clone(), node.clone(), self.partition, from);
            let request = self.shared.stop.clone().run_until_cancelled_owned(request).map(Option::flatten);
            Fetch { from, task: AbortOnDropHandle::new(self.shared.spawn(request)) }
        });
        let fetched = (&mut running.task).await;
        self.fetch = None;
        let fetched = fetched.unwrap_or_else(|error| match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // The node's runtime has ended.
            Err(_) => {
                self.shared.stop.cancel();
                None
            }
        });
        match fetched? {
            Fetched::Events { events, next } => {
                self.next = Some(next);
                Some(Ok(events))
            }
            Fetched::Lost => self.report_lost(applied),
        }
    }
}

/// Requests the events from a position on from the other nodes, in turn. Returns `None`, after a pause, if no node has provided them yet.
async fn fetch(
    shared: Arc<Shared>,
    node: ClusterKit,
    partition: PartitionId,
    from: WatchPosition,
) -> Option<Fetched> {
    let mut is_forgotten = false;
    for source in relay::sources(&shared, &node, partition) {
        let reply = relay::fetch(&node, &source, vec![(partition, Some(from))], Duration::ZERO).await;
        match reply.into_iter().flatten().next() {
            Some((_, PartitionEvents::Events { events, next, epochs, .. })) if next > from.offset => {
                return Some(Fetched::Events { events, next: WatchPosition::within(next, &epochs) });
            }
            Some((_, PartitionEvents::Forgotten { .. } | PartitionEvents::Diverged { .. })) => {
                is_forgotten = true;
            }
            _ => {}
        }
    }
    if is_forgotten || relay::sources(&shared, &node, partition).is_empty() {
        return Some(Fetched::Lost);
    }
    // Another node may have the events, but it doesn't answer or is behind.
    shared.sleep(EVENTS_RETRY).await;
    None
}
