//! Limits for concurrent hooks, and the order of waiting partitions.

use super::*;

#[test]
fn the_number_of_copies_prepared_at_once_is_limited() {
    let config = HookConfig { copies_max: 2, ..HookConfig::default() };
    let mut world = World::new(&["b", "a"]);
    let noted = |p| (PartitionId(p), ReplicaUid(2));
    world.stages = HookScheduler::new(config, node("a"), Incarnation(1), (0..4).map(noted).collect());
    world.record.in_sync.remove(&node("a"));
    world.record.leader = None;
    world.see_many(4);
    assert_eq!(world.actions(), ["run#1 prepare u2", "run#2 prepare u2"]);
    // Waiting for a slot doesn't count towards the deadline.
    assert_eq!(world.pass(Duration::from_secs(31)), ["overran prepare", "overran prepare"]);
    assert_eq!(world.done(1), ["run#3 prepare u2"]);
    assert_eq!(world.done(2), ["run#4 prepare u2"]);
    assert_eq!(world.pass(Duration::from_secs(29)), NOTHING);
}

#[test]
fn in_sync_replicas_do_not_wait_for_slots_used_by_copies() {
    let config = HookConfig { copies_max: 1, ..HookConfig::default() };
    let mut world = World::new(&["b", "a"]);
    let noted = |p| (PartitionId(p), ReplicaUid(2));
    world.stages = HookScheduler::new(config, node("a"), Incarnation(1), (0..3).map(noted).collect());
    world.record.in_sync.remove(&node("a"));
    world.see_many(3);
    assert_eq!(world.actions(), ["run#1 prepare u2"]);
    // The copy that uses the slot may itself wait for a leader that waits for a slot on another node.
    let mut led = Partition { id: PartitionId(1), ..world.record.clone() };
    led.in_sync.insert(node("a"));
    led.leader = Some(node("a"));
    led.epoch = Epoch(2);
    assert_eq!(world.see_beside(led), ["run#2 prepare u2"]);
    assert_eq!(world.done(2), ["run#3 activate e2 first"]);
    let mut followed = Partition { id: PartitionId(2), ..world.record.clone() };
    followed.in_sync.insert(node("a"));
    assert_eq!(world.see_beside(followed), ["run#4 prepare u2"]);
}

/// Returns in-sync replicas of `partitions` partitions, all noted, with one slot for them.
fn crowded(partitions: u32) -> World {
    let config = HookConfig { copies_max: 1, ..HookConfig::default() };
    let mut world = World::new(&["b", "a"]);
    let noted = |p| (PartitionId(p), ReplicaUid(2));
    world.stages =
        HookScheduler::new(config, node("a"), Incarnation(1), (0..partitions).map(noted).collect());
    world.see_many(partitions);
    world
}

#[test]
fn the_number_of_in_sync_replicas_prepared_at_once_is_limited() {
    let mut world = crowded(3);
    assert_eq!(world.actions(), ["run#1 prepare u2"]);
    // Waiting for a slot doesn't count towards the deadline.
    assert_eq!(world.pass(Duration::from_secs(29)), NOTHING);
    assert_eq!(world.done(1), ["run#2 prepare u2"]);
    assert_eq!(world.refuse(2), ["run#3 prepare u2"]);
    assert_eq!(world.done(3), NOTHING);
    assert_eq!(world.pass(Duration::from_millis(500)), ["run#4 prepare u2"]);
}

#[test]
fn replicas_that_should_lead_are_prepared_before_followers() {
    let mut world = crowded(4);
    assert_eq!(world.actions(), ["run#1 prepare u2"]);
    let led = Partition { id: PartitionId(3), leader: Some(node("a")), ..world.record.clone() };
    assert_eq!(world.see_beside(led), NOTHING);
    assert_eq!(world.done(1), ["run#2 prepare u2"]);
    // `activate` needs no slot, so the next follower gets the free one.
    assert_eq!(world.done(2), ["run#3 activate e1 first", "run#4 prepare u2"]);
}

#[test]
fn a_prepare_that_hangs_does_not_block_others() {
    let mut world = crowded(3);
    assert_eq!(world.actions(), ["run#1 prepare u2"]);
    assert_eq!(world.stages.poll_timeout(), Some(Instant::at(Duration::from_secs(30))));
    assert_eq!(world.pass(Duration::from_secs(30)), ["overran prepare", "run#2 prepare u2"]);
    assert_eq!(world.done(2), ["run#3 prepare u2"]);
    assert_eq!(world.done(1), NOTHING);
}

#[test]
fn a_copy_deferred_for_zero_time_frees_its_slot() {
    let config = HookConfig { copies_max: 1, ..HookConfig::default() };
    let mut world = World::new(&["b", "a"]);
    let noted = |p| (PartitionId(p), ReplicaUid(2));
    world.stages = HookScheduler::new(config, node("a"), Incarnation(1), (0..2).map(noted).collect());
    world.record.in_sync.remove(&node("a"));
    world.record.leader = None;
    world.see_many(2);
    assert_eq!(world.actions(), ["run#1 prepare u2"]);
    assert_eq!(world.answer(1, Outcome::Deferred(Duration::ZERO)), ["run#2 prepare u2"]);
    assert_eq!(world.done(2), NOTHING);
    assert_eq!(world.pass(Duration::from_millis(9)), NOTHING);
    assert_eq!(world.pass(Duration::from_millis(1)), ["run#3 prepare u2"]);
}
