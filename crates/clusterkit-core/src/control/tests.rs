//! Tests of the control plane with a small simulated cluster, which applies the proposed commands and reports
//! as nodes would.

use core::assert_matches;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use clusterkit_random::Random;

use super::*;
use crate::id::{BootId, ClusterId, Incarnation, NodeId, PartitionId, PartitionVersion, StoreId};
use crate::topology::{
    Cluster, ClusterConfig, DataLoss, HealthState, Liveness, MembershipStage, NodeStatus, Partition,
    PartitionHealth, ReplicaMove, Topology, TopologyEvent,
};

mod check;
mod elections;
mod entry;
mod form;
mod hooks;
mod losses;
mod manual_move;
mod random_commands;
mod reachability;
mod rules;
mod stopping;

/// The control state, and the facts that nodes and the failure detector would report.
struct World {
    state: ControlState,
    gone: BTreeSet<NodeId>,
    settled: bool,
}

fn id(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

fn node(number: u64) -> NodeId {
    id(&format!("n{number}"))
}

fn registration(number: u64, store: u64) -> Registration {
    let addrs = [7_000, 8_080].map(|port| format!("h{number}:{port}"));
    Registration::new(node(number), StoreId(store), BootId(store), addrs)
}

fn cluster(partition_count: u32, replication_factor: u32) -> Cluster {
    let config = ClusterConfig { partition_count, replication_factor, ..ClusterConfig::default() };
    Cluster { id: ClusterId(1), name: "test".to_string(), config }
}

/// Returns everything that clients need for routing.
fn routes(topology: &Topology) -> impl PartialEq {
    let nodes = topology.nodes.values().map(|node| (&node.id, &node.node_addr, &node.public_addr));
    let partitions =
        topology.partitions.iter().map(|record| (&record.leader, record.epoch, &record.replicas));
    (&topology.cluster, nodes.collect::<Vec<_>>(), partitions.collect::<Vec<_>>())
}

impl World {
    fn formed(nodes: u64, partition_count: u32, replication_factor: u32) -> Self {
        let members = (1..=nodes).map(|number| registration(number, number)).collect();
        let mut world = Self { state: ControlState::default(), gone: BTreeSet::new(), settled: true };
        let formed = Command::form_cluster(cluster(partition_count, replication_factor), members).unwrap();
        assert_eq!(world.apply(&formed), Ok(Applied::Changed));
        world
    }

    /// Applies a command and checks the invariants that hold after every command.
    fn apply(&mut self, command: &Command) -> Result<Applied, Rejected> {
        let before = self.state.topology.clone();
        let outcome = self.state.apply(command);
        assert_eq!(self.state.check(), Ok(()), "{command:?}");
        let after = &self.state.topology;
        let records = |topology: &Topology| Topology { version: before.version, ..topology.clone() };
        let step = |has_changed: bool| u64::from(has_changed);
        assert_eq!(after.version.0, before.version.0 + step(records(after) != before), "{command:?}");
        assert_eq!(
            after.route_version.0,
            before.route_version.0 + step(routes(after) != routes(&before)),
            "{command:?}"
        );
        for (old, new) in before.partitions.iter().zip(&after.partitions) {
            assert!(new.epoch >= old.epoch && new.version >= old.version, "{command:?}");
            assert!(old == new || new.version > old.version, "{command:?} changed a record silently");
            let led_by_another = new.leader.is_some() && new.leader != old.leader;
            assert!(!led_by_another || new.epoch > old.epoch, "{command:?} changed a leader within an epoch");
        }
        outcome
    }

    /// Sets the minimum of in-sync replicas, for tests of what happens at the minimum.
    fn with_min_in_sync(mut self, copies: u32) -> Self {
        self.apply(&Command::SetMinInSync { min_in_sync: Some(copies) }).unwrap();
        self
    }

    /// Accepts the loss of data that only missing replicas have, as an operator would.
    fn accept_losses(&mut self) {
        let topology = &self.state.topology;
        let lacking = topology.partitions.iter().filter(|record| record.lacks_data(topology));
        let partitions = lacking.map(|record| (record.id, record.version)).collect();
        self.apply(&Command::AcceptLoss { partitions }).unwrap();
    }

    fn report(&mut self, number: u64, liveness: Liveness) {
        let incarnation = self.incarnation(number);
        let change = LivenessChange { node: node(number), incarnation, liveness };
        self.apply(&Command::SetLiveness { changes: vec![change] }).unwrap();
    }

    /// Returns a controller on the current run of node 1.
    fn controller(&self, config: ControllerConfig, now: crate::time::Instant) -> Controller {
        let boot = self.state.topology.node(&node(1)).unwrap().boot;
        Controller::new(config, node(1), boot, self.state.clone(), now)
    }

    fn incarnation(&self, number: u64) -> Incarnation {
        self.state.topology.node(&node(number)).unwrap().incarnation
    }

    fn register(&mut self, number: u64, store: u64) -> Result<Applied, Rejected> {
        self.apply(&Command::RegisterNode { registration: registration(number, store), replace: false })
    }

    /// Registers a new process with the same disk.
    fn restart(&mut self, number: u64, boot: u64) {
        let registration = Registration { boot: BootId(boot), ..registration(number, number) };
        self.apply(&Command::RegisterNode { registration, replace: false }).unwrap();
    }

    fn join(&mut self, number: u64) {
        self.register(number, number).unwrap();
        self.report(number, Liveness::Alive);
    }

    /// Runs one round of the controller and applies its commands.
    fn round(&mut self) -> Vec<Command> {
        let facts = self.facts();
        let commands = reconcile(&self.state, &facts, Limits::default());
        for command in &commands {
            self.apply(command).unwrap_or_else(|refusal| panic!("{command:?}: {refusal}"));
        }
        commands
    }

    /// Returns the facts of a cluster in which every live node completes every hook at once.
    fn facts(&self) -> ReconcileInput {
        ReconcileInput {
            gone: self.gone.clone(),
            settled: self.settled,
            ..ReconcileInput::all_done(&self.state)
        }
    }

    /// Runs rounds until the controller proposes nothing. Returns all commands.
    fn settle(&mut self) -> Vec<Command> {
        let mut all = Vec::new();
        for _ in 0..400 {
            let commands = self.round();
            if commands.is_empty() {
                return all;
            }
            all.extend(commands);
        }
        panic!("the controller never stops proposing commands");
    }

    fn record(&self, partition: u32) -> &Partition {
        self.state.topology.partition(PartitionId(partition)).unwrap()
    }

    fn count(&self, held: impl Fn(&Partition) -> bool) -> usize {
        self.state.topology.partitions.iter().filter(|record| held(record)).count()
    }

    fn replicas_of(&self, number: u64) -> usize {
        self.count(|record| record.holds(&node(number)))
    }

    fn led_by(&self, number: u64) -> usize {
        self.count(|record| record.leader == Some(node(number)))
    }

    fn unhealthy(&self) -> usize {
        self.count(|record| self.state.topology.partition_health(record) != PartitionHealth::Ok)
    }
}

#[test]
fn a_new_cluster_has_every_partition_led_and_in_sync() {
    let mut world = World::formed(3, 64, 3);
    assert_eq!(world.unhealthy(), 0);
    assert!(world.round().is_empty());
    for number in 1..=3 {
        assert_eq!(world.replicas_of(number), 64);
        assert!((21..=22).contains(&world.led_by(number)));
    }
    assert_eq!(world.state.topology.health(true).state, HealthState::Healthy);
}

/// Returns the number of handovers that balance randomly chosen leaders, if only the `at_once` oldest handovers finish in
/// each round. Stops counting after 100 rounds.
fn handovers_to_balance(seed: u64, at_once: usize) -> usize {
    let (mut world, mut random) = (World::formed(8, 16, 2), Random::new(seed));
    for record in world.state.topology.partitions.clone() {
        if let Some(target) = record.followers().next().filter(|_| random.one_in(2)).cloned() {
            world
                .apply(&Command::BeginTransfer { partition: record.id, version: record.version, target })
                .unwrap();
        }
    }
    world.settled = false;
    world.settle();
    world.settled = true;
    let (mut begun, mut finished) = (Vec::new(), 0);
    for _ in 0..100 {
        let mut facts = world.facts();
        facts
            .sealed
            .retain(|partition, _| begun[finished..].iter().take(at_once).any(|oldest| oldest == partition));
        finished += facts.sealed.len();
        let commands = reconcile(&world.state, &facts, Limits::default());
        if commands.is_empty() {
            break;
        }
        for command in commands {
            world.state.apply(&command).unwrap();
            if let Command::BeginTransfer { partition, .. } = command {
                begun.push(partition);
            }
        }
    }
    begun.len()
}

#[test]
fn handovers_that_finish_one_by_one_cause_no_further_handovers() {
    let counts =
        (0..100).map(|seed| (seed, handovers_to_balance(seed, usize::MAX), handovers_to_balance(seed, 1)));
    let different: Vec<_> = counts.filter(|(_, at_once, one_by_one)| at_once != one_by_one).collect();
    assert_eq!(different, [], "seeds, with the number of handovers that finish at once and one by one");
}

#[test]
fn balancing_does_not_react_to_one_half_of_a_manual_exchange() {
    let mut world = World::formed(3, 6, 3);
    let target = world.record(0).followers().next().unwrap().clone();
    let commands = crate::control::manual_move(&world.state.topology, PartitionId(0), &target, &[]).unwrap();
    world.apply(&commands[0]).unwrap();
    let facts = ReconcileInput { sealed: BTreeMap::new(), ..world.facts() };
    assert_eq!(reconcile(&world.state, &facts, Limits::default()), []);
}

#[test]
fn balancing_does_not_return_a_leadership_to_a_relieved_node() {
    let mut world = World::formed(2, 2, 2);
    let [old, target] = [0, 1].map(|partition| world.record(partition).leader.clone().unwrap());
    let version = world.record(0).version;
    world.apply(&Command::BeginTransfer { partition: PartitionId(0), version, target }).unwrap();
    world.settled = false;
    world.settle();
    let relieved = [0, 1].map(|partition| (PartitionId(partition), old.clone())).into();
    let facts = ReconcileInput { relieved, settled: true, ..world.facts() };
    assert_eq!(reconcile(&world.state, &facts, Limits::default()), []);
}

#[test]
fn a_move_hands_over_to_a_relieved_target_only_if_no_other_node_can_lead() {
    for (replication_factor, target) in [(1, node(1)), (2, node(1)), (2, node(2)), (2, node(3))] {
        let mut world = World::formed(3, 3, replication_factor);
        let record = (0..3).map(|number| world.record(number)).find(|record| !record.holds(&target)).unwrap();
        let (partition, version) = (record.id, record.version);
        let successor = record.followers().next().unwrap_or(&target).clone();
        let movement = ReplicaMove { source: record.leader.clone(), target: target.clone() };
        world.apply(&Command::StartMove { partition, version, movement }).unwrap();
        for _ in 0..10 {
            let relieved = [(partition, target.clone())].into();
            let facts = ReconcileInput { relieved, settled: false, ..world.facts() };
            for command in reconcile(&world.state, &facts, Limits::default()) {
                world.apply(&command).unwrap();
            }
        }
        assert_eq!(world.record(partition.0).replica_move, None);
        assert_eq!(world.record(partition.0).leader, Some(successor));
    }
}

#[test]
fn forming_twice_changes_nothing_and_forming_another_is_refused() {
    let mut world = World::formed(1, 8, 1);
    let before = world.state.clone();
    let members = vec![registration(1, 1)];
    let again = Command::form_cluster(cluster(8, 1), members.clone()).unwrap();
    assert_eq!(world.apply(&again), Ok(Applied::Unchanged));
    let other = Command::form_cluster(Cluster { id: ClusterId(2), ..cluster(8, 1) }, members).unwrap();
    assert_eq!(world.apply(&other), Err(Rejected::AlreadyFormed { cluster: ClusterId(1) }));
    assert_eq!(world.state, before);
}

#[test]
fn a_dead_node_is_fenced_and_replaced_as_leader_in_one_round() {
    let mut world = World::formed(3, 64, 3);
    let led = world.led_by(3);
    let before = world.state.topology.clone();
    let liveness =
        vec![LivenessChange { node: node(3), incarnation: Incarnation(1), liveness: Liveness::Dead }];
    let facts = ReconcileInput { liveness, ..ReconcileInput::default() };
    let commands = reconcile(&world.state, &facts, Limits::default());
    assert_eq!(
        commands.len(),
        1 + led,
        "one liveness change, and one election for each partition that the node led"
    );
    for command in &commands {
        world.apply(command).unwrap();
    }
    assert_eq!(world.led_by(3), 0);
    assert!(world.led_by(1).abs_diff(world.led_by(2)) <= 1);
    for (old, new) in before.partitions.iter().zip(&world.state.topology.partitions) {
        assert_eq!(new.in_sync, BTreeSet::from([node(1), node(2)]));
        let lost_leader = old.leader == Some(node(3));
        assert_eq!(new.epoch.0 - old.epoch.0, u64::from(lost_leader));
    }
    let events = world.state.topology.events_since(&before);
    assert!(events.contains(&TopologyEvent::NodeFailed { node: node(3) }));
    assert_eq!(events.iter().filter(|event| event.kind() == "leader_elected").count(), led);
}

#[test]
fn elections_do_not_wait_for_the_planning_of_moves() {
    let mut world = World::formed(3, 16, 3);
    world.join(4);
    world.report(3, Liveness::Dead);
    let first = world.round();
    assert!(
        !first.is_empty() && first.iter().all(|command| matches!(command, Command::Elect { .. })),
        "{first:?}"
    );
    assert!(world.round().iter().any(|command| matches!(command, Command::StartMove { .. })));
}

#[test]
fn the_death_of_a_leader_does_not_wait_for_the_planning_of_moves() {
    let mut world = World::formed(3, 16, 3);
    world.join(4);
    // These nodes are asked for their positions, so the elections follow in a later round.
    world.state.topology.nodes.values_mut().for_each(|node| Arc::make_mut(node).reports_position = true);
    let liveness =
        vec![LivenessChange { node: node(3), incarnation: Incarnation(1), liveness: Liveness::Dead }];
    let facts = ReconcileInput { liveness: liveness.clone(), ..world.facts() };
    assert_eq!(
        reconcile(&world.state, &facts, Limits::default()),
        [Command::SetLiveness { changes: liveness }]
    );
}

#[test]
fn a_node_that_returns_is_in_sync_again_after_it_caught_up() {
    let mut world = World::formed(3, 16, 3);
    world.report(3, Liveness::Dead);
    world.settle();
    assert_eq!(world.unhealthy(), 16);
    assert_eq!(world.register(3, 3), Ok(Applied::Registered { incarnation: Incarnation(1) }), "the same run");
    let mut restarted = registration(3, 3);
    restarted.boot = BootId(77);
    let again = Command::RegisterNode { registration: restarted, replace: false };
    assert_eq!(world.apply(&again), Ok(Applied::Registered { incarnation: Incarnation(2) }));
    world.report(3, Liveness::Alive);
    world.settle();
    assert_eq!(world.unhealthy(), 0);
    assert!((5..=6).contains(&world.led_by(3)), "leaderships are balanced again");
}

#[test]
fn a_late_registration_does_not_bring_back_a_node_that_has_left() {
    let mut world = World::formed(4, 8, 3);
    world.apply(&Command::Drain { node: node(4) }).unwrap();
    world.settle();
    assert_eq!(world.state.topology.node(&node(4)).map(|node| node.stage), Some(MembershipStage::Left));
    assert_eq!(world.register(4, 4), Ok(Applied::Registered { incarnation: Incarnation(1) }));
    assert_eq!(world.state.topology.node(&node(4)).map(|node| node.stage), Some(MembershipStage::Left));
}

#[test]
fn a_copy_whose_node_dies_or_restarts_outside_of_the_in_sync_set_lapses_again() {
    let mut world = World::formed(3, 1, 3);
    let lapses = |world: &World, number| world.record(0).replica(&node(number)).unwrap().out_of_sync_count;
    world.restart(2, 77);
    assert_eq!(lapses(&world, 2), 0, "the replica is in the in-sync set, so it has every acknowledged write");
    world.report(2, Liveness::Alive);
    world.report(3, Liveness::Dead);
    assert_eq!(lapses(&world, 3), 1, "the replica left the in-sync set");
    world.restart(3, 78);
    assert_eq!(lapses(&world, 3), 2, "progress before the restart is void");
    world.report(3, Liveness::Alive);
    world.report(3, Liveness::Dead);
    assert_eq!(lapses(&world, 3), 3, "progress before the crash is void");
    assert_eq!((lapses(&world, 1), lapses(&world, 2)), (0, 0));
}

#[test]
fn a_liveness_change_of_an_earlier_incarnation_is_ignored() {
    let mut world = World::formed(3, 8, 3);
    world.restart(3, 77);
    world.report(3, Liveness::Alive);
    let stale = LivenessChange { node: node(3), incarnation: Incarnation(1), liveness: Liveness::Dead };
    assert_eq!(world.apply(&Command::SetLiveness { changes: vec![stale] }), Ok(Applied::Unchanged));
    assert!(world.state.topology.is_live(&node(3)));
}

#[test]
fn the_in_sync_set_never_falls_below_its_minimum() {
    let mut world = World::formed(3, 8, 3);
    world.report(3, Liveness::Dead);
    world.settle();
    world.report(2, Liveness::Dead);
    world.settle();
    for record in &world.state.topology.partitions {
        assert_eq!(record.in_sync, BTreeSet::from([node(1), node(2)]));
        assert_eq!(record.leader, Some(node(1)));
        assert_eq!(world.state.topology.partition_health(record), PartitionHealth::BelowMinInSync);
    }
    assert_eq!(world.state.topology.health(true).state, HealthState::Unavailable);
}

#[test]
fn a_dead_member_at_the_minimum_is_swapped_for_one_that_caught_up() {
    let mut world = World::formed(3, 8, 3);
    world.report(3, Liveness::Dead);
    world.settle();
    world.report(2, Liveness::Dead);
    world.settle();
    world.report(3, Liveness::Alive);
    world.settle();
    for record in &world.state.topology.partitions {
        assert_eq!(record.in_sync, BTreeSet::from([node(1), node(3)]));
    }
}

#[test]
fn a_cluster_with_fewer_nodes_than_copies_works_and_gets_copies_when_nodes_join() {
    let mut world = World::formed(1, 32, 3);
    assert_eq!(world.record(0).min_in_sync, 1);
    assert_eq!(
        world.state.topology.health(true).state,
        HealthState::Healthy,
        "a single node cannot have more copies"
    );
    world.join(2);
    world.settle();
    assert_eq!(world.state.topology.health(true).state, HealthState::Degraded);
    assert_eq!((world.replicas_of(1), world.replicas_of(2)), (32, 32));
    assert_eq!(world.record(0).min_in_sync, 1, "one of two nodes may fail");
    world.join(3);
    world.settle();
    assert_eq!(world.unhealthy(), 0);
    assert_eq!(world.record(0).min_in_sync, 2);
    assert!((10..=11).contains(&world.led_by(3)));
}

#[test]
fn a_new_node_takes_its_share_with_the_fewest_moves() {
    let mut world = World::formed(3, 64, 3);
    world.join(4);
    let commands = world.settle();
    let moves = commands.iter().filter(|command| matches!(command, Command::StartMove { .. })).count();
    assert_eq!(moves, 48, "64 partitions x 3 copies / 4 nodes");
    for number in 1..=4 {
        assert_eq!(world.replicas_of(number), 48);
        assert_eq!(world.led_by(number), 16);
    }
    assert_eq!(world.unhealthy(), 0);
}

#[test]
fn no_replica_moves_for_balance_before_membership_is_stable() {
    let mut world = World::formed(3, 64, 3);
    world.settled = false;
    world.join(4);
    assert!(world.settle().is_empty());
    world.settled = true;
    assert!(!world.settle().is_empty());
}

#[test]
fn a_drained_node_gives_everything_away_and_leaves() {
    let mut world = World::formed(4, 64, 3);
    world.apply(&Command::Drain { node: node(4) }).unwrap();
    world.settled = false;
    world.settle();
    assert_eq!(world.replicas_of(4), 0);
    assert_eq!(world.state.topology.node(&node(4)).unwrap().status(), NodeStatus::Left);
    assert_eq!(world.unhealthy(), 0);
    assert_eq!(world.replicas_of(1), 64);
}

#[test]
fn handovers_of_a_drain_count_once_towards_the_limit() {
    let mut world = World::formed(3, 24, 3);
    world.apply(&Command::Drain { node: node(3) }).unwrap();
    for transfers_max in [2, 4, 4] {
        let facts = ReconcileInput { sealed: BTreeMap::new(), ..world.facts() };
        for command in reconcile(&world.state, &facts, Limits { moves_max: 0, transfers_max }) {
            world.apply(&command).unwrap();
        }
        assert_eq!(world.count(|record| record.transfer_target.is_some()), transfers_max as usize);
    }
}

#[test]
fn draining_a_node_twice_changes_nothing_even_when_it_has_left() {
    let mut world = World::formed(4, 8, 3);
    let drain = Command::Drain { node: node(4) };
    assert_eq!(world.apply(&drain), Ok(Applied::Changed));
    assert_eq!(world.apply(&drain), Ok(Applied::Unchanged));
    world.settle();
    assert_eq!(world.state.topology.node(&node(4)).unwrap().stage, MembershipStage::Left);
    assert_eq!(world.apply(&drain), Ok(Applied::Unchanged));
}

#[test]
fn draining_below_the_replication_factor_lowers_the_number_of_copies() {
    let mut world = World::formed(3, 16, 3);
    world.apply(&Command::Drain { node: node(3) }).unwrap();
    world.settle();
    assert_eq!(world.state.topology.node(&node(3)).unwrap().stage, MembershipStage::Left);
    for record in &world.state.topology.partitions {
        assert_eq!(record.replicas.len(), 2);
        assert_eq!(record.min_in_sync, 1);
    }
}

#[test]
fn the_last_data_node_cannot_be_drained() {
    let mut world = World::formed(2, 8, 2);
    world.apply(&Command::Drain { node: node(2) }).unwrap();
    let last = Rejected::LastNode { node: node(1) };
    assert_eq!(world.apply(&Command::Drain { node: node(1) }), Err(last));
}

#[test]
fn replicas_of_a_gone_node_are_rebuilt_if_another_node_is_free() {
    let mut world = World::formed(4, 64, 3);
    world.report(4, Liveness::Dead);
    world.settle();
    assert_eq!(world.unhealthy(), 48, "no replica is rebuilt while the node may come back");
    world.gone.insert(node(4));
    world.settle();
    assert_eq!(world.unhealthy(), 0);
    assert_eq!(world.replicas_of(4), 0);
}

#[test]
fn a_gone_node_keeps_its_replicas_if_no_other_node_is_free() {
    let mut world = World::formed(3, 16, 3);
    world.report(3, Liveness::Dead);
    world.gone.insert(node(3));
    world.settle();
    assert_eq!(world.replicas_of(3), 16);
}

#[test]
fn a_second_node_with_the_same_id_is_refused_while_the_first_lives() {
    let mut world = World::formed(3, 8, 3);
    let before = world.state.clone();
    let refused = Rejected::NodeIdInUse { node: node(3), node_addr: "h3:7000".to_string() };
    assert_eq!(world.register(3, 99), Err(refused));
    assert_eq!(world.state, before);
}

#[test]
fn a_wiped_node_gets_new_replica_uids() {
    let mut world = World::formed(3, 8, 3);
    let old: Vec<_> =
        world.state.topology.partitions.iter().map(|p| p.replica(&node(3)).unwrap().uid).collect();
    world.report(3, Liveness::Dead);
    world.settle();
    assert_eq!(world.register(3, 99), Ok(Applied::Registered { incarnation: Incarnation(2) }));
    for (record, old) in world.state.topology.partitions.iter().zip(&old) {
        assert!(record.replica(&node(3)).unwrap().uid > *old);
        assert!(!record.in_sync.contains(&node(3)));
    }
    world.report(3, Liveness::Alive);
    world.settle();
    assert_eq!(world.unhealthy(), 0);
}

#[test]
fn a_wiped_replica_that_the_in_sync_set_needs_cannot_lead() {
    let mut world = World::formed(2, 8, 2).with_min_in_sync(2);
    world.report(2, Liveness::Dead);
    world.settle();
    world.register(2, 99).unwrap();
    for record in &world.state.topology.partitions {
        assert_eq!(record.tainted, BTreeSet::from([node(2)]));
    }
    world.report(2, Liveness::Alive);
    world.report(1, Liveness::Dead);
    world.round();
    assert_eq!(world.led_by(2), 0, "node 2 has no data, node 1 has everything");
    world.report(1, Liveness::Alive);
    world.settle();
    assert_eq!(world.count(|record| record.tainted.is_empty()), 8);
    assert!(world.led_by(2) > 0);
}

#[test]
fn a_replica_that_was_replaced_while_its_node_was_dead_is_not_readmitted() {
    let mut world = World::formed(3, 1, 3);
    let leader = world.record(0).leader.clone().unwrap();
    let number = leader.as_str()[1..].parse().unwrap();
    world.report(number, Liveness::Dead);
    assert_eq!(world.record(0).intact.len(), 1);
    let (partition, version, incarnation) =
        (PartitionId(0), world.record(0).version, world.incarnation(number));
    world.apply(&Command::ReplaceReplica { partition, version, node: leader.clone(), incarnation }).unwrap();
    let replaced = world.record(0).replicas.clone();
    world.report(number, Liveness::Alive);
    assert!(!world.record(0).is_electable(&leader), "the replica is empty");
    assert_eq!(world.record(0).replicas, replaced);
}

#[test]
fn a_partition_whose_only_replica_is_on_a_missing_disk_waits_for_that_disk() {
    let mut world = World::formed(3, 4, 1);
    let (record, health) = (world.record(0).clone(), |world: &World| world.state.topology.health(true));
    let number = record.leader.as_ref().unwrap().as_str()[1..].parse().unwrap();
    world.report(number, Liveness::Dead);
    world.register(number, 99).unwrap();
    world.report(number, Liveness::Alive);
    world.settle();
    assert_eq!(world.record(0).leader, None, "an empty copy does not lead");
    assert_eq!(health(&world).state, HealthState::Unavailable);
    let reason = health(&world).reasons[0].to_string();
    let named = format!("{} (with its earlier data directory, store {})", node(number), StoreId(number));
    assert!(reason.contains(&named), "{reason}");
    world.report(number, Liveness::Dead);
    world.restart(number, 100);
    world.report(number, Liveness::Alive);
    world.settle();
    let (leader, uid) = (world.record(0).leader.clone(), world.record(0).replicas[0].uid);
    assert_eq!((leader, uid), (record.leader, record.replicas[0].uid), "the old replica is used again");
    assert_eq!(health(&world).state, HealthState::Healthy);
}

#[test]
fn only_an_operator_can_accept_data_loss_and_health_reports_it() {
    let mut world = World::formed(1, 4, 1);
    world.report(1, Liveness::Dead);
    let before = world.state.topology.clone();
    let partitions = BTreeMap::from([(PartitionId(0), world.record(0).version)]);
    world.register(1, 99).unwrap();
    world.report(1, Liveness::Alive);
    let stale = Rejected::StaleVersion { partition: PartitionId(0), current: world.record(0).version };
    assert_eq!(world.apply(&Command::AcceptLoss { partitions }), Err(stale));
    assert!(world.round().is_empty());
    world.accept_losses();
    let commands = world.round();
    assert_eq!(commands.iter().filter(|command| matches!(command, Command::ElectUnclean { .. })).count(), 4);
    let events = world.state.topology.events_since(&before);
    assert_eq!(events.iter().filter(|event| event.kind() == "data_loss_possible").count(), 4);
    let reasons = world.state.topology.health(true).reasons;
    assert_eq!(reasons, [crate::topology::HealthReason::DataLossAccepted { partitions: 4 }]);
    let unknown = BTreeSet::from([PartitionId(0), PartitionId(4)]);
    let rejected = Rejected::UnknownPartition { partition: PartitionId(4) };
    assert_eq!(world.apply(&Command::DismissLoss { partitions: unknown }), Err(rejected));
    assert_eq!(world.record(0).loss, DataLoss::Suffered, "a rejected command changes nothing");
    let partitions = (0..4).map(PartitionId).collect();
    assert_eq!(world.apply(&Command::DismissLoss { partitions }), Ok(Applied::Changed));
    assert_eq!(world.state.topology.health(true).state, HealthState::Healthy);
    let partitions = BTreeMap::from([(PartitionId(0), world.record(0).version)]);
    let other_state = Rejected::OtherState { partition: PartitionId(0) };
    assert_eq!(world.apply(&Command::AcceptLoss { partitions }), Err(other_state), "nothing is missing");
}

#[test]
fn recovery_makes_the_surviving_node_lead_all_partitions_of_a_new_cluster() {
    let mut world = World::formed(5, 32, 2);
    let before = world.state.clone();
    assert_eq!(before.recover(&node(9), ClusterId(2)), Err(Rejected::UnknownNode { node: node(9) }));
    let (state, kept) = before.recover(&node(3), ClusterId(2)).unwrap();
    assert_eq!(state.check(), Ok(()));
    world.state = state;
    world.restart(3, 30);
    assert!(world.incarnation(3) > Incarnation(1));
    world.report(3, Liveness::Alive);
    world.settle();
    assert_eq!(world.led_by(3), 32);
    for (partition, data) in kept {
        let (old, new) = (before.topology.partition(partition).unwrap(), world.record(partition.0));
        let expect = if old.holds(&node(3)) { RecoveredData::Complete } else { RecoveredData::Nothing };
        assert_eq!((data, new.loss == DataLoss::Suffered), (expect, expect == RecoveredData::Nothing));
        assert!(new.epoch.0 > old.epoch.0 + 1_000, "other nodes may have continued for long");
        let uid = new.replica(&node(3)).unwrap().uid;
        assert!(expect == RecoveredData::Nothing || uid == old.replica(&node(3)).unwrap().uid);
    }
    assert_eq!(world.state.topology.health(true).state, HealthState::Degraded);
}

/// The survivor may have created a replica for a command that its own Raft log lost. Storage knows a replica only by its uid.
#[test]
fn recovery_does_not_reuse_the_uid_of_a_replica_that_the_survivor_forgot() {
    let mut world = World::formed(5, 32, 2);
    let durable = world.state.clone();
    world.apply(&Command::Drain { node: node(1) }).unwrap();
    world.settle();
    let uid_forgotten = world.state.uid_last;
    assert!(uid_forgotten > durable.uid_last);
    let (state, kept) = durable.recover(&node(3), ClusterId(2)).unwrap();
    world.state = state;
    world.restart(3, 30);
    world.report(3, Liveness::Alive);
    world.settle();
    let empty = kept.iter().filter(|(_, data)| **data == RecoveredData::Nothing);
    let uids = empty.map(|(partition, _)| world.record(partition.0).replica(&node(3)).unwrap().uid);
    assert!(uids.min().unwrap() > uid_forgotten);
}

/// The survivor's Raft log may lack the first election of a partition, so the old cluster may have used the first epochs.
#[test]
fn recovery_skips_the_first_epochs_of_a_partition_that_had_no_leader_yet() {
    let mut world = World { state: ControlState::default(), gone: BTreeSet::new(), settled: true };
    let witness = Registration { holds_data: false, ..registration(1, 1) };
    world.apply(&Command::form_cluster(cluster(1, 1), vec![witness]).unwrap()).unwrap();
    world.join(2);
    world.round();
    assert!(world.record(0).holds(&node(2)) && world.record(0).epoch.0 == 0);
    let (state, kept) = world.state.recover(&node(2), ClusterId(2)).unwrap();
    assert_eq!(kept[&PartitionId(0)], RecoveredData::Complete);
    world.state = state;
    world.restart(2, 20);
    world.report(2, Liveness::Alive);
    world.settle();
    assert_eq!((world.led_by(2), world.record(0).loss), (1, DataLoss::None));
    assert!(world.record(0).epoch.0 > 1_000);
}

/// Two nodes die for good and one is drained, while all of them hold replicas.
#[test]
fn a_move_ends_even_if_other_replicas_are_lost_meanwhile() {
    for copies in 2..=3 {
        let mut world = World::formed(6, 64, copies);
        world.report(1, Liveness::Dead);
        world.gone.insert(node(1));
        world.round();
        world.apply(&Command::Drain { node: node(2) }).unwrap();
        world.round();
        world.report(4, Liveness::Dead);
        world.settle();
        world.gone.insert(node(4));
        world.settle();
        let lacking = world.count(|record| record.lacks_data(&world.state.topology));
        assert_eq!(world.unhealthy(), lacking, "{copies} copies: {:?}", world.state.topology.health(true));
        assert_eq!(world.replicas_of(2), 0, "the drained node can leave");
    }
}

#[test]
fn a_partition_below_its_minimum_gets_a_copy_at_once() {
    let mut world = World::formed(5, 64, 3);
    world.settled = false;
    world.report(1, Liveness::Dead);
    world.report(2, Liveness::Dead);
    world.settle();
    let blocked =
        |record: &Partition| world.state.topology.partition_health(record) == PartitionHealth::BelowMinInSync;
    assert_eq!(world.count(blocked), 0);
    assert!(
        world.count(|record| record.holds(&node(1))) > 30,
        "the other partitions wait for nodes that may come back"
    );
}

#[test]
fn a_minimum_above_the_replication_factor_does_not_block_writes() {
    let mut world = World::formed(5, 64, 3);
    world.apply(&Command::SetReplicationFactor { replication_factor: 1 }).unwrap();
    for number in [1, 2] {
        world.report(number, Liveness::Dead);
        world.gone.insert(node(number));
    }
    world.settle();
    assert_eq!(world.count(|record| record.is_blocked(&world.state.topology)), 0);
}

/// Returns a cluster that requires all three replicas, after one of its three nodes is gone.
fn blocked_by_its_minimum() -> World {
    let mut world = World::formed(3, 16, 3).with_min_in_sync(3);
    world.report(3, Liveness::Dead);
    world.gone.insert(node(3));
    world.settle();
    assert_eq!(world.count(|record| record.is_blocked(&world.state.topology)), 16);
    world
}

#[test]
fn a_lower_replication_factor_unblocks_partitions_with_a_configured_minimum() {
    let mut world = blocked_by_its_minimum();
    world.apply(&Command::SetReplicationFactor { replication_factor: 2 }).unwrap();
    world.settle();
    assert_eq!((world.unhealthy(), world.count(|record| record.min_in_sync == 2)), (0, 16));
}

#[test]
fn the_leaders_of_blocked_partitions_are_not_balanced() {
    let mut world = blocked_by_its_minimum();
    for liveness in [Liveness::Dead, Liveness::Alive] {
        world.report(2, liveness);
        world.settle();
    }
    assert_eq!(world.led_by(1), 16);
}

#[test]
fn a_configured_minimum_rises_between_two_copies() {
    let mut world = World::formed(3, 1, 3).with_min_in_sync(1);
    for number in [2, 3] {
        world.report(number, Liveness::Dead);
        world.gone.insert(node(number));
    }
    world.settle();
    let mut world = world.with_min_in_sync(3);
    (4..=5).for_each(|number| world.join(number));
    let mut minimums = vec![world.record(0).min_in_sync];
    for _ in 0..20 {
        world.round();
        minimums.push(world.record(0).min_in_sync);
    }
    minimums.dedup();
    assert_eq!(minimums, [1, 2, 3]);
}

#[test]
fn a_single_replica_is_unhealthy_if_the_configured_minimum_is_higher() {
    let unhealthy = [1, 2].map(|minimum| World::formed(1, 4, 3).with_min_in_sync(minimum).unhealthy());
    assert_eq!(unhealthy, [0, 4]);
}

#[test]
fn a_leader_never_continues_its_epoch_after_a_restart() {
    let mut world = World::formed(3, 8, 3);
    let led: Vec<_> = world
        .state
        .topology
        .partitions
        .iter()
        .filter(|p| p.leader == Some(node(1)))
        .map(|p| (p.id, p.epoch))
        .collect();
    assert!(!led.is_empty());
    let mut restarted = registration(1, 1);
    restarted.boot = BootId(77);
    world.apply(&Command::RegisterNode { registration: restarted, replace: false }).unwrap();
    assert_eq!(world.led_by(1), 0);
    world.round();
    for (partition, epoch) in led {
        assert!(world.record(partition.0).epoch > epoch);
    }
}

#[test]
fn a_command_on_an_old_version_is_refused() {
    let mut world = World::formed(3, 8, 3);
    let (partition, version) = (PartitionId(0), PartitionVersion(0));
    let stale = Err(Rejected::StaleVersion { partition, current: PartitionVersion(1) });
    assert_eq!(
        world.apply(&Command::Elect { partition, version, leader: node(1), by_position: false }),
        stale
    );
    assert_eq!(world.apply(&Command::FinishMove { partition, version }), stale);
    let missing = PartitionId(8);
    let unknown = Err(Rejected::UnknownPartition { partition: missing });
    assert_eq!(world.apply(&Command::AbortMove { partition: missing, version }), unknown);
}

#[test]
fn a_refused_in_sync_proposal_cannot_win_later() {
    let mut world = World::formed(3, 1, 3);
    let record = world.record(0).clone();
    let leader = record.leader.clone().unwrap();
    let proposal = InSyncProposal {
        partition: record.id,
        version: record.version,
        epoch: record.epoch,
        leader: leader.clone(),
        leader_incarnation: Incarnation(1),
        in_sync: BTreeSet::from([leader]),
        added: BTreeMap::new(),
    };
    let command = Command::SetInSync(proposal);
    let below = Rejected::BelowMinInSync { partition: record.id, min_in_sync: 2 };
    assert_eq!(world.apply(&command), Err(below));
    let current = record.version.next();
    assert_eq!(world.apply(&command), Err(Rejected::StaleVersion { partition: record.id, current }));
}

#[test]
fn progress_of_an_earlier_incarnation_is_ignored() {
    let mut world = World::formed(3, 1, 3);
    world.report(3, Liveness::Dead);
    world.settle();
    world.report(3, Liveness::Alive);
    let record = world.record(0).clone();
    let leader = record.leader.clone().unwrap();
    let proposal = InSyncProposal {
        partition: record.id,
        version: record.version,
        epoch: record.epoch,
        leader,
        leader_incarnation: Incarnation(1),
        in_sync: BTreeSet::from([node(1), node(2), node(3)]),
        added: BTreeMap::from([(node(3), Incarnation(7))]),
    };
    let stale = Rejected::StaleIncarnation { node: node(3), current: Incarnation(1) };
    assert_eq!(world.apply(&Command::SetInSync(proposal)), Err(stale));
}

#[test]
fn a_node_that_holds_replicas_is_removed_only_by_force_and_never_with_the_last_good_copy() {
    let mut world = World::formed(3, 8, 3);
    let held = Rejected::HoldsReplicas { node: node(3), replicas: 8 };
    assert_eq!(world.apply(&Command::RemoveNode { node: node(3), force: false }), Err(held));
    world.report(2, Liveness::Dead);
    world.report(3, Liveness::Dead);
    world.settle();
    let outcome = world.apply(&Command::RemoveNode { node: node(1), force: true });
    assert_matches!(outcome, Err(Rejected::WouldLoseData { .. }));
    assert_eq!(world.apply(&Command::RemoveNode { node: node(3), force: true }), Ok(Applied::Changed));
    assert_eq!(
        world.apply(&Command::RemoveNode { node: node(3), force: true }),
        Err(Rejected::UnknownNode { node: node(3) })
    );
}

/// Messages about a run before the removal must not be mistaken for messages about a later run.
#[test]
fn a_removed_node_registers_again_with_a_higher_incarnation() {
    let mut world = World::formed(3, 8, 2);
    world.restart(3, 30);
    world.restart(3, 31);
    assert_eq!(world.state.topology.node(&node(3)).unwrap().incarnation, Incarnation(3));
    world.report(3, Liveness::Dead);
    world.settle();
    world.apply(&Command::RemoveNode { node: node(3), force: true }).unwrap();
    let again = Ok(Applied::Registered { incarnation: Incarnation(4) });
    assert_eq!(world.register(3, 3), again);
}

#[test]
fn the_replication_factor_changes_while_running() {
    let mut world = World::formed(5, 40, 3);
    world.apply(&Command::SetReplicationFactor { replication_factor: 5 }).unwrap();
    world.settle();
    assert_eq!(world.unhealthy(), 0);
    assert_eq!(world.record(0).min_in_sync, 3);
    world.apply(&Command::SetReplicationFactor { replication_factor: 2 }).unwrap();
    world.settle();
    assert_eq!(world.count(|record| record.replicas.len() == 2 && record.min_in_sync == 1), 40);
    let invalid = Rejected::Invalid { reason: InvalidReason::ReplicationFactor };
    assert_eq!(world.apply(&Command::SetReplicationFactor { replication_factor: 0 }), Err(invalid));
}

#[test]
fn a_move_whose_target_is_gone_is_cancelled() {
    let mut world = World::formed(3, 8, 2);
    let (partition, version) = (PartitionId(0), world.record(0).version);
    let source = world.record(0).leader.clone().unwrap();
    world.join(4);
    let movement = crate::topology::ReplicaMove { source: Some(source), target: node(4) };
    world.apply(&Command::StartMove { partition, version, movement }).unwrap();
    world.report(4, Liveness::Dead);
    world.gone.insert(node(4));
    world.settle();
    assert_eq!(world.record(0).replica_move, None);
    assert!(!world.record(0).holds(&node(4)));
    assert_eq!(world.unhealthy(), 0);
}

#[test]
fn only_routing_changes_increase_the_route_version() {
    let mut world = World::formed(3, 8, 3);
    let before = world.state.topology.clone();
    world.report(3, Liveness::Suspect);
    assert!(world.state.topology.version > before.version);
    assert_eq!(world.state.topology.route_version, before.route_version);
    world.report(3, Liveness::Dead);
    assert!(world.state.topology.route_version > before.route_version);
}

#[test]
fn nodes_without_data_get_no_replicas() {
    let mut world = World::formed(2, 16, 3);
    let witness = Registration { holds_data: false, ..registration(3, 3) };
    world.apply(&Command::RegisterNode { registration: witness, replace: false }).unwrap();
    world.report(3, Liveness::Alive);
    world.settle();
    assert_eq!(world.replicas_of(3), 0);
}

/// Kills, restarts, wipes, drains and removes nodes at random. Afterwards every partition must become
/// healthy.
#[test]
fn the_cluster_recovers_from_random_sequences_of_failures() {
    for seed in 0..60 {
        let mut random = Random::new(seed);
        let mut world = World::formed(3 + seed % 3, 16, 1 + u32::try_from(seed % 4).unwrap());
        let mut stores: BTreeMap<u64, u64> = (1..=6).map(|number| (number, number)).collect();
        for step in 0..120 {
            disturb(&mut world, &mut random, &mut stores, step);
            world.settled = random.below(2) == 0;
            world.round();
        }
        world.settled = true;
        world.gone.clear();
        for number in 1..=6 {
            drop(world.apply(&Command::CancelDrain { node: node(number) }));
            restart(&mut world, number, stores[&number], 9_000 + seed);
        }
        world.settle();
        world.accept_losses();
        world.settle();
        assert_eq!(world.unhealthy(), 0, "seed {seed}: {:?}", world.state.topology.health(true));
    }
}

fn disturb(world: &mut World, random: &mut Random, stores: &mut BTreeMap<u64, u64>, step: u64) {
    let number = 1 + random.below(6);
    match random.below(10) {
        0..=2 if world.state.topology.node(&node(number)).is_some() => world.report(number, Liveness::Dead),
        3 | 4 => restart(world, number, stores[&number], 100 + step),
        5 if !world.state.topology.is_live(&node(number)) => {
            stores.insert(number, 1_000 * number + step);
            restart(world, number, stores[&number], 100 + step);
        }
        6 => drop(world.apply(&Command::Drain { node: node(number) })),
        7 => drop(world.apply(&Command::CancelDrain { node: node(number) })),
        8 => drop(world.apply(&Command::RemoveNode { node: node(number), force: random.below(2) == 0 })),
        _ if random.below(2) == 0 => drop(world.gone.insert(node(number))),
        _ => world.gone.clear(),
    }
}

fn restart(world: &mut World, number: u64, store: u64, boot: u64) {
    let registration = Registration { boot: BootId(boot), ..registration(number, store) };
    match world.apply(&Command::RegisterNode { registration, replace: true }) {
        Err(Rejected::HasLeft { .. }) => {}
        registered => {
            registered.unwrap();
            world.report(number, Liveness::Alive);
        }
    }
}
