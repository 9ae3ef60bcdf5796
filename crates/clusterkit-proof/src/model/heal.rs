//! Checks I15: after the faults stop, every partition has a leader and all its replicas, and serves
//! requests.

use super::limits::{HEAL_ROUNDS_MAX, LOG_MAX, MESSAGES_MAX, PARTITIONS};
use super::message::{Kind, Message};
use super::set::NodeSet;
use super::state::{ModelState, NONE, PendingHandover, Verdict};
use super::step::{Action, Outcome, Step};

/// A phase without new faults. All nodes take turns until the cluster has recovered, or the maximum number
/// of rounds is reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Healing {
    /// A node that stays down, if any.
    pub(crate) dead: Option<usize>,
}

impl Healing {
    /// Lets `world` recover. Returns true if it did, or if it could not be expected to.
    pub(crate) fn run(self, world: &mut ModelState) -> bool {
        let mut turn = Recovery { world, dead: self.dead };
        if let Some(dead) = self.dead {
            turn.step(Action::CrashProcess, 0, dead, 0, 0);
        }
        let is_healed = turn.rounds(Recovery::is_recovered);
        if !is_healed {
            return turn.is_excused();
        }
        for partition in 0..PARTITIONS {
            turn.write(partition);
        }
        if !turn.rounds(Recovery::is_recovered) {
            return turn.is_excused();
        }
        (0..PARTITIONS).all(|partition| turn.reads(partition)) || turn.is_excused()
    }
}

struct Recovery<'a> {
    world: &'a mut ModelState,
    dead: Option<usize>,
}

impl Recovery<'_> {
    fn step(&mut self, action: Action, partition: usize, node: usize, other: usize, choice: u8) -> bool {
        let step = Step {
            action,
            partition: partition as u8,
            node: node as u8,
            other: other as u8,
            choice,
            message: Message::default(),
        };
        self.take(&step)
    }

    fn take(&mut self, step: &Step) -> bool {
        self.world.verdict == Verdict::Fine && self.world.take_step(step) == Outcome::Taken
    }

    /// Runs rounds until `is_done` returns true. Returns false if the maximum number of rounds was not
    /// enough.
    fn rounds(&mut self, is_done: fn(&Self) -> bool) -> bool {
        for round in 0..HEAL_ROUNDS_MAX {
            if is_done(self) {
                return true;
            }
            self.round(round);
        }
        is_done(self)
    }

    fn round(&mut self, round: u32) {
        self.step(Action::Pass, 0, 0, 0, 6);
        self.nodes();
        for partition in 0..PARTITIONS {
            self.control(partition, round);
            for node in self.world.leading[partition] {
                self.leader(node, partition);
            }
        }
        self.deliver_all();
    }

    fn nodes(&mut self) {
        for node in self.alive() {
            self.step(Action::Wake, 0, node, 0, 0);
            self.step(Action::Start, 0, node, 0, 0);
            self.step(Action::Register, 0, node, 0, 0);
            for partition in 0..PARTITIONS {
                self.step(Action::AdoptLatest, partition, node, 0, 0);
                self.step(Action::TidyUp, partition, node, 0, 0);
                self.step(Action::Sync, partition, node, 0, 0);
                self.step(Action::Acknowledge, partition, node, 0, 0);
                if !self.world.replicas[partition][node].is_streaming {
                    self.step(Action::Attach, partition, node, 0, 0);
                }
            }
        }
    }

    fn alive(&self) -> NodeSet {
        let all = self.world.all();
        self.dead.map_or(all, |dead| all.without(dead))
    }

    fn control(&mut self, partition: usize, round: u32) {
        if let Some(dead) = self.dead {
            self.step(Action::Fence, 0, dead, 0, 0);
        }
        self.step(Action::Decide, partition, 0, 0, round as u8);
        for node in self.alive() {
            self.step(Action::ReportStatus, partition, node, 0, 0);
        }
        self.step(Action::ElectUnclean, partition, 0, 0, round as u8);
    }

    fn leader(&mut self, node: usize, partition: usize) {
        self.step(Action::Resend, partition, node, 0, 0);
        for other in self.alive() {
            self.step(Action::Stream, partition, node, other, 0);
            self.step(Action::Expand, partition, node, other, 0);
            if let Some(dead) = self.dead {
                self.step(Action::Swap, partition, node, dead, other as u8);
            }
        }
        if let Some(dead) = self.dead {
            self.step(Action::Shrink, partition, node, dead, 0);
        }
        self.step(Action::Commit, partition, node, 0, 0);
    }

    fn deliver_all(&mut self) {
        for _ in 0..4 * MESSAGES_MAX {
            let is_due =
                |message: &&Message| message.kind != Kind::Support || self.world.is_support_due(message);
            let Some(message) = self.world.in_flight.all().iter().find(is_due).copied() else { return };
            self.take(&Step { action: Action::Deliver, partition: 0, node: 0, other: 0, choice: 0, message });
            if self.world.in_flight.all().contains(&message) {
                return;
            }
        }
    }

    fn write(&mut self, partition: usize) {
        let leader = usize::from(self.world.control.partitions[partition].leader);
        self.step(Action::Write, partition, leader, 0, 0);
    }

    fn reads(&mut self, partition: usize) -> bool {
        let leader = usize::from(self.world.control.partitions[partition].leader);
        let leading = &mut self.world.leaders[partition][leader];
        leading.barrier.is_open = false;
        if !self.step(Action::StartBarrier, partition, leader, 0, 0) {
            return false;
        }
        self.deliver_all();
        !self.world.leaders[partition][leader].barrier.is_open
    }

    fn is_recovered(&self) -> bool {
        (0..PARTITIONS).all(|partition| self.is_partition_recovered(partition))
    }

    fn is_partition_recovered(&self, partition: usize) -> bool {
        let world = &*self.world;
        let configuration = &world.control.partitions[partition];
        let leader = usize::from(configuration.leader);
        if configuration.leader == NONE || !world.is_leading(leader, partition) {
            return false;
        }
        let tip = world.replicas[partition][leader].tip;
        let is_equal = |node: usize| world.replicas[partition][node].tip == tip;
        let wanted = configuration.replicas.and(self.alive());
        configuration.in_sync == wanted
            && configuration.tainted.is_empty()
            && wanted.into_iter().all(is_equal)
            && !world.is_waiting(leader, partition)
            && world.leaders[partition][leader].silence == PendingHandover::None
            && world.leaders[partition][leader].proposal.version == 0
            && world.replicas[partition][leader].commit == world.log_end(leader, partition)
            && world.is_active(leader, partition)
    }

    /// Returns true if the cluster could not recover any further: it has reached a bound of the model, or
    /// needs the node that stays down.
    fn is_excused(&self) -> bool {
        if self.world.verdict != Verdict::Fine {
            return true;
        }
        (0..PARTITIONS).any(|partition| {
            let world = &*self.world;
            let configuration = &world.control.partitions[partition];
            let alive = configuration.replicas.and(self.alive());
            let is_leaderless = configuration.leader == NONE
                && configuration.electable().and(self.alive()).is_empty()
                && self.dead.is_some_and(|dead| configuration.in_sync.has(dead));
            let is_full = world.records[partition].is_full()
                || alive.into_iter().any(|node| world.log_end(node, partition) >= LOG_MAX);
            alive.len() < world.setting.minimum || is_leaderless || is_full
        })
    }
}
