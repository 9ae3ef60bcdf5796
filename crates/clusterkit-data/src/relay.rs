//! Receives the events of partitions that this node has no replica of, for the watches on this node.
//!
//! One task ([`run`]) follows all these partitions, however many watches there are. It sends one request to
//! each node that it follows partitions on, and that node responds once one has advanced ([`respond`]). So a
//! quiet partition costs nothing. Received events are kept like those of this node's own replicas. When a
//! followed node fails, or the partition moves, the task continues at the next node from the last position.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use clusterkit::ClusterKit;
use clusterkit::messages::Lane;
use clusterkit_core::id::{NodeId, PartitionId, ReplicaUid};
use clusterkit_core::replica::ReplicaKey;
use clusterkit_core::time::Instant;
use clusterkit_core::topology::{Partition, Topology};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, select_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::events::EventHub;
use crate::limits::{
    EVENTS_CURSORS_MAX, EVENTS_REQUESTS_MAX, EVENTS_RESPONSE_BYTES, EVENTS_RETRY, EVENTS_TIMEOUT, EVENTS_WAIT,
};
use crate::shared::Shared;
use crate::watch::WatchPosition;
use crate::wire::{self, PartitionEvents, Request, Response};

/// Events from other nodes, and the partitions that are followed there.
#[derive(Default)]
pub(crate) struct RemoteEvents {
    /// Events that were received from other nodes.
    pub(crate) events: EventHub,
    /// Partitions that are watched through other nodes.
    watched: watch::Sender<BTreeMap<PartitionId, WatchedPartition>>,
    /// Source of `WatchedPartition::number`.
    number: AtomicU64,
    /// For each node that requests events from this one: ends its latest request.
    requests: Mutex<BTreeMap<NodeId, CancellationToken>>,
}

#[derive(Debug, Default)]
struct WatchedPartition {
    /// Number of watches.
    count: usize,
    /// Changes each time the partition is watched again after a pause. A request from before the pause starts
    /// at a position that no watch needs any more.
    number: u64,
}

/// Keeps a partition followed until this guard is dropped.
pub(crate) struct FollowGuard {
    shared: Arc<Shared>,
    partition: PartitionId,
}

impl FollowGuard {
    pub(crate) fn begin(shared: &Arc<Shared>, partition: PartitionId) -> Self {
        let relays = &shared.relays;
        relays.watched.send_if_modified(|watched| {
            let watched = watched.entry(partition).or_default();
            watched.count += 1;
            if watched.count == 1 {
                watched.number = relays.number.fetch_add(1, Ordering::Relaxed);
            }
            watched.count == 1
        });
        Self { shared: shared.clone(), partition }
    }
}

impl Drop for FollowGuard {
    fn drop(&mut self) {
        let relays = &self.shared.relays;
        relays.watched.send_if_modified(|watched| {
            let entry = watched.get_mut(&self.partition).expect("the partition is followed");
            entry.count -= 1;
            if entry.count == 0 {
                watched.remove(&self.partition);
                relays.events.forget(self.partition);
            }
            // Until its next response, the current request asks for this partition in vain. This does no
            // harm.
            false
        });
    }
}

impl RemoteEvents {
    /// Keeps the events that a node sent for a partition, if the partition is still watched.
    fn keep(&self, partition: PartitionId, reply: PartitionEvents) {
        // Borrowed until the events are stored: the end of the last watch removes them after that.
        let watched = self.watched.borrow();
        if !watched.contains_key(&partition) {
            return;
        }
        // All replicas emit the same events, so the uid of the replica doesn't matter.
        let key = ReplicaKey { partition, uid: ReplicaUid(0) };
        match reply {
            PartitionEvents::Events { first, events, next, epochs } => {
                self.events.publish(key, first..next, events, &epochs);
            }
            // A watch that missed events requests them itself.
            PartitionEvents::Forgotten { applied, epochs } => self.events.begin(key, applied, &epochs),
            PartitionEvents::NotHeld => {}
            PartitionEvents::Diverged { applied, epochs } => self.events.reset(key, applied, &epochs),
        }
    }

    /// Registers a new request for events of a node, and ends the node's previous request.
    /// Dropping the guard marks the request as ended.
    fn supersede(&self, node: NodeId) -> DropGuard {
        let token = CancellationToken::new();
        let mut requests = self.requests.lock();
        match requests.insert(node, token.clone()) {
            Some(last) => last.cancel(),
            // Forgets ended requests, because their nodes may have left the cluster.
            None => requests.retain(|_, request| !request.is_cancelled()),
        }
        token.drop_guard()
    }
}

// The responding side.

/// A partition, and the position from which on its events are requested. `None` means from now on.
pub(crate) type Cursor = (PartitionId, Option<WatchPosition>);

/// Returns the events of partitions that this node holds to another node, as soon as one has advanced, and after
/// `wait_ms` in any case.
pub(crate) async fn respond(
    shared: &Arc<Shared>,
    from: NodeId,
    mut cursors: Vec<Cursor>,
    wait_ms: u32,
) -> Vec<(PartitionId, PartitionEvents)> {
    cursors.truncate(EVENTS_CURSORS_MAX);
    let mut changes: Vec<_> = cursors.iter().map(|(partition, _)| shared.events.watch(*partition)).collect();
    let wait = Duration::from_millis(u64::from(wait_ms)).min(EVENTS_WAIT);
    if wait.is_zero() {
        return collect(&shared.events, &cursors, |_| true);
    }
    let request = shared.relays.supersede(from);
    let time_is_up = shared.sleep(wait);
    let ended = async {
        tokio::select! {
            () = time_is_up => {}
            () = request.token().cancelled() => {}
            () = shared.stop.cancelled() => {}
        }
    };
    tokio::pin!(ended);
    if cursors.is_empty() {
        return Vec::new();
    }
    loop {
        changes.iter_mut().for_each(watch::Receiver::mark_unchanged);
        let news = collect(&shared.events, &cursors, has_news);
        if !news.is_empty() {
            return news;
        }
        let changed = select_all(changes.iter_mut().map(|change| change.changed().boxed()));
        tokio::select! {
            _ = changed => {}
            () = &mut ended => break,
        }
    }
    collect(&shared.events, &cursors, |_| true)
}

/// Returns the available events, up to a size limit. The other node requests the rest again.
fn collect(
    events: &EventHub,
    cursors: &[Cursor],
    filter: fn(&(Cursor, PartitionEvents)) -> bool,
) -> Vec<(PartitionId, PartitionEvents)> {
    let mut bytes = 0;
    let replies = cursors.iter().map(|cursor| (*cursor, events.read(cursor.0, cursor.1))).filter(filter);
    let replies = replies.take_while(|(_, reply)| {
        let has_room = bytes < EVENTS_RESPONSE_BYTES;
        bytes += event_bytes(reply);
        has_room
    });
    replies.map(|((partition, _), reply)| (partition, reply)).collect()
}

/// Commands without events are news too, because restarted or new replicas can't continue a watch from an old position.
fn has_news(((_, from), reply): &(Cursor, PartitionEvents)) -> bool {
    let (Some(from), PartitionEvents::Events { next, .. }) = (from, reply) else { return true };
    *next > from.offset
}

fn event_bytes(reply: &PartitionEvents) -> usize {
    let PartitionEvents::Events { events, .. } = reply else { return 0 };
    events.iter().map(|(_, event)| event.len()).sum()
}

// The requesting side.

/// Returns true if this node's own replica has all events soon after they happen. A replica that lags, or is
/// still being copied, doesn't.
pub(crate) fn is_own(topology: &Topology, partition: PartitionId, me: &NodeId) -> bool {
    topology.partition(partition).is_some_and(|record| has_events(record, me))
}

/// Returns the other nodes that can provide the events of a partition, best first.
pub(crate) fn sources(shared: &Shared, node: &ClusterKit, partition: PartitionId) -> Vec<NodeId> {
    let (topology, me) = (shared.detours.newest(node.topology()), node.node_id());
    let Some(record) = topology.partition(partition) else { return Vec::new() };
    let holders =
        record.holders().filter(|node| *node != me && topology.is_live(node) && has_events(record, node));
    let (mut holders, now) = (holders.cloned().collect::<Vec<_>>(), shared.clock.now());
    holders.sort_by_cached_key(|node| shared.detours.is_silent(now, node));
    holders
}

fn has_events(record: &Partition, node: &NodeId) -> bool {
    record.is_led_by(node) || record.is_electable(node)
}

/// Requests events from a node. Returns `None` if the node doesn't respond.
pub(crate) async fn fetch(
    node: &ClusterKit,
    source: &NodeId,
    cursors: Vec<Cursor>,
    wait: Duration,
) -> Option<Vec<(PartitionId, PartitionEvents)>> {
    let wait_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
    let body = wire::encode(&Request::Events { cursors, wait_ms });
    let response = node.request(source, Lane::Data, body, wait + EVENTS_TIMEOUT).await.ok()?;
    match wire::decode(&response)? {
        Response::Events(reply) => Some(reply),
        _ => None,
    }
}

/// Follows the partitions that are watched on this node and held by others, until the node stops.
pub(crate) async fn run(shared: Arc<Shared>, node: ClusterKit) {
    let (mut watched, mut topology) = (shared.relays.watched.subscribe(), node.watch());
    let (mut relay, mut missed) = (Relay::new(shared.clone(), node), shared.detours.watch_missed());
    loop {
        watched.mark_unchanged();
        let retry_at = relay.send_requests();
        tokio::select! {
            Some(finished) = relay.in_flight.next() => relay.handle_response(finished),
            changed = topology.changed() => if changed.is_none() { return },
            changed = watched.changed() => if changed.is_err() { return },
            _ = missed.changed() => {}
            () = shared.sleep_until(retry_at) => {}
            () = shared.stop.cancelled() => return,
        }
    }
}

/// Open requests for events, and nodes that are avoided.
struct Relay {
    shared: Arc<Shared>,
    node: ClusterKit,
    in_flight: FuturesUnordered<BoxFuture<'static, FinishedRequest>>,
    /// For each node with open requests: the newest request, and the number of requests.
    open: BTreeMap<NodeId, NewestRequest>,
    /// Nodes that couldn't provide the events of a partition, and until when they aren't asked again.
    avoided: BTreeMap<(PartitionId, NodeId), Instant>,
    /// The node that each partition is followed on. The relay keeps a node until that node fails: returning to
    /// an unreachable leader would delay events by a timeout again and again.
    followed: BTreeMap<PartitionId, NodeId>,
    number: u64,
}

/// Partitions, each with its `WatchedPartition::number`.
type Partitions = BTreeSet<(PartitionId, u64)>;

#[derive(Default)]
struct NewestRequest {
    number: u64,
    partitions: Partitions,
    count: usize,
}

/// A finished request.
struct FinishedRequest {
    source: NodeId,
    number: u64,
    partitions: Partitions,
    reply: Option<Vec<(PartitionId, PartitionEvents)>>,
}

impl Relay {
    fn new(shared: Arc<Shared>, node: ClusterKit) -> Self {
        let (in_flight, open, avoided) = (FuturesUnordered::new(), BTreeMap::new(), BTreeMap::new());
        Self { shared, node, in_flight, open, avoided, followed: BTreeMap::new(), number: 0 }
    }

    /// Starts the missing requests. Returns when to try again, if no node can currently provide the events of
    /// a partition.
    fn send_requests(&mut self) -> Option<Instant> {
        let now = self.shared.clock.now();
        self.avoided.retain(|_, until| *until > now);
        let mut groups: BTreeMap<NodeId, Partitions> = BTreeMap::new();
        let mut retry_at = None;
        let followed = std::mem::take(&mut self.followed);
        for (&partition, watched) in &*self.shared.relays.watched.borrow() {
            let mut sources = sources(&self.shared, &self.node, partition);
            let current = sources.iter().position(|source| followed.get(&partition) == Some(source));
            let responds = |at: &usize| !self.shared.detours.is_silent(now, &sources[*at]);
            // If all sources count as silent, the order says nothing.
            let first = current.filter(|at| responds(at) || !responds(&0));
            sources.rotate_left(first.unwrap_or(0));
            let avoided = |source: &NodeId| self.avoided.get(&(partition, source.clone())).copied();
            match sources.iter().find(|source| avoided(source).is_none()) {
                Some(source) => {
                    self.followed.insert(partition, source.clone());
                    groups.entry(source.clone()).or_default().insert((partition, watched.number));
                }
                None => retry_at = sources.iter().filter_map(avoided).chain(retry_at).min(),
            }
        }
        for (source, partitions) in groups {
            let newest = self.open.entry(source.clone()).or_default();
            if !partitions.is_subset(&newest.partitions) && newest.count < EVENTS_REQUESTS_MAX {
                self.begin(source, partitions);
            }
        }
        retry_at
    }

    fn begin(&mut self, source: NodeId, partitions: Partitions) {
        self.number += 1;
        let number = self.number;
        let newest = self.open.entry(source.clone()).or_default();
        *newest = NewestRequest { number, partitions: partitions.clone(), count: newest.count + 1 };
        let (node, events) = (self.node.clone(), &self.shared.relays.events);
        let mut cursors: Vec<_> =
            partitions.iter().map(|(partition, _)| (*partition, events.position(*partition))).collect();
        // If a response is full, the next request starts with another partition.
        let first = number % cursors.len().max(1) as u64;
        cursors.rotate_left(first as usize);
        let request = async move {
            let reply = fetch(&node, &source, cursors, EVENTS_WAIT).await;
            FinishedRequest { source, number, partitions, reply }
        };
        self.in_flight.push(request.boxed());
    }

    fn handle_response(&mut self, finished: FinishedRequest) {
        let FinishedRequest { source, number, partitions, reply } = finished;
        if let Some(newest) = self.open.get_mut(&source) {
            newest.count -= 1;
            if newest.number == number {
                newest.partitions.clear();
            }
            if newest.count == 0 {
                self.open.remove(&source);
            }
        }
        let replies = reply.unwrap_or_else(|| {
            partitions.iter().map(|(partition, _)| (*partition, PartitionEvents::NotHeld)).collect()
        });
        for (partition, reply) in replies {
            if reply == PartitionEvents::NotHeld {
                let until = self.shared.clock.now() + EVENTS_RETRY;
                self.avoided.insert((partition, source.clone()), until);
            }
            self.shared.relays.keep(partition, reply);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_whose_requests_have_ended_are_forgotten() {
        let relays = RemoteEvents::default();
        let request = |node: &str| relays.supersede(node.parse().unwrap());
        let waiting = request("stays");
        for node in ["replaced-1", "replaced-2", "newest"] {
            drop(request(node));
        }
        let known: Vec<_> = relays.requests.lock().keys().map(ToString::to_string).collect();
        assert_eq!(known, ["newest", "stays"]);
        assert!(!waiting.token().is_cancelled());
        let _next = request("stays");
        assert!(waiting.token().is_cancelled());
    }
}
