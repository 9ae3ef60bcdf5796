//! Elections as carried out by the controller, and the requests for positions before them.

use core::assert_matches;

use super::hooks::{actions, apply_all, controller, elections, leaderless, position, report};
use super::*;
use crate::handoff::{Position, ReportKind};
use crate::id::Epoch;
use crate::time::Instant;
use crate::topology::EpochOrigin;
use core::time::Duration;

const P: PartitionId = PartitionId(0);

/// Returns the current requests for positions, by node.
fn asked(controller: &mut Controller) -> BTreeMap<NodeId, BTreeMap<PartitionId, PartitionVersion>> {
    let position_requests = actions(controller).into_iter().filter_map(|action| match action {
        Action::AskPositions { node, partitions } => Some((node, partitions)),
        _ => None,
    });
    position_requests.collect()
}

fn damaged(last_epoch: u64, log_end: u64) -> Position {
    Position { damaged: true, ..position(last_epoch, log_end) }
}

/// Returns a controller that has asked for positions, and the version in its requests.
fn asking(world: &World) -> (Controller, PartitionVersion) {
    let mut controller = controller(world);
    let asked = asked(&mut controller);
    let version = world.record(0).version;
    assert!(asked.values().all(|partitions| partitions.get(&P) == Some(&version)), "{asked:?}");
    (controller, version)
}

/// Reports the position of a replica to the controller, as the incarnation `incarnation` of a node.
fn say(
    controller: &mut Controller,
    number: u64,
    incarnation: Incarnation,
    version: PartitionVersion,
    position: Option<Position>,
) {
    let asked = BTreeMap::from([(P, version)]);
    let positions = BTreeMap::from([(P, position)]);
    controller.handle_positions(Instant::ORIGIN, &node(number), incarnation, &asked, &positions);
}

fn proposed(controller: &mut Controller) -> Vec<Command> {
    let proposals = actions(controller).into_iter().filter_map(|action| match action {
        Action::Propose { commands, .. } => Some(commands),
        _ => None,
    });
    proposals.flatten().collect()
}

#[test]
fn f2_the_only_candidate_is_asked_too() {
    let mut world = leaderless();
    world.report(3, Liveness::Dead);
    world.report(2, Liveness::Dead);
    let (mut controller, version) = asking(&world);
    say(&mut controller, 1, world.incarnation(1), version, Some(damaged(1, 9)));
    assert_matches!(
        proposed(&mut controller)[..],
        [Command::Taint { .. }],
        "a damaged replica does not lead"
    );
}

#[test]
fn f2_a_status_counts_only_for_the_incarnation_that_sent_it() {
    let mut world = leaderless();
    let (mut controller, version) = asking(&world);
    let earlier = Incarnation(world.incarnation(2).0 - 1);
    say(&mut controller, 2, earlier, version, Some(position(9, 9)));
    say(&mut controller, 1, world.incarnation(1), version, Some(position(1, 5)));
    say(&mut controller, 3, world.incarnation(3), version, Some(position(1, 6)));
    assert_eq!(proposed(&mut controller), [], "the incarnation that was asked has not responded");
    // The node responds and restarts before a leader is elected, so the new incarnation is asked again.
    let registration = Registration { boot: BootId(555), reports_position: true, ..registration(2, 2) };
    world.apply(&Command::RegisterNode { registration, replace: false }).unwrap();
    world.report(2, Liveness::Alive);
    controller.handle_state(Instant::ORIGIN, world.state.clone());
    assert_eq!(asked(&mut controller).len(), 3);
    say(&mut controller, 2, Incarnation(earlier.0 + 1), version, Some(position(9, 9)));
    assert_eq!(proposed(&mut controller), []);
    for (number, log_end) in [(1, 5), (2, 4), (3, 6)] {
        say(&mut controller, number, world.incarnation(number), version, Some(position(1, log_end)));
    }
    assert_eq!(elections_of(&mut controller), [node(3)]);
}

fn elections_of(controller: &mut Controller) -> Vec<NodeId> {
    elections(actions(controller))
}

#[test]
fn f2_a_status_counts_only_for_the_epoch_in_which_it_was_requested() {
    let mut world = leaderless();
    let (mut controller, version) = asking(&world);
    // Another controller elects a leader, which resigns again.
    let elect = Command::Elect { partition: P, version, leader: node(1), by_position: false };
    world.apply(&elect).unwrap();
    let (version_then, epoch) = (world.record(0).version, world.record(0).epoch);
    let resign = Command::Resign { partition: P, version: version_then, epoch, node: node(1) };
    world.apply(&resign).unwrap();
    controller.handle_state(Instant::ORIGIN, world.state.clone());
    assert_eq!(asked(&mut controller).len(), 3);
    for number in 1..=3 {
        say(&mut controller, number, world.incarnation(number), version, Some(position(1, number)));
    }
    assert_eq!(proposed(&mut controller), []);
    for number in 1..=3 {
        let version = world.record(0).version;
        say(&mut controller, number, world.incarnation(number), version, Some(position(2, 9 - number)));
    }
    assert_eq!(elections_of(&mut controller), [node(1)]);
}

#[test]
fn f2_a_new_controller_asks_all_candidates_again() {
    let world = leaderless();
    let (mut controller, version) = asking(&world);
    say(&mut controller, 1, world.incarnation(1), version, Some(position(1, 5)));
    let (mut next, _) = asking(&world);
    for number in [2, 3] {
        say(&mut next, number, world.incarnation(number), version, Some(position(1, 4)));
    }
    assert_eq!(proposed(&mut next), []);
}

#[test]
fn f2_a_damaged_member_is_tainted_and_not_elected() {
    let mut world = leaderless();
    let (mut controller, version) = asking(&world);
    for (number, status) in [(1, damaged(9, 9)), (2, damaged(8, 8)), (3, position(1, 1))] {
        say(&mut controller, number, world.incarnation(number), version, Some(status));
    }
    apply_all(&mut world, &mut controller, Instant::ORIGIN);
    let record = world.record(0);
    assert_eq!(record.leader, Some(node(3)));
    assert_eq!(
        record.in_sync,
        BTreeSet::from([node(1), node(3)]),
        "the damaged replica with less data has left the set"
    );
    assert_eq!(record.tainted, BTreeSet::from([node(1)]), "the set needs two members");
    assert_eq!((record.origin, record.unclean), (EpochOrigin::Position, None));
}

#[test]
fn f5_if_all_members_are_damaged_the_best_one_leads_after_an_operator_accepts_the_loss() {
    let mut world = leaderless();
    let before = world.state.topology.clone();
    let (mut controller, version) = asking(&world);
    let all_damaged = [(1, damaged(1, 5)), (2, damaged(1, 7)), (3, damaged(1, 6))];
    for (number, status) in all_damaged {
        say(&mut controller, number, world.incarnation(number), version, Some(status));
    }
    apply_all(&mut world, &mut controller, Instant::ORIGIN);
    assert_eq!(world.record(0).leader, None);
    world.accept_losses();
    controller.handle_state(Instant::ORIGIN, world.state.clone());
    let version = world.record(0).version;
    for (number, status) in all_damaged {
        say(&mut controller, number, world.incarnation(number), version, Some(status));
    }
    apply_all(&mut world, &mut controller, Instant::ORIGIN);
    let record = world.record(0);
    assert_eq!((&record.leader, record.unclean), (&Some(node(2)), Some(record.epoch)));
    let events = world.state.topology.events_since(&before);
    assert!(events.iter().any(|event| event.kind() == "data_loss_possible"), "{events:?}");
}

/// Returns a partition without leader, whose replicas are all tainted or out of sync, after an operator
/// accepted the loss.
fn all_tainted() -> World {
    let mut world = leaderless();
    for number in 1..=3 {
        let (version, incarnation) = (world.record(0).version, world.incarnation(number));
        let node = node(number);
        world.apply(&Command::Taint { partition: P, version, node, incarnation }).unwrap();
    }
    assert_eq!(world.record(0).tainted, BTreeSet::from([node(2), node(3)]));
    world.accept_losses();
    world
}

#[test]
fn f5_a_new_replica_is_not_elected_for_the_position_of_its_predecessor() {
    let world = all_tainted();
    let status = |number| {
        let position = Some(damaged(1, number));
        (node(number), MemberStatus { incarnation: world.incarnation(number), position })
    };
    let ballot = ElectionStatuses { epoch: world.record(0).epoch, statuses: (1..=3).map(status).collect() };
    let mut facts = ReconcileInput { ballots: [(P, ballot)].into(), ..ReconcileInput::default() };
    let elects = |facts: &ReconcileInput| {
        let commands = reconcile(&world.state, facts, Limits::default());
        commands.iter().any(|command| matches!(command, Command::ElectUnclean { .. }))
    };
    assert!(elects(&facts));
    facts.damaged.insert((P, node(3)), world.incarnation(3));
    assert!(!elects(&facts));
}

#[test]
fn f5_an_unclean_election_waits_for_the_status_of_every_live_replica() {
    let mut world = all_tainted();
    let mut controller = controller(&world);
    assert_eq!(asked(&mut controller).keys().cloned().collect::<Vec<_>>(), [node(1), node(2), node(3)]);
    let version = world.record(0).version;
    say(&mut controller, 1, world.incarnation(1), version, Some(position(1, 3)));
    say(&mut controller, 2, world.incarnation(2), version, Some(position(1, 9)));
    assert_eq!(proposed(&mut controller), []);
    say(&mut controller, 3, world.incarnation(3), version, Some(position(2, 1)));
    apply_all(&mut world, &mut controller, Instant::ORIGIN);
    assert_eq!(world.record(0).leader, Some(node(3)), "a later epoch ranks higher");
    assert_eq!(
        world.record(0).in_sync,
        BTreeSet::from([node(3)]),
        "the other replicas have to catch up first"
    );
}

#[test]
fn f5_a_replica_without_data_ranks_last() {
    let mut world = all_tainted();
    let (mut controller, version) = asking(&world);
    say(&mut controller, 1, world.incarnation(1), version, None);
    say(&mut controller, 2, world.incarnation(2), version, None);
    say(&mut controller, 3, world.incarnation(3), version, Some(position(0, 0)));
    apply_all(&mut world, &mut controller, Instant::ORIGIN);
    assert_eq!(world.record(0).leader, Some(node(3)));
}

fn unclean(world: &World, leader: u64, statuses: &[(u64, u64, Position)]) -> Command {
    let status = |incarnation, position| MemberStatus {
        incarnation: Incarnation(incarnation),
        position: Some(position),
    };
    let statuses = statuses.iter().map(|(number, run, position)| (node(*number), status(*run, *position)));
    let (version, leader) = (world.record(0).version, node(leader));
    Command::ElectUnclean { partition: P, version, leader, statuses: statuses.collect() }
}

#[test]
fn f5_the_statuses_of_an_unclean_election_are_checked_when_it_is_applied() {
    let mut world = all_tainted();
    let (short, long) = (position(1, 5), position(1, 7));
    let other_state = Err(Rejected::OtherState { partition: P });
    let refuses = |world: &mut World, command: Command, refusal| {
        let before = world.state.clone();
        assert_eq!(world.apply(&command), refusal, "{command:?}");
        assert_eq!(world.state, before);
    };
    let all = [(1, 2, short), (2, 2, short), (3, 2, long)];
    let complete = unclean(&world, 3, &all);
    refuses(&mut world, unclean(&all_tainted(), 3, &all[1..]), other_state.clone());
    let not_the_most = Err(Rejected::NotElectable { partition: P, node: node(2) });
    refuses(&mut world, unclean(&all_tainted(), 2, &all), not_the_most);
    let stale = Err(Rejected::StaleIncarnation { node: node(1), current: Incarnation(2) });
    refuses(&mut world, unclean(&all_tainted(), 3, &[(1, 1, short), all[1], all[2]]), stale);
    world.report(2, Liveness::Dead);
    refuses(&mut world, complete.clone(), other_state.clone());
    world.report(2, Liveness::Alive);
    assert_eq!(world.apply(&complete), Ok(Applied::Changed));
    assert_eq!((&world.record(0).leader, world.record(0).origin), (&Some(node(3)), EpochOrigin::Unclean));
    let untainted = unclean(&leaderless(), 3, &all);
    refuses(&mut leaderless(), untainted, other_state);
}

#[test]
fn a_controller_that_has_not_registered_yet_does_not_revive_its_earlier_run() {
    let mut world = World::formed(1, 1, 1);
    world.report(1, Liveness::Dead);
    for (boot, is_revived) in [(BootId(1), true), (BootId(2), false)] {
        let mut controller =
            Controller::new(ControllerConfig::default(), node(1), boot, world.state.clone(), Instant::ORIGIN);
        assert_eq!(!proposed(&mut controller).is_empty(), is_revived);
    }
}

#[test]
fn f6_a_stalled_leader_is_replaced_if_another_node_can_lead() {
    let mut world = World::formed(3, 1, 3);
    let (leader, epoch) = (world.record(0).leader.clone().unwrap(), world.record(0).epoch);
    let number = leader.as_str()[1..].parse().unwrap();
    let mut controller = controller(&world);
    drop(actions(&mut controller));
    let stalled = report(&world, number, ReportKind::Stalled { epoch });
    controller
        .handle_reports(Instant::ORIGIN, [report(&world, number, ReportKind::Stalled { epoch: Epoch(0) })]);
    assert_eq!(proposed(&mut controller), [], "the report is from an earlier epoch");
    controller.handle_reports(Instant::ORIGIN, [stalled]);
    apply_all(&mut world, &mut controller, Instant::ORIGIN);
    let record = world.record(0);
    assert!(record.leader.as_ref().is_some_and(|now| *now != leader), "{record:?}");
    assert_eq!((record.epoch, &record.stepped_down_leader), (epoch.next(), &None));
}

#[test]
fn f6_a_stalled_leader_continues_if_no_other_node_can_lead() {
    let mut world = World::formed(2, 1, 2).with_min_in_sync(2);
    let before = world.record(0).clone();
    let leader: u64 = before.leader.as_ref().unwrap().as_str()[1..].parse().unwrap();
    world.report(3 - leader, Liveness::Dead);
    let before = Partition { version: world.record(0).version, ..before };
    let mut controller = controller(&world);
    drop(actions(&mut controller));
    let stalled = report(&world, leader, ReportKind::Stalled { epoch: before.epoch });
    controller.handle_reports(Instant::ORIGIN, [stalled]);
    apply_all(&mut world, &mut controller, Instant::ORIGIN);
    assert_eq!(*world.record(0), before);
}

#[test]
fn f6_a_suspect_node_does_not_replace_a_stalled_leader() {
    for (suspects, expect) in [(&[1, 2][..], 0), (&[1], 2), (&[2], 1)] {
        let mut world = World::formed(4, 1, 3);
        let (epoch, replicas) = (world.record(0).epoch, world.record(0).replicas.clone());
        let number = |index: usize| replicas[index].node.as_str()[1..].parse().unwrap();
        assert!(world.record(0).is_led_by(&node(number(0))));
        suspects.iter().for_each(|index| world.report(number(*index), Liveness::Suspect));
        let facts = ReconcileInput { stalled: BTreeMap::from([(P, epoch)]), ..ReconcileInput::default() };
        for command in reconcile(&world.state, &facts, Limits::default()) {
            world.apply(&command).unwrap();
        }
        assert_eq!(world.record(0).leader, Some(node(number(expect))), "{suspects:?}");
    }
}

/// Reports every 200 ms that the leader stalls, until it is replaced. Returns how long that took.
fn relieved_after(world: &mut World, controller: &mut Controller, now: &mut Instant) -> Duration {
    let (begin, epoch) = (*now, world.record(0).epoch);
    let number = world.record(0).leader.as_ref().unwrap().as_str()[1..].parse().unwrap();
    while world.record(0).epoch == epoch {
        assert!(now.since(begin) < Duration::from_secs(90), "the leader is never replaced");
        for other in 1..=3 {
            controller.handle_heartbeat(*now, &node(other), Incarnation(1), Duration::ZERO);
        }
        controller.handle_reports(*now, [report(world, number, ReportKind::Stalled { epoch })]);
        controller.handle_timeout(*now);
        apply_all(world, controller, *now);
        *now = *now + Duration::from_millis(200);
    }
    now.since(begin)
}

#[test]
fn f6_pauses_between_leader_changes_grow_while_every_leader_stalls() {
    let mut world = World::formed(3, 1, 3);
    let (mut controller, mut now) = (controller(&world), Instant::ORIGIN);
    let mut waits = Vec::new();
    for _ in 0..7 {
        waits.push(relieved_after(&mut world, &mut controller, &mut now).as_secs());
    }
    assert_eq!(waits, [0, 2, 4, 8, 16, 32, 60]);
}

#[test]
fn f6b_a_leader_that_resigned_leads_again_only_if_no_other_node_can() {
    let mut world = World::formed(2, 1, 2);
    let leader = world.record(0).leader.clone().unwrap();
    let other: u64 = 3 - leader.as_str()[1..].parse::<u64>().unwrap();
    let mut controller = controller(&world);
    drop(actions(&mut controller));
    let (partition, version, epoch) = (P, world.record(0).version, world.record(0).epoch);
    controller.handle_resigned(Instant::ORIGIN, partition, epoch, &leader);
    world.apply(&Command::Resign { partition, version, epoch, node: leader.clone() }).unwrap();
    let mut without_other = world.state.clone();
    let change = LivenessChange { node: node(other), incarnation: Incarnation(1), liveness: Liveness::Dead };
    without_other.apply(&Command::SetLiveness { changes: vec![change] }).unwrap();
    controller.handle_state(Instant::ORIGIN, world.state.clone());
    assert_eq!(elections_of(&mut controller), [node(other)]);
    let facts =
        ReconcileInput { relieved: BTreeMap::from([(P, leader.clone())]), ..ReconcileInput::default() };
    let commands = reconcile(&without_other, &facts, Limits::default());
    assert_matches!(&commands[..], [Command::Elect { leader: elected, .. }] if *elected == leader);
}

#[test]
fn f2_a_status_counts_only_for_the_replica_uid_that_was_asked() {
    let mut world = leaderless();
    let (mut controller, version) = asking(&world);
    let incarnation = world.incarnation(2);
    world.apply(&Command::ReplaceReplica { partition: P, version, node: node(2), incarnation }).unwrap();
    assert!(!world.record(0).in_sync.contains(&node(2)));
    let (version, leaving) = (world.record(0).version, world.incarnation(3));
    controller.handle_state(Instant::ORIGIN, world.state.clone());
    drop(asked(&mut controller));
    let renewed = Command::ReplaceReplica { partition: P, version, node: node(3), incarnation: leaving };
    world.apply(&renewed).unwrap();
    assert_eq!(world.record(0).tainted, BTreeSet::from([node(3)]));
    let version = world.record(0).version;
    world.apply(&Command::Taint { partition: P, version, node: node(1), incarnation }).unwrap();
    // All replicas are tainted and have been asked. Then one of them is replaced again, so its earlier data
    // is gone.
    world.accept_losses();
    controller.handle_state(Instant::ORIGIN, world.state.clone());
    assert_eq!(asked(&mut controller).len(), 3);
    let before = world.record(0).version;
    let again =
        Command::ReplaceReplica { partition: P, version: before, node: node(3), incarnation: leaving };
    world.apply(&again).unwrap();
    controller.handle_state(Instant::ORIGIN, world.state.clone());
    assert_eq!(asked(&mut controller).len(), 3, "all candidates are asked again");
    say(&mut controller, 3, leaving, before, Some(position(9, 9)));
    [1, 2].iter().for_each(|other| {
        say(&mut controller, *other, world.incarnation(*other), before, Some(position(1, 1)));
    });
    assert_eq!(proposed(&mut controller), []);
}

#[test]
fn d2_a_replica_that_a_running_node_reports_as_damaged_is_replaced() {
    let mut world = World::formed(3, 1, 3);
    let leader: u64 = world.record(0).leader.as_ref().unwrap().as_str()[1..].parse().unwrap();
    let uid = world.record(0).replica(&node(leader)).unwrap().uid;
    let mut controller = controller(&world);
    drop(actions(&mut controller));
    let damaged = report(&world, leader, ReportKind::Damaged { uid });
    controller.handle_reports(Instant::ORIGIN, [damaged.clone()]);
    apply_all(&mut world, &mut controller, Instant::ORIGIN);
    let record = world.record(0).clone();
    assert!(record.replica(&node(leader)).unwrap().uid > uid);
    assert!(!record.in_sync.contains(&node(leader)));
    assert!(record.leader.as_ref().is_some_and(|now| *now != node(leader)), "another replica leads at once");
    // The node repeats the report until it knows that it was handled. The report must not affect the new
    // replica.
    controller.handle_reports(Instant::ORIGIN, [damaged]);
    apply_all(&mut world, &mut controller, Instant::ORIGIN);
    assert_eq!(*world.record(0), record);
}

#[test]
fn no_moves_are_planned_during_the_first_request_for_positions() {
    let mut world = World::formed(3, 16, 3);
    for number in 1..=3 {
        let registration = Registration {
            boot: BootId(100 + number),
            reports_position: true,
            ..registration(number, number)
        };
        world.apply(&Command::RegisterNode { registration, replace: false }).unwrap();
        world.report(number, Liveness::Alive);
    }
    // All partitions but the first have a leader, and a fourth replica to be copied.
    for record in &world.state.topology.partitions.clone()[1..] {
        let (partition, version, leader) = (record.id, record.version, node(1));
        world.apply(&Command::Elect { partition, version, leader, by_position: false }).unwrap();
    }
    world.join(4);
    world.apply(&Command::SetReplicationFactor { replication_factor: 4 }).unwrap();
    let moves =
        |commands: Vec<Command>| commands.iter().any(|command| matches!(command, Command::StartMove { .. }));
    let mut controller = controller(&world);
    assert!(!moves(proposed(&mut controller)));
    // A request that is repeated delays nothing.
    let registration = Registration { boot: BootId(555), reports_position: true, ..registration(2, 2) };
    world.apply(&Command::RegisterNode { registration, replace: false }).unwrap();
    world.report(2, Liveness::Alive);
    controller.handle_state(Instant::ORIGIN, world.state.clone());
    assert!(moves(proposed(&mut controller)));
}
