//! Disks are lost for good, replaced and put back while nodes die, drain and join. No acknowledged write may
//! be lost while a disk has it, and every partition whose data is available must accept writes again.

use super::*;
use crate::id::ReplicaUid;
use crate::topology::{DataLoss, Partition, ReplicaMove};

const NODES_MAX: u64 = 7;
const PARTITIONS: u32 = 8;

/// A replica on a certain disk.
type Copy = (StoreId, PartitionId, ReplicaUid);

/// A simulated cluster, and how many acknowledged writes each replica on each disk has.
struct Disks {
    world: World,
    written: BTreeMap<PartitionId, u64>,
    held: BTreeMap<Copy, u64>,
    /// For each node all disks that it ever had, the current one last.
    stores: BTreeMap<u64, Vec<u64>>,
    next: u64,
    /// True if moves that can't make progress have reached their timeout.
    is_late: bool,
}

impl Disks {
    fn formed(nodes: u64, copies: u32) -> Self {
        let stores = (1..=nodes).map(|number| (number, vec![number])).collect();
        let world = World::formed(nodes, PARTITIONS, copies);
        let written = (0..PARTITIONS).map(|number| (PartitionId(number), 0)).collect();
        let mut disks = Self { world, written, held: BTreeMap::new(), stores, next: 1_000, is_late: false };
        disks.write();
        disks
    }

    fn copy(&self, record: &Partition, node: &NodeId) -> Copy {
        let store = self.world.state.topology.node(node).unwrap().store;
        (store, record.id, record.replica(node).unwrap().uid)
    }

    /// Runs one round of the controller. After each command, clients write to all partitions that accept
    /// writes.
    fn round(&mut self) -> usize {
        let topology = &self.world.state.topology;
        let is_stranded = |record: &Partition| {
            let movement = record.replica_move.as_ref();
            movement.is_some_and(|movement| record.leader.is_none() || !topology.is_live(&movement.target))
        };
        let waiting = topology.partitions.iter().filter(|record| self.is_late && is_stranded(record));
        let stranded = waiting.map(|record| record.id).collect();
        let facts = ReconcileInput { stranded, ..self.world.facts() };
        let commands = reconcile(&self.world.state, &facts, Limits::default());
        for command in &commands {
            self.world.apply(command).unwrap_or_else(|refusal| panic!("{command:?}: {refusal}"));
            if let Command::SetInSync(proposal) = command {
                self.note_caught_up(proposal);
            }
            self.write();
        }
        commands.len()
    }

    /// Replicas have everything that their leader has before they are added to the in-sync set, even if the
    /// partition accepts no writes.
    fn note_caught_up(&mut self, proposal: &InSyncProposal) {
        let record = self.world.state.topology.partition(proposal.partition).unwrap().clone();
        for node in proposal.added.keys() {
            self.held.insert(self.copy(&record, node), self.written[&record.id]);
        }
    }

    /// Writes to every partition that accepts writes. The leader must have all earlier writes.
    fn write(&mut self) {
        for record in self.world.state.topology.partitions.clone() {
            let topology = &self.world.state.topology;
            let Some(leader) = record.leader.as_ref().filter(|leader| topology.is_live(leader)) else {
                continue;
            };
            let written = self.written[&record.id];
            if record.loss == DataLoss::None {
                let held = self.held.get(&self.copy(&record, leader)).copied().unwrap_or(0);
                assert!(held == written, "{leader} leads {} with {held} of {written} writes", record.id);
            }
            if !record.in_sync.iter().all(|node| topology.is_live(node)) {
                continue;
            }
            self.written.insert(record.id, written + 1);
            for node in &record.in_sync {
                self.held.insert(self.copy(&record, node), written + 1);
            }
        }
    }

    fn start(&mut self, number: u64, store: u64) {
        self.next += 1;
        restart(&mut self.world, number, store, self.next);
        let stores = self.stores.entry(number).or_default();
        stores.retain(|known| *known != store);
        stores.push(store);
        self.write();
    }

    fn kill(&mut self, number: u64) {
        if self.world.state.topology.node(&node(number)).is_some() {
            self.world.report(number, Liveness::Dead);
        }
        self.write();
    }

    fn disturb(&mut self, random: &mut Random) {
        let number = 1 + random.below(NODES_MAX);
        let is_live = self.world.state.topology.is_live(&node(number));
        let store = self.stores.get(&number).and_then(|stores| stores.last()).copied();
        match random.below(15) {
            0..=3 => self.kill(number),
            4..=6 if !is_live => self.start(number, store.unwrap_or(number)),
            7 if !is_live => {
                self.next += 1;
                self.start(number, 10_000 + self.next);
            }
            8 | 9 if !is_live && store.is_some() => {
                let stores = &self.stores[&number];
                self.start(number, stores[random.below(stores.len() as u64) as usize]);
            }
            10 => drop(self.world.apply(&Command::Drain { node: node(number) })),
            11 => drop(self.world.apply(&Command::CancelDrain { node: node(number) })),
            12 => {
                let min_in_sync = Some(1 + random.below(3) as u32);
                drop(self.world.apply(&Command::SetMinInSync { min_in_sync }));
            }
            13 => {
                let replication_factor = 1 + random.below(4) as u32;
                drop(self.world.apply(&Command::SetReplicationFactor { replication_factor }));
            }
            _ if !is_live && self.world.state.topology.node(&node(number)).is_some() => {
                self.world.gone.insert(node(number));
            }
            _ => {}
        }
        let topology = &self.world.state.topology;
        self.world.gone.retain(|node| !topology.is_live(node));
    }

    /// Runs rounds until the controller proposes nothing, while dead nodes stay dead and count as gone.
    fn settle(&mut self) {
        (self.world.settled, self.is_late) = (true, true);
        let dead = self.world.state.topology.nodes.values().filter(|node| !node.is_live());
        self.world.gone = dead.map(|node| node.id.clone()).collect();
        for _ in 0..600 {
            if self.round() == 0 {
                return;
            }
        }
        panic!("the controller never stops proposing commands");
    }

    /// Returns true if the disk of a live node has all writes of a partition.
    fn is_there(&self, record: &Partition) -> bool {
        let living =
            record.replicas.iter().filter(|replica| self.world.state.topology.is_live(&replica.node));
        let held = |node| self.held.get(&self.copy(record, node)).copied().unwrap_or(0);
        living.into_iter().any(|replica| held(&replica.node) == self.written[&record.id])
    }

    fn check_settled(&self, seed: u64) {
        let topology = &self.world.state.topology;
        let free =
            topology.nodes.values().filter(|node| node.is_live() && node.is_placement_target()).count();
        let config = &topology.cluster.as_ref().unwrap().config;
        let wanted = free.min(config.replication_factor as usize);
        for record in &topology.partitions {
            let what = format!("seed {seed}: {record:?} {:?}", topology.health(true));
            if record.leader.is_none() {
                assert!(!self.is_there(record), "no leader, although the data is available: {what}");
                assert!(record.lacks_data(topology), "{what}");
                continue;
            }
            if config.min_in_sync.is_some_and(|min_in_sync| free < min_in_sync as usize) {
                // An operator configured the minimum, so the partition waits.
                continue;
            }
            let living = record.in_sync.iter().filter(|node| topology.is_live(node)).count();
            assert!(living == record.in_sync.len(), "waits for nodes that are gone: {what}");
            assert!(living >= wanted.max(1), "dead replicas are not replaced: {what}");
            assert_eq!(record.replica_move, None, "{what}");
        }
        let health = topology.health(true);
        let lacks = topology.partitions.iter().any(|record| record.lacks_data(topology));
        assert!(!lacks || health.state == HealthState::Unavailable, "{health:?}");
    }
}

#[test]
fn no_acknowledged_write_is_lost_with_random_disks_and_complete_partitions_keep_working() {
    let (mut lacking, mut led) = (0, 0);
    for seed in 0..120 {
        let mut random = Random::new(seed);
        let mut disks = Disks::formed(2 + seed % 5, 1 + u32::try_from(seed % 4).unwrap());
        for _ in 0..60 {
            disks.disturb(&mut random);
            disks.world.settled = random.below(2) == 0;
            disks.is_late = random.below(2) == 0;
            for _ in 0..random.below(4) {
                disks.round();
            }
        }
        disks.settle();
        disks.check_settled(seed);
        let count = disks.world.count(|record| record.leader.is_none());
        (lacking, led) = (lacking + count, led + PARTITIONS as usize - count);
        // Put back every disk in turn. With one of them, each partition must get a leader.
        let mut was_led = BTreeSet::new();
        for number in 1..=NODES_MAX {
            let Some(stores) = disks.stores.get(&number).cloned() else { continue };
            for store in stores {
                disks.kill(number);
                disks.start(number, store);
                disks.settle();
                disks.check_settled(seed);
                let led =
                    disks.world.state.topology.partitions.iter().filter(|record| record.leader.is_some());
                was_led.extend(led.map(|record| record.id));
            }
        }
        assert_eq!(was_led.len(), PARTITIONS as usize, "seed {seed}");
    }
    assert!(lacking > 50 && led > 50, "{lacking} {led}");
}

/// An operator accepts only the loss that is visible at that time. The consent must not apply to writes that
/// are acknowledged later.
#[test]
fn consent_to_a_loss_ends_when_a_complete_copy_comes_back() {
    let mut world = World::formed(2, 1, 2);
    let (leader, other) = if world.led_by(1) == 1 { (1, 2) } else { (2, 1) };
    world.report(other, Liveness::Dead);
    world.settle();
    world.report(leader, Liveness::Dead);
    world.settle();
    world.accept_losses();
    assert_eq!(world.record(0).loss, DataLoss::Accepted);
    world.restart(leader, 100);
    world.report(leader, Liveness::Alive);
    world.settle();
    assert_eq!((world.led_by(leader), world.record(0).loss), (1, DataLoss::None));
    world.restart(other, 101);
    world.report(other, Liveness::Alive);
    world.report(leader, Liveness::Dead);
    world.settle();
    assert_eq!(world.record(0).leader, None, "{:?}", world.record(0));
}

#[test]
fn the_health_does_not_advise_accepting_a_loss_twice() {
    let mut world = World::formed(2, 2, 1);
    world.report(2, Liveness::Dead);
    world.settle();
    let advises =
        |world: &World| world.state.topology.health(true).reasons[0].to_string().contains("data-loss accept");
    assert!(advises(&world));
    world.accept_losses();
    world.settle();
    assert!(!advises(&world));
}

#[test]
fn an_accepted_loss_waits_for_a_complete_copy_that_is_starting() {
    for (liveness, loss) in [(Liveness::Alive, DataLoss::None), (Liveness::Dead, DataLoss::Suffered)] {
        let mut world = World::formed(2, 1, 2);
        let (leader, other) = if world.led_by(1) == 1 { (1, 2) } else { (2, 1) };
        for number in [other, leader] {
            world.report(number, Liveness::Dead);
            world.settle();
        }
        world.accept_losses();
        world.restart(leader, 100);
        world.restart(other, 101);
        world.report(other, Liveness::Alive);
        world.settle();
        world.report(leader, liveness);
        world.settle();
        assert_eq!(world.record(0).loss, loss);
    }
}

#[test]
fn partitions_that_wait_to_be_copied_keep_their_minimum() {
    let mut world = World::formed(5, 8, 3);
    for number in [1, 2] {
        world.report(number, Liveness::Dead);
        world.gone.insert(node(number));
    }
    let limits = Limits { moves_max: 1, ..Limits::default() };
    // No replica has been copied yet.
    let facts = ReconcileInput { caught_up: BTreeMap::new(), ..world.facts() };
    for _ in 0..10 {
        for command in reconcile(&world.state, &facts, limits) {
            assert!(!matches!(command, Command::LowerMinInSync { .. }), "{command:?}");
            world.apply(&command).unwrap();
        }
    }
}

/// Runs the controller with a limit of two moves, none of which finishes.
fn run_without_copies(world: &mut World) {
    for _ in 0..10 {
        let facts = ReconcileInput { caught_up: BTreeMap::new(), ..world.facts() };
        for command in reconcile(&world.state, &facts, Limits { moves_max: 2, ..Limits::default() }) {
            world.apply(&command).unwrap();
        }
    }
}

/// Returns the number of moves of partitions that accept writes, and of those that don't.
fn move_counts(world: &World) -> [usize; 2] {
    let topology = &world.state.topology;
    [false, true].map(|is_blocked| {
        world.count(|record| record.replica_move.is_some() && record.is_blocked(topology) == is_blocked)
    })
}

#[test]
fn partitions_without_writes_do_not_wait_for_the_moves_of_other_partitions() {
    let mut world = World::formed(8, 64, 2).with_min_in_sync(2);
    world.join(9);
    run_without_copies(&mut world);
    assert_eq!(move_counts(&world), [2, 0]);
    let is_idle = |number: &u64| {
        world.count(|record| record.replica_move.is_some() && record.holds(&node(*number))) == 0
    };
    world.report((1..=8).find(is_idle).unwrap(), Liveness::Dead);
    run_without_copies(&mut world);
    assert_eq!(move_counts(&world), [2, 2]);
}

/// Restarts each node in turn, and checks that only the two moves within the limit remain afterwards.
fn check_copies_after_restarts(mut world: World) {
    for number in 1..=8 {
        world.report(number, Liveness::Dead);
        run_without_copies(&mut world);
        assert_eq!(move_counts(&world)[1], 2);
        world.report(number, Liveness::Alive);
        run_without_copies(&mut world);
        assert_eq!(move_counts(&world), [2, 0]);
    }
}

#[test]
fn copies_for_nodes_that_have_returned_do_not_pile_up() {
    check_copies_after_restarts(World::formed(8, 64, 2).with_min_in_sync(2));
}

#[test]
fn no_copy_begins_for_a_restarted_member_unless_its_heartbeat_stays_away() {
    let mut world = World::formed(8, 64, 2).with_min_in_sync(2);
    world.restart(2, 100);
    run_without_copies(&mut world);
    assert_eq!(move_counts(&world), [0, 0]);
    world.report(2, Liveness::Dead);
    run_without_copies(&mut world);
    assert_eq!(move_counts(&world), [0, 2]);
}

#[test]
fn copies_do_not_pile_up_while_the_replication_factor_rises() {
    let mut world = World::formed(8, 64, 2).with_min_in_sync(2);
    world.apply(&Command::SetReplicationFactor { replication_factor: 3 }).unwrap();
    run_without_copies(&mut world);
    check_copies_after_restarts(world);
}

/// Starts a move that unblocks partition 0 while other moves use up the limit, and returns the dead follower.
fn unblock_beyond_the_limit(world: &mut World, other_fault: fn(&mut World, u64)) -> u64 {
    let follower = |world: &World, place| {
        (1..=8).find(|number| world.record(0).followers().nth(place) == Some(&node(*number)))
    };
    for partition in [1, 2, 3] {
        let record = world.record(partition);
        let movement = ReplicaMove { source: record.leader.clone(), target: node(9) };
        world.apply(&Command::StartMove { partition: record.id, version: record.version, movement }).unwrap();
    }
    let dead = follower(world, 0).unwrap();
    if let Some(other) = follower(world, 1) {
        other_fault(world, other);
    }
    world.report(dead, Liveness::Dead);
    run_without_copies(world);
    assert!(world.record(0).replica_move.is_some());
    dead
}

#[test]
fn a_copy_continues_if_the_dead_node_returns_with_an_empty_disk() {
    let mut world = World::formed(8, 4, 2).with_min_in_sync(2);
    world.join(9);
    let dead = unblock_beyond_the_limit(&mut world, |_, _| {});
    restart(&mut world, dead, 100, 100);
    world.report(dead, Liveness::Alive);
    run_without_copies(&mut world);
    assert!(world.record(0).replica_move.is_some());
}

#[test]
fn a_copy_continues_if_it_can_replace_a_replica_that_is_gone() {
    let mut world = World::formed(8, 4, 3);
    world.join(9);
    let dead = unblock_beyond_the_limit(&mut world, |world, number| {
        world.report(number, Liveness::Dead);
        world.gone.insert(node(number));
        run_without_copies(world);
    });
    world.report(dead, Liveness::Alive);
    run_without_copies(&mut world);
    assert!(world.record(0).replica_move.is_some());
    // A new controller doesn't know yet which nodes are gone.
    world.gone.clear();
    run_without_copies(&mut world);
    assert!(world.record(0).replica_move.is_some());
}

/// Moves the leader's replica of a partition with two replicas, until the target is in sync. Returns the
/// follower and the target.
fn move_until_in_sync(world: &mut World) -> [u64; 2] {
    let record = world.record(0).clone();
    let follower = (1..=5).find(|number| record.followers().any(|id| *id == node(*number))).unwrap();
    let target = (1..=5).find(|number| !record.holds(&node(*number))).unwrap();
    let movement = ReplicaMove { source: record.leader.clone(), target: node(target) };
    world.apply(&Command::StartMove { partition: record.id, version: record.version, movement }).unwrap();
    world.round();
    assert!(world.record(0).in_sync.contains(&node(target)) && world.record(0).leader == record.leader);
    [follower, target]
}

#[test]
fn a_partition_is_repaired_if_the_target_of_its_move_dies_in_sync() {
    let mut world = World::formed(5, 1, 2).with_min_in_sync(2);
    for number in move_until_in_sync(&mut world) {
        world.report(number, Liveness::Dead);
    }
    world.settle();
    assert!(world.state.topology.is_writable(PartitionId(0)), "{:?}", world.record(0));
}

#[test]
fn recovery_does_not_take_a_new_disk_for_the_complete_copy() {
    let mut world = World::formed(3, 1, 1);
    let holder = (1..=3).find(|number| world.replicas_of(*number) == 1).unwrap();
    let kept = |world: &World| world.state.recover(&node(holder), ClusterId(2)).unwrap();
    assert_eq!(kept(&world).1[&PartitionId(0)], RecoveredData::Complete);
    world.report(holder, Liveness::Dead);
    restart(&mut world, holder, 100, 100);
    let (state, kept) = kept(&world);
    assert_eq!(kept[&PartitionId(0)], RecoveredData::Incomplete);
    assert_eq!(state.topology.partitions[0].loss, DataLoss::Suffered);
}

#[test]
fn a_repeated_recovery_still_reports_missing_writes() {
    let mut world = World::formed(3, 1, 3);
    world.report(3, Liveness::Dead);
    world.settle();
    for (number, expect) in [(1, RecoveredData::Complete), (3, RecoveredData::Incomplete)] {
        let (state, _) = world.state.recover(&node(number), ClusterId(2)).unwrap();
        assert_eq!(state.recover(&node(number), ClusterId(3)).unwrap().1[&PartitionId(0)], expect);
    }
}

#[test]
fn a_configured_minimum_rises_as_far_as_possible_after_a_loss() {
    let mut world = World::formed(3, 1, 3).with_min_in_sync(3);
    (1..=3).for_each(|number| world.report(number, Liveness::Dead));
    world.settle();
    (1..=2).for_each(|number| restart(&mut world, number, 100 + number, 100 + number));
    world.settle();
    world.accept_losses();
    world.settle();
    assert_eq!((world.record(0).in_sync.len(), world.record(0).min_in_sync), (2, 2));
    restart(&mut world, 3, 103, 103);
    world.settle();
    assert_eq!(world.record(0).min_in_sync, 3);
}

/// The target of the move has every write, so it may be the last complete replica.
#[test]
fn a_cancelled_move_keeps_a_complete_copy() {
    let mut world = World::formed(3, 1, 2);
    let record = world.record(0).clone();
    let source = record.leader.clone().unwrap();
    let target = (1..=3).map(node).find(|node| !record.holds(node)).unwrap();
    let movement = ReplicaMove { source: Some(source.clone()), target: target.clone() };
    world.apply(&Command::StartMove { partition: record.id, version: record.version, movement }).unwrap();
    let topology = &world.state.topology;
    let incarnation = |id: &NodeId| topology.node(id).unwrap().incarnation;
    let proposal = InSyncProposal {
        partition: record.id,
        version: world.record(0).version,
        epoch: record.epoch,
        leader: source.clone(),
        leader_incarnation: incarnation(&source),
        in_sync: (1..=3).map(node).collect(),
        added: BTreeMap::from([(target.clone(), incarnation(&target))]),
    };
    world.apply(&Command::SetInSync(proposal)).unwrap();
    let last = (1..=3).map(node).find(|node| *node != source && *node != target).unwrap();
    for dead in [&source, &target, &last] {
        let changes = vec![LivenessChange {
            node: dead.clone(),
            incarnation: world.state.topology.node(dead).unwrap().incarnation,
            liveness: Liveness::Dead,
        }];
        world.apply(&Command::SetLiveness { changes }).unwrap();
    }
    let stranded = BTreeSet::from([record.id]);
    for command in reconcile(&world.state, &ReconcileInput { stranded, ..world.facts() }, Limits::default()) {
        world.apply(&command).unwrap();
    }
    assert_eq!(world.record(0).replica_move, None);
    assert!(world.record(0).holds(&target), "{:?}", world.record(0));
}

#[test]
fn a_partition_that_loses_its_leader_while_it_is_copied_gets_another_copy() {
    let mut world = World::formed(5, 1, 3).with_min_in_sync(3);
    let holders: Vec<_> = (1..=5).filter(|number| world.record(0).holds(&node(*number))).collect();
    let leader = *holders.iter().find(|number| world.led_by(**number) == 1).unwrap();
    let other = *holders.iter().find(|number| **number != leader).unwrap();
    for lost in [other, leader] {
        world.report(lost, Liveness::Dead);
        world.gone.insert(node(lost));
        world.round();
    }
    world.settle();
    let topology = &world.state.topology;
    let living = world.record(0).in_sync.iter().filter(|node| topology.is_live(node)).count();
    assert_eq!(living, 3, "{:?}", world.record(0));
}

#[test]
fn a_drain_reports_that_a_partition_waits_for_its_complete_replica() {
    let mut world = World::formed(3, 1, 2);
    let holders: Vec<_> = (1..=3).filter(|number| world.record(0).holds(&node(*number))).collect();
    let complete = *holders.iter().find(|number| world.led_by(**number) == 1).unwrap();
    let behind = *holders.iter().find(|number| **number != complete).unwrap();
    for dead in [behind, complete] {
        world.report(dead, Liveness::Dead);
        world.settle();
    }
    world.restart(behind, 100);
    world.report(behind, Liveness::Alive);
    world.apply(&Command::Drain { node: node(behind) }).unwrap();
    world.settle();
    let hindrance = drain_blocker(&world.state, &BTreeSet::new(), &node(behind));
    assert_eq!(hindrance, Some(DrainBlocker::DataMissing { partitions: 1 }));
}
