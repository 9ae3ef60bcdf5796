//! Reports about hooks, and the reactions of the controller.

use core::assert_matches;

use super::*;
use crate::handoff::{Position, Report, ReportKind, Stage};
use crate::id::Epoch;
use crate::time::Instant;
use crate::topology::{EpochOrigin, LateHook, ReplicaMove};
use core::time::Duration;

const P: PartitionId = PartitionId(0);

fn leader(world: &World) -> u64 {
    number(world.record(0).leader.as_ref().unwrap())
}

fn number(node: &NodeId) -> u64 {
    node.as_str().trim_start_matches(|c: char| !c.is_ascii_digit()).parse().unwrap()
}

/// Returns a cluster in which a follower of partition 0 moves to the only node without a replica, with the
/// source and the target.
fn moving() -> (World, u64, u64) {
    let mut world = World::formed(3, 1, 2);
    let source = number(world.record(0).followers().next().unwrap());
    let target = (1..=3).find(|number| !world.record(0).holds(&node(*number))).unwrap();
    let movement = ReplicaMove { source: Some(node(source)), target: node(target) };
    let version = world.record(0).version;
    world.apply(&Command::StartMove { partition: P, version, movement }).unwrap();
    (world, source, target)
}

fn declined(world: &World, stage: Stage) -> Declined {
    let record = world.record(0);
    Declined { partition: P, stage, epoch: record.epoch, version: record.version }
}

/// Returns the commands that the controller would propose.
fn wanted(world: &World, facts: &ReconcileInput) -> Vec<Command> {
    reconcile(&world.state, facts, Limits::default())
}

fn quiet() -> ReconcileInput {
    ReconcileInput::default()
}

#[test]
fn the_source_of_a_move_stays_until_the_leader_reports_that_it_serves() {
    let (mut world, _, target) = moving();
    let (version, epoch) = (world.record(0).version, world.record(0).epoch);
    let leader = world.record(0).leader.clone().unwrap();
    let in_sync = world.record(0).replicas.iter().map(|replica| replica.node.clone()).collect();
    let added = BTreeMap::from([(node(target), Incarnation(1))]);
    let leader_incarnation = Incarnation(1);
    let proposal =
        InSyncProposal { partition: P, version, epoch, leader, leader_incarnation, in_sync, added };
    world.apply(&Command::SetInSync(proposal)).unwrap();
    assert_eq!(wanted(&world, &quiet()), []);
    let earlier = ReconcileInput { activated: BTreeMap::from([(P, Epoch(epoch.0 - 1))]), ..quiet() };
    assert_eq!(wanted(&world, &earlier), []);
    let serves = ReconcileInput { activated: BTreeMap::from([(P, epoch)]), ..quiet() };
    assert_matches!(wanted(&world, &serves)[..], [Command::FinishMove { partition: P, .. }]);
}

#[test]
fn a_surplus_replica_stays_until_the_leader_reports_that_it_serves() {
    let mut world = World::formed(3, 1, 3);
    let (lead, epoch) = (leader(&world), world.record(0).epoch);
    let leaving = number(world.record(0).followers().next().unwrap());
    world.apply(&Command::Drain { node: node(leaving) }).unwrap();
    let serves = |epoch: Epoch| ReconcileInput { activated: BTreeMap::from([(P, epoch)]), ..quiet() };
    assert_eq!(wanted(&world, &quiet()), []);
    assert_eq!(wanted(&world, &serves(Epoch(epoch.0 - 1))), []);
    let drops = |commands: &[Command]| {
        commands.iter().any(|command| matches!(command, Command::DropReplica { partition: P, .. }))
    };
    assert!(drops(&wanted(&world, &serves(epoch))));
    // The replica also stays while there is no leader, and in the round in which a new leader is elected.
    let version = world.record(0).version;
    world.apply(&Command::Resign { partition: P, version, epoch, node: node(lead) }).unwrap();
    assert!(!drops(&wanted(&world, &serves(epoch))));
}

#[test]
fn replicas_that_must_stay_do_not_block_the_removal_of_others() {
    let mut world = World::formed(3, 2, 3);
    let leaving = (1..=3).find(|n| (0..2).all(|p| world.record(p).leader != Some(node(*n)))).unwrap();
    world.apply(&Command::Drain { node: node(leaving) }).unwrap();
    let facts =
        ReconcileInput { activated: BTreeMap::from([(PartitionId(1), world.record(1).epoch)]), ..quiet() };
    let limits = Limits { moves_max: 1, ..Limits::default() };
    let commands = reconcile(&world.state, &facts, limits);
    let goes = |command: &Command| matches!(command, Command::DropReplica { partition: PartitionId(1), .. });
    assert_matches!(&commands[..], [command] if goes(command), "{commands:?}");
}

#[test]
fn the_report_that_a_leader_serves_counts_only_while_a_replica_is_to_be_removed() {
    let mut world = World::formed(3, 1, 3);
    let (lead, epoch) = (leader(&world), world.record(0).epoch);
    let leaving = number(world.record(0).followers().next().unwrap());
    let mut controller = controller(&world);
    drop(actions(&mut controller));
    let serves = report(&world, lead, ReportKind::Activated { epoch });
    controller.handle_reports(Instant::ORIGIN, [serves.clone()]);
    world.apply(&Command::Drain { node: node(leaving) }).unwrap();
    controller.handle_state(Instant::ORIGIN, world.state.clone());
    apply_all(&mut world, &mut controller, Instant::ORIGIN);
    assert!(world.record(0).holds(&node(leaving)), "a report from before the drain is not kept");
    controller.handle_reports(Instant::ORIGIN, [serves]);
    apply_all(&mut world, &mut controller, Instant::ORIGIN);
    assert!(!world.record(0).holds(&node(leaving)));
}

#[test]
fn a_declined_move_is_cancelled_and_its_target_removed() {
    for stage in [Stage::Prepare, Stage::CatchUp] {
        let (mut world, _, target) = moving();
        let facts = ReconcileInput { declined: vec![declined(&world, stage)], ..quiet() };
        let commands = wanted(&world, &facts);
        assert_matches!(commands[..], [Command::AbortMove { .. }], "{commands:?}");
        world.apply(&commands[0]).unwrap();
        assert!(!world.record(0).holds(&node(target)));
    }
}

#[test]
fn a_node_that_recently_declined_gets_no_replica() {
    let mut world = World::formed(3, 1, 3);
    let gone = (1..=3).find(|number| *number != leader(&world)).unwrap();
    world.apply(&Command::SetReplicationFactor { replication_factor: 2 }).unwrap();
    let version = world.record(0).version;
    world.apply(&Command::DropReplica { partition: P, version, node: node(gone) }).unwrap();
    world.apply(&Command::SetReplicationFactor { replication_factor: 3 }).unwrap();
    let comes = |facts: &ReconcileInput| {
        wanted(&world, facts).iter().any(|command| matches!(command, Command::StartMove { .. }))
    };
    assert!(comes(&quiet()));
    assert!(!comes(&ReconcileInput { targets_avoided: BTreeSet::from([(P, node(gone))]), ..quiet() }));
}

#[test]
fn a_node_that_declines_replicas_does_not_block_moves_to_other_nodes() {
    let mut world = World::formed(5, 16, 3);
    world.report(5, Liveness::Dead);
    let limits = Limits { moves_max: 1, ..Limits::default() };
    let refused: BTreeSet<_> = (0..16).map(|p| (PartitionId(p), node(4))).collect();
    let held = |world: &World| (0..16).filter(|p| world.record(*p).holds(&node(4))).count();
    let held_before = held(&world);
    for _ in 0..400 {
        let (gone, targets_avoided) = (BTreeSet::from([node(5)]), refused.clone());
        let facts = ReconcileInput { gone, targets_avoided, ..ReconcileInput::all_done(&world.state) };
        for command in reconcile(&world.state, &facts, limits) {
            world.apply(&command).unwrap();
        }
    }
    for p in 0..16 {
        assert_eq!((world.record(p).in_sync.len(), world.record(p).holds(&node(5))), (3, false), "p{p}");
    }
    assert_eq!(held(&world), held_before);
}

#[test]
fn a_declined_handover_is_cancelled_and_not_retried_at_once() {
    let mut world = World::formed(3, 1, 3);
    let from = leader(&world);
    world.apply(&Command::Drain { node: node(from) }).unwrap();
    let begun = wanted(&world, &quiet());
    assert_matches!(begun[..], [Command::BeginTransfer { .. }], "{begun:?}");
    assert_eq!(wanted(&world, &ReconcileInput { handovers_avoided: BTreeSet::from([P]), ..quiet() }), []);
    world.apply(&begun[0]).unwrap();
    let held = BTreeSet::from([P]);
    let facts =
        ReconcileInput { declined: vec![declined(&world, Stage::Seal)], handovers_avoided: held, ..quiet() };
    assert_matches!(wanted(&world, &facts)[..], [Command::CancelTransfer { .. }]);
    // A refusal of an earlier handover doesn't affect this one.
    let mut stale = declined(&world, Stage::Seal);
    stale.version = PartitionVersion(stale.version.0 - 1);
    assert_eq!(wanted(&world, &ReconcileInput { declined: vec![stale], ..quiet() }), []);
}

#[test]
fn a_leader_that_declines_activate_is_replaced() {
    let mut world = World::formed(3, 1, 3);
    let from = leader(&world);
    let epoch = world.record(0).epoch;
    let avoided = BTreeSet::from([(P, node(from))]);
    let facts = ReconcileInput {
        declined: vec![declined(&world, Stage::Activate)],
        leaders_avoided: avoided,
        ..quiet()
    };
    for command in wanted(&world, &facts) {
        world.apply(&command).unwrap();
    }
    assert_ne!(leader(&world), from);
    assert_eq!(world.record(0).epoch, epoch.next());
    assert_eq!(world.record(0).origin, EpochOrigin::Membership);
}

#[test]
fn the_only_candidate_leads_again_once_its_pause_is_over() {
    let mut world = World::formed(1, 1, 1);
    let (version, epoch) = (world.record(0).version, world.record(0).epoch);
    world.apply(&Command::Revoke { partition: P, version, epoch }).unwrap();
    let avoided = BTreeSet::from([(P, node(1))]);
    assert_eq!(wanted(&world, &ReconcileInput { leaders_avoided: avoided, ..quiet() }), []);
    assert_matches!(wanted(&world, &quiet())[..], [Command::Elect { .. }]);
}

#[test]
fn a_move_to_a_dead_target_is_cancelled_after_a_timeout() {
    let (mut world, _, target) = moving();
    world.report(target, Liveness::Dead);
    assert_eq!(wanted(&world, &quiet()), []);
    let stranded = ReconcileInput { stranded: BTreeSet::from([P]), ..quiet() };
    assert_matches!(wanted(&world, &stranded)[..], [Command::AbortMove { .. }]);
}

#[test]
fn a_late_hook_is_recorded_until_it_ends_or_its_node_dies() {
    let mut world = World::formed(3, 1, 3);
    let late = LateHook { node: node(2), stage: Stage::Release };
    let facts = ReconcileInput { overruns: BTreeMap::from([(P, Some(late.clone()))]), ..quiet() };
    let commands = wanted(&world, &facts);
    assert_matches!(commands[..], [Command::RecordLateHook { .. }], "{commands:?}");
    world.apply(&commands[0]).unwrap();
    assert_eq!(world.record(0).overrun, Some(late));
    assert_eq!(wanted(&world, &facts), []);
    let over = ReconcileInput { overruns: BTreeMap::from([(P, None)]), ..quiet() };
    assert_matches!(wanted(&world, &over)[..], [Command::RecordLateHook { overrun: None, .. }]);
    world.report(2, Liveness::Dead);
    let commands = wanted(&world, &quiet());
    assert!(commands.iter().any(|command| matches!(command, Command::RecordLateHook { overrun: None, .. })));
}

/// Returns a partition without leader and with three in-sync replicas that can report their positions.
pub(super) fn leaderless() -> World {
    let mut world = World::formed(3, 1, 3);
    for number in 1..=3 {
        let registration = Registration {
            boot: BootId(100 + number),
            reports_position: true,
            ..registration(number, number)
        };
        world.apply(&Command::RegisterNode { registration, replace: false }).unwrap();
        world.report(number, Liveness::Alive);
    }
    assert_eq!(world.record(0).leader, None);
    world
}

pub(super) fn position(last_epoch: u64, log_end: u64) -> Position {
    Position { last_epoch: Epoch(last_epoch), log_end, damaged: false }
}

fn elected(world: &World, positions: &[(u64, Position)]) -> Vec<Command> {
    let status = |number: u64, position| MemberStatus {
        incarnation: world.incarnation(number),
        position: Some(position),
    };
    let statuses =
        positions.iter().map(|(number, position)| (node(*number), status(*number, *position))).collect();
    let ballot = ElectionStatuses { epoch: world.record(0).epoch, statuses };
    wanted(world, &ReconcileInput { ballots: BTreeMap::from([(P, ballot)]), ..quiet() })
}

#[test]
fn candidates_that_can_report_positions_are_asked_before_an_election() {
    let world = leaderless();
    assert_eq!(wanted(&world, &quiet()), []);
    let check = |positions: &[(u64, Position)], expected: u64, expected_by_position: bool| {
        let commands = elected(&world, positions);
        let Some((Command::Elect { leader, by_position, .. }, before)) = commands.split_last() else {
            panic!("{commands:?}");
        };
        assert_eq!((leader, *by_position), (&node(expected), expected_by_position));
        assert!(before.iter().all(|command| matches!(command, Command::Taint { .. })), "{commands:?}");
    };
    check(&[(1, position(1, 9)), (2, position(2, 1)), (3, position(1, 10))], 2, true);
    check(&[(1, position(1, 9)), (3, position(1, 10))], 3, true);
    check(&[(2, position(1, 9)), (1, position(1, 9))], 1, true);
    let damaged = Position { damaged: true, ..position(9, 9) };
    check(&[(1, damaged), (2, position(1, 1))], 2, true);
    check(&[(1, damaged)], 3, false);
    check(&[], 3, false);
}

#[test]
fn statuses_of_an_earlier_election_are_ignored() {
    let world = leaderless();
    let status = MemberStatus { incarnation: Incarnation(2), position: Some(position(1, 1)) };
    let earlier = ElectionStatuses { epoch: Epoch(0), statuses: BTreeMap::from([(node(1), status)]) };
    assert_eq!(wanted(&world, &ReconcileInput { ballots: BTreeMap::from([(P, earlier)]), ..quiet() }), []);
}

#[test]
fn a_suspect_candidate_is_elected_only_if_no_other_one_has_answered() {
    let mut world = leaderless();
    world.report(2, Liveness::Suspect);
    for (answered, expect) in [(&[2][..], 2), (&[2, 3], 3)] {
        let status = |number: &u64| {
            let position = Some(position(1, 10 - number));
            (node(*number), MemberStatus { incarnation: world.incarnation(*number), position })
        };
        let ballot = ElectionStatuses {
            epoch: world.record(0).epoch,
            statuses: answered.iter().map(status).collect(),
        };
        let commands = wanted(&world, &ReconcileInput { ballots: BTreeMap::from([(P, ballot)]), ..quiet() });
        assert_eq!(elections(vec![Action::Propose { token: 0, commands }]), [node(expect)], "{answered:?}");
    }
}

pub(super) fn controller(world: &World) -> Controller {
    world.controller(ControllerConfig::default(), Instant::ORIGIN)
}

pub(super) fn actions(controller: &mut Controller) -> Vec<Action> {
    core::iter::from_fn(|| controller.poll_action()).collect()
}

pub(super) fn elections(actions: Vec<Action>) -> Vec<NodeId> {
    let commands = actions.into_iter().flat_map(|action| match action {
        Action::Propose { commands, .. } => commands,
        _ => Vec::new(),
    });
    commands
        .filter_map(|command| if let Command::Elect { leader, .. } = command { Some(leader) } else { None })
        .collect()
}

#[test]
fn an_election_waits_for_all_responses_until_its_timeout() {
    let world = leaderless();
    let now = Instant::ORIGIN;
    let asked = BTreeMap::from([(P, world.record(0).version)]);
    let ask = |number| Action::AskPositions { node: node(number), partitions: asked.clone() };
    let mut waits = controller(&world);
    assert_eq!(actions(&mut waits), [ask(1), ask(2), ask(3)]);
    let answer = |controller: &mut Controller, number, log_end| {
        let positions = BTreeMap::from([(P, Some(position(1, log_end)))]);
        controller.handle_positions(now, &node(number), world.incarnation(number), &asked, &positions);
        elections(actions(controller))
    };
    assert_eq!(answer(&mut waits, 1, 5), []);
    assert_eq!(answer(&mut waits, 3, 7), []);
    assert_eq!(answer(&mut waits, 2, 6), [node(3)]);

    let mut late = controller(&world);
    drop(actions(&mut late));
    assert_eq!(answer(&mut late, 2, 6), []);
    let due = now + ControllerConfig::default().position_timeout;
    assert!(late.poll_timeout(now).is_some_and(|at| at <= due));
    late.handle_timeout(due);
    assert_eq!(elections(actions(&mut late)), [node(2)]);
}

pub(super) fn report(world: &World, number: u64, fact: ReportKind) -> Report {
    Report { node: node(number), incarnation: world.incarnation(number), partition: P, fact }
}

fn refusal(world: &World, number: u64, stage: Stage) -> Report {
    let record = world.record(0);
    let uid = record.replica(&node(number)).unwrap().uid;
    let (epoch, version, reason) = (record.epoch, record.version, "no".to_string());
    report(world, number, ReportKind::Declined { stage, uid, epoch, version, reason })
}

#[test]
fn the_pause_after_a_refusal_doubles_each_time() {
    let mut world = World::formed(1, 1, 1);
    let mut now = Instant::ORIGIN;
    let mut controller = controller(&world);
    for pause in [2, 4, 8] {
        controller.handle_reports(now, [refusal(&world, 1, Stage::Activate)]);
        apply_all(&mut world, &mut controller, now);
        assert_eq!(world.record(0).leader, None);
        now = now + (Duration::from_secs(pause) - Duration::from_millis(1));
        controller.handle_timeout(now);
        apply_all(&mut world, &mut controller, now);
        assert_eq!(world.record(0).leader, None, "elected before the pause of {pause} s was over");
        now = now + Duration::from_millis(1);
        controller.handle_timeout(now);
        apply_all(&mut world, &mut controller, now);
        assert_eq!(world.record(0).leader, Some(node(1)));
    }
}

pub(super) fn apply_all(world: &mut World, controller: &mut Controller, now: Instant) {
    while let Some(action) = controller.poll_action() {
        if let Action::Propose { token, commands } = action {
            for command in &commands {
                drop(world.apply(command));
            }
            controller.handle_proposed(now, token, world.state.clone());
        }
    }
}

#[test]
fn progress_before_a_lapse_is_ignored() {
    let mut world = World::formed(3, 1, 3);
    let follower = number(world.record(0).followers().next().unwrap());
    let other = number(world.record(0).followers().nth(1).unwrap());
    let caught_up = |world: &World, lapses: u64| {
        let record = world.record(0);
        let uid = record.replica(&node(follower)).unwrap().uid;
        report(world, follower, ReportKind::CaughtUp { uid, epoch: record.epoch, lapses })
    };
    let (version, epoch, lead) = (world.record(0).version, world.record(0).epoch, leader(&world));
    let in_sync = BTreeSet::from([node(lead), node(other)]);
    let (leader, leader_incarnation, added) = (node(lead), Incarnation(1), BTreeMap::new());
    let proposal =
        InSyncProposal { partition: P, version, epoch, leader, leader_incarnation, in_sync, added };
    world.apply(&Command::SetInSync(proposal)).unwrap();
    assert_eq!(world.record(0).replica(&node(follower)).unwrap().out_of_sync_count, 1);
    let mut controller = controller(&world);
    drop(actions(&mut controller));
    controller.handle_reports(Instant::ORIGIN, [caught_up(&world, 0)]);
    assert_eq!(actions(&mut controller), []);
    controller.handle_reports(Instant::ORIGIN, [caught_up(&world, 1)]);
    let proposed = actions(&mut controller);
    assert_matches!(&proposed[..], [Action::Propose { commands, .. }] if matches!(commands[..], [Command::SetInSync(_)]),
        "{proposed:?}");
}

const SUPPORT: Duration = Duration::from_millis(900);

/// The responses to some heartbeats are late, and proposals take a while.
#[test]
fn no_node_is_declared_dead_while_its_support_lasts() {
    let world = World::formed(3, 1, 3);
    let other = node(2);
    for seed in 0..200 {
        let (mut controller, mut random) = (controller(&world), Random::new(seed));
        let (mut supported_until, mut answered_at) = (Instant::ORIGIN, Instant::ORIGIN);
        let (mut pending, mut is_dead) = (None, false);
        for step in 0..100 {
            let now = Instant::ORIGIN + Duration::from_millis(50 * step);
            controller.handle_heartbeat(now, &node(3), Incarnation(1), Duration::ZERO);
            if random.below(12) == 0 {
                answered_at = now;
            }
            if step < 40 && random.below(4) == 0 {
                controller.handle_heartbeat(now, &other, Incarnation(1), now.since(answered_at));
                let support = controller.support(now, &other, Incarnation(1));
                supported_until =
                    supported_until.max(support.map_or(Instant::ORIGIN, |support| now + support));
            }
            controller.handle_timeout(now);
            if let Some(token) = pending.take_if(|_| random.below(8) == 0) {
                controller.handle_proposed(now, token, world.state.clone());
            }
            for action in actions(&mut controller) {
                let Action::Propose { token, commands } = action else { continue };
                pending = Some(token);
                is_dead = commands.iter().any(|command| declares_dead(command, &other));
            }
            if is_dead {
                assert!(
                    supported_until < now,
                    "seed {seed}: supported until {supported_until:?}, dead at {now:?}"
                );
                break;
            }
        }
        assert!(is_dead, "seed {seed}");
    }
}

#[test]
fn a_node_with_a_pending_death_proposal_gets_no_support() {
    let world = World::formed(3, 1, 3);
    let mut controller = controller(&world);
    drop(actions(&mut controller));
    let other = node(2);
    assert_eq!(controller.support(Instant::ORIGIN, &other, Incarnation(1)), Some(SUPPORT));
    assert_eq!(
        controller.support(Instant::ORIGIN, &other, Incarnation(2)),
        None,
        "this is another incarnation"
    );
    // Node 2 is silent, so its death is proposed. It is heard again before the outcome of the proposal is
    // known.
    let mut now = Instant::ORIGIN;
    let mut token_of_death = None;
    for _ in 0..40 {
        now = now + Duration::from_millis(50);
        controller.handle_heartbeat(now, &node(3), Incarnation(1), Duration::ZERO);
        controller.handle_timeout(now);
        for action in actions(&mut controller) {
            if let Action::Propose { token, commands } = action {
                if commands.iter().any(|command| declares_dead(command, &other)) {
                    token_of_death = Some(token);
                    break;
                }
                controller.handle_proposal_lost(now, token);
            }
        }
        if token_of_death.is_some() {
            break;
        }
    }
    let token = token_of_death.expect("a silent node is declared dead");
    controller.handle_heartbeat(now, &other, Incarnation(1), Duration::ZERO);
    assert_eq!(controller.support(now, &other, Incarnation(1)), None);
    controller.handle_proposal_lost(now, token);
    assert_eq!(controller.support(now, &other, Incarnation(1)), None, "the proposal may still be in the log");
    // An entry of another origin doesn't tell whether the proposal is in the log.
    controller.handle_state(now, world.state.clone());
    controller.handle_timeout(now + ControllerConfig::default().proposal_pause);
    let [Action::Propose { token, .. }] = actions(&mut controller)[..] else { panic!("no later proposal") };
    // A later proposal is applied, so the earlier one either was applied before or never will be.
    controller.handle_proposed(now, token, world.state.clone());
    assert_eq!(controller.support(now, &other, Incarnation(1)), Some(SUPPORT));
    assert_eq!(controller.support(now, &node(3), Incarnation(1)), Some(SUPPORT));
}

fn declares_dead(command: &Command, node: &NodeId) -> bool {
    let Command::SetLiveness { changes } = command else { return false };
    changes.iter().any(|change| change.node == *node && change.liveness == Liveness::Dead)
}

/// Returns a controller on node 1 with this `dead_after`, in seconds.
fn controller_with_timeout(world: &World, seconds: u64) -> Controller {
    let mut config = ControllerConfig::default();
    config.detector.dead_after = Duration::from_secs(seconds);
    world.controller(config, Instant::ORIGIN)
}

fn commit_proposals(world: &mut World, controller: &mut Controller, now: Instant) {
    while let Some(action) = controller.poll_action() {
        let Action::Propose { token, commands } = action else { continue };
        commands.iter().for_each(|command| drop(world.state.apply(command)));
        controller.handle_proposed(now, token, world.state.clone());
    }
}

#[test]
fn a_longer_timeout_extends_support_only_after_it_is_recorded() {
    let mut world = World::formed(3, 1, 3);
    let mut controller = controller_with_timeout(&world, 10);
    assert_eq!(controller.support(Instant::ORIGIN, &node(2), Incarnation(1)), Some(SUPPORT));
    commit_proposals(&mut world, &mut controller, Instant::ORIGIN);
    assert_eq!(controller.support(Instant::ORIGIN, &node(2), Incarnation(1)), Some(10 * SUPPORT));
}

#[test]
fn a_shorter_timeout_applies_only_after_earlier_support_has_ended() {
    let mut world = World::formed(3, 1, 3);
    let earlier = Duration::from_secs(10);
    assert_eq!(world.state.apply(&Command::SetDeadAfter { dead_after: earlier }), Ok(Applied::Changed));
    let (mut controller, mut now) = (controller_with_timeout(&world, 1), Instant::ORIGIN);
    while now.elapsed() < earlier {
        assert_eq!((world.state.topology.is_live(&node(2)), world.state.dead_after()), (true, earlier));
        now = controller.poll_timeout(now).expect("nodes are watched");
        controller.handle_heartbeat(now, &node(3), Incarnation(1), Duration::ZERO);
        assert_eq!(controller.support(now, &node(3), Incarnation(1)), Some(SUPPORT));
        controller.handle_timeout(now);
        commit_proposals(&mut world, &mut controller, now);
    }
    assert_eq!((world.state.topology.is_live(&node(2)), world.state.dead_after().as_secs()), (false, 1));
}
