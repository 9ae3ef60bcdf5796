//! Lets a controller notice that other nodes can't connect to it, although they respond to its messages of Raft.
//!
//! Such a controller gets no heartbeats. If it declared the other nodes dead, it would become the leader of all
//! partitions, and with `min_in_sync` of 1 their only complete replica. So it withholds these deaths, and hands over.
//! The fault can also be that of the other voters. Therefore a node tries this once, until it has heard a majority again.

use std::collections::BTreeMap;
use std::time::Duration;

use clusterkit_core::control::VoterSet;
use clusterkit_core::id::{NodeId, StoreId};
use clusterkit_core::time::Instant;
use clusterkit_core::topology::{MembershipStage, Topology};

use super::shared::{Shared, node_of_store};

/// What a controller knows about the heartbeats of the voters.
#[derive(Debug, Default)]
pub(super) struct Reachability {
    /// Each voter that hasn't left the cluster, and since when it counts as unheard.
    voters: BTreeMap<NodeId, (StoreId, Instant)>,
    term_start: Instant,
    deaths_wait_until: Instant,
    /// When this node handed over, unless it has heard a majority in a later term.
    handed_over_at: Option<Instant>,
}

impl Reachability {
    pub(super) fn begin_term(&mut self, now: Instant) {
        *self = Self { term_start: now, handed_over_at: self.handed_over_at, ..Self::default() };
    }

    /// Counts `node` as heard until `at`. This replaces an earlier message that made it count as heard beyond `now`.
    pub(super) fn note_heard(&mut self, now: Instant, node: &NodeId, at: Instant) {
        if let Some((_, heard_at)) = self.voters.get_mut(node) {
            *heard_at = at.max(now.min(*heard_at));
        }
    }

    /// Follows changes of the voters. Returns the voter to which the controller should hand over now.
    pub(super) fn check(&mut self, shared: &Shared, topology: &Topology, set: &VoterSet) -> Option<StoreId> {
        let (now, patience) = (shared.now(), shared.patience());
        let nodes = set.voters.iter().filter_map(|store| node_of_store(topology, *store));
        // While no majority responds, missing heartbeats don't point to this node's port.
        let known =
            if shared.is_active_controller() { std::mem::take(&mut self.voters) } else { BTreeMap::new() };
        self.voters = nodes
            .filter(|node| node.stage != MembershipStage::Left)
            .map(|node| (node.id.clone(), (node.store, known.get(&node.id).map_or(now, |(_, at)| *at))))
            .collect();
        if self.handed_over_at.is_some() {
            let is_heard = set.hears_majority(shared.store, self.unheard_for(now, patience));
            self.handed_over_at.take_if(|_| is_heard && now.since(self.term_start) >= 2 * patience);
            return None;
        }
        let successor = set.successor_of_unreachable(shared.store, self.unheard_for(now, 2 * patience));
        self.handed_over_at = successor.map(|_| now);
        successor
    }

    /// Returns true if no node should be declared dead now. Without a successor, the wait ends after a while.
    pub(super) fn withholds_deaths(&mut self, shared: &Shared, set: &VoterSet) -> bool {
        let (now, patience) = (shared.now(), shared.patience());
        let is_unheard_for = |time| !set.hears_majority(shared.store, self.unheard_for(now, time));
        let has_tried = self.handed_over_at.is_some_and(|at| at < self.term_start);
        if !has_tried && is_unheard_for(patience / 2) && !is_unheard_for(4 * patience) {
            // When the fault ends, the heartbeats of the voters return one after the other.
            self.deaths_wait_until = now + patience / 2;
        }
        now < self.deaths_wait_until
    }

    fn unheard_for(&self, now: Instant, time: Duration) -> impl Fn(StoreId) -> bool {
        move |store| self.voters.values().any(|(voter, at)| *voter == store && now.since(*at) >= time)
    }
}
