//! Sends requests around a broken link: tracks which nodes don't answer this one, and selects the nodes that
//! forward requests instead.
//!
//! Two nodes may be unable to reach each other while a third node reaches both. Then the cluster considers
//! both alive, and a request from one to the other goes to the third node, marked as a detour. That node
//! routes the request by its own topology and makes no detour, so a request takes two hops at most. If
//! that node can't reach the leader either, it returns the request, and the sender tries the next node.
//!
//! A leader may also miss that it was replaced, because the controller can't reach it while other nodes can.
//! It learns from them that its topology is outdated, and has another node route its requests. A topology from another
//! node only guides requests and watches; replicas act on the topologies of the control plane alone.

use std::collections::BTreeMap;
use std::sync::Arc;

use clusterkit_core::id::{Epoch, NodeId, PartitionId};
use clusterkit_core::time::Instant;
use clusterkit_core::topology::Topology;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::limits::{PROBE_EVERY, SILENCE_MAX};

/// State of the links to the other nodes, and the partitions whose records are outdated.
#[derive(Debug, Default)]
pub(crate) struct Detours {
    /// Links to nodes of the topology that were ever in doubt.
    links: Mutex<BTreeMap<NodeId, Link>>,
    outdated: watch::Sender<OutdatedPartitions>,
    /// The topology that a shard adopted last. Locked while `outdated` changes.
    adopted: Mutex<Option<Arc<Topology>>>,
    /// The newest topology that other nodes have sent, until this node has adopted its version.
    missed: watch::Sender<Option<Arc<Topology>>>,
}

/// Partitions that have a newer epoch than this node's topology contains.
pub(crate) type OutdatedPartitions = BTreeMap<PartitionId, NewerEpoch>;

#[derive(Debug, Clone, Copy)]
pub(crate) struct NewerEpoch {
    epoch: Epoch,
    pub(crate) known_since: Instant,
}

#[derive(Debug, Default)]
struct Link {
    silent_since: Option<Instant>,
    answered_at: Option<Instant>,
    /// When the node was last probed.
    probed_at: Option<Instant>,
}

impl Detours {
    /// Returns true if a request should not go directly to `target`, which is the leader as this node knows it.
    pub(crate) fn is_needed(&self, now: Instant, partition: PartitionId, target: Option<&NodeId>) -> bool {
        self.is_outdated(now, partition) || target.is_some_and(|target| self.is_silent(now, target))
    }

    /// Returns the node that forwards a request, or `None` if no other node is available. Each `turn` selects
    /// another node.
    pub(crate) fn around(
        &self,
        now: Instant,
        topology: &Topology,
        me: &NodeId,
        turn: usize,
    ) -> Option<NodeId> {
        let missed = self.missed.borrow().clone();
        let is_live = |node: &NodeId| {
            topology.is_live(node) || missed.as_ref().is_some_and(|newer| newer.is_live(node))
        };
        let can_relay = |node: &&NodeId| *node != me && is_live(node) && !self.is_silent(now, node);
        let others: Vec<&NodeId> = topology.nodes.keys().filter(can_relay).collect();
        others.get(turn % others.len().max(1)).copied().cloned()
    }

    /// Notes that `node` has not answered a request of the time `since`. A busy node that answers other requests
    /// counts as silent only from its last response on.
    pub(crate) fn note_silent(&self, since: Instant, node: &NodeId) {
        let mut links = self.links.lock();
        let Link { silent_since, answered_at, .. } = links.entry(node.clone()).or_default();
        let since = answered_at.map_or(since, |at| at.max(since));
        *silent_since = Some(silent_since.map_or(since, |known| known.min(since)));
    }

    pub(crate) fn note_response(&self, now: Instant, node: &NodeId) {
        if let Some(link) = self.links.lock().get_mut(node) {
            (link.silent_since, link.answered_at) = (None, Some(now));
        }
    }

    /// Returns true if `node` has been silent for so long that requests no longer wait for it.
    pub(crate) fn is_silent(&self, now: Instant, node: &NodeId) -> bool {
        let since = self.links.lock().get(node).and_then(|link| link.silent_since);
        since.is_some_and(|since| since + SILENCE_MAX <= now)
    }

    /// Returns true if `node` is due to be probed. Only one of the requests that wait for the node gets
    /// `true`.
    pub(crate) fn is_probe_due(&self, now: Instant, node: &NodeId) -> bool {
        let mut links = self.links.lock();
        let probed_at = &mut links.entry(node.clone()).or_default().probed_at;
        let is_due = probed_at.is_none_or(|at| at + PROBE_EVERY <= now);
        if is_due {
            *probed_at = Some(now);
        }
        is_due
    }

    /// Notes that another node reported an epoch. Does nothing if the topology with this epoch was adopted
    /// meanwhile, because no later topology would remove the note.
    pub(crate) fn note_outdated(&self, now: Instant, partition: PartitionId, epoch: Epoch) {
        let adopted = self.adopted.lock();
        if adopted.as_ref().is_some_and(|topology| !misses(topology, partition, epoch)) {
            return;
        }
        self.outdated.send_if_modified(|outdated| {
            let is_news = !outdated.contains_key(&partition);
            let newer = outdated.entry(partition).or_insert(NewerEpoch { epoch, known_since: now });
            newer.epoch = newer.epoch.max(epoch);
            is_news
        });
    }

    /// Notes a topology that another node has sent, unless its version was adopted meanwhile.
    pub(crate) fn note_missed(&self, now: Instant, topology: Arc<Topology>) {
        for record in &topology.partitions {
            self.note_outdated(now, record.id, record.epoch);
        }
        let adopted = self.adopted.lock();
        if adopted.as_ref().is_none_or(|adopted| adopted.version < topology.version) {
            self.missed.send_replace(Some(self.newest(topology)));
        }
    }

    /// Returns `topology`, or a newer one that another node has sent.
    pub(crate) fn newest(&self, topology: Arc<Topology>) -> Arc<Topology> {
        self.missed.borrow().clone().filter(|missed| missed.version > topology.version).unwrap_or(topology)
    }

    /// Returns a receiver that is notified when another node has sent a topology, and when that version is adopted.
    pub(crate) fn watch_missed(&self) -> watch::Receiver<Option<Arc<Topology>>> {
        self.missed.subscribe()
    }

    /// Removes the nodes and the outdated partitions that a newer topology makes obsolete.
    pub(crate) fn note_adopted(&self, topology: &Arc<Topology>) {
        let mut adopted = self.adopted.lock();
        *adopted = Some(topology.clone());
        self.missed.send_if_modified(|missed| missed.take_if(|it| it.version <= topology.version).is_some());
        self.links.lock().retain(|node, _| topology.nodes.contains_key(node));
        self.outdated.send_if_modified(|outdated| {
            let count = outdated.len();
            outdated.retain(|partition, newer| misses(topology, *partition, newer.epoch));
            outdated.len() < count
        });
    }

    /// Returns true if this node has missed the newer record of a partition for so long that requests no
    /// longer wait for it.
    pub(crate) fn is_outdated(&self, now: Instant, partition: PartitionId) -> bool {
        self.missed_epoch(now, partition).is_some()
    }

    /// Returns the newer epoch of a partition that [is outdated](Self::is_outdated).
    pub(crate) fn missed_epoch(&self, now: Instant, partition: PartitionId) -> Option<Epoch> {
        let newer = *self.outdated.borrow().get(&partition)?;
        (newer.known_since + SILENCE_MAX <= now).then_some(newer.epoch)
    }

    /// Returns a receiver that is notified when the record of a partition becomes outdated, and when it no
    /// longer is.
    pub(crate) fn watch_outdated(&self) -> watch::Receiver<OutdatedPartitions> {
        self.outdated.subscribe()
    }
}

fn misses(topology: &Topology, partition: PartitionId, epoch: Epoch) -> bool {
    topology.partition(partition).is_some_and(|record| record.epoch < epoch)
}

#[cfg(test)]
mod tests {
    use clusterkit_core::id::{BootId, Incarnation, StoreId};
    use clusterkit_core::topology::{Liveness, MembershipStage, Node, RaftRole};

    use super::*;

    const P: PartitionId = PartitionId(0);

    fn id(name: &str) -> NodeId {
        NodeId::new(name).expect("a valid name")
    }

    fn topology(nodes: &[(&str, Liveness)]) -> Topology {
        let node = |(name, liveness): &(&str, Liveness)| Node {
            id: id(name),
            store: StoreId(1),
            boot: BootId(1),
            incarnation: Incarnation(1),
            node_addr: String::new(),
            public_addr: String::new(),
            zone: None,
            weight: 1,
            role: RaftRole::Voter,
            holds_data: true,
            reports_position: true,
            liveness: *liveness,
            stage: MembershipStage::Member,
            software: String::new(),
            metadata: BTreeMap::new(),
        };
        let nodes = nodes.iter().map(|entry| (id(entry.0), Arc::new(node(entry)))).collect();
        Topology { nodes, ..Topology::default() }
    }

    /// Returns the nodes that forward a request from `a` to `b`, in three turns.
    fn around(detours: &Detours, now: Instant) -> String {
        let alive = Liveness::Alive;
        let topology =
            topology(&[("a", alive), ("b", alive), ("c", alive), ("d", Liveness::Dead), ("e", alive)]);
        let names = (0..3).map(|turn| {
            let is_needed = detours.is_needed(now, P, Some(&id("b")));
            let taker = detours.around(now, &topology, &id("a"), turn).filter(|_| is_needed);
            taker.map_or_else(|| "-".to_owned(), |node| node.to_string())
        });
        names.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn requests_to_a_silent_node_go_through_each_live_node_in_turn() {
        let (detours, begun) = (Detours::default(), Instant::ORIGIN);
        detours.note_silent(begun, &id("b"));
        assert_eq!(around(&detours, begun), "- - -", "the node may still answer");
        let later = begun + SILENCE_MAX;
        assert_eq!(around(&detours, later), "c e c");
        detours.note_silent(begun, &id("c"));
        assert_eq!(around(&detours, later), "e e e");
        detours.note_silent(begun, &id("e"));
        assert_eq!(around(&detours, later), "- - -", "no other node is available");
        detours.note_response(later, &id("b"));
        assert_eq!(around(&detours, later), "- - -", "the node answers again");
        detours.note_silent(begun, &id("b"));
        assert!(!detours.is_silent(later, &id("b")), "a probe has only waited behind other requests");
    }

    #[test]
    fn a_node_that_misses_a_newer_leader_uses_other_nodes_until_it_knows_the_leader() {
        let (detours, begun) = (Detours::default(), Instant::ORIGIN);
        let later = begun + SILENCE_MAX;
        detours.note_outdated(begun, PartitionId(1), Epoch(2));
        assert_eq!(around(&detours, later), "- - -", "the leader of this partition is known");
        detours.note_outdated(begun, P, Epoch(2));
        detours.note_outdated(later, P, Epoch(2));
        assert_eq!((around(&detours, begun), around(&detours, later)), ("- - -".into(), "b c e".into()));
        detours.note_adopted(&Arc::default());
        assert_eq!(around(&detours, later), "- - -");
        detours.note_outdated(begun, P, Epoch(2));
        assert_eq!(around(&detours, later), "- - -", "the topology has overtaken this report");
    }

    #[test]
    fn a_topology_that_was_adopted_meanwhile_is_not_kept_as_missed() {
        let (detours, topology) = (Detours::default(), Arc::new(Topology::default()));
        detours.note_adopted(&topology);
        detours.note_missed(Instant::ORIGIN, topology);
        assert!(detours.missed.borrow().is_none());
    }
}
