//! Rules of the replication protocol that the control plane enforces, with at least one test for each.

use alloc::sync::Arc;

use super::*;
use crate::id::Epoch;

const P: PartitionId = PartitionId(0);

/// Returns one partition with a replica on each of `nodes` nodes, its leader and its followers.
fn partition(nodes: u32) -> (World, NodeId, Vec<NodeId>) {
    let world = World::formed(u64::from(nodes), 1, nodes).with_min_in_sync(nodes / 2 + 1);
    let record = world.record(0);
    let (leader, followers) = (record.leader.clone().unwrap(), record.followers().cloned().collect());
    (world, leader, followers)
}

fn resign(world: &World, leader: &NodeId) -> Command {
    let (version, epoch) = (world.record(0).version, world.record(0).epoch);
    Command::Resign { partition: P, version, epoch, node: leader.clone() }
}

fn elect(world: &World, leader: &NodeId) -> Command {
    let version = world.record(0).version;
    Command::Elect { partition: P, version, leader: leader.clone(), by_position: false }
}

fn number(node: &NodeId) -> u64 {
    node.as_str().trim_start_matches('n').parse().unwrap()
}

#[test]
fn l3_the_record_names_a_leader_that_resigned_until_the_next_epoch_ends() {
    let (mut world, leader, others) = partition(3);
    assert_eq!(world.record(0).stepped_down_leader, None);
    world.apply(&resign(&world, &leader)).unwrap();
    assert_eq!(
        (&world.record(0).leader, &world.record(0).stepped_down_leader),
        (&None, &Some(leader.clone()))
    );
    // The node has given up its lease, so later events don't change the entry.
    world.restart(number(&leader), 77);
    world.report(number(&leader), Liveness::Dead);
    assert_eq!(world.record(0).stepped_down_leader, Some(leader.clone()));
    world.apply(&elect(&world, &others[0])).unwrap();
    assert_eq!(world.record(0).stepped_down_leader, Some(leader));
}

#[test]
fn l3_the_record_names_no_resigned_leader_if_the_epoch_ended_in_another_way() {
    let check = |what: &str, end: fn(&mut World, &NodeId, &NodeId)| {
        let (mut world, first, others) = partition(3);
        world.apply(&resign(&world, &first)).unwrap();
        world.apply(&elect(&world, &others[0])).unwrap();
        end(&mut world, &others[0], &others[1]);
        assert_eq!(world.record(0).stepped_down_leader, None, "{what}");
        assert_ne!(world.record(0).leader.as_ref(), Some(&others[0]), "{what}");
    };
    check("a crash", |world, leader, _| world.report(number(leader), Liveness::Dead));
    check("a restart", |world, leader, _| world.restart(number(leader), 77));
    check("a removal", |world, leader, _| {
        world.apply(&Command::RemoveNode { node: leader.clone(), force: true }).unwrap();
    });
    check("a handoff", |world, leader, target| {
        begin_transfer(world, target);
        world.apply(&handoff(world, leader)).unwrap();
    });
    check("a revocation", |world, _, _| {
        let (version, epoch) = (world.record(0).version, world.record(0).epoch);
        world.apply(&Command::Revoke { partition: P, version, epoch }).unwrap();
    });
}

fn begin_transfer(world: &mut World, target: &NodeId) {
    let (version, target) = (world.record(0).version, target.clone());
    world.apply(&Command::BeginTransfer { partition: P, version, target }).unwrap();
}

fn handoff(world: &World, leader: &NodeId) -> Command {
    let (version, epoch, from) = (world.record(0).version, world.record(0).epoch, leader.clone());
    Command::Handoff { partition: P, version, epoch, from, log_end: 7 }
}

#[test]
fn m4_a_handoff_passes_leadership_on_in_one_step() {
    let (mut world, leader, others) = partition(3);
    begin_transfer(&mut world, &others[1]);
    let (before, command) = (world.record(0).clone(), handoff(&world, &leader));
    world.apply(&command).unwrap();
    let after = world.record(0);
    assert_eq!((after.epoch, after.version), (before.epoch.next(), before.version.next()));
    assert_eq!((&after.leader, &after.transfer_target), (&Some(others[1].clone()), &None));
    let stale = Rejected::StaleVersion { partition: P, current: after.version };
    assert_eq!(world.apply(&command), Err(stale), "a repeated handoff has no effect");
}

#[test]
fn m4_a_handoff_of_another_leader_or_epoch_is_refused() {
    let (mut world, leader, others) = partition(3);
    begin_transfer(&mut world, &others[1]);
    let refused = Err(Rejected::OtherState { partition: P });
    assert_eq!(world.apply(&handoff(&world, &others[0])), refused);
    let Command::Handoff { version, epoch, from, log_end, .. } = handoff(&world, &leader) else { panic!() };
    let earlier = Command::Handoff { partition: P, version, epoch: Epoch(epoch.0 - 1), from, log_end };
    assert_eq!(world.apply(&earlier), refused);
}

/// The target leaves, or is tainted, after the leader has stopped for the handover.
#[test]
fn m4_a_rejected_handoff_lets_the_old_leader_resume() {
    let check = |what: &str, spoil: fn(&mut World, &NodeId)| {
        let (mut world, leader, others) = partition(2);
        begin_transfer(&mut world, &others[0]);
        spoil(&mut world, &others[0]);
        let (before, command) = (world.record(0).clone(), handoff(&world, &leader));
        let refused = Rejected::NotElectable { partition: P, node: others[0].clone() };
        assert_eq!(world.apply(&command), Err(refused), "{what}");
        let after = world.record(0).clone();
        assert_eq!((&after.leader, after.epoch), (&Some(leader), before.epoch), "{what}");
        assert_eq!((after.version, &after.transfer_target), (before.version.next(), &None), "{what}");
        let stale = Rejected::StaleVersion { partition: P, current: after.version };
        assert_eq!(world.apply(&command), Err(stale), "{what}");
    };
    check("left", |world, target| {
        world.state.node_mut(target).unwrap().stage = MembershipStage::Left;
    });
    check("tainted", |world, target| {
        Arc::make_mut(&mut world.state.topology.partitions[0]).tainted.insert(target.clone());
    });
}

#[test]
fn f6b_a_resignation_must_match_the_leader_the_version_and_the_epoch() {
    let (mut world, leader, others) = partition(3);
    let refused = Err(Rejected::OtherState { partition: P });
    assert_eq!(world.apply(&resign(&world, &others[0])), refused);
    let command = resign(&world, &leader);
    let Command::Resign { version, epoch, node, .. } = command.clone() else { panic!() };
    let earlier = Command::Resign { partition: P, version, epoch: Epoch(epoch.0 - 1), node };
    assert_eq!(world.apply(&earlier), refused);
    assert_eq!(world.apply(&command), Ok(Applied::Changed));
    let stale = Rejected::StaleVersion { partition: P, current: world.record(0).version };
    assert_eq!(world.apply(&command), Err(stale), "a repeated resignation does not end a later epoch");
}

#[test]
fn f6b_a_leader_without_a_successor_resumes_after_its_resignation() {
    let (mut world, leader, others) = partition(2);
    world.report(number(&others[0]), Liveness::Dead);
    let (before, command) = (world.record(0).clone(), resign(&world, &leader));
    assert_eq!(world.apply(&command), Err(Rejected::NoSuccessor { partition: P }));
    let expected = Partition { version: before.version.next(), ..before };
    assert_eq!(*world.record(0), expected);
    let stale = Rejected::StaleVersion { partition: P, current: expected.version };
    assert_eq!(world.apply(&command), Err(stale));
}

#[test]
fn f6_a_revocation_ends_the_epoch_that_it_names_and_no_other() {
    let (mut world, _, _) = partition(3);
    let (version, epoch) = (world.record(0).version, world.record(0).epoch);
    let revoke = |epoch| Command::Revoke { partition: P, version, epoch };
    assert_eq!(world.apply(&revoke(epoch.next())), Err(Rejected::OtherState { partition: P }));
    assert_eq!(world.apply(&revoke(epoch)), Ok(Applied::Changed));
    assert_eq!((&world.record(0).leader, &world.record(0).stepped_down_leader), (&None, &None));
}

/// Returns a proposal of the leader that would be accepted.
fn proposal(world: &World, in_sync: &[&NodeId], added: &[&NodeId]) -> InSyncProposal {
    let record = world.record(0);
    let run = |node: &NodeId| world.state.topology.node(node).unwrap().incarnation;
    let leader = record.leader.clone().unwrap();
    InSyncProposal {
        partition: P,
        version: record.version,
        epoch: record.epoch,
        leader_incarnation: run(&leader),
        leader,
        in_sync: in_sync.iter().copied().cloned().collect(),
        added: added.iter().map(|node| ((*node).clone(), run(node))).collect(),
    }
}

/// Returns four nodes and a partition with three replicas: its leader, its followers, and the node without a
/// replica.
fn three_of_four() -> (World, NodeId, [NodeId; 2], NodeId) {
    let world = World::formed(4, 1, 3);
    let record = world.record(0);
    let followers: Vec<_> = record.followers().cloned().collect();
    let other = (1..=4).map(node).find(|node| !record.holds(node)).unwrap();
    let leader = record.leader.clone().unwrap();
    (world, leader, followers.try_into().unwrap(), other)
}

#[test]
fn s4_a_refused_proposal_makes_a_new_version_and_changes_nothing_else() {
    type Change = fn(&mut InSyncProposal, &NodeId, &NodeId);
    let check = |what: &str, change: Change| {
        let (mut world, leader, [a, b], other) = three_of_four();
        world.report(number(&b), Liveness::Dead);
        world.restart(number(&b), 77);
        world.report(number(&b), Liveness::Alive);
        let mut proposal = proposal(&world, &[&leader, &a, &b], &[&b]);
        change(&mut proposal, &b, &other);
        let before = world.record(0).clone();
        let command = Command::SetInSync(proposal);
        let refusal = world.apply(&command).expect_err(what);
        assert!(!matches!(refusal, Rejected::StaleVersion { .. }), "{what}: {refusal}");
        let expected = Partition { version: before.version.next(), ..before };
        assert_eq!(*world.record(0), expected, "{what}");
        let stale = Rejected::StaleVersion { partition: P, current: expected.version };
        assert_eq!(world.apply(&command), Err(stale), "{what}: the repeated proposal has no effect");
    };
    check("of another epoch", |proposal, _, _| proposal.epoch = proposal.epoch.next());
    check("of another leader", |proposal, follower, _| proposal.leader = follower.clone());
    check("of an earlier run of the leader", |proposal, _, _| proposal.leader_incarnation = Incarnation(0));
    check("without its leader", |proposal, _, _| _ = proposal.in_sync.remove(&proposal.leader));
    check("with a node without a replica", |proposal, _, other| {
        proposal.in_sync.insert(other.clone());
        proposal.added.insert(other.clone(), Incarnation(1));
    });
    check("with a new member that is not listed as caught up", |proposal, _, _| proposal.added.clear());
    check("below the minimum", |proposal, _, _| {
        proposal.in_sync = BTreeSet::from([proposal.leader.clone()]);
        proposal.added.clear();
    });
    check("with an earlier incarnation of a new member", |proposal, follower, _| {
        proposal.added.insert(follower.clone(), Incarnation(1));
    });
}

#[test]
fn s5_a_member_is_added_only_while_it_lives() {
    let (mut world, leader, [a, b], _) = three_of_four();
    world.report(number(&b), Liveness::Dead);
    let command = Command::SetInSync(proposal(&world, &[&leader, &a, &b], &[&b]));
    assert_eq!(world.apply(&command), Err(Rejected::ProposalRefused { partition: P }));
    world.report(number(&b), Liveness::Alive);
    let command = Command::SetInSync(proposal(&world, &[&leader, &a, &b], &[&b]));
    assert_eq!(world.apply(&command), Ok(Applied::Changed));
}

#[test]
fn s3_a_dead_member_at_the_minimum_is_swapped_in_one_step() {
    let (mut world, leader, [a, b], _) = three_of_four();
    world.report(number(&b), Liveness::Dead);
    world.report(number(&a), Liveness::Dead);
    world.report(number(&b), Liveness::Alive);
    assert_eq!(world.record(0).in_sync, BTreeSet::from([leader.clone(), a]));
    let command = Command::SetInSync(proposal(&world, &[&leader, &b], &[&b]));
    assert_eq!(world.apply(&command), Ok(Applied::Changed));
    assert_eq!(world.record(0).in_sync, BTreeSet::from([leader, b]));
}

#[test]
fn f1_a_dead_node_loses_leadership_and_leaves_the_in_sync_set_unless_it_is_at_its_minimum() {
    let (mut world, leader, [a, b], _) = three_of_four();
    let before = world.record(0).clone();
    world.report(number(&leader), Liveness::Dead);
    let record = world.record(0);
    assert_eq!((&record.leader, record.version), (&None, before.version.next()));
    assert_eq!(record.in_sync, BTreeSet::from([a.clone(), b.clone()]));
    world.report(number(&a), Liveness::Dead);
    assert_eq!(world.record(0).in_sync, BTreeSet::from([a.clone(), b]));
    let refused = Rejected::NotElectable { partition: P, node: a.clone() };
    assert_eq!(world.apply(&elect(&world, &a)), Err(refused), "the node is in the in-sync set, but dead");
}

#[test]
fn f1_the_last_complete_member_stays_in_sync_even_if_it_is_dead() {
    let (mut world, leader, [a, b], _) = three_of_four();
    Arc::make_mut(&mut world.state.topology.partitions[0]).tainted.extend([a.clone(), b.clone()]);
    world.report(number(&leader), Liveness::Dead);
    let record = world.record(0);
    assert_eq!((&record.leader, &record.in_sync), (&None, &BTreeSet::from([leader, a, b])));
}

#[test]
fn r1_r2_a_restarted_node_has_a_new_incarnation_and_leads_nothing() {
    let (mut world, leader, _, _) = three_of_four();
    let before = world.record(0).clone();
    world.restart(number(&leader), 77);
    assert_eq!(world.incarnation(number(&leader)), Incarnation(2));
    let expected = Partition { leader: None, version: before.version.next(), ..before.clone() };
    assert_eq!(*world.record(0), expected);
    world.report(number(&leader), Liveness::Alive);
    world.apply(&elect(&world, &leader)).unwrap();
    assert_eq!(world.record(0).epoch, before.epoch.next());
}

#[test]
fn r3_a_node_that_may_have_lost_data_leaves_the_in_sync_set_or_is_tainted_if_needed_there() {
    let (mut world, _, [a, b], _) = three_of_four();
    let returns = |world: &mut World, node: &NodeId| {
        let number = number(node);
        let registration = Registration { damaged: true, boot: BootId(77), ..registration(number, number) };
        world.apply(&Command::RegisterNode { registration, replace: false }).unwrap();
    };
    let uids = world.record(0).replicas.clone();
    returns(&mut world, &a);
    assert!(!world.record(0).in_sync.contains(&a));
    returns(&mut world, &b);
    assert_eq!(world.record(0).tainted, BTreeSet::from([b.clone()]));
    let now = world.record(0).replicas.iter().map(|replica| replica.uid);
    assert!(now.eq(uids.iter().map(|replica| replica.uid)), "the replicas keep their uids");
    world.report(number(&b), Liveness::Alive);
    let refused = Rejected::NotElectable { partition: P, node: b.clone() };
    let (version, target) = (world.record(0).version, b);
    assert_eq!(world.apply(&Command::BeginTransfer { partition: P, version, target }), Err(refused));
}

#[test]
fn r4_a_taint_is_cleared_by_a_proposal_that_names_the_run_that_caught_up() {
    let (mut world, leader, others) = partition(2);
    let number = number(&others[0]);
    let registration = Registration { damaged: true, boot: BootId(77), ..registration(number, number) };
    world.apply(&Command::RegisterNode { registration, replace: false }).unwrap();
    world.report(number, Liveness::Alive);
    let tainted = BTreeSet::from([others[0].clone()]);
    // A proposal that keeps a tainted member but doesn't list it as caught up clears no taint.
    let keeps = Command::SetInSync(proposal(&world, &[&leader, &others[0]], &[]));
    assert_eq!(world.apply(&keeps), Ok(Applied::Changed));
    assert_eq!(world.record(0).tainted, tainted);
    let mut earlier = proposal(&world, &[&leader, &others[0]], &[&others[0]]);
    earlier.added.insert(others[0].clone(), Incarnation(1));
    let stale = Rejected::StaleIncarnation { node: others[0].clone(), current: Incarnation(2) };
    assert_eq!(world.apply(&Command::SetInSync(earlier)), Err(stale));
    assert_eq!(world.record(0).tainted, tainted);
    let clears = Command::SetInSync(proposal(&world, &[&leader, &others[0]], &[&others[0]]));
    assert_eq!(world.apply(&clears), Ok(Applied::Changed));
    assert_eq!(world.record(0).tainted, BTreeSet::new());
}

#[test]
fn f2_a_taint_must_match_the_version_and_the_incarnation() {
    let (mut world, leader, [a, b], other) = three_of_four();
    let taint = |world: &World, node: &NodeId, run| {
        let (version, node, incarnation) = (world.record(0).version, node.clone(), Incarnation(run));
        Command::Taint { partition: P, version, node, incarnation }
    };
    let stale = Rejected::StaleIncarnation { node: a.clone(), current: Incarnation(1) };
    assert_eq!(world.apply(&taint(&world, &a, 2)), Err(stale));
    let other_state = Err(Rejected::OtherState { partition: P });
    assert_eq!(world.apply(&taint(&world, &leader, 1)), other_state, "a leader resigns by itself");
    assert_eq!(world.apply(&taint(&world, &other, 1)), other_state);
    let first = taint(&world, &a, 1);
    assert_eq!(world.apply(&first), Ok(Applied::Changed));
    assert_eq!(world.record(0).in_sync, BTreeSet::from([leader.clone(), b.clone()]));
    let stale = Rejected::StaleVersion { partition: P, current: world.record(0).version };
    assert_eq!(world.apply(&first), Err(stale));
    let lapses = world.record(0).replica(&b).unwrap().out_of_sync_count;
    assert_eq!(world.apply(&taint(&world, &b, 1)), Ok(Applied::Changed));
    assert_eq!(world.record(0).in_sync, BTreeSet::from([leader, b.clone()]), "the minimum needs the replica");
    assert_eq!(world.record(0).tainted, BTreeSet::from([b.clone()]));
    assert_eq!(
        world.record(0).replica(&b).unwrap().out_of_sync_count,
        lapses + 1,
        "the replica has to catch up again"
    );
    assert_eq!(world.apply(&taint(&world, &b, 1)), Ok(Applied::Unchanged));
}

#[test]
fn d2_a_damaged_replica_gets_a_new_uid() {
    let renew = |world: &World, node: &NodeId| {
        let (version, node) = (world.record(0).version, node.clone());
        let incarnation = world.state.topology.node(&node).unwrap().incarnation;
        Command::ReplaceReplica { partition: P, version, node, incarnation }
    };
    let (mut world, leader, [a, b], other) = three_of_four();
    let uid = |world: &World, node: &NodeId| world.record(0).replica(node).unwrap().uid;
    let newest = |world: &World| world.record(0).replicas.iter().map(|replica| replica.uid).max().unwrap();
    assert_eq!(world.apply(&renew(&world, &other)), Err(Rejected::OtherState { partition: P }));
    // A follower that the in-sync set doesn't need.
    let (before, command) = (newest(&world), renew(&world, &a));
    assert_eq!(world.apply(&command), Ok(Applied::Changed));
    assert!(uid(&world, &a) > before && !world.record(0).in_sync.contains(&a));
    let stale = Rejected::StaleVersion { partition: P, current: world.record(0).version };
    assert_eq!(world.apply(&command), Err(stale), "a repeated command does not replace the replica again");
    // The leader, which the in-sync set needs.
    let (before, epoch) = (newest(&world), world.record(0).epoch);
    assert_eq!(world.apply(&renew(&world, &leader)), Ok(Applied::Changed));
    let record = world.record(0);
    assert!(uid(&world, &leader) > before);
    assert_eq!((&record.leader, record.epoch, &record.stepped_down_leader), (&None, epoch, &None));
    assert_eq!(record.in_sync, BTreeSet::from([leader.clone(), b]));
    assert_eq!(record.tainted, BTreeSet::from([leader.clone()]));
    let refused = Rejected::NotElectable { partition: P, node: leader.clone() };
    assert_eq!(world.apply(&elect(&world, &leader)), Err(refused));
}

#[test]
fn d2_damaged_replicas_in_a_registration_get_new_uids() {
    let mut world = World::formed(3, 2, 3);
    let other = world.record(1).clone();
    let uid = world.record(0).replica(&node(2)).unwrap().uid;
    let registers = |world: &mut World, boot, replicas_damaged| {
        let registration = Registration { replicas_damaged, boot: BootId(boot), ..registration(2, 2) };
        world.apply(&Command::RegisterNode { registration, replace: false })
    };
    registers(&mut world, 77, BTreeMap::from([(P, uid)])).unwrap();
    assert!(!world.record(0).in_sync.contains(&node(2)));
    let now = world.record(0).replica(&node(2)).unwrap().uid;
    assert!(now > uid);
    assert_eq!(world.record(1).in_sync, other.in_sync, "the node's other replica is undamaged");
    // The node reports the uid of its old replica again. The new replica is not damaged.
    registers(&mut world, 78, BTreeMap::from([(P, uid), (PartitionId(9), uid)])).unwrap();
    assert_eq!(world.record(0).replica(&node(2)).unwrap().uid, now);
    let many = (0..2_000).map(|number| (PartitionId(number), uid)).collect();
    let invalid = Rejected::Invalid { reason: InvalidReason::TooManyDamaged };
    assert_eq!(registers(&mut world, 79, many), Err(invalid));
}

/// Adds a replica that has caught up to the in-sync set.
fn extend(world: &mut World, node: &NodeId) {
    let in_sync: Vec<_> = world.record(0).in_sync.iter().cloned().chain([node.clone()]).collect();
    let command = Command::SetInSync(proposal(world, &in_sync.iter().collect::<Vec<_>>(), &[node]));
    assert_eq!(world.apply(&command), Ok(Applied::Changed));
}

fn start_move(world: &mut World, source: Option<&NodeId>, target: &NodeId) {
    let version = world.record(0).version;
    let movement = crate::topology::ReplicaMove { source: source.cloned(), target: target.clone() };
    world.apply(&Command::StartMove { partition: P, version, movement }).unwrap();
}

#[test]
fn m1_the_target_of_a_move_starts_out_of_sync_with_a_new_uid() {
    let (mut world, _, [a, _], other) = three_of_four();
    let newest = world.record(0).replicas.iter().map(|replica| replica.uid).max().unwrap();
    start_move(&mut world, Some(&a), &other);
    let record = world.record(0);
    assert!(record.replica(&other).unwrap().uid > newest);
    assert!(!record.in_sync.contains(&other));
}

#[test]
fn m5_the_source_is_removed_only_if_enough_replicas_remain_in_sync() {
    let (mut world, leader, [a, b], other) = three_of_four();
    let finish = |world: &World| Command::FinishMove { partition: P, version: world.record(0).version };
    start_move(&mut world, Some(&a), &other);
    assert_eq!(world.apply(&finish(&world)), Err(Rejected::OtherState { partition: P }));
    world.report(number(&b), Liveness::Dead);
    extend(&mut world, &other);
    world.report(number(&other), Liveness::Dead);
    assert_eq!(world.record(0).in_sync, BTreeSet::from([leader.clone(), a.clone()]));
    assert_eq!(world.apply(&finish(&world)), Err(Rejected::OtherState { partition: P }));
    world.report(number(&other), Liveness::Alive);
    extend(&mut world, &other);
    assert_eq!(world.apply(&finish(&world)), Ok(Applied::Changed));
    assert_eq!(world.record(0).in_sync, BTreeSet::from([leader, other]));
    assert!(!world.record(0).holds(&a));
}

#[test]
fn m5_a_tainted_member_does_not_replace_a_complete_one() {
    let mut world = World::formed(3, 1, 3).with_min_in_sync(3);
    let followers = Vec::from_iter(world.record(0).followers().cloned());
    let wiped = followers[0].as_str()[1..].parse().unwrap();
    world.report(wiped, Liveness::Dead);
    world.register(wiped, 99).unwrap();
    world.report(wiped, Liveness::Alive);
    world.apply(&Command::SetMinInSync { min_in_sync: Some(2) }).unwrap();
    world.apply(&Command::SetReplicationFactor { replication_factor: 2 }).unwrap();
    let drop = |node: &NodeId| Command::DropReplica {
        partition: P,
        version: world.record(0).version,
        node: node.clone(),
    };
    let (tainted, complete) = (drop(&followers[0]), drop(&followers[1]));
    assert_eq!(world.apply(&complete), Err(Rejected::BelowMinInSync { partition: P, min_in_sync: 2 }));
    assert_eq!(world.apply(&tainted), Ok(Applied::Changed));
}

/// The minimum depends on the replication factor, not on the current number of replicas.
#[test]
fn m5_dropping_copies_that_are_wanted_does_not_lower_the_minimum() {
    let mut world = World::formed(4, 1, 4).with_min_in_sync(3);
    let drop = |world: &World| {
        let (version, node) = (world.record(0).version, world.record(0).followers().last().unwrap().clone());
        Command::DropReplica { partition: P, version, node }
    };
    assert_eq!(world.apply(&drop(&world)), Ok(Applied::Changed));
    let below = Rejected::BelowMinInSync { partition: P, min_in_sync: 3 };
    assert_eq!(world.apply(&drop(&world)), Err(below));
    world.apply(&Command::SetReplicationFactor { replication_factor: 2 }).unwrap();
    assert_eq!(world.apply(&drop(&world)), Ok(Applied::Changed));
    assert_eq!((world.record(0).min_in_sync, world.record(0).in_sync.len()), (2, 2));
}

#[test]
fn s5_the_minimum_rises_although_the_in_sync_set_stays_the_same() {
    let factor = |replication_factor| Command::SetReplicationFactor { replication_factor };
    let drain = [Command::Drain { node: node(3) }, Command::CancelDrain { node: node(3) }];
    for [shrink, undo] in [drain, [factor(2), factor(3)]] {
        let mut world = World::formed(3, 1, 3);
        for command in [shrink, Command::SetMinInSync { min_in_sync: Some(3) }, undo] {
            assert_eq!(world.apply(&command), Ok(Applied::Changed));
        }
        world.settle();
        assert_eq!(world.record(0).min_in_sync, 3);
    }
}

#[test]
fn s5_the_target_of_a_move_does_not_raise_the_minimum_before_it_is_in_sync() {
    let mut world = World::formed(2, 1, 3);
    world.join(3);
    start_move(&mut world, None, &node(3));
    let facts = ReconcileInput { caught_up: BTreeMap::new(), ..world.facts() };
    assert_eq!(reconcile(&world.state, &facts, Limits::default()), []);
}

/// Otherwise the source could never be removed when a single replica moves.
#[test]
fn m5_the_source_of_a_move_does_not_raise_the_minimum() {
    let mut world = World::formed(1, 1, 3);
    world.join(2);
    start_move(&mut world, Some(&node(1)), &node(2));
    extend(&mut world, &node(2));
    assert_eq!(world.record(0).min_in_sync, 1);
    begin_transfer(&mut world, &node(2));
    world.apply(&handoff(&world, &node(1))).unwrap();
    let finish = Command::FinishMove { partition: P, version: world.record(0).version };
    assert_eq!(world.apply(&finish), Ok(Applied::Changed));
    assert_eq!(world.record(0).in_sync, BTreeSet::from([node(2)]));
}

#[test]
fn m4_a_handover_to_a_replica_found_damaged_is_cancelled() {
    type DamageReport = fn(PartitionVersion, NodeId) -> Command;
    let check = |report: DamageReport| {
        let (mut world, leader, others) = partition(3);
        begin_transfer(&mut world, &others[0]);
        let command = report(world.record(0).version, others[0].clone());
        assert_eq!(world.apply(&command), Ok(Applied::Changed));
        let record = world.record(0);
        assert_eq!((&record.transfer_target, &record.leader), (&None, &Some(leader)), "{command:?}");
    };
    check(|version, node| Command::Taint { partition: P, version, node, incarnation: Incarnation(1) });
    check(|version, node| Command::ReplaceReplica {
        partition: P,
        version,
        node,
        incarnation: Incarnation(1),
    });
}
