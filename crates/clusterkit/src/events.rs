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

/// A subscription to events.
#[derive(Debug)]
pub struct Events {
    backlog: VecDeque<ClusterEvent>,
    receiver: broadcast::Receiver<EventBatch>,
    /// The `earlier_count` of the next batch, unless batches are lost.
    expected_count: u64,
    /// A loss to report before the events of this version, once the topology has reached the version.
    loss: Option<(EventsLost, TopologyVersion)>,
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
        let backlog =
            history.kept.iter().filter(|event| last.is_some_and(|last| event.id > last)).cloned().collect();
        let closed = || broadcast::channel(1).1;
        let receiver = history.sender.as_ref().map_or_else(closed, broadcast::Sender::subscribe);
        Self {
            backlog,
            receiver,
            expected_count: history.published_count,
            loss: last
                .and_then(|last| history.skipped_after(last))
                .map(|version| (EventsLost { count: 1 }, version)),
            topology,
            stop,
        }
    }

    /// Waits for the next event, and until the node's topology reflects it. Returns `None` once the node has stopped.
    ///
    /// # Errors
    ///
    /// [`EventsLost`] if this subscriber was too slow and events were dropped for it. The next call continues
    /// with the oldest event that is still available. Also if this node was so far behind that it caught up from a
    /// snapshot. The next events are then the net changes of the topology.
    pub async fn next(&mut self) -> Option<Result<ClusterEvent, EventsLost>> {
        while self.backlog.is_empty() && self.loss.is_none() {
            let batch = match self.receiver.recv().await {
                Ok(batch) => batch,
                Err(broadcast::error::RecvError::Lagged(_)) => continue,
                Err(broadcast::error::RecvError::Closed) => return None,
            };
            let count = batch.earlier_count - self.expected_count;
            self.expected_count = batch.earlier_count + batch.events.len() as u64;
            self.backlog.extend(batch.events.iter().cloned());
            self.loss = (count > 0).then_some((EventsLost { count }, batch.version));
        }
        // The loss or event stays in `self` meanwhile, so that a dropped future doesn't lose it.
        let loss = self.due_loss();
        let version = match loss {
            Some((_, version)) => version,
            None => self.backlog.front()?.id.version,
        };
        drop(
            self.stop
                .run_until_cancelled(self.topology.wait_for(|topology| topology.version >= version))
                .await,
        );
        match self.loss.take_if(|_| loss.is_some()) {
            Some((lost, _)) => Some(Err(lost)),
            None => self.backlog.pop_front().map(Ok),
        }
    }

    /// Returns the pending loss and its version, unless older events come first.
    pub(crate) fn due_loss(&self) -> Option<(EventsLost, TopologyVersion)> {
        self.loss.filter(|(_, version)| self.backlog.front().is_none_or(|event| event.id.version >= *version))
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
    /// Version of the latest snapshot with which the node has skipped events.
    skipped_until: Option<TopologyVersion>,
}

impl History {
    /// Returns the version of a snapshot that may have skipped events after `last`. That includes the version of `last`,
    /// because other nodes number its events differently.
    fn skipped_after(&self, last: EventId) -> Option<TopologyVersion> {
        self.skipped_until.filter(|version| last.version <= *version)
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
            skipped_until: None,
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
            history.skipped_until = Some(newer);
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
