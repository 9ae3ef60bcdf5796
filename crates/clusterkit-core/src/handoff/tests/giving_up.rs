//! Leaders that can't serve give up their leadership, for the whole epoch.

use super::*;

fn not_in_time(version: u64) -> String {
    format!("declined activate v{version}: it was not called in time, or took too long")
}

#[test]
fn a_leader_whose_prepare_hangs_gives_up_its_leadership() {
    let mut world = World::recovered(&["a", "b"], vec![(P, ReplicaUid(1))]);
    assert_eq!(world.see(), ["run#1 prepare u1"]);
    assert_eq!(world.pass(Duration::from_secs(30)), ["overran prepare"]);
    assert_eq!(world.facts(), ["overran prepare"]);
    assert_eq!(world.stages.poll_timeout(), Some(Instant::at(Duration::from_secs(35))));
    assert_eq!(world.pass(Duration::from_secs(5)), NOTHING);
    assert_eq!(world.facts(), [&not_in_time(1), "overran prepare"]);
    assert_eq!(world.elect("b", 2), NOTHING);
    assert_eq!(world.facts(), ["overran prepare"]);
}

#[test]
fn a_leader_whose_prepare_is_refused_gives_up_its_leadership() {
    let mut world = World::recovered(&["a", "b"], vec![(P, ReplicaUid(1))]);
    assert_eq!(world.see(), ["run#1 prepare u1"]);
    assert_eq!(world.refuse(1), NOTHING);
    assert_eq!(world.facts(), ["declined activate v1: no"]);
    // The hook is retried all the same: if no other node can lead, this node leads in the next epoch.
    assert_eq!(world.pass(Duration::from_millis(500)), ["run#2 prepare u1"]);
    assert_eq!(world.done(2), NOTHING);
    assert_eq!(world.facts(), ["declined activate v1: no"]);
    assert_eq!(world.learn(|record| record.epoch = Epoch(2)), ["run#3 activate e2 first"]);
    assert_eq!(world.done(3), ["open e2"]);
}

#[test]
fn a_leader_that_cannot_seal_its_earlier_epoch_gives_up_its_leadership() {
    let mut world = World::leading();
    assert_eq!(world.elect("b", 2), ["end e1", "close#4 e1"]);
    assert_eq!(world.drained(4), ["run#5 seal e1 deposed"]);
    assert_eq!(world.elect("a", 3), ["end e1"]);
    assert_eq!(world.pass(Duration::from_secs(2)), ["overran seal"]);
    assert_eq!(world.facts(), ["overran seal"]);
    assert_eq!(world.pass(Duration::from_secs(5)), NOTHING);
    assert_eq!(world.facts(), [&not_in_time(3), "overran seal"]);
    // The hook ends before the controller has reacted. Another leader may already be elected, so no lease
    // opens.
    assert_eq!(world.done(5), NOTHING);
    assert_eq!(world.facts(), [not_in_time(3)]);
    assert_eq!(world.learn(|record| record.epoch = Epoch(5)), ["run#6 activate e5 first"]);
    assert_eq!(world.done(6), ["open e5"]);
}

#[test]
fn an_activation_that_ends_after_the_leadership_was_given_up_opens_no_lease() {
    let mut world = World::recovered(&["a", "b"], vec![(P, ReplicaUid(1))]);
    assert_eq!(world.see(), ["run#1 prepare u1"]);
    assert_eq!(world.pass(Duration::from_millis(34_500)), ["overran prepare"]);
    assert_eq!(world.done(1), ["run#2 activate e1 first"]);
    assert_eq!(world.pass(Duration::from_millis(500)), ["cancel#2"]);
    assert_eq!(world.facts(), [not_in_time(1)]);
    assert_eq!(world.done(2), NOTHING);
    assert_eq!(world.facts(), [not_in_time(1)]);
    assert_eq!(world.pass(Duration::from_secs(60)), NOTHING);
    assert_eq!(world.elect("b", 2), ["end e1", "run#3 seal e1 deposed"]);
}

#[test]
fn an_activation_that_succeeds_after_its_cancellation_is_not_repeated_in_the_same_epoch() {
    let mut world = World::new(&["a", "b"]);
    world.see();
    world.saved(1);
    world.done(2);
    assert_eq!(world.pass(Duration::from_secs(5)), ["overran activate", "cancel#3"]);
    assert_eq!(world.done(3), NOTHING);
    assert_eq!(world.facts(), ["declined activate v1: it took too long"]);
    // The hook is not called again either if a handover is requested and cancelled before the epoch ends.
    assert_eq!(world.learn(|record| record.transfer_target = Some(node("b"))), ["run#4 seal e1 for b"]);
    assert_eq!(world.done(4), NOTHING);
    assert_eq!(world.learn(|record| record.transfer_target = None), NOTHING);
    assert_eq!(world.facts(), ["declined activate v3: it took too long"]);
}

#[test]
fn a_seal_that_never_ends_costs_the_leadership() {
    let mut world = World::leading();
    world.learn(|record| record.transfer_target = Some(node("b")));
    world.drained(4);
    assert_eq!(world.pass(Duration::from_secs(2)), ["overran seal", "cancel#5"]);
    assert_eq!(world.learn(|record| record.transfer_target = None), NOTHING);
    assert_eq!(world.facts(), ["overran seal"]);
    assert_eq!(world.pass(Duration::from_secs(7)), ["abort#5"]);
    assert_eq!(world.facts(), [&not_in_time(3), "overran seal"]);
}

#[test]
fn a_refusal_in_an_earlier_epoch_is_not_reported_for_the_current_one() {
    let mut world = World::new(&["a", "b"]);
    world.see();
    world.saved(1);
    world.done(2);
    assert_eq!(world.pass(Duration::from_secs(5)), ["overran activate", "cancel#3"]);
    assert_eq!(world.facts(), ["declined activate v1: it took too long", "overran activate"]);
    // In a new epoch it is not known yet whether the replica can lead.
    assert_eq!(world.learn(|record| record.epoch = Epoch(3)), ["end e1"]);
    assert_eq!(world.facts(), ["overran activate"]);
    assert_eq!(world.answer(3, Outcome::Aborted), ["run#4 seal e1 deposed"]);
    assert_eq!(world.done(4), ["run#5 activate e3 first"]);
}

#[test]
fn a_handover_that_waits_for_an_earlier_seal_for_too_long_costs_the_leadership() {
    let mut world = World::leading();
    assert_eq!(world.elect("b", 2), ["end e1", "close#4 e1"]);
    assert_eq!(world.drained(4), ["run#5 seal e1 deposed"]);
    let elected = |record: &mut Partition| {
        record.leader = Some(node("a"));
        record.epoch = Epoch(3);
        record.transfer_target = Some(node("b"));
    };
    assert_eq!(world.learn(elected), ["end e1"]);
    assert_eq!(world.pass(Duration::from_secs(2)), ["overran seal"]);
    assert_eq!(world.facts(), ["overran seal"]);
    // The time continues when the handover is cancelled and requested again.
    assert_eq!(world.learn(|record| record.transfer_target = None), ["end e1"]);
    assert_eq!(world.pass(Duration::from_secs(4)), NOTHING);
    assert_eq!(world.learn(|record| record.transfer_target = Some(node("b"))), ["end e1"]);
    assert_eq!(world.pass(Duration::from_secs(1)), NOTHING);
    assert_eq!(world.facts(), [&not_in_time(5), "overran seal"]);
}

#[test]
fn the_deadline_of_activate_begins_when_enough_replicas_are_in_sync() {
    let mut world = World::recovered(&["a", "b"], vec![(P, ReplicaUid(1))]);
    world.stages = world.stages.leading_at_once();
    world.record.min_in_sync = 2;
    world.record.in_sync.remove(&node("b"));
    world.see();
    assert_eq!(world.done(1), ["run#2 activate e1 first"]);
    assert_eq!(world.pass(Duration::from_secs(600)), NOTHING);
    world.now = world.now + Duration::from_secs(4);
    assert_eq!(world.learn(|record| record.in_sync.extend([node("b")])), NOTHING);
    assert_eq!(world.pass(Duration::from_secs(4)), NOTHING);
    assert_eq!(world.facts(), NOTHING);
    assert_eq!(world.pass(Duration::from_secs(1)), ["overran activate", "cancel#2"]);
}
