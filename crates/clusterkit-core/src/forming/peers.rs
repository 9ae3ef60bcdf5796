//! Nodes from which this node receives greetings, and the votes they have shown.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;

use super::vote::{Candidate, Vote};
use super::{CANDIDATE_TIMEOUT, CANDIDATES_MAX, Greeting};
use crate::id::{NodeId, StoreId};
use crate::time::Instant;

/// Other nodes that could form the cluster with this one, or that voted for it.
///
/// The members of this node's vote are kept forever, because their votes count regardless of age. All other
/// nodes are dropped when they become silent. If there are too many, those with the highest node ids are
/// dropped.
#[derive(Debug)]
pub(super) struct Peers {
    me: Candidate,
    by_key: BTreeMap<Key, Peer>,
    /// Members of this node's vote, without this node.
    pinned: Vec<Candidate>,
}

type Key = (NodeId, StoreId);
/// Compares two candidates, with or without their addresses.
type SameNode = fn(&Candidate, &Candidate) -> bool;

#[derive(Debug)]
struct Peer {
    candidate: Candidate,
    expect: Option<u32>,
    heard_at: Instant,
    knows_me: bool,
    /// Vote with the highest round that the node has ever shown.
    vote: Option<Vote>,
}

impl Peers {
    pub(super) fn new(me: Candidate) -> Self {
        Self { me, by_key: BTreeMap::new(), pinned: Vec::new() }
    }

    /// Handles a greeting. A node that only joins and has never voted is not a candidate.
    pub(super) fn record_greeting(&mut self, now: Instant, greeting: Greeting) {
        let key = key(&greeting.candidate);
        let shown = greeting.vote.filter(|vote| vote.is_cast_by(&greeting.candidate));
        let counts = greeting.expect.is_some() || shown.is_some();
        if !counts || !self.make_room(now, &key) {
            return;
        }
        let before = self.by_key.remove(&key).and_then(|peer| peer.vote);
        let peer = Peer {
            expect: greeting.expect,
            heard_at: now,
            knows_me: greeting.known.contains(&self.me),
            // A late greeting can't replace a newer vote. Of two votes in one round, the first one counts.
            vote: shown.into_iter().chain(before).max_by_key(|vote| vote.round),
            candidate: greeting.candidate,
        };
        self.by_key.insert(key, peer);
    }

    /// Keeps the members of this node's durable vote from now on.
    pub(super) fn pin(&mut self, vote: Option<&Vote>) {
        let members = vote.map_or_default(|vote| vote.members.as_slice());
        self.pinned = members.iter().filter(|member| !member.is_same_node(&self.me)).cloned().collect();
    }

    /// Drops nodes that have become silent.
    pub(super) fn expire(&mut self, now: Instant) {
        let pinned = &self.pinned;
        self.by_key.retain(|_, peer| {
            peer.is_fresh(now) || pinned.iter().any(|member| member.is_same_node(&peer.candidate))
        });
    }

    /// Returns the addresses of the members of this node's vote: those in the vote, and those in their last
    /// greetings.
    pub(super) fn pinned_addrs(&self) -> Vec<String> {
        let greeted = |member| self.by_key.get(&key(member)).map(|peer| &peer.candidate);
        let candidates = self.pinned.iter().flat_map(|member| [Some(member), greeted(member)]).flatten();
        candidates.map(|candidate| candidate.node_addr.clone()).collect()
    }

    /// Returns the nodes from which this node has recently received a greeting.
    pub(super) fn heard(&self, now: Instant) -> Vec<Candidate> {
        self.fresh(now).map(|peer| peer.candidate.clone()).collect()
    }

    /// Returns the names of these nodes and of this node.
    pub(super) fn heard_nodes(&self, now: Instant) -> Vec<NodeId> {
        let mut nodes: Vec<_> = self.fresh(now).map(|peer| peer.candidate.node.clone()).collect();
        nodes.push(self.me.node.clone());
        nodes.sort();
        nodes
    }

    /// Returns a node id that is used with two data directories at the same time, and the addresses of these
    /// nodes.
    pub(super) fn clash(&self, now: Instant) -> Option<(NodeId, Vec<String>)> {
        let mut candidates: Vec<_> = self.fresh(now).map(|peer| &peer.candidate).collect();
        candidates.push(&self.me);
        candidates.sort();
        let node = candidates.windows(2).find(|pair| pair[0].node == pair[1].node)?[0].node.clone();
        candidates.retain(|candidate| candidate.node == node);
        let addrs = candidates.into_iter().map(|candidate| candidate.node_addr.clone()).collect();
        Some((node, addrs))
    }

    /// Returns the `expect` lowest node ids among this node and the candidates that hear it. `None` if there
    /// are too few, or if this node is not among them.
    pub(super) fn lowest(&self, now: Instant, expect: u32) -> Option<Vec<Candidate>> {
        let mutual = self.by_key.values().filter(|peer| peer.is_mutual(now, expect));
        let mut members: Vec<_> = mutual.map(|peer| peer.candidate.clone()).collect();
        members.push(self.me.clone());
        members.sort();
        members.truncate(expect as usize);
        (members.len() == expect as usize && members.contains(&self.me)).then_some(members)
    }

    /// Returns the vote to adopt: the one with the highest round above `round`, and of several, the one with
    /// the lowest members. Only votes for exactly `expect` nodes count, which must include this node and
    /// otherwise only nodes that it currently hears from. `same` compares these nodes with the members.
    pub(super) fn adoptable(&self, now: Instant, expect: u32, round: u64, same: SameNode) -> Option<&Vote> {
        let votes = self.by_key.values().filter_map(|peer| peer.vote.as_ref());
        votes
            .filter(|vote| vote.round > round && vote.members.len() == expect as usize)
            .filter(|vote| vote.members.iter().any(|member| same(member, &self.me)))
            .filter(|vote| vote.members.iter().all(|member| self.is_electable(now, expect, member, same)))
            .max_by_key(|vote| (vote.round, Reverse(&vote.members)))
    }

    /// Returns true if `vote`, which is this node's vote, can never become unanimous, because one of its
    /// members has shown another vote in the same or a higher round.
    pub(super) fn is_evidence_against(&self, vote: &Vote) -> bool {
        vote.members.iter().any(|member| {
            self.vote_of(member).is_some_and(|other| other.round >= vote.round && other != vote)
        })
    }

    /// Returns the other members of `vote` that haven't shown the same vote.
    pub(super) fn missing(&self, vote: &Vote) -> Vec<NodeId> {
        let others = vote.members.iter().filter(|member| !member.is_same_node(&self.me));
        others.filter(|member| self.vote_of(member) != Some(vote)).map(|member| member.node.clone()).collect()
    }

    /// Returns the highest round of all votes that other nodes have shown.
    pub(super) fn round_max(&self) -> u64 {
        self.by_key.values().filter_map(|peer| peer.vote.as_ref()).map(|vote| vote.round).max().unwrap_or(0)
    }

    fn vote_of(&self, member: &Candidate) -> Option<&Vote> {
        self.by_key.get(&key(member))?.vote.as_ref()
    }

    fn is_electable(&self, now: Instant, expect: u32, member: &Candidate, same: SameNode) -> bool {
        let is_mutual = |peer: &Peer| same(&peer.candidate, member) && peer.is_mutual(now, expect);
        same(member, &self.me) || self.by_key.get(&key(member)).is_some_and(is_mutual)
    }

    fn fresh(&self, now: Instant) -> impl Iterator<Item = &Peer> {
        self.by_key.values().filter(move |peer| peer.is_fresh(now))
    }

    fn is_pinned(&self, key: &Key) -> bool {
        self.pinned.iter().any(|member| member.node == key.0 && member.store == key.1)
    }

    /// Returns true if there is room for `newcomer`. Another node may be dropped for it.
    fn make_room(&mut self, now: Instant, newcomer: &Key) -> bool {
        if self.by_key.contains_key(newcomer) || self.by_key.len() < CANDIDATES_MAX {
            return true;
        }
        self.expire(now);
        if self.by_key.len() < CANDIDATES_MAX {
            return true;
        }
        let Some(last) = self.by_key.keys().rev().find(|key| !self.is_pinned(key)).cloned() else {
            return false;
        };
        let has_place = *newcomer < last || self.is_pinned(newcomer);
        if has_place {
            self.by_key.remove(&last);
        }
        has_place
    }
}

impl Peer {
    fn is_fresh(&self, now: Instant) -> bool {
        now.since(self.heard_at) <= CANDIDATE_TIMEOUT
    }

    /// Returns true if both nodes hear each other and expect the same number of nodes.
    fn is_mutual(&self, now: Instant, expect: u32) -> bool {
        self.knows_me && self.expect == Some(expect) && self.is_fresh(now)
    }
}

fn key(candidate: &Candidate) -> Key {
    (candidate.node.clone(), candidate.store)
}
