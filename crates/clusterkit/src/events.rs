//! Events of the cluster, in order, with a bounded history for subscribers that reconnect.

use std::collections::VecDeque;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use clusterkit_core::id::TopologyVersion;
use clusterkit_core::topology::{Topology, TopologyEvent};
use parking_lot::Mutex;
use tokio::sync::{broadcast, watch};
use tokio_util::sync::CancellationToken;

use crate::net::{Clock, WallTime};
use crate::node::Shared;

/// Number of events that a node keeps for subscribers that reconnect, and the minimum number that a slow
/// subscriber may lag behind before events are dropped for it.
pub const EVENTS_KEPT: usize = 1_024;
/// Maximum number of events in a batch. [`EVENTS_KEPT`] batches hold the events of a failure in the largest cluster.
const BATCH_EVENTS_MAX: usize = 64;
/// Number of snapshots that a node remembers. The loss at a later snapshot covers the losses at forgotten snapshots.
const SKIPS_KEPT: usize = 16;

/// Events of one topology version.
#[derive(Debug, Clone)]
struct EventBatch {
    /// Number of events that the node has published before.
    earlier_count: u64,
    version: TopologyVersion,
    events: Arc<[ClusterEvent]>,
}

/// An event of the cluster, with its position in the cluster's history.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterEvent {
    /// Position of the event. It is the same on every node that has the event, except for the net changes that follow
    /// an [`EventsLost`] at a node that was far behind.
    pub id: EventId,
    /// Time at which this node learned of the event.
    pub at: WallTime,
    /// The event.
    pub event: TopologyEvent,
}

/// Position of an event in the history of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EventId {
    /// Topology version in which the event happened.
    pub version: TopologyVersion,
    /// Number of the event within that version, starting at 0.
    pub number: u32,
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.version, self.number)
    }
}

impl FromStr for EventId {
    type Err = InvalidEventId;

    fn from_str(text: &str) -> Result<Self, InvalidEventId> {
        let (version, number) = text.split_once('.').ok_or(InvalidEventId)?;
        let version = version.parse().map(TopologyVersion).map_err(|_| InvalidEventId)?;
        Ok(Self { version, number: number.parse().map_err(|_| InvalidEventId)? })
    }
}

/// The text is not an event id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid event id; use a version and a number, as in 42.0")]
pub struct InvalidEventId;

/// An item that a subscriber hasn't received yet.
#[derive(Debug)]
enum PendingItem {
    Event(ClusterEvent),
    /// A loss that precedes the events of this version.
    Loss(EventsLost, TopologyVersion),
}

impl PendingItem {
    /// Returns the version that the node's topology must reach before the item is delivered.
    fn version(&self) -> TopologyVersion {
        match self {
            Self::Event(event) => event.id.version,
            Self::Loss(_, version) => *version,
        }
    }

    /// Returns true if a subscriber that has seen `last` needs this item. That includes a loss at the version of
    /// `last`, because the net changes of a snapshot are numbered differently than the events at other nodes.
    fn follows(&self, last: EventId) -> bool {
        match self {
            Self::Event(event) => event.id > last,
            Self::Loss(_, version) => *version >= last.version,
        }
    }
}

/// A subscription to events.
#[derive(Debug)]
pub struct Events {
    backlog: VecDeque<PendingItem>,
    receiver: broadcast::Receiver<EventBatch>,
    /// The `earlier_count` of the next batch, unless batches are lost.
    expected_count: u64,
    /// The event after which the subscription resumes. It can be from a node that is ahead of this node.
    last: Option<EventId>,
    topology: watch::Receiver<Arc<Topology>>,
    stop: CancellationToken,
}

impl Events {
    /// Subscribes to new events. With `last`, the subscription begins with the recorded events after `last`.
    pub(crate) fn subscribe(shared: &Shared, last: Option<EventId>) -> Self {
        Self::new(&shared.events, last, shared.topology.subscribe(), shared.stop.clone())
    }

    /// Like [`subscribe`](Self::subscribe), with the parts of the node that a subscription needs.
    pub(crate) fn new(
        log: &EventLog,
        last: Option<EventId>,
        topology: watch::Receiver<Arc<Topology>>,
        stop: CancellationToken,
    ) -> Self {
        let history = log.history.lock();
        let backlog = last.map_or_default(|last| history.items_after(last)).into();
        let closed = || broadcast::channel(1).1;
        let receiver = history.sender.as_ref().map_or_else(closed, broadcast::Sender::subscribe);
        Self { backlog, receiver, expected_count: history.published_count, last, topology, stop }
    }

    /// Waits for the next event, and until the node's topology reflects it. Returns `None` once the node has stopped.
    ///
    /// # Errors
    ///
    /// [`EventsLost`] if this subscriber was too slow and events were dropped for it. The next call continues
    /// with the oldest event that is still available. Also if this node was so far behind that it caught up from a
    /// snapshot. The next events are then the net changes of the topology.
    pub async fn next(&mut self) -> Option<Result<ClusterEvent, EventsLost>> {
        while self.backlog.is_empty() {
            let batch = match self.receiver.recv().await {
                Ok(batch) => batch,
                Err(broadcast::error::RecvError::Lagged(_)) => continue,
                Err(broadcast::error::RecvError::Closed) => return None,
            };
            let count = batch.earlier_count - self.expected_count;
            self.expected_count = batch.earlier_count + batch.events.len() as u64;
            let loss = (count > 0).then_some(PendingItem::Loss(EventsLost { count }, batch.version));
            let items = loss.into_iter().chain(batch.events.iter().cloned().map(PendingItem::Event));
            self.backlog.extend(items.filter(|item| self.last.is_none_or(|last| item.follows(last))));
        }
        // The item stays in the backlog meanwhile, so that a dropped future doesn't lose it.
        let version = self.backlog.front()?.version();
        let is_reflected = self.topology.wait_for(|topology| topology.version >= version);
        drop(self.stop.run_until_cancelled(is_reflected).await);
        Some(match self.backlog.pop_front()? {
            PendingItem::Event(event) => Ok(event),
            PendingItem::Loss(lost, _) => Err(lost),
        })
    }

    /// Returns true if the next item is known to be a loss.
    #[cfg(feature = "http")]
    pub(crate) fn begins_with_loss(&self) -> bool {
        matches!(self.backlog.front(), Some(PendingItem::Loss(..)))
    }
}

/// Events were dropped because the subscriber was too slow, or its node was far behind. Read the topology to get the
/// current state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{count} or more events were lost: this watcher or its node was too slow; read the topology again")]
pub struct EventsLost {
    /// Number of dropped events. All events that the node skipped with a snapshot count as one.
    pub count: u64,
}

/// Event history of one node. Records nothing before [`open`](Self::open), because a restarting node first
/// replays its log, whose events happened in earlier runs.
#[derive(Debug)]
pub(crate) struct EventLog {
    clock: Arc<dyn Clock>,
    history: Mutex<History>,
}

#[derive(Debug)]
struct History {
    open: bool,
    kept: VecDeque<ClusterEvent>,
    sender: Option<broadcast::Sender<EventBatch>>,
    published_count: u64,
    /// Versions of the latest snapshots with which the node has skipped events, oldest first.
    skips: VecDeque<TopologyVersion>,
}

impl History {
    /// Returns the kept events after `last`, with a loss before the net changes of each snapshot.
    fn items_after(&self, last: EventId) -> Vec<PendingItem> {
        let losses = self.skips.iter().map(|version| PendingItem::Loss(EventsLost { count: 1 }, *version));
        let events = self.kept.iter().cloned().map(PendingItem::Event);
        let mut items: Vec<_> = losses.chain(events).filter(|item| item.follows(last)).collect();
        // The sort is stable, so a loss stays before the events of its version.
        items.sort_by_key(PendingItem::version);
        items
    }

    fn publish(&mut self, version: TopologyVersion, batch: &[ClusterEvent]) {
        if let Some(sender) = &self.sender {
            // Fails if there are no subscribers, which is fine: the history has the events.
            drop(sender.send(EventBatch {
                earlier_count: self.published_count,
                version,
                events: batch.into(),
            }));
        }
        self.published_count += batch.len() as u64;
    }
}

impl EventLog {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        let (sender, _) = broadcast::channel(EVENTS_KEPT);
        let history = History {
            open: false,
            kept: VecDeque::new(),
            sender: Some(sender),
            published_count: 0,
            skips: VecDeque::new(),
        };
        Self { clock, history: Mutex::new(history) }
    }

    /// Starts recording and publishing events.
    pub(crate) fn open(&self) {
        self.history.lock().open = true;
    }

    /// Stops recording events and ends all subscriptions.
    pub(crate) fn close(&self) {
        let mut history = self.history.lock();
        history.open = false;
        history.sender = None;
    }

    /// Records the events that happened between two topology versions.
    pub(crate) fn record(&self, older: &Topology, newer: &Topology) {
        let mut history = self.history.lock();
        if !history.open || older.version == newer.version {
            return;
        }
        let at = self.clock.wall();
        let events = (0..).zip(newer.events_since(older).into_iter().inspect(log));
        let events: Vec<_> = events
            .map(|(number, event)| ClusterEvent { id: EventId { version: newer.version, number }, at, event })
            .collect();
        for batch in events.chunks(BATCH_EVENTS_MAX) {
            let excess = (history.kept.len() + batch.len()).saturating_sub(EVENTS_KEPT);
            history.kept.drain(..excess);
            history.kept.extend(batch.iter().cloned());
            history.publish(newer.version, batch);
        }
    }

    /// Reports a loss to all subscribers, because a snapshot takes the node from `older` straight to `newer`.
    pub(crate) fn record_skip(&self, older: TopologyVersion, newer: TopologyVersion) {
        let mut history = self.history.lock();
        if history.open && older != newer {
            if history.skips.len() == SKIPS_KEPT {
                history.skips.pop_front();
            }
            history.skips.push_back(newer);
            history.published_count += 1;
            history.publish(newer, &[]);
        }
    }

    /// Returns the newest `count` events, oldest first.
    pub(crate) fn recent(&self, count: usize) -> Vec<ClusterEvent> {
        let history = self.history.lock();
        history.kept.iter().skip(history.kept.len().saturating_sub(count)).cloned().collect()
    }
}

/// Logs events of nodes at `info` or `warn`, because they are few and useful in a log. Events of partitions
/// are logged at `debug`, because a cluster can have thousands of partitions.
fn log(event: &TopologyEvent) {
    match event {
        TopologyEvent::DataLossPossible { partition, .. } => {
            tracing::warn!(target: "clusterkit::events", %partition, "acknowledged writes may be missing; check the data of this partition, and write again what is lost");
        }
        TopologyEvent::NodeFailed { node } => {
            tracing::warn!(target: "clusterkit::events", %node, "node_failed");
        }
        TopologyEvent::NodeJoined { node }
        | TopologyEvent::NodeLeaving { node }
        | TopologyEvent::NodeLeft { node }
        | TopologyEvent::NodeRecovered { node }
        | TopologyEvent::NodeRemoved { node }
        | TopologyEvent::NodeStopped { node }
        | TopologyEvent::NodeStopping { node } => {
            tracing::info!(target: "clusterkit::events", %node, "{}", event.kind());
        }
        _ => tracing::debug!(target: "clusterkit::events", ?event),
    }
}
