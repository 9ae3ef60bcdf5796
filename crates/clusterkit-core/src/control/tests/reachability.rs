//! Tests of a controller that gets no heartbeats of most voters (rule F1). Node 1 is the controller.

use core::time::Duration;

use super::hooks::{actions, controller};
use super::*;
use crate::time::Instant;

const STEP_MILLIS: u64 = 50;

struct Scene {
    world: World,
    controller: Controller,
    millis: u64,
    /// When each node was first recorded as dead.
    deaths: BTreeMap<NodeId, u64>,
    /// The time and the successor of each handover.
    handovers: Vec<(u64, u64)>,
}

impl Scene {
    fn new(nodes: u64) -> Self {
        let mut world = World::formed(nodes, 1, 2);
        (1..=nodes).for_each(|number| world.report(number, Liveness::Alive));
        Self {
            controller: controller(&world),
            world,
            millis: 0,
            deaths: BTreeMap::new(),
            handovers: Vec::new(),
        }
    }

    fn now(&self) -> Instant {
        Instant::at(Duration::from_millis(self.millis))
    }

    /// Runs until `end`. The `heard` nodes send heartbeats, and all but the `silent` ones respond to messages of Raft.
    fn run(&mut self, end: u64, heard: &[u64], silent: &[u64]) -> &mut Self {
        let voters = BTreeSet::from_iter(self.world.state.topology.nodes.values().map(|node| node.store));
        let stored_in_term = voters.iter().map(|store| (*store, store.0)).collect();
        let silent = silent.iter().copied().map(StoreId).collect();
        let set = VoterSet { voters, silent, stored_in_term, ..VoterSet::default() };
        while self.millis < end {
            self.millis += STEP_MILLIS;
            let now = self.now();
            for number in heard {
                self.controller.handle_heartbeat(
                    now,
                    &node(*number),
                    self.world.incarnation(*number),
                    Duration::ZERO,
                );
            }
            self.controller.handle_voters(now, set.clone());
            self.controller.handle_timeout(now);
            assert!(self.controller.poll_timeout(now).is_some_and(|due| due > now), "no busy loop");
            if let Some(VoterAction::HandOverUnreachable(to)) =
                self.controller.poll_voter_action(now, StoreId(1))
            {
                self.handovers.push((self.millis, to.0));
            }
            self.write_proposals();
        }
        self
    }

    fn write_proposals(&mut self) {
        for action in actions(&mut self.controller) {
            let Action::Propose { token, commands } = action else { continue };
            commands.iter().for_each(|command| drop(self.world.apply(command)));
            self.controller.handle_proposed(self.now(), token, self.world.state.clone());
        }
        for dead in self.world.state.topology.nodes.values().filter(|node| node.liveness.is_down()) {
            self.deaths.entry(dead.id.clone()).or_insert(self.millis);
        }
    }

    /// Elects node 1 again.
    fn begin_term(&mut self) -> &mut Self {
        let has_handed_over = self.controller.has_handed_over();
        self.controller = self.world.controller(ControllerConfig::default(), self.now());
        if has_handed_over {
            self.controller.assume_handed_over();
        }
        self
    }

    fn kill(&mut self, number: u64) -> &mut Self {
        self.controller.handle_stopped(self.now(), &node(number), self.world.incarnation(number));
        self
    }

    #[track_caller]
    fn expect(&self, handovers: &[(u64, u64)], deaths: &[(u64, u64)]) {
        let deaths = deaths.iter().map(|(millis, number)| (node(*number), *millis)).collect();
        assert_eq!((self.handovers.as_slice(), &self.deaths), (handovers, &deaths));
    }
}

#[test]
fn an_unheard_majority_that_responds_causes_one_handover_and_late_deaths() {
    Scene::new(3).run(10_000, &[], &[]).expect(&[(2_000, 3)], &[(4_450, 2), (4_450, 3)]);
    Scene::new(5).run(4_000, &[5], &[]).expect(&[(2_000, 4)], &[]);
    Scene::new(5).kill(5).run(4_000, &[], &[5]).expect(&[(2_000, 4)], &[(50, 5)]);
}

#[test]
fn an_unheard_minority_is_declared_dead_without_delay() {
    Scene::new(2).run(10_000, &[], &[]).expect(&[], &[(1_000, 2)]);
    Scene::new(3).run(10_000, &[3], &[]).expect(&[], &[(1_000, 2)]);
    Scene::new(3).kill(3).run(10_000, &[], &[3]).expect(&[], &[(1_000, 2), (50, 3)]);
    Scene::new(5).kill(5).run(10_000, &[4], &[5]).expect(&[], &[(1_000, 2), (1_000, 3), (50, 5)]);
}

#[test]
fn deaths_are_recorded_late_if_too_few_unheard_voters_respond() {
    Scene::new(3).run(10_000, &[], &[3]).expect(&[], &[(4_450, 2), (4_450, 3)]);
}

#[test]
fn voters_that_return_one_after_the_other_are_not_declared_dead() {
    Scene::new(3).run(1_500, &[], &[]).run(1_900, &[2], &[]).run(10_000, &[2, 3], &[]).expect(&[], &[]);
    Scene::new(3).run(1_500, &[], &[]).run(10_000, &[2], &[]).expect(&[], &[(2_000, 3)]);
}

#[test]
fn time_without_a_quorum_counts_neither_for_deaths_nor_for_a_handover() {
    let mut scene = Scene::new(3);
    scene.run(20_000, &[], &[2, 3]).run(21_000, &[], &[]).run(30_000, &[2, 3], &[]).expect(&[], &[]);
    Scene::new(3).run(1_600, &[], &[2, 3]).run(2_300, &[], &[]).run(9_000, &[2, 3], &[]).expect(&[], &[]);
    Scene::new(2).run(3_000, &[], &[2]).run(3_400, &[], &[]).run(9_000, &[2], &[]).expect(&[], &[]);
}

#[test]
fn late_heartbeats_do_not_postpone_deaths_forever() {
    let mut scene = Scene::new(5);
    for round in 1..=20 {
        scene.run(round * 350 - STEP_MILLIS, &[], &[4, 5]).run(round * 350, &[2 + round % 2], &[4, 5]);
    }
    assert_eq!((Vec::from_iter(scene.deaths.into_keys()), scene.handovers), (vec![node(4), node(5)], vec![]));
}

#[test]
fn a_node_hands_over_again_only_after_it_has_heard_a_majority() {
    let mut scene = Scene::new(3);
    scene.run(2_500, &[], &[]).begin_term().run(10_000, &[], &[]).begin_term().run(20_000, &[], &[]);
    scene.expect(&[(2_000, 3)], &[(3_500, 2), (3_500, 3)]);
    scene.run(21_000, &[2, 3], &[]).run(24_000, &[], &[]);
    assert_eq!(scene.handovers, [(2_000, 3), (23_000, 3)]);
}

#[test]
fn a_registering_voter_counts_as_heard_until_its_wait_ends_or_it_sends_a_heartbeat() {
    for (heard, handover) in [(&[][..], 6_500), (&[2], 2_050)] {
        let mut scene = Scene::new(3);
        scene.controller.handle_registration(&node(2), Instant::at(Duration::from_secs(5)));
        scene.run(STEP_MILLIS, heard, &[]).run(10_000, &[], &[]);
        assert_eq!(scene.handovers, [(handover, 3)]);
    }
}

#[test]
fn a_pause_of_the_controller_is_no_sign_of_unreachability() {
    let mut scene = Scene::new(3);
    scene.run(1_000, &[2, 3], &[]).millis = 10_000;
    scene.run(10_200, &[], &[]).run(20_000, &[2, 3], &[]).expect(&[], &[]);
}
