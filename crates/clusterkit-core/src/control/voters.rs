//! Chooses the nodes that vote in the control plane.
//!
//! Up to five nodes vote, spread over zones. All other nodes are learners. The group changes one member at a
//! time: promoting several learners in one change has proven fragile in practice, and small steps cost only
//! additional rounds, never safety.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::id::{NodeId, StoreId};
use crate::limits::VOTERS_MAX;
use crate::topology::{Liveness, MembershipStage, Node, RaftRole, Topology};

/// Current members of the Raft group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VoterSet {
    /// Members that vote.
    pub voters: BTreeSet<StoreId>,
    /// Members that replicate the log and don't vote.
    pub learners: BTreeSet<StoreId>,
    /// Learners that have the whole log except for the last entries.
    pub caught_up: BTreeSet<StoreId>,
    /// Members that haven't answered the leader's last heartbeats. The topology shows a failure only later.
    pub silent: BTreeSet<StoreId>,
    /// Index of the last entry of each member that has stored an entry of the current term.
    pub stored_in_term: BTreeMap<StoreId, u64>,
}

impl VoterSet {
    /// Returns the voter that should lead after `leader`: of those for which `stays` is true, a voter that responds and
    /// has the longest log.
    ///
    /// A failed transfer begins a new term, in which failure detection starts again. So a voter must have stored an entry of
    /// this term; otherwise a silent one could be chosen forever.
    pub fn successor(&self, leader: StoreId, stays: impl Fn(StoreId) -> bool) -> Option<StoreId> {
        let others = self.voters.iter().copied().filter(|store| *store != leader && stays(*store));
        others
            .filter(|store| self.stored_in_term.contains_key(store))
            .max_by_key(|store| (!self.silent.contains(store), self.stored_in_term[store]))
    }

    pub(super) fn is_majority(&self, count: usize) -> bool {
        2 * count > self.voters.len()
    }

    /// Returns true if `is_counted` holds for a majority of the voters.
    pub fn has_majority(&self, is_counted: impl Fn(StoreId) -> bool) -> bool {
        self.is_majority(self.voters.iter().filter(|store| is_counted(**store)).count())
    }

    /// Returns true if the voters that respond can commit an entry that `leader` hasn't stored.
    #[must_use]
    pub fn can_commit_without(&self, leader: StoreId) -> bool {
        self.has_majority(|store| store != leader && !self.silent.contains(&store))
    }

    /// Returns true if `store` is a voter, and the other voters have no live majority.
    #[must_use]
    pub fn needs(&self, store: StoreId, topology: &Topology) -> bool {
        self.voters.contains(&store) && !Voters::new(topology, self, &BTreeSet::new()).can_spare(&store)
    }

    /// Returns true if the other live voters can't elect a controller while `store` counts as a voter.
    #[must_use]
    pub fn elects_only_with(&self, store: StoreId, topology: &Topology) -> bool {
        let is_live = |other| topology.node_of_store(other).is_some_and(Node::is_live);
        self.voters.contains(&store) && !self.has_majority(|other| other != store && is_live(other))
    }
}

/// A change of the Raft group by one member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VoterStep {
    /// Add a registered node as a learner.
    AddLearner(StoreId),
    /// Make a learner that has caught up a voter.
    Promote(StoreId),
    /// Make a voter a learner.
    Demote(StoreId),
    /// Remove a member whose store is no longer registered.
    Remove(StoreId),
}

/// What the controller should do next about the Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VoterAction {
    /// Change the members.
    Change(VoterStep),
    /// Transfer the leadership to this voter, because the controller's node is leaving or is to lose its vote.
    HandOver(StoreId),
    /// Transfer the leadership to this voter, because a majority of the voters seems unable to connect to the controller.
    HandOverUnreachable(StoreId),
}

/// Returns the next change that brings the Raft group closer to its target. `None` if the target is reached,
/// or if no change is possible now. `gone` contains the nodes that have been dead for so long that other
/// nodes should vote in their place.
#[must_use]
pub fn next_voter_step(topology: &Topology, set: &VoterSet, gone: &BTreeSet<NodeId>) -> Option<VoterStep> {
    let view = Voters::new(topology, set, gone);
    let steps =
        [Voters::add_learner, Voters::remove_voter, Voters::promote, Voters::demote, Voters::remove_learner];
    steps.into_iter().find_map(|step| step(&view))
}

/// Returns how many of `eligible` nodes should vote. An odd number, because one more voter wouldn't tolerate
/// more failures; but both of two nodes, so that the control state exists twice.
#[must_use]
pub fn voters_wanted(eligible: usize) -> usize {
    match eligible {
        0..=2 => eligible,
        _ => VOTERS_MAX.min(eligible - (eligible + 1) % 2),
    }
}

struct Voters<'a> {
    by_store: BTreeMap<StoreId, &'a Node>,
    /// Nodes that have left the cluster and still run. They stay in the group so that they learn that they
    /// have left, and everything before it.
    leaving: BTreeSet<StoreId>,
    set: &'a VoterSet,
    gone: &'a BTreeSet<NodeId>,
    wanted: usize,
}

impl<'a> Voters<'a> {
    fn new(topology: &'a Topology, set: &'a VoterSet, gone: &'a BTreeSet<NodeId>) -> Self {
        let (left, staying): (Vec<_>, Vec<_>) =
            topology.nodes.values().partition(|node| node.stage == MembershipStage::Left);
        // The record of a node that has left isn't updated, so a voter may be running although it is recorded as dead.
        let may_be_running = |node: &&Arc<Node>| {
            matches!(node.liveness, Liveness::Alive | Liveness::Suspect) || set.voters.contains(&node.store)
        };
        let leaving = left.into_iter().filter(may_be_running).map(|node| node.store).collect();
        let by_store: BTreeMap<_, _> = staying.into_iter().map(|node| (node.store, node.as_ref())).collect();
        // A node that is being drained counts until it has left, unless it is gone already. Otherwise, if
        // many nodes leave at once or can't finish leaving, the few remaining ones alone would hold the
        // control state. A node that is gone and doesn't vote can't become a voter before it is back.
        let votes = |node: &Node| node.stage == MembershipStage::Member && set.voters.contains(&node.store);
        let eligible = by_store
            .values()
            .filter(|node| node.role == RaftRole::Voter && (votes(node) || !gone.contains(&node.id)))
            .count();
        Self { by_store, leaving, set, gone, wanted: voters_wanted(eligible).max(1) }
    }

    fn add_learner(&self) -> Option<VoterStep> {
        let outsider = self
            .by_store
            .keys()
            .find(|store| !self.set.voters.contains(store) && !self.set.learners.contains(store))?;
        Some(VoterStep::AddLearner(*outsider))
    }

    /// Adds missing voters, and adds a replacement before a voter is demoted that is unsuitable or in a crowded zone.
    fn promote(&self) -> Option<VoterStep> {
        if self.set.voters.len() > self.wanted {
            return None;
        }
        let is_fit = |store: &StoreId| {
            self.is_good(store) && self.keeps_running(store) && !self.set.silent.contains(store)
        };
        let fit = self.set.learners.intersection(&self.set.caught_up).filter(|store| is_fit(store));
        let best = fit.min_by_key(|store| (self.crowd(store), **store))?;
        let voters = || self.set.voters.iter();
        let is_missing = voters().filter(|store| self.is_good(store)).count() < self.wanted;
        let spreads = voters().all(is_fit) && voters().any(|store| self.crowd(store) > self.crowd(best) + 1);
        (is_missing || spreads).then_some(VoterStep::Promote(*best))
    }

    /// Demotes the least suitable voter if there are too many. If the remaining voters would have no live
    /// majority without it, it stays until other voters are back, and a voter that is gone is demoted in its
    /// place.
    fn demote(&self) -> Option<VoterStep> {
        if self.set.voters.len() <= self.wanted {
            return None;
        }
        let worst = |store: &&StoreId| {
            let (is_registered, is_live) = (self.is_registered(store), self.is_live(store));
            // Of voters that have left, the silent ones go first, because the majority may need the others.
            let has_ended = !is_registered && self.set.silent.contains(store);
            (!is_registered, has_ended, !self.is_good(store), !is_live, self.crowd(store), **store)
        };
        let spared = self.set.voters.iter().max_by_key(worst).filter(|worst| self.can_spare(worst));
        let is_gone = |store: &&StoreId| {
            self.by_store.get(store).is_some_and(|node| !node.is_live() && self.gone.contains(&node.id))
        };
        let spared = spared.or_else(|| {
            self.set.voters.iter().filter(is_gone).filter(|store| self.can_spare(store)).max_by_key(worst)
        });
        spared.copied().map(VoterStep::Demote)
    }

    fn keeps_running(&self, store: &StoreId) -> bool {
        self.by_store.get(store).is_some_and(|node| node.is_live() && !node.is_stopping())
    }

    /// Returns true if the other voters have a live majority. The liveness of `voter` doesn't matter, because a
    /// node votes before it is recorded as alive.
    fn can_spare(&self, voter: &StoreId) -> bool {
        // A node that has left still votes while it runs.
        let votes = |store: &StoreId| self.keeps_running(store) || self.leaving.contains(store);
        let others =
            self.set.voters.iter().filter(|other| *other != voter && !self.set.silent.contains(other));
        2 * others.filter(|other| votes(other)).count() > self.set.voters.len() - 1
    }

    /// Removes a voter whose store is no longer registered, for example after its disk was replaced. It is
    /// removed before its replacement votes: the other voters need the same number of votes without it, and
    /// otherwise one machine would have two votes.
    fn remove_voter(&self) -> Option<VoterStep> {
        let others = self.set.voters.iter().any(|store| self.is_registered(store));
        let voter = self.set.voters.iter().find(|store| self.is_stray(store)).filter(|_| others);
        voter.copied().map(VoterStep::Remove)
    }

    fn remove_learner(&self) -> Option<VoterStep> {
        self.set.learners.iter().find(|store| self.is_stray(store)).copied().map(VoterStep::Remove)
    }

    fn is_stray(&self, store: &StoreId) -> bool {
        !self.is_registered(store) && !self.leaving.contains(store)
    }

    /// Returns the number of voters in the zone of `store`.
    fn crowd(&self, store: &StoreId) -> usize {
        let zone = |store: &StoreId| self.by_store.get(store)?.zone.as_deref();
        self.set.voters.iter().filter(|voter| zone(store).is_some() && zone(voter) == zone(store)).count()
    }

    fn is_registered(&self, store: &StoreId) -> bool {
        self.by_store.contains_key(store)
    }

    fn is_live(&self, store: &StoreId) -> bool {
        self.by_store.get(store).is_some_and(|node| node.is_live())
    }

    /// Returns true if a voter may remain a voter.
    fn is_good(&self, store: &StoreId) -> bool {
        self.by_store.get(store).is_some_and(|node| {
            node.role == RaftRole::Voter
                && node.stage == MembershipStage::Member
                && !self.gone.contains(&node.id)
        })
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;
    use alloc::string::ToString;

    use super::*;
    use crate::id::{BootId, Incarnation};
    use crate::topology::Liveness;

    fn node(number: u64) -> Node {
        Node {
            id: NodeId::new(&format!("n{number}")).unwrap(),
            store: StoreId(number),
            boot: BootId(number),
            incarnation: Incarnation(1),
            node_addr: format!("h{number}:7000"),
            public_addr: format!("h{number}:8080"),
            zone: Some(format!("z{}", number % 2)),
            weight: 1,
            role: RaftRole::Voter,
            holds_data: true,
            reports_position: false,
            liveness: Liveness::Alive,
            stage: MembershipStage::Member,
            software: "0.1.0".to_string(),
            metadata: BTreeMap::new(),
        }
    }

    fn topology(nodes: impl IntoIterator<Item = Node>) -> Topology {
        let nodes = nodes.into_iter().map(|node| (node.id.clone(), Arc::new(node))).collect();
        Topology { nodes, ..Topology::default() }
    }

    fn set(voters: &[u64], learners: &[u64]) -> VoterSet {
        let stores = |numbers: &[u64]| numbers.iter().copied().map(StoreId).collect::<BTreeSet<_>>();
        VoterSet {
            voters: stores(voters),
            learners: stores(learners),
            caught_up: stores(learners),
            ..VoterSet::default()
        }
    }

    #[test]
    fn the_successor_responds_and_has_the_longest_log_of_this_term() {
        let stored_in_term =
            [(1, 9), (2, 8), (3, 7), (4, 9), (6, 9)].map(|(store, index)| (StoreId(store), index)).into();
        let set = VoterSet { stored_in_term, silent: [StoreId(4)].into(), ..set(&[1, 2, 3, 4, 5], &[6]) };
        let among = |first| set.successor(StoreId(1), |store| store.0 >= first).map(|store| store.0);
        assert_eq!([1, 3, 4, 5].map(among), [Some(2), Some(3), Some(4), None]);
    }

    /// Applies steps until there are none left, and returns the voters and the learners.
    fn settle(topology: &Topology, mut set: VoterSet, gone: &BTreeSet<NodeId>) -> (Vec<u64>, Vec<u64>) {
        for _ in 0..50 {
            let Some(step) = next_voter_step(topology, &set, gone) else {
                let numbers = |stores: &BTreeSet<StoreId>| stores.iter().map(|store| store.0).collect();
                return (numbers(&set.voters), numbers(&set.learners));
            };
            match step {
                VoterStep::AddLearner(store) => {
                    set.learners.insert(store);
                    set.caught_up.insert(store);
                }
                VoterStep::Promote(store) => {
                    set.learners.remove(&store);
                    set.voters.insert(store);
                }
                VoterStep::Demote(store) => {
                    set.voters.remove(&store);
                    set.learners.insert(store);
                }
                VoterStep::Remove(store) => {
                    set.voters.remove(&store);
                    set.learners.remove(&store);
                }
            }
            assert!(!set.voters.is_empty());
        }
        panic!("the voters never stop changing");
    }

    #[test]
    fn an_odd_number_of_nodes_votes_except_in_a_cluster_of_two() {
        let wanted: Vec<_> = (0..=8).map(voters_wanted).collect();
        assert_eq!(wanted, [0, 1, 2, 3, 3, 5, 5, 5, 5]);
    }

    #[test]
    fn voters_grow_with_the_cluster_up_to_five() {
        let none = BTreeSet::new();
        assert_eq!(
            settle(&topology((1..=3).map(node)), set(&[1], &[]), &none),
            ([1, 2, 3].into(), [].into())
        );
        let (voters, learners) = settle(&topology((1..=7).map(node)), set(&[1, 2, 3], &[]), &none);
        assert_eq!((voters.len(), learners.len()), (5, 2));
    }

    #[test]
    fn a_gone_voter_is_replaced_before_it_is_demoted() {
        let mut dead = node(3);
        dead.liveness = Liveness::Dead;
        let topology = topology([node(1), node(2), dead.clone(), node(4)]);
        let current = set(&[1, 2, 3], &[4]);
        assert_eq!(
            next_voter_step(&topology, &current, &BTreeSet::new()),
            None,
            "the dead voter may come back"
        );
        let gone = BTreeSet::from([dead.id]);
        assert_eq!(next_voter_step(&topology, &current, &gone), Some(VoterStep::Promote(StoreId(4))));
        assert_eq!(settle(&topology, current, &gone), ([1, 2, 4].into(), [3].into()));
    }

    #[test]
    fn a_draining_voter_votes_until_it_has_left_or_is_replaced() {
        let (all, none) = (set(&[1, 2, 3], &[]), BTreeSet::new());
        let mut leaving = node(3);
        leaving.stage = MembershipStage::Leaving;
        let on_its_way = topology([node(1), node(2), leaving.clone()]);
        assert_eq!(next_voter_step(&on_its_way, &all, &none), None);
        let replaced = topology([node(1), node(2), leaving.clone(), node(4)]);
        assert_eq!(settle(&replaced, all.clone(), &none), ([1, 2, 4].into(), [3].into()));
        leaving.stage = MembershipStage::Left;
        let gone = topology([node(1), node(2), leaving]);
        assert_eq!(next_voter_step(&gone, &all, &none), Some(VoterStep::Demote(StoreId(3))));
    }

    #[test]
    fn a_stopping_node_gets_no_vote() {
        let topology = topology([node(1), Node { liveness: Liveness::Stopping, ..node(2) }]);
        assert_eq!(next_voter_step(&topology, &set(&[1], &[2]), &BTreeSet::new()), None);
    }

    #[test]
    fn a_voter_that_has_left_stays_while_the_others_have_no_majority() {
        let (mut dead, mut left) = (node(2), node(3));
        dead.liveness = Liveness::Dead;
        left.stage = MembershipStage::Left;
        let topology = topology([node(1), dead, left]);
        assert_eq!(next_voter_step(&topology, &set(&[1, 2, 3], &[]), &BTreeSet::new()), None);
    }

    #[test]
    fn a_voter_that_has_left_stops_voting_once_the_dead_voter_is_gone() {
        let (mut dead, mut left) = (node(2), node(3));
        dead.liveness = Liveness::Dead;
        left.stage = MembershipStage::Left;
        let gone = BTreeSet::from([dead.id.clone()]);
        let (voters, _) = settle(&topology([node(1), dead, left]), set(&[1, 2, 3], &[]), &gone);
        assert_eq!(voters, [1]);
    }

    #[test]
    fn a_silent_voter_that_has_left_is_demoted_before_a_running_one() {
        let left = |number| Node { stage: MembershipStage::Left, ..node(number) };
        for silent in [2, 3] {
            let set = VoterSet { silent: [StoreId(silent)].into(), ..set(&[1, 2, 3], &[]) };
            assert_eq!(settle(&topology([node(1), left(2), left(3)]), set, &BTreeSet::new()).0, [1]);
        }
    }

    #[test]
    fn a_gone_voter_keeps_its_vote_if_the_others_have_no_majority_either() {
        let (dead, left) =
            (Node { liveness: Liveness::Dead, ..node(2) }, Node { stage: MembershipStage::Left, ..node(3) });
        let (gone, set) = (
            BTreeSet::from([dead.id.clone()]),
            VoterSet { silent: [StoreId(3)].into(), ..set(&[1, 2, 3], &[]) },
        );
        assert_eq!(next_voter_step(&topology([node(1), dead, left]), &set, &gone), None);
    }

    #[test]
    fn a_stopping_voter_does_not_count_for_the_remaining_majority() {
        let (set, stopping) = (set(&[1, 2, 3], &[]), Node { liveness: Liveness::Stopping, ..node(2) });
        assert!(!set.needs(StoreId(3), &topology([node(1), node(2), node(3)])));
        assert!(set.needs(StoreId(3), &topology([node(1), stopping, node(3)])));
    }

    #[test]
    fn draining_nodes_that_are_gone_do_not_count_as_voters() {
        let mut nodes: Vec<_> = (1..=5).map(node).collect();
        for node in &mut nodes[3..] {
            (node.stage, node.liveness) = (MembershipStage::Leaving, Liveness::Dead);
        }
        let gone = nodes[3..].iter().map(|node| node.id.clone()).collect();
        let (voters, _) = settle(&topology(nodes), set(&[1, 2, 3, 4, 5], &[]), &gone);
        assert_eq!(voters, [1, 2, 3]);
    }

    #[test]
    fn nodes_that_drain_together_do_not_shrink_the_group() {
        let mut nodes: Vec<_> = (1..=7).map(node).collect();
        nodes[1..].iter_mut().for_each(|node| node.stage = MembershipStage::Leaving);
        let (voters, _) = settle(&topology(nodes), set(&[1, 2, 3, 4, 5], &[6, 7]), &BTreeSet::new());
        assert_eq!(voters, [1, 2, 3, 4, 5]);
    }

    #[test]
    fn a_gone_voter_stays_if_no_other_node_can_replace_it() {
        let mut dead = node(3);
        dead.liveness = Liveness::Dead;
        let topology = topology([node(1), node(2), dead.clone()]);
        assert_eq!(next_voter_step(&topology, &set(&[1, 2, 3], &[]), &BTreeSet::from([dead.id])), None);
    }

    #[test]
    fn the_old_store_of_a_wiped_node_is_removed_and_the_new_one_added() {
        let mut wiped = node(3);
        wiped.store = StoreId(33);
        let topology = topology([node(1), node(2), wiped]);
        let none = BTreeSet::new();
        let step = next_voter_step(&topology, &set(&[1, 2, 3], &[33]), &none);
        assert_eq!(step, Some(VoterStep::Remove(StoreId(3))), "one machine must not have two votes");
        assert_eq!(settle(&topology, set(&[1, 2, 3], &[]), &none), ([1, 2, 33].into(), [].into()));
    }

    #[test]
    fn leaving_nodes_and_learners_by_role_do_not_vote() {
        let mut leaving = node(1);
        leaving.stage = MembershipStage::Leaving;
        let mut learner = node(2);
        learner.role = RaftRole::Learner;
        let topology = topology([leaving, learner, node(3), node(4), node(5)]);
        let (voters, _) = settle(&topology, set(&[1, 3, 4], &[2, 5]), &BTreeSet::new());
        assert_eq!(voters, [3, 4, 5]);
    }

    #[test]
    fn no_step_makes_the_majority_depend_on_a_silent_member() {
        let step = |topology, set| {
            next_voter_step(&topology, &VoterSet { silent: [StoreId(2)].into(), ..set }, &BTreeSet::new())
        };
        let left = Node { stage: MembershipStage::Left, ..node(3) };
        assert_eq!(step(topology([node(1), node(2), left]), set(&[1, 2, 3], &[])), None);
        assert_eq!(step(topology([node(1), node(2)]), set(&[1], &[2])), None);
    }

    #[test]
    fn a_learner_that_lags_is_not_promoted() {
        let topology = topology((1..=3).map(node));
        let mut current = set(&[1], &[2, 3]);
        current.caught_up.clear();
        assert_eq!(next_voter_step(&topology, &current, &BTreeSet::new()), None);
    }

    #[test]
    fn voters_are_spread_over_a_new_zone_while_all_of_them_respond() {
        let in_zones = |zones: &str| {
            let nodes = zones.chars().zip(1..);
            topology(nodes.map(|(zone, number)| Node { zone: Some(zone.to_string()), ..node(number) }))
        };
        let voters = |zones, set| settle(&in_zones(zones), set, &BTreeSet::new()).0;
        assert_eq!(voters("aabc", set(&[1, 2, 3], &[4])), [1, 3, 4]);
        assert_eq!(voters("aabb", set(&[1, 2, 3], &[4])), [1, 2, 3]);
        assert_eq!(voters("aaaaabbc", set(&[1, 2, 3, 4, 5], &[6, 7, 8])), [1, 2, 6, 7, 8]);
        let silent = VoterSet { silent: [StoreId(3)].into(), ..set(&[1, 2, 3], &[4]) };
        assert_eq!(voters("aabc", silent), [1, 2, 3]);
    }

    #[test]
    fn a_promotion_prefers_the_zone_with_fewer_voters() {
        let topology = topology((1..=4).map(node));
        let step = next_voter_step(&topology, &set(&[1, 3], &[2, 4]), &BTreeSet::new());
        assert_eq!(step, Some(VoterStep::Promote(StoreId(2))), "zone z1 has two voters already");
    }
}
