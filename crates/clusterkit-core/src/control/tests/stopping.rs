//! Nodes that stop for a restart, or leave the cluster.

use core::assert_matches;

use super::*;
use crate::topology::EpochOrigin;

const PARTITIONS: u32 = 9;

fn led_by(world: &World, number: u64) -> usize {
    world.state.topology.partitions.iter().filter(|record| record.leader == Some(node(number))).count()
}

#[test]
fn leaderships_of_a_stopping_node_are_handed_over_and_return_after_its_restart() {
    let mut world = World::formed(3, PARTITIONS, 3);
    let before = world.state.topology.clone();
    world.report(1, Liveness::Stopping);
    assert_eq!(world.state.topology.partitions_to_hand_over(&node(1)).count(), led_by(&world, 1));
    world.settle();
    assert_eq!(world.state.topology.partitions_to_hand_over(&node(1)).count(), 0);
    assert_eq!([led_by(&world, 1), led_by(&world, 2), led_by(&world, 3)].iter().sum::<usize>(), 9);
    assert!(led_by(&world, 2).abs_diff(led_by(&world, 3)) <= 1, "the leaderships are spread evenly");
    world.report(1, Liveness::Stopped);
    assert_eq!(world.settle(), []);
    let events = world.state.topology.events_since(&before);
    assert!(events.contains(&TopologyEvent::NodeStopped { node: node(1) }), "{events:?}");
    let is_planned = |event: &TopologyEvent| match event {
        TopologyEvent::LeaderElected { origin, .. } => *origin == EpochOrigin::Handover,
        event => !matches!(event, TopologyEvent::LeaderLost { .. } | TopologyEvent::NodeFailed { .. }),
    };
    assert!(events.iter().all(is_planned), "{events:?}");
    world.restart(1, 7);
    world.report(1, Liveness::Alive);
    world.settle();
    assert_eq!([led_by(&world, 1), led_by(&world, 2), led_by(&world, 3)], [3, 3, 3]);
}

#[test]
fn a_stopping_node_does_not_hand_over_to_a_relieved_node_if_another_can_lead() {
    for (relieved, other) in [(2, 3), (3, 2)] {
        let mut world = World::formed(3, 3, 3);
        world.report(1, Liveness::Stopping);
        let relieved = (0..3).map(|partition| (PartitionId(partition), node(relieved))).collect();
        let facts = ReconcileInput { relieved, ..world.facts() };
        let commands = reconcile(&world.state, &facts, Limits::default());
        let [Command::BeginTransfer { target, .. }] = &commands[..] else { panic!("{commands:?}") };
        assert_eq!(*target, node(other));
    }
}

#[test]
fn nodes_that_stop_together_do_not_wait_for_handovers() {
    let mut world = World::formed(3, PARTITIONS, 3);
    (1..=3).for_each(|number| world.report(number, Liveness::Stopping));
    assert_eq!(world.settle(), []);
    let waited_for =
        (1..=3).map(|number| world.state.topology.partitions_to_hand_over(&node(number)).count());
    assert_eq!(waited_for.sum::<usize>(), 0);
}

#[test]
fn a_stopping_node_is_elected_only_if_no_other_node_can_lead() {
    for others_stop in [false, true] {
        let mut world = World::formed(3, 1, 3);
        let leader = world.record(0).leader.clone().unwrap();
        let others: Vec<_> = (1..=3).filter(|number| node(*number) != leader).collect();
        world.report(others[0], Liveness::Stopping);
        if others_stop {
            world.report(others[1], Liveness::Dead);
        }
        let number = (1..=3).find(|number| node(*number) == leader).unwrap();
        world.report(number, Liveness::Dead);
        world.settle();
        let expect = if others_stop { others[0] } else { others[1] };
        assert_eq!(world.record(0).leader, Some(node(expect)));
    }
}

#[test]
fn a_drained_node_stays_out_until_its_drain_is_cancelled() {
    let mut world = World::formed(4, PARTITIONS, 3);
    world.apply(&Command::Drain { node: node(4) }).unwrap();
    world.settle();
    let again = Registration { boot: BootId(7), ..registration(4, 4) };
    let register = Command::RegisterNode { registration: again, replace: false };
    assert_eq!(world.apply(&register), Err(Rejected::HasLeft { node: node(4) }));
    assert_eq!(world.apply(&Command::CancelDrain { node: node(4) }), Ok(Applied::Changed));
    assert_eq!(world.state.topology.node(&node(4)).unwrap().status(), NodeStatus::Dead);
    assert_eq!(world.settle(), [], "no replica is placed on a node that is down");
    world.apply(&register).unwrap();
    world.report(4, Liveness::Alive);
    world.settle();
    assert!(world.replicas_of(4) > 0);
}

#[test]
fn a_new_machine_can_use_the_name_of_a_drained_node() {
    let mut world = World::formed(4, PARTITIONS, 3);
    world.apply(&Command::Drain { node: node(4) }).unwrap();
    world.settle();
    assert!(world.register(4, 44).is_ok());
    assert_eq!(world.state.topology.node(&node(4)).unwrap().stage, MembershipStage::Member);
}

/// Returns why node 1 can't leave if the first `voters` nodes vote.
fn hindrance_of(world: &World, voters: u64) -> Option<DrainBlocker> {
    drain_blocker(&world.state, &(1..=voters).map(StoreId).collect(), &node(1))
}

#[test]
fn a_drain_without_a_free_node_reports_the_nodes_that_are_down() {
    let mut world = World::formed(3, PARTITIONS, 3);
    world.report(3, Liveness::Dead);
    world.apply(&Command::Drain { node: node(1) }).unwrap();
    world.settle();
    let missing = vec![node(3)];
    assert_eq!(hindrance_of(&world, 3), Some(DrainBlocker::Copies { partitions: 9, missing }));
    world.join(4);
    assert_eq!(hindrance_of(&world, 3), None);
    world.settle();
    assert_eq!(world.state.topology.node(&node(1)).unwrap().stage, MembershipStage::Left);
}

#[test]
fn a_drain_that_would_leave_too_few_replicas_reports_the_nodes_that_are_down() {
    let mut world = World::formed(4, PARTITIONS, 3);
    world.report(4, Liveness::Dead);
    world.gone.insert(node(4));
    world.apply(&Command::Drain { node: node(1) }).unwrap();
    world.settle();
    let partitions = world.replicas_of(1);
    assert_eq!(hindrance_of(&world, 3), Some(DrainBlocker::Copies { partitions, missing: vec![node(4)] }));
}

#[test]
fn a_drain_of_a_dead_node_reports_a_configured_minimum() {
    let mut world = blocked_by_its_minimum();
    world.apply(&Command::Drain { node: node(3) }).unwrap();
    world.settle();
    let blocker = |world: &World| drain_blocker(&world.state, &BTreeSet::new(), &node(3));
    let reason = blocker(&world).unwrap().to_string();
    assert!(reason.starts_with("`min_in_sync` requires its replicas of 16 partitions"), "{reason}");
    world.join(4);
    assert_eq!(blocker(&world), None);
}

#[test]
fn a_drain_of_a_dead_node_with_the_only_replicas_does_not_ask_for_more_nodes() {
    let mut world = World::formed(3, PARTITIONS, 1);
    world.report(1, Liveness::Dead);
    world.apply(&Command::Drain { node: node(1) }).unwrap();
    world.settle();
    let reason = hindrance_of(&world, 3).unwrap().to_string();
    assert!(reason.contains("data-loss list") && !reason.contains("add a node"), "{reason}");
}

#[test]
fn the_only_voter_is_drained_only_if_a_running_node_may_vote() {
    let check = |world: &World| {
        let voters = VoterSet { voters: [StoreId(1)].into(), ..VoterSet::default() };
        check_departure(&world.state, &voters, &Command::Drain { node: node(1) })
    };
    let mut world = World::formed(2, PARTITIONS, 2);
    assert_eq!(check(&world), Ok(()));
    world.report(2, Liveness::Dead);
    assert_eq!(check(&world), Err(Rejected::HoldsVote { node: node(1) }));
    let registration =
        Registration { boot: BootId(100), role: crate::topology::RaftRole::Learner, ..registration(1, 1) };
    world.apply(&Command::RegisterNode { registration, replace: false }).unwrap();
    assert_eq!(check(&world), Err(Rejected::HoldsVote { node: node(1) }));
}

#[test]
fn a_drain_reports_that_all_other_nodes_are_draining_too() {
    let mut world = World::formed(4, PARTITIONS, 3);
    world.report(4, Liveness::Dead);
    for number in 1..=3 {
        world.apply(&Command::Drain { node: node(number) }).unwrap();
    }
    world.apply(&Command::RemoveNode { node: node(4), force: true }).unwrap();
    world.settle();
    assert_matches!(hindrance_of(&world, 3), Some(DrainBlocker::Copies { missing, .. }) if missing.is_empty());
}

#[test]
fn a_drained_node_whose_vote_is_needed_reports_the_voters_that_are_down() {
    let mut world = World::formed(4, PARTITIONS, 2);
    world.report(4, Liveness::Dead);
    world.gone.insert(node(4));
    world.apply(&Command::Drain { node: node(1) }).unwrap();
    world.settle();
    assert_eq!(world.state.topology.node(&node(1)).unwrap().stage, MembershipStage::Left);
    assert_eq!(hindrance_of(&world, 4), Some(DrainBlocker::Vote { missing: vec![node(4)] }));
    assert_eq!(hindrance_of(&world, 3), None, "all voters are alive");
    assert_eq!(hindrance_of(&world, 0), None, "the node no longer votes");
}
