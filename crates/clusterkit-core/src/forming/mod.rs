//! Forms exactly one cluster from nodes that start in any order with little knowledge of each other. Later
//! nodes find the existing cluster, and its members find each other again ([`MemberSearch`]).
//!
//! Every node sends greetings to its seeds and to all nodes it learns about, and responds to greetings. When
//! a node hears from enough candidates that also hear from it, it casts a [`Vote`] for *this set of nodes in
//! this round*. The cluster has formed when each member of a set has a durable vote for the same set and
//! round.
//!
//! # Rules
//!
//! 1. A node has at most one vote in each round, and its rounds only grow.
//! 2. A vote is durable before any other node sees it, and survives a restart.
//! 3. A node with the vote (r, S) votes in a higher round only on *evidence* that (r, S) can never be
//!    unanimous: some member of S has a durable vote of round r or higher that is not (r, S).
//! 4. (r, S) forms the cluster once each member of S has, or once had, the durable vote (r, S).
//!
//! # Why two clusters never share a node
//!
//! Let (r, S) be unanimous: every member of S has cast it at some time. Claim: no member of S ever votes
//! again after (r, S). Suppose some do, and let m be the first. By rule 3, m had seen a durable vote v of a
//! member s of S that is of round r or higher and differs from (r, S). If v is of round r, then s has two
//! votes in one round, against rule 1. If v is of a higher round, then s cast (r, S) before v, because rounds
//! only grow. So s voted again after (r, S), and did so before m, which contradicts the choice of m.
//!
//! Now suppose that a node is a member of two unanimous sets. By rule 1 their rounds differ. So the node
//! voted again after the lower round, which contradicts the claim.
//!
//! A node that lost its disk has another [`StoreId`](crate::id::StoreId). So it is another candidate and
//! never votes a second time in place of the old one.
//!
//! # Termination
//!
//! A node that has no vote, or may leave its vote, adopts the vote with the highest round among those whose
//! members it currently hears from. Only if there is none, it casts its own vote: for the lowest node ids
//! among its candidates, in a round above all that it knows, and with growing pauses in between. Once
//! messages flow, all own votes name the same set. A higher round then only repeats that set, and the other
//! nodes follow.
//!
//! A set can't be completed if one of its members never returns. The cluster may have formed with the help of
//! that member, so the others keep waiting and report whom they wait for ([`SearchProblem::VotesMissing`]).

mod config;
mod contacts;
mod jitter;
mod outbox;
mod peers;
mod problem;
mod search;
mod vote;

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::config::Config;
use self::contacts::GreetingSchedule;
use self::jitter::Jitter;
use self::outbox::Outbox;
use self::peers::Peers;
use self::problem::Problems;
pub use self::problem::SearchProblem;
pub use self::search::{
    ControllerContact, MemberSearch, MembershipClaim, OtherMember, SEARCH_INTERVAL, SearchConfig,
    SearchResult, YIELDS_FOR, YIELDS_TO_ALL_FOR,
};
pub use self::vote::{Candidate, Vote};
use crate::id::ClusterId;
use crate::limits::EXPECT_MAX;
use crate::time::{Instant, backoff};

/// Maximum number of candidates that a node remembers. If there are more, those with the lowest node ids are
/// kept.
pub const CANDIDATES_MAX: usize = EXPECT_MAX as usize * 2;
/// Maximum number of seeds that a node greets. Further seeds are ignored.
pub const SEEDS_MAX: usize = 128;
/// Maximum pause between two greetings to an address that doesn't respond, and between two votes of its own
/// that a node casts.
pub const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// Interval between greetings.
const TICK: Duration = SEARCH_INTERVAL;
/// Silence after which a candidate is ignored. If it were much longer, nodes might vote for a node that has
/// stopped.
const CANDIDATE_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of greetings that a node sends in one interval. All candidates must get a greeting well within
/// the time after which a silent candidate is ignored, even if some greetings are lost.
pub const GREETINGS_PER_TICK_MAX: usize = 16;

const _: () = assert!(
    (CANDIDATES_MAX / GREETINGS_PER_TICK_MAX) as u128 * TICK.as_millis() * 3 / 2
        <= CANDIDATE_TIMEOUT.as_millis()
);

/// State machine with which a node forms a cluster or finds an existing one.
///
/// The caller creates it at every start of a node that belongs to no cluster yet. It passes each incoming
/// greeting to [`Self::handle_greeting`] and responds with [`Self::greeting`], carries out the actions
/// returned by [`Self::poll_action`], and drops the state machine once the node belongs to a cluster.
///
/// Invariants:
/// - the vote in a greeting is durable;
/// - at most one vote is being made durable, and its round is higher than that of the durable one;
/// - once the cluster has formed, the state no longer changes.
#[derive(Debug)]
pub struct ClusterFormation {
    config: Config,
    /// Latest time that was passed in.
    now: Instant,
    /// The durable vote of this node, and the next one while it is being written.
    vote: Option<Vote>,
    casting: Option<Vote>,
    peers: Peers,
    contacts: GreetingSchedule,
    problems: Problems,
    jitter: Jitter,
    outbox: Outbox,
    formed: Option<ClusterId>,
    /// An existing cluster with the same name, of which another node has reported.
    existing: Option<ExistingCluster>,
    /// True once a member has missed this node. The node then belongs to that cluster, even if the member falls silent.
    is_claimed: bool,
    /// When another node with this node's id last refused a greeting.
    id_clash_at: Option<Instant>,
    joined_at: Option<Instant>,
    started_at: Instant,
    /// Number of votes that this node has cast, and the time before which it casts no further vote of its
    /// own.
    vote_count: u32,
    vote_again_at: Instant,
    tick_at: Instant,
    greetings_left: usize,
    /// Start of the current wait for candidates, or for the votes of the other members.
    waiting_since: Instant,
}

/// An existing cluster that this node may join.
#[derive(Debug)]
struct ExistingCluster {
    cluster: ClusterId,
    /// Member that last reported the cluster.
    member: Candidate,
    heard_since: Instant,
    heard_at: Instant,
}

impl ClusterFormation {
    /// Creates the state machine. `recovered` is the last durable vote, if the node has voted before a
    /// restart. The first greetings are due at once.
    ///
    /// A recovered vote that doesn't contain this node with this store was cast by another node and is
    /// ignored.
    ///
    /// # Panics
    ///
    /// Panics if `config.expect` is out of range.
    #[must_use]
    pub fn new(config: Config, recovered: Option<Vote>, seed: u64, now: Instant) -> Self {
        let is_valid = config.expect.is_none_or(|expect| (1..=EXPECT_MAX).contains(&expect));
        assert!(is_valid, "the number of expected nodes must be between 1 and {EXPECT_MAX}");
        let vote = recovered.filter(|vote| vote.is_cast_by(&config.me));
        let mut contacts = GreetingSchedule::new(config.me.node_addr.clone());
        contacts.replace_seeds(now, config.seeds.iter().cloned());
        let mut forming = Self {
            now,
            vote,
            casting: None,
            peers: Peers::new(config.me.clone()),
            contacts,
            problems: Problems::default(),
            jitter: Jitter::new(seed),
            outbox: Outbox::default(),
            formed: None,
            existing: None,
            is_claimed: false,
            id_clash_at: None,
            joined_at: None,
            started_at: now,
            vote_count: 0,
            vote_again_at: now,
            tick_at: now,
            greetings_left: GREETINGS_PER_TICK_MAX,
            waiting_since: now,
            config,
        };
        forming.peers.pin(forming.vote.as_ref());
        forming.tick(now);
        forming
    }

    /// Handles a greeting, which is either a request or the response to [`Action::Greet`]. `from_addr` is the
    /// address that was greeted for a response, and the sender's address for a request.
    pub fn handle_greeting(&mut self, now: Instant, from_addr: &str, greeting: Greeting) {
        self.now = self.now.max(now);
        if self.formed.is_some() {
            return;
        }
        if greeting.candidate == self.config.me {
            return self.contacts.forget(from_addr);
        }
        // A claim that lists only other nodes is meant for a node that used this address before.
        let is_for_me = |claim: &MembershipClaim| {
            claim.nodes.contains(&self.config.me.node) && greeting.cluster_name == self.config.cluster_name
        };
        if !greeting.claim.iter().all(is_for_me) {
            return;
        }
        if let Some(problem) = self.foreign(&greeting) {
            self.postpone(now, from_addr);
            return self.report(now, problem);
        }
        self.contacts.answered(now, from_addr, &greeting.candidate.node_addr);
        self.is_claimed |= greeting.claim.is_some();
        self.record_greeting(now, greeting);
        self.decide(now);
        self.greet(now);
    }

    /// Handles a greeting to `addr` that got no valid response. The address is greeted again with growing
    /// pauses.
    pub fn handle_unreachable(&mut self, now: Instant, addr: &str, why: Unreachable) {
        self.now = self.now.max(now);
        if self.formed.is_some() {
            return;
        }
        let failing_since = self.postpone(now, addr);
        let addr = addr.to_string();
        match why {
            Unreachable::NotClusterKit => self.report(now, SearchProblem::NotClusterKit { addr }),
            Unreachable::OtherCluster { name } => {
                self.report(now, SearchProblem::ClusterNameDiffers { addr, theirs: name });
            }
            Unreachable::Declined { reason } => self.report(now, SearchProblem::Declined { addr, reason }),
            Unreachable::ConnectFailed { .. } | Unreachable::Refused | Unreachable::TimedOut => {
                // After a claim, the cluster that this node belongs to is the reason to report.
                if !self.is_claimed && failing_since.is_some_and(|since| self.is_overdue(now, since)) {
                    self.report(now, SearchProblem::NoResponse { addr });
                }
            }
        }
    }

    /// Handles a greeting that was refused because its receiver has the id of this node. The receiver may belong to a
    /// cluster, so this node doesn't vote while such refusals continue.
    pub fn handle_id_clash(&mut self, now: Instant) {
        self.now = self.now.max(now);
        self.id_clash_at = Some(now);
    }

    /// Handles the confirmation that the vote of `round` is durable. From now on greetings contain it.
    /// Ignored if this is not the round of the pending vote.
    pub fn handle_vote_durable(&mut self, now: Instant, round: u64) {
        self.now = self.now.max(now);
        let Some(vote) = self.casting.take_if(|vote| vote.round == round) else { return };
        self.vote = Some(vote);
        self.peers.pin(self.vote.as_ref());
        self.waiting_since = now;
        for addr in self.peers.pinned_addrs() {
            self.contacts.greet_at(now, &addr);
        }
        self.decide(now);
        self.greet(now);
    }

    /// Handles the passage of time. May be called early or late.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.now = self.now.max(now);
        if self.formed.is_none() && now >= self.tick_at {
            self.tick(now);
        }
    }

    /// Returns the next action, or `None` if there is none.
    pub fn poll_action(&mut self) -> Option<Action> {
        self.outbox.pop()
    }

    /// Returns when [`Self::handle_timeout`] should be called, or `None` once the cluster has formed.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        self.formed.is_none().then_some(self.tick_at)
    }

    /// Returns the greeting to send for [`Action::Greet`] and in response to every greeting.
    #[must_use]
    pub fn greeting(&self) -> Greeting {
        Greeting {
            candidate: self.config.me.clone(),
            cluster_name: self.config.cluster_name.clone(),
            expect: self.config.expect,
            known: self.peers.heard(self.now),
            vote: self.vote.clone(),
            formed: self.formed,
            claim: None,
        }
    }

    /// Schedules the next greeting to `addr` after a pause, which grows with each failure.
    /// Returns since when the address has not responded.
    fn postpone(&mut self, now: Instant, addr: &str) -> Option<Instant> {
        let pause = backoff(TICK, self.contacts.failures(addr), BACKOFF_MAX);
        self.contacts.failed(now, addr, self.jitter.upper_half(pause))
    }

    /// Returns the reason if a greeting must be ignored completely.
    fn foreign(&self, greeting: &Greeting) -> Option<SearchProblem> {
        let Candidate { node, store, node_addr: addr } = greeting.candidate.clone();
        if greeting.cluster_name != self.config.cluster_name {
            Some(SearchProblem::ClusterNameDiffers { addr, theirs: greeting.cluster_name.clone() })
        } else if store == self.config.me.store {
            Some(SearchProblem::StoreClash { store, node, addr })
        } else {
            None
        }
    }

    /// Handles a greeting from another node with the same cluster name.
    fn record_greeting(&mut self, now: Instant, greeting: Greeting) {
        let until = now + CANDIDATE_TIMEOUT;
        // Nodes that only join aren't greeted: their own greetings contain all that they know, and there may be
        // many of them.
        if greeting.expect.is_some() || greeting.vote.is_some() || greeting.formed.is_some() {
            self.contacts.mention(now, &greeting.candidate.node_addr, until);
        }
        for candidate in greeting.known.iter().take(CANDIDATES_MAX) {
            self.contacts.mention(now, &candidate.node_addr, until);
        }
        if let Some(cluster) = greeting.formed {
            self.record_cluster(now, cluster, &greeting.candidate);
        } else if let Some(theirs) = greeting.expect
            && self.config.expect.is_some_and(|ours| ours != theirs)
        {
            let Candidate { node, node_addr: addr, .. } = greeting.candidate.clone();
            self.report(now, SearchProblem::ExpectDiffers { node, addr, theirs });
        }
        self.peers.record_greeting(now, greeting);
        if let Some((node, addrs)) = self.peers.clash(now) {
            self.report(now, SearchProblem::NodeIdClash { node, addrs });
        }
    }

    /// Handles the report of an existing cluster with the same name. It is either the cluster that this node
    /// voted for, or one to join.
    fn record_cluster(&mut self, now: Instant, cluster: ClusterId, sender: &Candidate) {
        let voted = self.vote.as_ref().map(|vote| vote.cluster_id(&self.config.cluster_name));
        if let Some(ours) = self.config.cluster.filter(|ours| *ours != cluster) {
            let addr = sender.node_addr.clone();
            return self.report(now, SearchProblem::ClusterIdDiffers { addr, ours, theirs: cluster });
        }
        if voted == Some(cluster) {
            return self.form();
        }
        let known = self.existing(now).filter(|existing| existing.cluster == cluster);
        let heard_since = known.map_or(now, |existing| existing.heard_since);
        self.existing = Some(ExistingCluster { cluster, member: sender.clone(), heard_since, heard_at: now });
        if self.joined_at.is_none_or(|at| now.since(at) >= TICK) {
            self.joined_at = Some(now);
            self.outbox.join = Some((sender.node_addr.clone(), cluster));
        }
    }

    /// Returns the cluster to join, if a member has reported it recently or has missed this node.
    fn existing(&self, now: Instant) -> Option<&ExistingCluster> {
        self.existing
            .as_ref()
            .filter(|existing| self.is_claimed || now.since(existing.heard_at) <= CANDIDATE_TIMEOUT)
    }

    /// Checks whether the cluster has formed, and whether a vote is due.
    fn decide(&mut self, now: Instant) {
        if self.formed.is_some() {
            return;
        }
        let may_form = |vote: &Vote| {
            let cluster = vote.cluster_id(&self.config.cluster_name);
            self.config.cluster.is_none_or(|ours| ours == cluster)
        };
        if self.vote.as_ref().is_some_and(|vote| self.peers.missing(vote).is_empty() && may_form(vote)) {
            return self.form();
        }
        let Some(vote) = self.next_vote(now) else { return };
        // If nodes hear each other only at times, every vote of one node can be a reason for another node to cast
        // its own. So pauses between own votes grow and contain random jitter.
        let pause = backoff(TICK, self.vote_count, BACKOFF_MAX);
        self.vote_count = self.vote_count.saturating_add(1);
        self.vote_again_at = now + self.jitter.upper_half(pause);
        assert!(self.casting.is_none(), "one vote at a time");
        assert!(self.vote.as_ref().is_none_or(|before| before.round < vote.round), "rounds only grow");
        self.casting = Some(vote.clone());
        self.outbox.vote = Some(vote);
    }

    /// Returns the vote to cast now: a vote of another node if there is a suitable one, otherwise this node's
    /// own.
    fn next_vote(&self, now: Instant) -> Option<Vote> {
        let expect = self.config.expect?;
        if self.config.cluster.is_some() || !self.may_vote(now) {
            return None;
        }
        let round = self.vote.as_ref().map_or(0, |vote| vote.round);
        if let Some(shown) = self.peers.adoptable(now, expect, round, Candidate::eq) {
            return Some(shown.clone());
        }
        if now < self.vote_again_at {
            return None;
        }
        let Some(members) = self.peers.lowest(now, expect) else {
            // This node can't correct an outdated address with a vote of its own, and the others may wait for it.
            return self.peers.adoptable(now, expect, round, Candidate::is_same_node).cloned();
        };
        let round = round.max(self.peers.round_max()).checked_add(1)?;
        Some(Vote { round, members })
    }

    /// Returns true if rule 3 permits another vote and no other reason prevents one.
    fn may_vote(&self, now: Instant) -> bool {
        self.vote.as_ref().is_none_or(|vote| self.peers.is_evidence_against(vote))
            && self.casting.is_none()
            && self.existing(now).is_none()
            && self.peers.clash(now).is_none()
            && self.id_clash_at.is_none_or(|at| now.since(at) > CANDIDATE_TIMEOUT)
            && self.has_listened(now)
    }

    /// Returns true if the node has listened long enough for objections: from seeds, and from an existing
    /// cluster that has this node as a member. A node with a durable vote did so before its first vote.
    fn has_listened(&self, now: Instant) -> bool {
        let listened = now.since(self.started_at);
        let has_asked = !self.contacts.awaits_seeds() || listened >= CANDIDATE_TIMEOUT;
        self.vote.as_ref().is_some() || (listened >= self.config.vote_delay && has_asked)
    }

    /// Ends the state machine, because the durable vote is unanimous.
    fn form(&mut self) {
        let vote = self.vote.as_ref().expect("the cluster forms only from a durable vote");
        let cluster = vote.cluster_id(&self.config.cluster_name);
        self.formed = Some(cluster);
        self.outbox.form(cluster, vote.members.clone());
    }

    fn tick(&mut self, now: Instant) {
        self.tick_at = now + self.jitter.around(TICK);
        self.greetings_left = GREETINGS_PER_TICK_MAX;
        self.peers.expire(now);
        for addr in self.peers.pinned_addrs() {
            self.contacts.mention(now, &addr, now + CANDIDATE_TIMEOUT);
        }
        self.report_waiting(now);
        self.decide(now);
        self.greet(now);
    }

    /// Sends the greetings that are due, up to the limit for this interval.
    fn greet(&mut self, now: Instant) {
        if self.formed.is_some() {
            return;
        }
        for addr in self.contacts.take_due(now, self.greetings_left) {
            self.greetings_left -= 1;
            self.outbox.greets.insert(addr);
        }
    }

    fn report_waiting(&mut self, now: Instant) {
        if !self.is_overdue(now, self.waiting_since) {
            return;
        }
        if let Some(ExistingCluster { cluster, member, heard_since, .. }) = self.existing(now) {
            if self.is_overdue(now, *heard_since) {
                let Candidate { node, node_addr: addr, .. } = member.clone();
                self.report(now, SearchProblem::ClusterUnavailable { cluster: *cluster, node, addr });
            }
        } else if let Some(cluster) = self.config.cluster {
            // If another cluster was found instead, that was reported already and is more helpful.
            if !self.problems.has_any(|problem| matches!(problem, SearchProblem::ClusterIdDiffers { .. })) {
                self.report(now, SearchProblem::ClusterMissing { cluster });
            }
        } else if let Some(vote) = self.vote.as_ref() {
            let problem = SearchProblem::VotesMissing { round: vote.round, nodes: self.peers.missing(vote) };
            self.report(now, problem);
        } else if let Some(expect) = self.config.expect {
            let heard = self.peers.heard_nodes(now);
            if heard.len() < expect as usize {
                self.report(now, SearchProblem::CandidatesMissing { expect, heard });
            }
        }
    }

    /// Returns true if something has lasted longer than a normal start takes.
    fn is_overdue(&self, now: Instant, since: Instant) -> bool {
        now.since(since) > CANDIDATE_TIMEOUT
    }

    fn report(&mut self, now: Instant, problem: SearchProblem) {
        if self.problems.is_news(now, &problem) {
            self.outbox.report(problem);
        }
    }
}

/// Message with which a node introduces itself to others. Used as request and as response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Greeting {
    /// The sender.
    pub candidate: Candidate,
    /// Name of the sender's cluster. Receivers ignore greetings with another name.
    pub cluster_name: String,
    /// Number of nodes that should form the cluster. `None` if the sender only joins an existing one.
    pub expect: Option<u32>,
    /// Nodes from which the sender has recently received greetings, or the other members of its cluster once
    /// it has one; at most [`CANDIDATES_MAX`]. The receiver greets them too. It counts the sender as a
    /// candidate only if the receiver itself is in this list.
    pub known: Vec<Candidate>,
    /// Last durable vote of the sender.
    pub vote: Option<Vote>,
    /// Cluster that the sender belongs to, if any. The receiver joins it, or concludes that its own vote has
    /// formed the same cluster.
    pub formed: Option<ClusterId>,
    /// Members that the sender's cluster is searching for, if that is the reason for this greeting. A
    /// receiver that is not among them ignores the greeting, because another node may have used its address
    /// before.
    pub claim: Option<MembershipClaim>,
}

/// Work for the caller to carry out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// The cluster has formed, and this node is one of its first members. Returned once by each state
    /// machine, and again with the same values after a restart.
    Formed {
        /// Id of the cluster.
        cluster: ClusterId,
        /// First members, the same list on each of them. The addresses are those from the time of the vote.
        members: Vec<Candidate>,
    },
    /// Send [`ClusterFormation::greeting`] to `addr`. Pass the response to [`ClusterFormation::handle_greeting`], or report
    /// with [`ClusterFormation::handle_unreachable`] why there is none.
    Greet {
        /// Address to greet.
        addr: String,
    },
    /// Ask the node at `addr` to let this node join its cluster. Joining may fail, so this is repeated while
    /// greetings report the cluster.
    Join {
        /// Address of a member of the cluster to join.
        addr: String,
        /// Id of the cluster. Don't join if the member reports another id.
        cluster: ClusterId,
    },
    /// Store this vote durably in place of the previous one, then call [`ClusterFormation::handle_vote_durable`]. If
    /// storing fails, the node must stop.
    PersistVote(Vote),
    /// Report the problem to the operator.
    Report(SearchProblem),
}

/// Why a greeting got no valid response.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Unreachable {
    /// The connection failed without being refused, for example because the host name doesn't resolve.
    ConnectFailed {
        /// Error of the operating system.
        reason: String,
    },
    /// The node at the address declined the connection, for example because its version is too different.
    Declined {
        /// Reason that the node gave.
        reason: String,
    },
    /// The service at the address is not ClusterKit.
    NotClusterKit,
    /// The node at the address belongs to a cluster with another name.
    OtherCluster {
        /// Name of the other node's cluster.
        name: String,
    },
    /// The connection was refused.
    Refused,
    /// No response arrived in time.
    TimedOut,
}

#[cfg(test)]
mod tests;
