//! Applies random commands, valid and invalid, and checks the invariants after each one. The effects of the
//! most important commands are compared with a second, simpler implementation of the rules.

use alloc::string::String;

use super::*;
use crate::handoff::Position;
use crate::id::{Epoch, ReplicaUid};
use crate::topology::{DataLoss, ReplicaMove};

const SEEDS: u64 = 60;
const STEPS: usize = 400;
const NODES: u64 = 5;
const PARTITIONS: u32 = 2;

/// Draws random commands, most of them for the current version of a record.
struct Draw {
    random: Random,
    boots: u64,
}

impl Draw {
    fn percent(&mut self, percent: u64) -> bool {
        self.random.below(100) < percent
    }

    fn node(&mut self) -> NodeId {
        node(1 + self.random.below(NODES))
    }

    /// Returns a node that may lead in most cases, and any node otherwise.
    fn member(&mut self, record: &Partition) -> NodeId {
        let fit: Vec<_> = record.in_sync.iter().filter(|node| record.is_electable(node)).collect();
        match fit.len() {
            0 => self.node(),
            count if self.percent(80) => fit[self.random.below(count as u64) as usize].clone(),
            _ => self.node(),
        }
    }

    fn nodes(&mut self) -> BTreeSet<NodeId> {
        (1..=NODES).filter(|_| self.random.below(2) == 0).map(node).collect()
    }

    fn leader(&mut self, record: &Partition) -> NodeId {
        record.leader.clone().filter(|_| self.random.below(10) > 0).unwrap_or_else(|| self.node())
    }

    fn version(&mut self, record: &Partition) -> PartitionVersion {
        let back = if self.percent(85) { 0 } else { self.random.below(4) };
        PartitionVersion(record.version.0.saturating_sub(back))
    }

    fn epoch(&mut self, record: &Partition) -> Epoch {
        Epoch(record.epoch.0.saturating_sub(u64::from(self.percent(10))))
    }

    fn run(&mut self, world: &World, node: &NodeId) -> Incarnation {
        let current = world.state.topology.node(node).map_or(1, |node| node.incarnation.0);
        Incarnation(current.saturating_sub(u64::from(self.percent(10))))
    }

    fn command(&mut self, world: &World) -> Command {
        let partition = PartitionId(self.random.below(u64::from(PARTITIONS)) as u32);
        let record = world.record(partition.0);
        let (version, epoch) = (self.version(record), self.epoch(record));
        let (leader, node, member) = (self.leader(record), self.node(), self.member(record));
        let incarnation = self.run(world, &node);
        match self.random.below(27) {
            0 | 18 | 19 => {
                Command::Elect { partition, version, leader: member, by_position: self.percent(50) }
            }
            1 | 24 | 25 if record.loss == DataLoss::Accepted => self.elect_unclean(world, record, version),
            1 | 24 | 25 => Command::AcceptLoss { partitions: BTreeMap::from([(partition, version)]) },
            26 => Command::LowerMinInSync { partition, version },
            2 | 3 | 20 | 21 => Command::SetInSync(self.proposal(world, record, version)),
            4 => {
                let source = self.percent(70).then(|| self.node());
                Command::StartMove { partition, version, movement: ReplicaMove { source, target: node } }
            }
            5 | 23 => Command::FinishMove { partition, version },
            6 if self.percent(20) => Command::AbortMove { partition, version },
            7 => Command::BeginTransfer { partition, version, target: member },
            8 if self.percent(50) => Command::CancelTransfer { partition, version },
            9 | 22 => Command::Handoff { partition, version, epoch, from: leader, log_end: 7 },
            10 => Command::DropReplica { partition, version, node },
            11 => Command::Resign { partition, version, epoch, node: leader },
            12 if self.percent(30) => Command::Revoke { partition, version, epoch },
            13 if self.percent(50) => Command::Taint { partition, version, node, incarnation },
            14 if self.percent(20) => Command::ReplaceReplica { partition, version, node, incarnation },
            15 if self.percent(30) => self.registration(record),
            16 if self.percent(10) => Command::RemoveNode { node, force: self.percent(50) },
            _ => {
                let liveness = if self.percent(85) { Liveness::Alive } else { Liveness::Dead };
                let change = LivenessChange { incarnation, node, liveness };
                Command::SetLiveness { changes: vec![change] }
            }
        }
    }

    fn registration(&mut self, record: &Partition) -> Command {
        self.boots += 1;
        let number = 1 + self.random.below(NODES);
        let store = if self.percent(90) { number } else { 100 + self.boots };
        let uid = record.replica(&node(number)).map_or(ReplicaUid(1), |replica| replica.uid);
        let is_damaged = self.percent(20);
        let registration = Registration {
            boot: BootId(1_000 + self.boots),
            damaged: self.percent(30),
            replicas_damaged: is_damaged.then_some((record.id, uid)).into_iter().collect(),
            ..registration(number, store)
        };
        Command::RegisterNode { registration, replace: self.percent(50) }
    }

    fn proposal(&mut self, world: &World, record: &Partition, version: PartitionVersion) -> InSyncProposal {
        let leader = self.leader(record);
        let mut in_sync = if self.percent(70) { record.in_sync.clone() } else { self.nodes() };
        in_sync.insert(self.node());
        let newcomers: Vec<_> = if self.percent(80) {
            in_sync.iter().filter(|node| !record.is_electable(node)).cloned().collect()
        } else {
            self.nodes().into_iter().collect()
        };
        InSyncProposal {
            partition: record.id,
            version,
            epoch: self.epoch(record),
            leader_incarnation: self.run(world, &leader),
            leader,
            in_sync,
            added: newcomers.into_iter().map(|node| (node.clone(), self.run(world, &node))).collect(),
        }
    }

    fn elect_unclean(&mut self, world: &World, record: &Partition, version: PartitionVersion) -> Command {
        let holders = record.replicas.iter().map(|replica| &replica.node);
        let living = holders.filter(|node| world.state.topology.is_live(node));
        let members: Vec<_> = living.filter(|_| self.random.below(12) > 0).cloned().collect();
        let mut status = |node: &NodeId| MemberStatus {
            incarnation: self.run(world, node),
            position: (self.random.below(4) > 0).then(|| Position {
                last_epoch: Epoch(self.random.below(3)),
                log_end: self.random.below(3),
                damaged: self.random.below(2) == 0,
            }),
        };
        let statuses: BTreeMap<_, _> =
            members.into_iter().map(|node| (node.clone(), status(&node))).collect();
        let rank = |status: &MemberStatus| status.position.map(|at| (at.last_epoch, at.log_end));
        let most = statuses.iter().max_by_key(|(_, status)| rank(status)).map(|(node, _)| node.clone());
        let leader = most.filter(|_| self.percent(80)).unwrap_or_else(|| self.node());
        Command::ElectUnclean { partition: record.id, version, leader, statuses }
    }
}

/// Returns the partition and the version in a command, if it has them.
fn named(command: &Command) -> Option<(PartitionId, PartitionVersion)> {
    match command {
        Command::SetInSync(proposal) => Some((proposal.partition, proposal.version)),
        Command::Elect { partition, version, .. }
        | Command::ElectUnclean { partition, version, .. }
        | Command::StartMove { partition, version, .. }
        | Command::FinishMove { partition, version }
        | Command::AbortMove { partition, version }
        | Command::BeginTransfer { partition, version, .. }
        | Command::CancelTransfer { partition, version }
        | Command::Handoff { partition, version, .. }
        | Command::DropReplica { partition, version, .. }
        | Command::Resign { partition, version, .. }
        | Command::Revoke { partition, version, .. }
        | Command::Taint { partition, version, .. }
        | Command::ReplaceReplica { partition, version, .. }
        | Command::LowerMinInSync { partition, version }
        | Command::RecordLateHook { partition, version, .. } => Some((*partition, *version)),
        Command::AcceptLoss { partitions } => {
            partitions.first_key_value().map(|(id, version)| (*id, *version))
        }
        _ => None,
    }
}

/// Rule S5, implemented as simply as possible.
fn is_acceptable(state: &ControlState, record: &Partition, proposal: &InSyncProposal) -> bool {
    let run = |node: &NodeId| state.topology.node(node).map(|node| node.incarnation);
    let is_leader = record.leader.as_ref() == Some(&proposal.leader) && record.epoch == proposal.epoch;
    let is_of_run = run(&proposal.leader) == Some(proposal.leader_incarnation);
    let within = proposal.in_sync.iter().all(|node| record.holds(node));
    let enough = proposal.in_sync.len() >= record.min_in_sync as usize;
    let joined = proposal.in_sync.difference(&record.in_sync);
    let named = joined.into_iter().all(|node| proposal.added.contains_key(node));
    let added_fit = proposal.added.iter().all(|(node, incarnation)| {
        proposal.in_sync.contains(node) && run(node) == Some(*incarnation) && state.topology.is_live(node)
    });
    let has_leader = proposal.in_sync.contains(&proposal.leader);
    is_leader && is_of_run && within && enough && named && added_fit && has_leader
}

fn check_proposal(before: &ControlState, after: &Partition, proposal: &InSyncProposal, accepted: bool) {
    let record = before.topology.partition(proposal.partition).unwrap();
    assert_eq!(accepted, is_acceptable(before, record, proposal), "{proposal:?}");
    assert_eq!(after.version, record.version.next(), "the version grows even if the proposal is rejected");
    if accepted {
        let kept = |node: &&NodeId| proposal.in_sync.contains(*node) && !proposal.added.contains_key(*node);
        assert_eq!(after.in_sync, proposal.in_sync);
        assert_eq!(after.tainted, record.tainted.iter().filter(kept).cloned().collect());
    } else {
        assert_eq!(*after, Partition { version: after.version, ..record.clone() });
    }
}

/// Rules F3, F5 and M4: a new leader is on a live node, in sync and untainted; otherwise the epoch is marked
/// as unclean.
fn check_leader(state: &ControlState, before: &Partition, after: &Partition, command: &Command) {
    let Some(leader) = after.leader.as_ref().filter(|_| before.epoch != after.epoch) else { return };
    assert_eq!(after.epoch, before.epoch.next(), "{command:?}");
    assert!(state.topology.is_live(leader), "{command:?}");
    let was_whole = before.is_electable(leader);
    let is_unclean = matches!(command, Command::ElectUnclean { .. });
    assert_eq!(was_whole, !is_unclean, "{command:?}");
    assert_eq!(after.unclean == Some(after.epoch), is_unclean, "{command:?}");
    assert!(was_whole || before.lacks_data(&state.topology) && before.loss == DataLoss::Accepted);
}

/// Returns the expected `yielded_by`: the leader that resigned, until the next epoch ends.
fn yielded_by(before: &Partition, after: &Partition, command: &Command) -> Option<NodeId> {
    let ended = before.leader.is_some() && (after.leader != before.leader || after.epoch != before.epoch);
    match command {
        Command::Resign { node, .. } if ended => Some(node.clone()),
        _ if ended => None,
        _ => before.stepped_down_leader.clone(),
    }
}

/// Invariant I9 for one record, also after forced removals.
fn check_record(before: &Partition, after: &Partition, command: &Command) {
    let nodes: BTreeSet<_> = after.replicas.iter().map(|replica| replica.node.clone()).collect();
    assert!(after.in_sync.len() >= after.min_in_sync as usize && after.in_sync.is_subset(&nodes));
    assert!(after.leader.as_ref().is_none_or(|leader| after.in_sync.contains(leader)));
    let is_lowered = after.min_in_sync < before.min_in_sync;
    let may_lower = matches!(
        command,
        Command::FinishMove { .. }
            | Command::AbortMove { .. }
            | Command::DropReplica { .. }
            | Command::ElectUnclean { .. }
            | Command::LowerMinInSync { .. }
            | Command::RemoveNode { force: true, .. }
    );
    assert!(!is_lowered || may_lower, "{command:?}");
    assert_eq!(after.stepped_down_leader, yielded_by(before, after, command), "{command:?}");
}

fn check_step(before: &ControlState, world: &World, command: &Command, accepted: bool) {
    let is_stale = named(command).filter(|(partition, version)| {
        before.topology.partition(*partition).is_some_and(|record| record.version != *version)
    });
    if is_stale.is_some() {
        assert!(
            !accepted && world.state == *before,
            "{command:?} has an outdated version, but had an effect"
        );
        return;
    }
    if let Command::SetInSync(proposal) = command {
        check_proposal(before, world.record(proposal.partition.0), proposal, accepted);
    }
    for (old, new) in before.topology.partitions.iter().zip(&world.state.topology.partitions) {
        check_leader(&world.state, old, new, command);
        check_record(old, new, command);
        let is_named = named(command).is_none_or(|(partition, _)| partition == new.id);
        assert!(is_named || old == new, "{command:?} changed another partition");
    }
    for (name, old) in &before.topology.nodes {
        let new = world.state.topology.node(name);
        assert!(new.is_none_or(|new| new.incarnation >= old.incarnation), "{command:?}");
    }
}

#[test]
fn invariants_hold_for_random_commands() {
    let (mut led, mut came_true) = (BTreeMap::new(), BTreeMap::<_, u32>::new());
    for seed in 0..SEEDS {
        let mut draw = Draw { random: Random::new(seed), boots: 0 };
        let mut world = World::formed(NODES, PARTITIONS, 3);
        for _ in 0..STEPS {
            let command = draw.command(&world);
            let before = world.state.clone();
            let accepted = !matches!(world.apply(&command), Err(_) | Ok(Applied::Unchanged));
            check_step(&before, &world, &command, accepted);
            for record in &world.state.topology.partitions {
                let Some(leader) = record.leader.clone() else { continue };
                let first = led.entry((seed, record.id, record.epoch)).or_insert_with(|| leader.clone());
                assert_eq!(*first, leader, "I1: one leader for an epoch");
            }
            *came_true.entry(name(&command)).or_default() += u32::from(accepted);
        }
    }
    assert!(came_true.values().all(|count| *count > 0), "some commands were never accepted: {came_true:?}");
}

/// Lets the controller run, and checks that it repairs each partition that has a complete, live replica.
fn check_recovery(world: &mut World, context: &str) {
    world.settle();
    let topology = &world.state.topology;
    let live_count = topology.nodes.keys().filter(|node| topology.is_live(node)).count();
    for record in topology.partitions.iter().filter(|record| !record.lacks_data(topology)) {
        let has_nodes = live_count >= record.min_in_sync as usize;
        assert!(topology.is_writable(record.id) || !has_nodes, "{context}: {record:?}");
        let awaits_dead = record.holders().any(|node| !topology.is_live(node) && !world.gone.contains(node));
        let is_busy = record.replica_move.is_some() || record.transfer_target.is_some();
        assert!(!is_busy || awaits_dead, "{context}: {record:?}");
    }
}

#[test]
fn the_controller_repairs_partitions_after_random_commands_and_failures() {
    for seed in 0..600 {
        let mut draw = Draw { random: Random::new(seed), boots: 0 };
        let mut world = World::formed(NODES, PARTITIONS, 2 + (seed % 2) as u32);
        if draw.percent(50) {
            world = world.with_min_in_sync(2);
        }
        for _ in 0..draw.random.below(40) {
            let command = draw.command(&world);
            world.apply(&command).ok();
            if draw.percent(10) {
                world.round();
            }
        }
        // The failures interrupt a move at a random stage.
        let record = world.record(0);
        let movement = ReplicaMove { source: Some(draw.member(record)), target: draw.node() };
        world.apply(&Command::StartMove { partition: record.id, version: record.version, movement }).ok();
        for _ in 0..draw.random.below(4) {
            world.round();
        }
        let members = (1..=NODES).filter(|number| world.state.topology.node(&node(*number)).is_some());
        for number in members.collect::<Vec<_>>() {
            world.report(number, if draw.percent(35) { Liveness::Dead } else { Liveness::Alive });
        }
        check_recovery(&mut world, &format!("seed {seed}"));
        let topology = &world.state.topology;
        world.gone = topology.nodes.keys().filter(|node| !topology.is_live(node)).cloned().collect();
        check_recovery(&mut world, &format!("seed {seed}, with gone nodes"));
    }
}

fn name(command: &Command) -> String {
    format!("{command:?}").split(|c: char| !c.is_alphanumeric()).next().unwrap_or_default().to_string()
}
