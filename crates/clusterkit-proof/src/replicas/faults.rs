//! Faults. Each seed draws which kinds are enabled, how often they occur, and which nodes they affect.

use std::time::Duration;

use clusterkit_core::control::{Command, LivenessChange};
use clusterkit_core::id::{PartitionId, StoreId};
use clusterkit_core::time::Instant;
use clusterkit_core::topology::Liveness;

use super::clock::RATES;
use super::network::CONTROL;
use super::node::name;
use super::world::{Event, World};
use clusterkit_random::Random;

/// Time for which coverage still counts a fault after its end.
const RECENT: Duration = Duration::from_millis(1_500);

macro_rules! kinds {
    ($($name:ident),* $(,)?) => {
        /// A kind of fault.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(super) enum Kind { $($name),* }

        impl Kind {
            pub(super) const ALL: &'static [Self] = &[$(Self::$name),*];
        }
    };
}

kinds! {
    BlockControl, BlockNode, BlockOneWay, BlockPair, Bounce, ClockRate, ControllerFalls, Damage, DeclareDead, Drain,
    Halves, Kill, KillLeader, LoseEnd, Move, Pause, PowerAll, PowerNode, Renew, Resign, SlowDisk, SlowLink, SyncError,
    Transfer, Usurp, WallJump, Wipe,
}

/// The current faults of a run.
#[derive(Debug, Default)]
pub(super) struct ActiveFaults {
    until: [Option<Instant>; Kind::ALL.len()],
    mask: u64,
    mask_until: Instant,
}

impl Kind {
    /// Draws the enabled kinds. Each run has only some of them, so that runs differ.
    pub(super) fn draw(random: &mut Random) -> Vec<Self> {
        let permille = random.pick(&[200, 350, 600]).unwrap_or(350);
        Self::ALL.iter().copied().filter(|_| random.permille(permille)).collect()
    }
}

impl ActiveFaults {
    fn note(&mut self, kind: Kind, until: Instant) {
        self.until[kind as usize] = Some(until + RECENT);
        self.mask_until = Instant::ORIGIN;
    }

    /// Returns the kinds that are active or have just ended, as a bit mask.
    pub(super) fn recent(&mut self, now: Instant) -> u64 {
        if self.mask_until <= now {
            let present = |until: &&Option<Instant>| until.is_some_and(|until| until > now);
            self.mask_until =
                self.until.iter().filter(present).flatten().min().copied().unwrap_or(now + RECENT);
            let bits = self.until.iter().enumerate().filter(|(_, until)| present(until));
            self.mask = bits.fold(0, |mask, (bit, _)| mask | 1 << bit);
        }
        self.mask
    }
}

// Times of faults.
impl World {
    pub(super) fn start_faults(&mut self) {
        if self.are_faults_stopped {
            return;
        }
        let settings = &self.settings;
        self.network.jitter = settings.jitter;
        self.network.loss_permille = settings.loss;
        self.network.repeat_permille = settings.repeats;
        self.network.late_permille = settings.late;
        let delay = self.random.millis(500, 2_000);
        self.after(delay, Event::Fault);
    }

    pub(super) fn inject_fault(&mut self) {
        if self.are_faults_stopped {
            return;
        }
        let pause = self.settings.fault_pause;
        let delay = pause.mul_f64(0.1) + self.random.micros(0, pause.as_micros() as u64 * 2);
        self.after(delay, Event::Fault);
        let Some(kind) = self.random.pick(&self.settings.faults.clone()) else { return };
        let node = self.random.index(self.nodes.len());
        let lasts = if self.random.permille(800) {
            self.random.millis(50, 1_500)
        } else {
            self.random.millis(1_000, 9_000)
        };
        if !self.is_tolerated(kind, node) {
            return;
        }
        self.coverage.note_fault(kind);
        self.active_faults.note(kind, self.now + lasts);
        self.tell(None, || format!("fault {kind:?} at n{node} for {lasts:?}"));
        self.do_fault(kind, node, lasts);
    }

    /// Returns true if the fault may occur now, without losing more data than the protocol tolerates.
    fn is_tolerated(&self, kind: Kind, node: usize) -> bool {
        match kind {
            Kind::Damage | Kind::LoseEnd | Kind::Wipe => self.may_lose(node),
            Kind::PowerAll => !self.settings.acks_before_sync,
            Kind::PowerNode => !self.settings.acks_before_sync || self.may_lose(node),
            _ => true,
        }
    }

    fn do_fault(&mut self, kind: Kind, node: usize, lasts: Duration) {
        match kind {
            Kind::BlockControl => self.block_control(node, lasts),
            Kind::BlockNode => self.isolate(node, lasts),
            Kind::BlockOneWay => self.block_one_way(node, lasts),
            Kind::BlockPair => self.block_pair(node, lasts),
            Kind::Bounce => self.restart_process(node),
            Kind::ClockRate => self.change_rate(node),
            Kind::ControllerFalls => self.stop_controller(),
            Kind::Damage => self.damage(node, lasts),
            Kind::DeclareDead => self.declare_dead(node),
            Kind::Drain => self.drain(node),
            Kind::Halves => self.halve(lasts),
            Kind::Kill => self.kill_for(node, lasts),
            Kind::KillLeader => self.kill_leader(lasts),
            Kind::LoseEnd => self.lose_end(node, lasts),
            Kind::Move => self.start_move(),
            Kind::Pause => self.nodes[node].paused_until = self.now + lasts,
            Kind::PowerAll => self.cut_all_power(lasts),
            Kind::PowerNode => self.cut_power_for(node, lasts),
            Kind::Renew => self.renew_copy(),
            Kind::Resign => self.ask_to_resign(),
            Kind::SlowDisk => self.nodes[node].slow_disk_until = self.now + lasts,
            Kind::SlowLink => self.slow_link(node, lasts),
            Kind::SyncError => self.nodes[node].sync_fails = true,
            Kind::Transfer => self.start_transfer(),
            Kind::Usurp => self.replace_leader(lasts),
            Kind::WallJump => self.jump(node),
            Kind::Wipe => self.wipe(node, lasts),
        }
    }
}

// The network and the clocks.
impl World {
    fn sites(&self) -> Vec<usize> {
        (0..self.nodes.len()).chain([CONTROL]).collect()
    }

    fn block_control(&mut self, node: usize, lasts: Duration) {
        let until = self.now + lasts;
        let ways = self.random.below(3);
        if ways != 1 {
            self.network.block(node, CONTROL, until);
        }
        if ways != 2 {
            self.network.block(CONTROL, node, until);
        }
    }

    /// Cuts off a node in one or both directions, sometimes with the exception of the control plane.
    fn isolate(&mut self, node: usize, lasts: Duration) {
        let (until, ways) = (self.now + lasts, self.random.below(4));
        let with_control = self.random.permille(700);
        for other in
            self.sites().into_iter().filter(|site| *site != node && (with_control || *site != CONTROL))
        {
            if ways != 1 {
                self.network.block(node, other, until);
            }
            if ways != 2 {
                self.network.block(other, node, until);
            }
        }
    }

    fn block_one_way(&mut self, node: usize, lasts: Duration) {
        let other = self.random.index(self.nodes.len());
        self.network.block(node, other, self.now + lasts);
    }

    fn block_pair(&mut self, node: usize, lasts: Duration) {
        let other = self.random.index(self.nodes.len());
        self.network.block(node, other, self.now + lasts);
        self.network.block(other, node, self.now + lasts);
    }

    /// Splits the network into two sides. The control plane is on one of them.
    fn halve(&mut self, lasts: Duration) {
        let until = self.now + lasts * 3;
        let side = self.random.next_u64();
        for from in self.sites() {
            for to in self.sites() {
                if (side >> from ^ side >> to) & 1 == 1 {
                    self.network.block(from, to, until);
                }
            }
        }
    }

    /// Replaces a leader that is cut off from the control plane. Sometimes other nodes restart meanwhile.
    fn replace_leader(&mut self, lasts: Duration) {
        let Some(leader) = self.some_leader() else { return };
        let until = self.now + lasts;
        self.network.block(CONTROL, leader, until);
        if self.random.permille(500) {
            self.network.block(leader, CONTROL, until);
        }
        self.declare_dead(leader);
        for other in (0..self.nodes.len()).filter(|other| *other != leader) {
            match self.random.below(10) {
                0..3 => self.restart_process(other),
                3..6 => self.declare_dead_soon(other),
                _ => {}
            }
        }
    }

    /// Declares a node dead a little later, in case it is elected meanwhile.
    fn declare_dead_soon(&mut self, node: usize) {
        let Some(record) = self.control.topology.node(&name(node)) else { return };
        let (node, incarnation) = (record.id.clone(), record.incarnation);
        let change = LivenessChange { node, incarnation, liveness: Liveness::Dead };
        let delay = self.random.millis(30, 300);
        self.after(delay, Event::Command(vec![Command::SetLiveness { changes: vec![change] }]));
    }

    fn slow_link(&mut self, node: usize, lasts: Duration) {
        let by = self.random.millis(5, 400);
        self.network.slow(node, self.now + lasts, by);
    }

    fn change_rate(&mut self, node: usize) {
        let rate = self.random.between(RATES.0, RATES.1);
        self.nodes[node].clock.change_rate(self.now, rate);
        if let Some(process) = self.nodes[node].process.as_mut() {
            process.armed = None;
        }
        self.run_actions(node, None);
    }

    fn jump(&mut self, node: usize) {
        let hours = self.random.between(0, 6) as i64 - 3;
        let by_ms = hours * 3_600_000 + self.random.between(0, 20_000) as i64 - 10_000;
        self.nodes[node].clock.jump(by_ms);
    }
}

// Processes and machines.
impl World {
    pub(super) fn kill_for(&mut self, node: usize, lasts: Duration) {
        self.kill(node);
        self.after(lasts, Event::Start(node));
    }

    fn kill_leader(&mut self, lasts: Duration) {
        if let Some(leader) = self.some_leader() {
            self.kill_for(leader, lasts);
        }
    }

    fn some_leader(&mut self) -> Option<usize> {
        let partition = PartitionId(self.random.below(u64::from(self.settings.partitions)) as u32);
        let record = self.control.topology.partition(partition)?;
        record.leader.as_ref().map(super::node::index)
    }

    /// Kills the process of a node, or cuts its power, and restarts it at once.
    fn restart_process(&mut self, node: usize) {
        let lasts = self.random.millis(1, 20);
        let bears = !self.settings.acks_before_sync || self.may_lose(node);
        if bears && self.random.permille(400) {
            self.cut_power_for(node, lasts);
        } else {
            self.kill_for(node, lasts);
        }
    }

    fn cut_power_for(&mut self, node: usize, lasts: Duration) {
        self.cut_power(node);
        self.after(lasts, Event::Start(node));
    }

    fn cut_all_power(&mut self, lasts: Duration) {
        for node in 0..self.nodes.len() {
            let more = self.random.millis(0, 500);
            self.cut_power_for(node, lasts / 2 + more);
        }
    }
}

// Disks. The faults never lose more data than the protocol tolerates: each partition keeps an intact
// member.
impl World {
    /// Returns true if the disk of a node may lose data, because each affected partition has another intact
    /// member.
    pub(super) fn may_lose(&self, node: usize) -> bool {
        let lost = self.nodes.iter().any(|node| node.lost_something);
        let damaged =
            |node: &super::node::Node| node.disk.stores().any(|(_, store)| super::node::is_damaged(store));
        let topology = &self.control.topology;
        let bears = |record: &clusterkit_core::topology::Partition| {
            let may_rejoin = record.intact.iter().any(|copy| copy.node == name(node));
            let member = record.in_sync.contains(&name(node)) || may_rejoin;
            let sound =
                record.in_sync.iter().filter(|other| **other != name(node) && record.is_electable(other));
            // Fewer disks than the minimum size of the in-sync set may be lost, including those of tainted
            // members.
            !member || record.tainted.len() + 1 < record.min_in_sync as usize && sound.count() >= 1
        };
        let drops = self.now < self.drops_until;
        !lost
            && !drops
            && !self.nodes.iter().any(damaged)
            && topology.partitions.iter().all(|record| bears(record))
    }

    /// Makes a record of a log unreadable. The damage is found at the next start.
    fn damage(&mut self, node: usize, lasts: Duration) {
        self.kill(node);
        let keys: Vec<_> = self.nodes[node].disk.stores().map(|(key, _)| *key).collect();
        if let Some(key) = self.random.pick(&keys)
            && let Some(store) = self.nodes[node].disk.store_mut(key)
        {
            store.damaged = true;
            self.nodes[node].lost_something = true;
        }
        self.after(lasts, Event::Start(node));
    }

    /// Removes durable records from the end of a log. The noted commit reveals the loss.
    fn lose_end(&mut self, node: usize, lasts: Duration) {
        self.kill(node);
        let noted = |store: &super::store::Store| store.commit_noted > store.start();
        let keys: Vec<_> =
            self.nodes[node].disk.stores().filter(|(_, store)| noted(store)).map(|(key, _)| *key).collect();
        if let Some(key) = self.random.pick(&keys)
            && let Some(store) = self.nodes[node].disk.store_mut(key)
        {
            let end = store.commit_noted - 1;
            store.truncate(end);
            self.nodes[node].lost_something = true;
        }
        self.after(lasts, Event::Start(node));
    }

    /// Replaces the disk of a node by an empty one.
    fn wipe(&mut self, node: usize, lasts: Duration) {
        self.kill(node);
        let state = &mut self.nodes[node];
        state.disk.discard_stores(|_| true);
        state.store = StoreId(state.store.0 + 100);
        state.lost_something = true;
        self.after(lasts, Event::Start(node));
    }
}

// Requests of operators.
impl World {
    fn drain(&mut self, node: usize) {
        let drains = self.random.permille(500);
        let node = name(node);
        let command = if drains { Command::Drain { node } } else { Command::CancelDrain { node } };
        self.propose_commands(vec![command]);
    }

    fn ask_to_resign(&mut self) {
        let partition = PartitionId(self.random.below(u64::from(self.settings.partitions)) as u32);
        let record = self.control.topology.partition(partition);
        if let Some(leader) = record.and_then(|record| record.leader.as_ref()).map(super::node::index) {
            self.act(leader, partition, |replicas, now, wall_ms| {
                replicas.resign(now, wall_ms, partition);
            });
        }
    }
}
