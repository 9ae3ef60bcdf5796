//! Lets a controller notice that other nodes can't connect to it, although they respond to its messages of Raft (rule F1).
//!
//! Such a controller gets no heartbeats. If it declared the other nodes dead, it would become the leader of all
//! partitions, and with `min_in_sync` of 1 their only complete replica. So it postpones these deaths, and hands over.
//! The fault can also be that of the other voters. Therefore a node tries this once, until it has heard a majority again.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Range;
use core::time::Duration;

use super::voters::VoterSet;
use crate::id::{NodeId, StoreId};
use crate::member::Detector;
use crate::time::Instant;
use crate::topology::Topology;

/// How long a majority of the voters must be unheard before the controller hands over, in grace periods.
const HAND_OVER_AFTER: u32 = 3;
/// How long deaths are postponed again and again while a majority responds, in grace periods.
const POSTPONEMENT_MAX: u32 = 7;
/// Age of a term from which a heard majority permits another handover, in grace periods.
const RETRY_AFTER: u32 = 4;

/// What a controller knows about its own reachability.
#[derive(Debug, Default)]
pub(super) struct Reachability {
    /// The grace period, half of `dead_after`. A voter is unheard after this silence. When a fault ends, the heartbeats
    /// of the voters return one after the other, so deaths wait this much longer.
    grace: Duration,
    term_start: Instant,
    pub(super) handover: Handover,
    /// Nodes that wait for the response to their registration and send nothing else, each with the end of its wait.
    pub(super) registering: BTreeMap<NodeId, Instant>,
    /// The unheard voters, except those that are down and don't respond to messages of Raft.
    unheard: BTreeSet<StoreId>,
    /// Since when these voters have been a majority.
    unheard_since: Option<Instant>,
    /// The latest period in which the controller had reason to doubt its reachability, including the grace period.
    doubt: Range<Instant>,
}

/// When this node last handed over because it seemed unreachable.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) enum Handover {
    /// Never, or the node has heard a majority in a later term.
    #[default]
    None,
    InThisTerm,
    InEarlierTerm,
}

impl Reachability {
    pub(super) fn new(now: Instant, dead_after: Duration) -> Self {
        Self { grace: dead_after / 2, term_start: now, ..Self::default() }
    }

    /// Postpones deaths while a majority of the voters is unheard, or while no entry could be committed anyway.
    pub(super) fn update(
        &mut self,
        now: Instant,
        topology: &Topology,
        set: &VoterSet,
        detector: &mut Detector,
    ) {
        if set.voters.is_empty() {
            return;
        }
        detector.advance(now);
        let hears_majority = set.is_majority(self.count_voters_heard(now, topology, set, detector));
        let may_retry = hears_majority && now.since(self.term_start) >= RETRY_AFTER * self.grace;
        if self.handover == Handover::InEarlierTerm && may_retry {
            self.handover = Handover::None;
        }
        // Without a quorum, missing heartbeats don't point to this node's port, so the time doesn't count.
        let lacks_quorum = !hears_majority && !set.is_majority(set.voters.difference(&set.silent).count());
        let is_unheard = set.is_majority(self.unheard.len()) && self.handover != Handover::InEarlierTerm;
        self.unheard_since = (is_unheard && !lacks_quorum).then(|| self.unheard_since.unwrap_or(now));
        if lacks_quorum || is_unheard {
            let start = if lacks_quorum || now >= self.doubt.end { now } else { self.doubt.start };
            self.doubt = start..now + self.grace;
            if now.since(start) < POSTPONEMENT_MAX * self.grace {
                detector.postpone_deaths(self.doubt.end);
            }
        }
    }

    /// Updates `unheard`. Returns the number of heard voters, which includes the controller and voters that have left.
    fn count_voters_heard(
        &mut self,
        now: Instant,
        topology: &Topology,
        set: &VoterSet,
        detector: &Detector,
    ) -> usize {
        self.registering.retain(|_, until| *until > now);
        let (failed, unheard): (Vec<_>, Vec<_>) = topology
            .nodes
            .values()
            .filter(|node| set.voters.contains(&node.store) && !self.registering.contains_key(&node.id))
            .filter(|node| detector.heard_at(&node.id).is_some_and(|at| now.since(at) >= self.grace))
            .partition(|node| detector.is_down(&node.id) && set.silent.contains(&node.store));
        self.unheard = unheard.iter().map(|node| node.store).collect();
        set.voters.len() - unheard.len() - failed.len()
    }

    /// Returns the voter to which `me` must hand over now, because a majority of the voters responds but stays unheard.
    pub(super) fn poll_handover(&mut self, now: Instant, set: &VoterSet, me: StoreId) -> Option<StoreId> {
        let is_due = now.since(self.unheard_since?) >= HAND_OVER_AFTER * self.grace;
        let responding = BTreeSet::from_iter(self.unheard.difference(&set.silent));
        if !is_due || self.handover != Handover::None || !set.is_majority(responding.len()) {
            return None;
        }
        let successor = set.successor(me, |store| responding.contains(&store))?;
        self.handover = Handover::InThisTerm;
        Some(successor)
    }
}
