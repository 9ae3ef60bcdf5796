//! Random walks: runs of bounded length, each with its own frequencies of actions.

use super::heal::Healing;
use super::limits::{IDLE_DRAWS_MAX, NODES_MAX, RUN_STEPS_MAX};
use super::message::{Kind, Message};
use super::rules::{DisabledRules, Invariant};
use super::set::NodeSet;
use super::state::{ModelState, Setting, Verdict};
use super::step::{Action, Outcome, Step};
use clusterkit_random::Random;

/// Size of the table from which actions are drawn.
const DRAWS: usize = 2048;

/// One in this many runs ends with a phase without faults, in which the cluster must recover.
const HEALING_EVERY: u64 = 8;

/// The result of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Ending {
    pub(crate) broken: Option<Invariant>,
    pub(crate) healing: Option<Healing>,
}

/// Numbers of steps taken, by action and kind of message.
#[derive(Debug, Clone)]
pub(crate) struct Counts {
    pub(crate) actions: [u64; Action::ALL.len()],
    pub(crate) kinds: [u64; Kind::ALL.len()],
    pub(crate) steps: u64,
    pub(crate) runs: u64,
    pub(crate) healed: u64,
}

/// A random walk, and the state of the model.
#[derive(Debug)]
pub(crate) struct Walker {
    pub(crate) world: ModelState,
    pub(crate) counts: Counts,
    table: [u8; DRAWS],
    without: DisabledRules,
    heals: bool,
    focus: Focus,
    /// Nodes that adopt new topologies late.
    lazy: NodeSet,
    /// Bit mask for the partition number: 0 if the run only uses one partition.
    partitions: u8,
}

impl Walker {
    pub(crate) fn new(without: DisabledRules, heals: bool, focus: Focus) -> Self {
        let counts = Counts {
            actions: [0; Action::ALL.len()],
            kinds: [0; Kind::ALL.len()],
            steps: 0,
            runs: 0,
            healed: 0,
        };
        let setting = setting(&mut Random::new(0), without);
        Self {
            world: ModelState::new(setting),
            counts,
            table: [0; DRAWS],
            without,
            heals,
            focus,
            lazy: NodeSet::EMPTY,
            partitions: 1,
        }
    }

    /// Executes run number `run` of `seed`, and adds its steps to `trace`.
    pub(crate) fn run(&mut self, seed: u64, run: u64, mut trace: Option<&mut Vec<Step>>) -> Ending {
        let mut random = Random::new(run_seed(seed, run));
        let setting = setting(&mut random, self.without);
        self.world.restart(setting);
        self.world.check();
        let focus = self.focus.drawn(random.below(8));
        fill(&mut self.table, &mut random, focus);
        self.partitions = u8::from(random.below(2) == 0);
        self.lazy = NodeSet(random.below(256) as u8).and(NodeSet(random.below(256) as u8));
        let steps_max = random.between(40, u64::from(RUN_STEPS_MAX) - 1) as u32;
        self.counts.runs += 1;
        self.walk(&mut random, steps_max, &mut trace);
        let is_due = self.heals && random.below(HEALING_EVERY) == 0 && self.world.verdict == Verdict::Fine;
        let healing = is_due.then(|| self.healing(&mut random));
        if let Some(healing) = healing {
            self.counts.healed += 1;
            if !healing.run(&mut self.world) {
                self.world.fail(Invariant::I15);
            }
        }
        let broken = match self.world.verdict {
            Verdict::Broken(invariant) => Some(invariant),
            Verdict::Fine | Verdict::Over => None,
        };
        Ending { broken, healing }
    }

    fn healing(&self, random: &mut Random) -> Healing {
        let node = random.index(self.world.setting.nodes);
        Healing { dead: (random.below(3) == 0).then_some(node) }
    }

    fn walk(&mut self, random: &mut Random, steps_max: u32, trace: &mut Option<&mut Vec<Step>>) {
        let (mut taken, mut idle) = (0, 0);
        while taken < steps_max && idle < IDLE_DRAWS_MAX && self.world.verdict == Verdict::Fine {
            idle += 1;
            let Some(step) = self.draw(random.next_u64()) else { continue };
            let outcome = self.world.take_step(&step);
            if let Some(trace) = trace.as_mut().filter(|_| outcome != Outcome::Refused) {
                trace.push(step);
            }
            if outcome == Outcome::Taken {
                (taken, idle) = (taken + 1, 0);
                self.count(&step);
            }
        }
    }

    fn count(&mut self, step: &Step) {
        self.counts.steps += 1;
        self.counts.actions[step.action as usize] += 1;
        if step.action == Action::Deliver {
            self.counts.kinds[step.message.kind as usize] += 1;
        }
    }

    /// Draws a step. Many drawn steps are not possible in the current state; the caller then draws another
    /// one.
    fn draw(&self, random: u64) -> Option<Step> {
        let action = Action::ALL[usize::from(self.table[random as usize % DRAWS])];
        let world = &self.world;
        let (partition, choice) = ((random >> 11) as u8 & self.partitions, (random >> 16) as u8);
        let (first, second) = ((random >> 24) as u16, (random >> 40) as u16);
        let (mut node, mut message) = (scaled(first, world.setting.nodes), Message::default());
        if action.carries_message() {
            let held = world.in_flight.all();
            message = *held.get(scaled(first, held.len()))?;
        } else if action.is_of_leader() {
            let leading = world.leading[usize::from(partition)];
            node = match leading.len() {
                0 => return None,
                1 => leading.0.trailing_zeros() as usize,
                len => leading.pick(scaled(first, len))?,
            };
        } else if action.is_lazy() && self.lazy.has(node) && choice & 15 != 0 {
            return None;
        }
        let other = scaled(second, world.setting.nodes) as u8;
        Some(Step { action, partition, node: node as u8, other, choice, message })
    }
}

/// Maps a random number to the range below `bound`, without a division.
fn scaled(random: u16, bound: usize) -> usize {
    (usize::from(random) * bound) >> 16
}

impl Action {
    pub(crate) fn is_of_leader(self) -> bool {
        (Self::Write as u8..=Self::StartBarrier as u8).contains(&(self as u8))
            && !matches!(self, Self::Sync | Self::Compact | Self::DeleteEarly)
    }

    fn is_lazy(self) -> bool {
        matches!(self, Self::AdoptLatest | Self::AdoptNext)
    }

    /// Returns true for actions that no run can do without. Their frequency is never 0.
    fn is_vital(self) -> bool {
        matches!(
            self,
            Self::Deliver
                | Self::Write
                | Self::Stream
                | Self::Commit
                | Self::Sync
                | Self::AdoptLatest
                | Self::Decide
                | Self::Register
                | Self::Attach
                | Self::TidyUp
                | Self::Start
                | Self::Wake
        )
    }
}

/// A selection of themes that a run concentrates on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Focus {
    /// About half of the themes, drawn for each run.
    Any,
    /// Leases and barriers. Everything else is rare, since errors depend on a few critical moments.
    Reads,
    /// Changes of the configuration while leases are valid.
    Proposals,
    /// Disks that lose data, and unclean elections.
    Losses,
    /// A random focus for each run.
    Mixed,
}

impl Focus {
    /// Selects the focus of one run, with a random number below 8.
    fn drawn(self, random: u64) -> Self {
        match (self, random) {
            (Self::Reads, 1..) | (Self::Mixed, 0..=1) => Self::Reads,
            (Self::Proposals, 1..) | (Self::Mixed, 3) => Self::Proposals,
            (Self::Losses, 1..) | (Self::Mixed, 2) => Self::Losses,
            _ => Self::Any,
        }
    }
}

/// Groups of actions that belong together, each with the focuses that need them.
const THEMES: &[(&[Focus], &[Action])] = &[
    (&[Focus::Losses], &[Action::Damage, Action::FailSync, Action::CrashPower, Action::ChangeController]),
    (&[Focus::Losses], &[Action::ReportStatus, Action::ElectUnclean]),
    (&[], &[Action::Compact, Action::Checkpoint]),
    (&[Focus::Reads, Focus::Proposals], &[Action::Ask, Action::Pass]),
    (&[Focus::Reads], &[Action::StartBarrier]),
    (&[Focus::Proposals], &[Action::Place, Action::Exclude, Action::Remove]),
    (&[Focus::Reads, Focus::Proposals], &[Action::Aim, Action::HandOff, Action::GiveUpAim]),
    (&[Focus::Reads], &[Action::StopLeading]),
    (&[], &[Action::Retry, Action::ReplyQuorum, Action::ReplyAll, Action::JumpWall]),
    (&[Focus::Reads, Focus::Proposals], &[Action::Shrink, Action::Expand, Action::Swap]),
    (&[Focus::Reads], &[Action::CrashProcess]),
    (&[], &[Action::Pause, Action::Lose]),
];

/// Returns the probability, in sixteenths, that a run of `focus` includes a theme needed by `owners`.
fn theme_chance(owners: &[Focus], focus: Focus) -> u64 {
    let is_own = owners.contains(&focus);
    match focus {
        Focus::Any | Focus::Mixed => 8,
        Focus::Losses | Focus::Proposals if is_own => 15,
        Focus::Reads if is_own => 11,
        Focus::Losses | Focus::Reads => 3,
        Focus::Proposals => 1,
    }
}

/// Draws the frequencies of actions for a run. Actions that are left out make room for rare ones.
fn fill(table: &mut [u8; DRAWS], random: &mut Random, focus: Focus) {
    let mut weights = [0_u32; Action::ALL.len()];
    for (at, action) in Action::ALL.iter().enumerate() {
        let times = match random.below(8) {
            0 if !action.is_vital() => 0,
            0..=2 => 1,
            3..=5 => 3,
            6 => 6,
            _ => 12,
        };
        weights[at] = u32::from(Action::WEIGHTS[at]) * times;
    }
    for (owners, theme) in THEMES {
        if random.below(16) >= theme_chance(owners, focus) {
            theme.iter().for_each(|action| weights[*action as usize] = 0);
        }
    }
    let total: u32 = weights.iter().sum();
    let (mut at, mut sum) = (0, 0);
    for (action, weight) in weights.iter().enumerate() {
        sum += weight;
        let end = (u64::from(sum) * DRAWS as u64 / u64::from(total.max(1))) as usize;
        table[at..end].fill(action as u8);
        at = end;
    }
}

/// Returns the seed of run number `run`, so that each run can be repeated alone.
fn run_seed(seed: u64, run: u64) -> u64 {
    Random::new(seed ^ run.wrapping_mul(0xD6E8_FEB8_6659_FD93)).next_u64()
}

fn setting(random: &mut Random, without: DisabledRules) -> Setting {
    let nodes = [3, 4, 4, 5][random.index(4)];
    let copies = [2, 2, 3, 3, 3][random.index(5)];
    let minimum = if random.below(6) == 0 { 1 } else { 2 };
    let mut rates = [0_i8; NODES_MAX];
    for rate in &mut rates {
        *rate = [-1, -1, 0, 1, 1][random.index(5)];
    }
    let (is_synced, is_warm) = (random.below(5) < 3, random.below(4) > 0);
    Setting { nodes, copies, minimum, is_warm, is_synced, without, rates }
}
