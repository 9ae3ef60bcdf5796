//! Promises of support between nodes, which make reads by lease safe (rules L1 to L3).
//!
//! A node that serves linearizable reads asks the followers of its partitions for support. A node that
//! supports another one promises: if it is elected leader of any partition later, it stays inactive until
//! the promise has expired. So while every member of the maximal in-sync set supports a leader, no other
//! leader can have committed anything.
//!
//! Each shard of a node gives its own promises, for its own partitions (rule L7).

use alloc::collections::BTreeMap;

use super::Context;
use super::config::{Config, SUPPORT_MAX};
use super::mistake::Mistake;
use super::shard::Shard;
use crate::id::{Incarnation, NodeId, PartitionId, TopologyVersion};
use crate::time::Instant;
use crate::topology::{EpochOrigin, Partition, Topology};

/// Promises that this node gave and received.
///
/// Invariants:
/// - after a start, the node assumes that it has promised support to every node, because it doesn't know
///   its earlier promises;
/// - a received promise counts from the time of the request, is shortened by the margin for clock rates,
///   and becomes valid when the topology under which it was given is adopted.
#[derive(Debug)]
pub(super) struct Support {
    given: BTreeMap<NodeId, Promise>,
    /// Time until which promises of an earlier run may be valid.
    given_before: Instant,
    /// Ends of the valid promises that were received, by the node and the shard that gave them.
    held: BTreeMap<NodeId, BTreeMap<Shard, Instant>>,
    /// Promises under a topology that this node hasn't adopted yet: the newest one of each giver.
    ahead: BTreeMap<(NodeId, Shard), (TopologyVersion, Instant)>,
}

#[derive(Debug, Clone, Copy)]
struct Promise {
    until: Instant,
    incarnation: Incarnation,
}

impl Support {
    pub(super) fn new(config: &Config, started_at: Instant) -> Self {
        let forgets = config.mistakes.has(Mistake::PromisesForgottenAtStart);
        let given_before = if forgets { started_at } else { started_at + SUPPORT_MAX };
        Self { given: BTreeMap::new(), given_before, held: BTreeMap::new(), ahead: BTreeMap::new() }
    }

    /// Promises support to a run of `node`. Returns false if a later run of the node has already asked.
    pub(super) fn promise(&mut self, until: Instant, node: &NodeId, incarnation: Incarnation) -> bool {
        let promise = self.given.entry(node.clone()).or_insert(Promise { until, incarnation });
        if incarnation < promise.incarnation {
            return false;
        }
        *promise = Promise { until: until.max(promise.until), incarnation };
        true
    }

    /// Stores a promise of `giver` that lasts until `until`, by this node's clock. `awaited` is the version of
    /// the topology under which the promise was given, if this node hasn't adopted that version yet.
    pub(super) fn handle_promise(
        &mut self,
        giver: &NodeId,
        shard: Shard,
        until: Instant,
        awaited: Option<TopologyVersion>,
    ) {
        if let Some(version) = awaited {
            let known = self.ahead.entry((giver.clone(), shard)).or_insert((version, until));
            *known = (version, until).max(*known);
        } else {
            let held = self.held.entry(giver.clone()).or_default().entry(shard).or_insert(until);
            *held = until.max(*held);
        }
    }

    /// Activates the promises that waited for `version`, which all partitions of this node have adopted
    /// now.
    pub(super) fn handle_applied(&mut self, version: TopologyVersion) {
        for ((giver, shard), (_, until)) in self.ahead.extract_if(.., |_, (needed, _)| *needed <= version) {
            let held = self.held.entry(giver).or_default().entry(shard).or_insert(until);
            *held = until.max(*held);
        }
    }

    /// Removes expired promises and those to nodes that left the cluster.
    pub(super) fn forget(&mut self, now: Instant, topology: &Topology) {
        self.given.retain(|node, promise| promise.until > now || topology.node(node).is_some());
        self.held.retain(|_, shards| shards.values().any(|until| *until > now));
        self.ahead.retain(|_, (_, until)| *until > now);
    }

    /// Returns the time until which `node` supports this node as leader of `partition`, or `None` if it doesn't
    /// now.
    pub(super) fn held_until(
        &self,
        cx: &Context<'_>,
        node: &NodeId,
        partition: PartitionId,
    ) -> Option<Instant> {
        let covers = |shard: &Shard| shard.contains(partition) || cx.makes(Mistake::PromiseOfAnyShard);
        let promises = self.held.get(node)?.iter().filter(|(shard, _)| covers(shard));
        promises.map(|(_, until)| *until).max().filter(|until| *until > cx.now)
    }

    /// Returns the time until which this node has to stay inactive after it was elected leader of `record`.
    ///
    /// There is no need to wait if the previous leader handed over, because it gave up its lease. Promises
    /// to a leader that announced that it had stopped don't count either. Promises to a removed node and to an
    /// earlier run of a node do count, because that process may still be running.
    pub(super) fn owed(&self, cx: &Context<'_>, record: &Partition) -> Instant {
        let is_first = matches!(record.origin, EpochOrigin::Handover | EpochOrigin::First);
        if is_first || cx.makes(Mistake::NoWait) {
            return Instant::ORIGIN;
        }
        let owed = |(node, promise): (&NodeId, &Promise)| {
            let is_exempt = node == cx.me || record.stepped_down_leader.as_ref() == Some(node);
            (!is_exempt).then_some(promise.until)
        };
        let predecessor_only = cx.makes(Mistake::WaitForPredecessorOnly);
        let last = record.history.iter().rev().nth(1).map(|epoch| &epoch.leader);
        let given = self.given.iter().filter(|(node, _)| !predecessor_only || last == Some(node));
        given.filter_map(owed).fold(self.given_before, Instant::max)
    }
}
