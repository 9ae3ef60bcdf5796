//! Helps the members of a cluster to find each other again after their addresses have changed, and a node
//! that lost its disk to find its cluster.
//!
//! A member without contact to a controller greets every address that it knows: the last known address of
//! each member, its seeds, and the addresses in the responses. The controller greets the members that it
//! doesn't hear from. These greetings contain a [`MembershipClaim`], which lists nodes that belong to the sender's
//! cluster. A node that finds its own id in the list
//!
//! - joins that cluster instead of forming another one, if it belongs to no cluster (see [`ClusterFormation`]);
//! - stops serving its own cluster if it has formed one, because the other cluster existed before.
//!
//! An old node that is switched on again, or an unrelated node with the address of a dead member, must not
//! stop a cluster that works. So a cluster yields only if the claim lists all its members, and only while it
//! is young: for a day to a controller that is backed by a majority ([`YIELDS_FOR`]), and for ten minutes to
//! any other member ([`YIELDS_TO_ALL_FOR`]). In all other cases both sides report the conflict and continue.
//!
//! [`ClusterFormation`]: super::ClusterFormation

use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::contacts::GreetingSchedule;
use super::problem::Problems;
use super::{
    BACKOFF_MAX, CANDIDATES_MAX, Candidate, GREETINGS_PER_TICK_MAX, Greeting, SearchProblem, config,
};
use crate::id::{ClusterId, NodeId};
use crate::time::Instant;

/// Interval at which a member searches for missing members. Short enough that a starting node gets several
/// greetings before its first vote.
pub const SEARCH_INTERVAL: Duration = Duration::from_millis(200);
/// Time after its formation during which a cluster yields to the controller of an older cluster.
pub const YIELDS_FOR: Duration = Duration::from_secs(24 * 60 * 60);
/// Time after its formation during which a cluster yields to any member of an older cluster.
pub const YIELDS_TO_ALL_FOR: Duration = Duration::from_secs(600);
/// Time during which all responses must come from another cluster before the seeds are considered wrong. A
/// member of the own cluster that is only slow responds earlier.
const WRONG_SEEDS_AFTER: Duration = Duration::from_secs(5);
/// Pause before an address that has responded is greeted again. The node there can lose its disk and restart
/// right after its response, and must then get a greeting before its first vote.
const PAUSE_AFTER_RESPONSE: Duration = Duration::from_millis(500);

const _: () = assert!(5 * SEARCH_INTERVAL.as_millis() <= config::VOTE_DELAY_DEFAULT.as_millis());
const _: () = assert!(
    PAUSE_AFTER_RESPONSE.as_millis() + SEARCH_INTERVAL.as_millis() < config::VOTE_DELAY_DEFAULT.as_millis()
);

/// Part of a greeting that tells a node without a cluster, or in another one, where it belongs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipClaim {
    /// Members of the sender's cluster from which the sender hears nothing, at most [`CANDIDATES_MAX`].
    pub nodes: Vec<NodeId>,
    /// True if the sender is the controller and is backed by a majority.
    pub has_majority: bool,
}

/// Contact of a member with the controller of its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ControllerContact {
    /// The member is the controller and is backed by a majority.
    IsController,
    /// The member is in contact with the controller.
    Connected,
    /// The member has no contact with a controller.
    Lost,
}

/// Configuration of the search for other members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SearchConfig {
    /// This node, with its address for other nodes.
    pub me: Candidate,
    /// Id of this node's cluster.
    pub cluster: ClusterId,
    /// Name of this node's cluster.
    pub cluster_name: String,
    /// Addresses to greet while there is no contact with a controller, or while members are missing.
    pub seeds: Vec<String>,
    /// Time since this node formed the cluster. `None` if the node joined an existing cluster, or if the time
    /// is unknown.
    pub formed_ago: Option<Duration>,
}

/// Another member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OtherMember {
    /// Name of the member.
    pub node: NodeId,
    /// All known addresses of the member.
    pub addrs: Vec<String>,
    /// True if a connection from the member is open.
    pub is_connected: bool,
    /// True if the topology records the member as down.
    pub is_down: bool,
    /// True if the member is the last controller that this node knows of.
    pub was_controller: bool,
}

/// Result of handling a greeting or a response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SearchResult {
    /// There is nothing to do.
    Nothing,
    /// The sender belongs to this cluster and can be reached at the address in its greeting.
    Member,
    /// Report the problem to the operator.
    Report(SearchProblem),
    /// An older cluster has this node as a member. Stop serving the current cluster.
    Superseded {
        /// Id of the other cluster.
        cluster: ClusterId,
    },
    /// All nodes that respond at the seeds belong to another cluster.
    OtherCluster {
        /// Id of the other cluster.
        cluster: ClusterId,
    },
}

/// State machine with which a member finds the other members. The caller creates it when the node belongs to
/// a cluster, calls [`Self::handle_members`] every [`SEARCH_INTERVAL`], and then greets the addresses returned by
/// [`Self::poll_greetings`].
#[derive(Debug)]
pub struct MemberSearch {
    config: SearchConfig,
    started_at: Instant,
    contacts: GreetingSchedule,
    contact: ControllerContact,
    /// Names of all other members, and of those that this node doesn't hear from.
    others: Vec<NodeId>,
    missing: Vec<NodeId>,
    /// Time since when only members of another cluster have responded.
    strangers_since: Option<Instant>,
    problems: Problems,
}

impl MemberSearch {
    /// Creates the state machine when the node starts as a member.
    #[must_use]
    pub fn new(config: SearchConfig, now: Instant) -> Self {
        Self {
            started_at: now,
            contacts: GreetingSchedule::new(config.me.node_addr.clone()),
            config,
            contact: ControllerContact::Lost,
            others: Vec::new(),
            missing: Vec::new(),
            strangers_since: None,
            problems: Problems::default(),
        }
    }

    /// Updates the contact with the controller and the list of all other members.
    pub fn handle_members(&mut self, now: Instant, contact: ControllerContact, others: &[OtherMember]) {
        self.contact = contact;
        self.others = others.iter().map(|member| member.node.clone()).collect();
        // The connections of a machine that has lost power stay open for some seconds.
        let is_missing = |member: &&OtherMember| {
            !member.is_connected
                || member.is_down
                || member.was_controller && contact == ControllerContact::Lost
        };
        let mut missing: Vec<_> = others.iter().filter(is_missing).collect();
        // In a large cluster, most members never connect to this node, and must not displace those that have failed.
        missing.sort_by_key(|member| (!member.was_controller, !member.is_down));
        self.missing = missing.iter().map(|member| member.node.clone()).take(CANDIDATES_MAX).collect();
        let is_searching = match contact {
            ControllerContact::IsController => !self.missing.is_empty(),
            ControllerContact::Connected => false,
            ControllerContact::Lost => true,
        };
        // The seeds are included because they may lead to a node that lost its disk and has a new address.
        let addrs = self.config.seeds.iter().chain(missing.iter().flat_map(|member| &member.addrs));
        self.contacts.replace_seeds(now, addrs.filter(|_| is_searching).cloned());
    }

    /// Returns the addresses to greet now, at most [`GREETINGS_PER_TICK_MAX`].
    pub fn poll_greetings(&mut self, now: Instant) -> Vec<String> {
        self.contacts.take_due(now, GREETINGS_PER_TICK_MAX)
    }

    /// Returns the claim to send in these greetings.
    #[must_use]
    pub fn claim(&self) -> MembershipClaim {
        let has_majority = self.contact == ControllerContact::IsController;
        MembershipClaim { nodes: self.missing.clone(), has_majority }
    }

    /// Handles the response to a greeting that was sent to `addr`.
    pub fn handle_response(&mut self, now: Instant, addr: &str, response: &Greeting) -> SearchResult {
        self.contacts.greet_at(now + PAUSE_AFTER_RESPONSE, addr);
        if response.candidate.is_same_node(&self.config.me) {
            return SearchResult::Nothing;
        }
        match response.formed {
            Some(cluster) if cluster == self.config.cluster => self.handle_member(now, response),
            Some(cluster) => self.handle_stranger(now, addr, cluster, response),
            None => SearchResult::Nothing,
        }
    }

    /// Handles a greeting to `addr` that got no valid response. The address is greeted again in the next
    /// interval, so that a node that starts there gets a greeting before it votes.
    pub fn handle_unreachable(&mut self, now: Instant, addr: &str) {
        self.contacts.greet_at(now + SEARCH_INTERVAL / 2, addr);
    }

    /// Handles a greeting from another node.
    pub fn handle_greeting(&mut self, now: Instant, greeting: &Greeting) -> SearchResult {
        match (greeting.formed, &greeting.claim) {
            (Some(cluster), _) if cluster == self.config.cluster => self.handle_member(now, greeting),
            (Some(cluster), Some(claim))
                if greeting.cluster_name == self.config.cluster_name
                    && claim.nodes.contains(&self.config.me.node) =>
            {
                if self.yields_to(now, claim) {
                    return SearchResult::Superseded { cluster };
                }
                let Candidate { node, node_addr: addr, .. } = greeting.candidate.clone();
                self.report(now, SearchProblem::OtherClusterClaims { cluster, node, addr })
            }
            _ => SearchResult::Nothing,
        }
    }

    fn handle_member(&mut self, now: Instant, member: &Greeting) -> SearchResult {
        self.strangers_since = None;
        if self.contact == ControllerContact::Lost {
            let until = now + BACKOFF_MAX;
            for known in member.known.iter().take(CANDIDATES_MAX).chain([&member.candidate]) {
                self.contacts.mention(now, &known.node_addr, until);
            }
        }
        SearchResult::Member
    }

    fn handle_stranger(
        &mut self,
        now: Instant,
        greeted: &str,
        cluster: ClusterId,
        stranger: &Greeting,
    ) -> SearchResult {
        let Candidate { node, node_addr: addr, .. } = stranger.candidate.clone();
        if stranger.cluster_name == self.config.cluster_name && self.missing.contains(&node) {
            return self.report(now, SearchProblem::MemberElsewhere { cluster, node, addr });
        }
        // The last address of a member may have been given to any other machine.
        if !self.config.seeds.iter().any(|seed| seed == greeted) {
            return SearchResult::Nothing;
        }
        let since = *self.strangers_since.get_or_insert(now);
        let is_certain = self.contact == ControllerContact::Lost && now.since(since) >= WRONG_SEEDS_AFTER;
        if is_certain { SearchResult::OtherCluster { cluster } } else { SearchResult::Nothing }
    }

    fn yields_to(&self, now: Instant, claim: &MembershipClaim) -> bool {
        let Some(formed_ago) = self.config.formed_ago else { return false };
        let age = formed_ago.saturating_add(now.since(self.started_at));
        let yields_for = if claim.has_majority { YIELDS_FOR } else { YIELDS_TO_ALL_FOR };
        age < yields_for && self.others.iter().all(|node| claim.nodes.contains(node))
    }

    fn report(&mut self, now: Instant, problem: SearchProblem) -> SearchResult {
        if self.problems.is_news(now, &problem) {
            SearchResult::Report(problem)
        } else {
            SearchResult::Nothing
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;
    use alloc::vec;

    use super::*;
    use crate::id::StoreId;

    const OURS: ClusterId = ClusterId(1);
    const THEIRS: ClusterId = ClusterId(2);

    fn at(millis: u64) -> Instant {
        Instant::at(Duration::from_millis(millis))
    }

    fn node(name: &str) -> NodeId {
        NodeId::new(name).expect("a valid name")
    }

    fn candidate(name: &str) -> Candidate {
        let store = StoreId(u64::from(name.as_bytes()[0]));
        Candidate { node: node(name), store, node_addr: [name, ":1"].concat() }
    }

    fn search(formed_ago: Option<Duration>) -> MemberSearch {
        let config = SearchConfig {
            me: candidate("a"),
            cluster: OURS,
            cluster_name: "blue".to_string(),
            seeds: vec!["seed:1".to_string(), "a:1".to_string()],
            formed_ago,
        };
        MemberSearch::new(config, at(0))
    }

    fn greeting(name: &str, formed: Option<ClusterId>, claim: Option<MembershipClaim>) -> Greeting {
        Greeting {
            candidate: candidate(name),
            cluster_name: "blue".to_string(),
            expect: None,
            known: Vec::new(),
            vote: None,
            formed,
            claim,
        }
    }

    fn claim(nodes: &[&str], has_majority: bool) -> Option<MembershipClaim> {
        Some(MembershipClaim { nodes: nodes.iter().map(|name| node(name)).collect(), has_majority })
    }

    /// Returns other members from which this node hears nothing.
    fn missing(names: &[&str]) -> Vec<OtherMember> {
        names.iter().map(|name| unconnected(name)).collect()
    }

    fn unconnected(name: &str) -> OtherMember {
        let addrs = vec![candidate(name).node_addr];
        OtherMember { node: node(name), addrs, is_connected: false, is_down: false, was_controller: false }
    }

    #[test]
    fn a_silent_member_is_missing_despite_an_open_connection() {
        let check = |contact, member: OtherMember, expect: &[NodeId]| {
            let mut search = search(None);
            search.handle_members(at(0), contact, &[OtherMember { is_connected: true, ..member }]);
            assert_eq!(search.claim().nodes, expect, "{contact:?}");
            assert_eq!(search.poll_greetings(at(0)).contains(&"b:1".to_string()), !expect.is_empty());
        };
        let old_controller = || OtherMember { was_controller: true, ..unconnected("b") };
        check(
            ControllerContact::IsController,
            OtherMember { is_down: true, ..unconnected("b") },
            &[node("b")],
        );
        check(ControllerContact::Lost, old_controller(), &[node("b")]);
        check(ControllerContact::IsController, old_controller(), &[]);
        check(ControllerContact::Lost, unconnected("b"), &[]);
    }

    #[test]
    fn failed_members_of_a_large_cluster_are_claimed_and_greeted() {
        let mut members: Vec<_> = (0..500).map(|number| unconnected(&alloc::format!("n{number}"))).collect();
        members.push(OtherMember { is_down: true, ..unconnected("y") });
        members.push(OtherMember { was_controller: true, ..unconnected("z") });
        let mut search = search(None);
        search.handle_members(at(0), ControllerContact::Lost, &members);
        assert_eq!(search.claim().nodes[..2], [node("z"), node("y")]);
        let greeted: Vec<_> = (0..10).flat_map(|_| search.poll_greetings(at(0))).collect();
        assert!(greeted.ends_with(&["y:1".to_string(), "z:1".to_string()]), "{greeted:?}");
    }

    #[test]
    fn greeted_addresses_depend_on_the_contact_with_the_controller() {
        let check = |contact, names: &[&str], expect: &[&str]| {
            let mut search = search(None);
            search.handle_members(at(0), contact, &missing(names));
            assert_eq!(search.poll_greetings(at(0)), expect, "{contact:?} {names:?}");
        };
        check(ControllerContact::Lost, &[], &["seed:1"]);
        check(ControllerContact::Lost, &["b", "c"], &["b:1", "c:1", "seed:1"]);
        check(ControllerContact::Connected, &["b"], &[]);
        check(ControllerContact::IsController, &["b"], &["b:1", "seed:1"]);
        check(ControllerContact::IsController, &[], &[]);
    }

    #[test]
    fn repeated_addresses_do_not_displace_other_members() {
        let member = |number| OtherMember {
            addrs: vec![alloc::format!("n{number}:1"); 3],
            ..unconnected(&alloc::format!("n{number}"))
        };
        let mut search = search(None);
        search.handle_members(at(0), ControllerContact::Lost, &(0..100).map(member).collect::<Vec<_>>());
        let greeted: usize = (0..10).map(|_| search.poll_greetings(at(0)).len()).sum();
        assert_eq!(greeted, 101, "all members and one seed");
    }

    #[test]
    fn a_missing_member_is_greeted_in_every_interval() {
        let mut search = search(None);
        for tick in 0..50 {
            let now = at(200 * tick);
            search.handle_members(now, ControllerContact::IsController, &missing(&["b"]));
            assert!(search.poll_greetings(now).contains(&"b:1".to_string()), "tick {tick}");
            search.handle_unreachable(now, "b:1");
        }
    }

    #[test]
    fn a_node_that_restarts_right_after_its_response_is_greeted_before_it_votes() {
        let mut search = search(None);
        search.handle_members(at(0), ControllerContact::IsController, &missing(&["b"]));
        search.poll_greetings(at(0));
        search.handle_response(at(1), "b:1", &greeting("b", Some(THEIRS), None));
        let last_tick_before_vote = at(0) + (config::VOTE_DELAY_DEFAULT - SEARCH_INTERVAL);
        assert_eq!(search.poll_greetings(last_tick_before_vote), ["b:1"]);
    }

    #[test]
    fn a_member_without_a_controller_greets_nodes_that_others_know() {
        let mut search = search(None);
        search.handle_members(at(0), ControllerContact::Lost, &missing(&["b"]));
        search.poll_greetings(at(0));
        let response = Greeting { known: vec![candidate("c")], ..greeting("b", Some(OURS), None) };
        assert_eq!(search.handle_response(at(1), "b:1", &response), SearchResult::Member);
        search.handle_members(at(200), ControllerContact::Lost, &missing(&["b"]));
        assert_eq!(search.poll_greetings(at(200)), ["c:1"]);
    }

    #[test]
    fn a_cluster_yields_only_while_it_is_young_and_all_its_members_are_claimed() {
        let check = |formed_ago, others: &[&str], sent: Option<MembershipClaim>, yields: bool| {
            let mut search = search(formed_ago);
            search.handle_members(at(0), ControllerContact::IsController, &missing(others));
            let heard = search.handle_greeting(at(1_000), &greeting("x", Some(THEIRS), sent.clone()));
            let is_superseded = heard == SearchResult::Superseded { cluster: THEIRS };
            assert_eq!(is_superseded, yields, "{formed_ago:?} {others:?} {sent:?}");
        };
        let second = Duration::from_secs(1);
        check(Some(Duration::ZERO), &[], claim(&["a"], false), true);
        check(Some(YIELDS_TO_ALL_FOR - second), &[], claim(&["a"], false), false);
        check(Some(YIELDS_TO_ALL_FOR), &[], claim(&["a"], true), true);
        check(Some(YIELDS_FOR - second), &[], claim(&["a"], true), false);
        check(Some(Duration::ZERO), &["b"], claim(&["a"], true), false);
        check(Some(Duration::ZERO), &["b"], claim(&["a", "b", "c"], true), true);
        check(Some(Duration::ZERO), &[], claim(&["b"], true), false);
        check(Some(Duration::ZERO), &[], None, false);
        check(None, &[], claim(&["a"], true), false);
    }

    #[test]
    fn a_claim_that_is_not_followed_is_reported_once() {
        let mut search = search(Some(YIELDS_FOR));
        let claiming = greeting("b", Some(THEIRS), claim(&["a"], false));
        let problem =
            SearchProblem::OtherClusterClaims { cluster: THEIRS, node: node("b"), addr: "b:1".to_string() };
        assert_eq!(search.handle_greeting(at(0), &claiming), SearchResult::Report(problem));
        assert_eq!(search.handle_greeting(at(200), &claiming), SearchResult::Nothing);
        let green = Greeting { cluster_name: "green".to_string(), ..claiming };
        assert_eq!(search.handle_greeting(at(70_000), &green), SearchResult::Nothing);
    }

    #[test]
    fn a_member_that_runs_in_another_cluster_is_reported() {
        let mut search = search(None);
        search.handle_members(at(0), ControllerContact::IsController, &missing(&["b"]));
        let problem =
            SearchProblem::MemberElsewhere { cluster: THEIRS, node: node("b"), addr: "b:1".to_string() };
        assert!(problem.to_string().contains("clusterkit recover"), "a recovered member must keep its data");
        let response = greeting("b", Some(THEIRS), None);
        assert_eq!(search.handle_response(at(0), "b:1", &response), SearchResult::Report(problem));
    }

    #[test]
    fn a_stranger_at_the_old_address_of_a_member_is_not_a_wrong_seed() {
        let mut search = search(None);
        search.handle_members(at(0), ControllerContact::Lost, &missing(&["b"]));
        for now in [at(0), at(60_000)] {
            let result = search.handle_response(now, "b:1", &greeting("x", Some(THEIRS), None));
            assert_eq!(result, SearchResult::Nothing);
        }
    }

    #[test]
    fn seeds_count_as_wrong_after_only_another_cluster_has_responded_for_a_while() {
        let mut search = search(None);
        search.handle_members(at(0), ControllerContact::Lost, &missing(&["b"]));
        let stranger = greeting("x", Some(THEIRS), None);
        assert_eq!(search.handle_response(at(0), "seed:1", &stranger), SearchResult::Nothing);
        assert_eq!(search.handle_response(at(4_999), "seed:1", &stranger), SearchResult::Nothing);
        // One of the seeds is this node itself; its response is ignored.
        assert_eq!(
            search.handle_response(at(4_999), "seed:1", &greeting("a", Some(OURS), None)),
            SearchResult::Nothing
        );
        assert_eq!(
            search.handle_response(at(4_999), "b:1", &greeting("b", Some(OURS), None)),
            SearchResult::Member
        );
        assert_eq!(search.handle_response(at(5_000), "seed:1", &stranger), SearchResult::Nothing);
        let other = SearchResult::OtherCluster { cluster: THEIRS };
        assert_eq!(search.handle_response(at(10_000), "seed:1", &stranger), other);
    }
}
