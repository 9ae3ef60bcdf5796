//! Exhaustive search of the model within small bounds.
//!
//! Random walks reach deep states; an exhaustive search finds rare ones. It tries every order of a few
//! events, with messages that arrive in any order or never. States are equal if all values that can affect
//! later steps are equal, regardless of the order in which messages were sent.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::time::{Duration, Instant};

use stateright::{Checker as _, HasDiscoveries, Model, Property};

use super::limits::{NODES_MAX, SUPPORT, TOPOLOGIES_KEPT};
use super::message::Message;
use super::rules::{DisabledRules, Rule};
use super::state::{ModelState, Setting, Verdict};
use super::step::{Action, Outcome, Step};

/// The partition that the search covers. The other one does not change.
const PARTITION: u8 = 0;

/// Number of epochs for which the state of the checks is compared. No search reaches more.
const EPOCHS: usize = 16;

/// Limits for the number of rare events. Events without a limit here are either unlimited or disabled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bounds {
    /// Number of nodes, 2 or 3. Each has a replica.
    pub nodes: usize,
    /// Number of client writes, and of retries.
    pub writes: u8,
    /// Number of crashes of a process or a machine. The node may start again after each.
    pub crashes: u8,
    /// Number of times a node is declared dead, whether it is or not.
    pub fences: u8,
    /// Number of decisions on a leader.
    pub elections: u8,
    /// Number of in-sync sets that leaders propose.
    pub proposals: u8,
    /// Number of linearizable reads by barrier, and of requests for support.
    pub reads: u8,
    /// Number of messages delivered twice.
    pub duplicates: u8,
    /// Number of messages with records or a new commit.
    pub streams: u8,
    /// Maximum number of steps of a path; 0 for no limit.
    pub depth: usize,
}

impl Bounds {
    /// Bounds for searches that end within minutes, with a description of each.
    pub const SETS: &'static [(&'static str, Self)] = &[
        ("a leader restarts", Self { crashes: 1, elections: 1, ..Self::TWO }),
        ("a leader is deposed", Self { fences: 1, elections: 1, ..Self::TWO }),
        ("a leader reads", Self { writes: 1, reads: 1, ..Self::TWO }),
        ("a member is left out and added again", Self { nodes: 3, writes: 1, proposals: 2, ..Self::TWO }),
        ("a leader is deposed during a write", Self { writes: 1, fences: 1, elections: 1, ..Self::TWO }),
    ];

    /// Two nodes, and no events except those that are always needed.
    const TWO: Self = Self {
        nodes: 2,
        writes: 0,
        crashes: 0,
        fences: 0,
        elections: 0,
        proposals: 0,
        reads: 0,
        duplicates: 0,
        streams: 2,
        depth: 0,
    };
}

/// The result of a search.
#[derive(Debug, Clone)]
pub struct Exhaustion {
    /// Number of different states.
    pub states: usize,
    /// Length of the longest path, in steps.
    pub depth: usize,
    /// True if all states within the bounds were visited.
    pub is_complete: bool,
    /// The steps to a violated invariant, one per line.
    pub broken: Option<String>,
}

impl Default for Bounds {
    fn default() -> Self {
        Self { nodes: 3, writes: 1, crashes: 1, fences: 1, elections: 1, proposals: 1, ..Self::TWO }
    }
}

/// Searches all states within `bounds`, with the rules in `without` disabled. Uses `threads` threads, and
/// stops after `time`.
#[must_use]
pub fn exhaust(bounds: Bounds, without: &[Rule], threads: usize, time: Duration) -> Exhaustion {
    let search = Search { bounds, without: DisabledRules::of(without) };
    let builder = search.checker().threads(threads).timeout(time).finish_when(HasDiscoveries::Any);
    let builder = if bounds.depth > 0 { builder.target_max_depth(bounds.depth) } else { builder };
    let start = Instant::now();
    let checker = builder.spawn_dfs().join();
    let broken = checker.discovery(PROPERTY).map(|path| {
        let steps = path.into_actions().into_iter();
        steps.zip(1..).map(|(step, number): (Step, u32)| format!("{number:4}. {step}\n")).collect()
    });
    Exhaustion {
        states: checker.unique_state_count(),
        depth: checker.max_depth(),
        is_complete: start.elapsed() < time && bounds.depth == 0 && broken.is_none(),
        broken,
    }
}

impl fmt::Display for Exhaustion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let extent = if self.is_complete { "complete" } else { "incomplete" };
        write!(f, "{} states ({extent}), paths of up to {} steps", self.states, self.depth)
    }
}

const PROPERTY: &str = "every invariant holds";

#[derive(Debug)]
struct Search {
    bounds: Bounds,
    without: DisabledRules,
}

/// A state of the model, and how often each action was taken on the path to it.
#[derive(Debug, Clone)]
struct Visit {
    world: Box<ModelState>,
    spent: [u8; Action::ALL.len()],
}

impl Model for Search {
    type State = Visit;
    type Action = Step;

    fn init_states(&self) -> Vec<Visit> {
        let setting = Setting {
            nodes: self.bounds.nodes,
            copies: self.bounds.nodes,
            minimum: 2,
            is_warm: true,
            is_synced: true,
            without: self.without,
            rates: [0; NODES_MAX],
        };
        let mut world = Box::new(ModelState::new(setting));
        world.check();
        vec![Visit { world, spent: [0; Action::ALL.len()] }]
    }

    fn actions(&self, visit: &Visit, steps: &mut Vec<Step>) {
        for action in Action::ALL {
            if self.bounds.allow(*action, visit) {
                push_steps(*action, &visit.world, steps);
            }
        }
    }

    fn next_state(&self, visit: &Visit, step: Step) -> Option<Visit> {
        let mut next = visit.clone();
        let outcome = next.world.take_step(&step);
        if outcome == Outcome::Refused {
            return None;
        }
        if self.bounds.limit(step.action).is_some() {
            next.spent[step.action as usize] += 1;
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let is_fine = |_: &Self, visit: &Visit| !matches!(visit.world.verdict, Verdict::Broken(_));
        vec![Property::always(PROPERTY, is_fine)]
    }

    fn within_boundary(&self, visit: &Visit) -> bool {
        visit.world.verdict != Verdict::Over && !visit.world.in_flight.is_full()
    }
}

impl Bounds {
    /// Returns how often `action` may be taken; `None` for no limit.
    fn limit(&self, action: Action) -> Option<u8> {
        match action {
            Action::Write | Action::Retry => Some(self.writes),
            Action::CrashProcess | Action::CrashPower => Some(self.crashes),
            Action::Fence => Some(self.fences),
            // A node registers after a restart, or after it was declared dead.
            Action::Register => Some(self.fences + self.crashes),
            Action::Decide => Some(self.elections),
            Action::Shrink | Action::Expand => Some(self.proposals),
            Action::StartBarrier | Action::Ask => Some(self.reads),
            Action::Duplicate => Some(self.duplicates),
            Action::Stream => Some(self.streams),
            // A node that adopts an epoch attaches by itself. One more Attach is enough to replace a lost
            // one.
            Action::Attach | Action::ReplyQuorum => Some(1),
            // Time only matters for promises of support.
            Action::Pass => Some(1 + self.reads),
            Action::Deliver
            | Action::Commit
            | Action::Sync
            | Action::AdoptLatest
            | Action::AdoptNext
            | Action::TidyUp
            | Action::Start => None,
            _ => Some(0),
        }
    }

    fn allow(&self, action: Action, visit: &Visit) -> bool {
        let spent = match action {
            // Both kinds of crashes share a limit, as do both kinds of changes of the in-sync set.
            Action::CrashProcess | Action::CrashPower => {
                visit.sum(&[Action::CrashProcess, Action::CrashPower])
            }
            Action::Shrink | Action::Expand => visit.sum(&[Action::Shrink, Action::Expand]),
            other => visit.sum(&[other]),
        };
        self.limit(action).is_none_or(|limit| spent < limit)
    }
}

impl Visit {
    fn sum(&self, actions: &[Action]) -> u8 {
        actions.iter().map(|action| self.spent[*action as usize]).sum()
    }
}

/// Adds all different steps that are possible for `action`.
fn push_steps(action: Action, world: &ModelState, steps: &mut Vec<Step>) {
    let step = |node: usize, other: usize, choice: u8, message| Step {
        action,
        partition: PARTITION,
        node: node as u8,
        other: other as u8,
        choice,
        message,
    };
    if action.carries_message() {
        return steps.extend(world.in_flight.all().iter().map(|message| step(0, 0, 0, *message)));
    }
    let nodes = world.setting.nodes;
    let leading = world.leading[usize::from(PARTITION)];
    let choices: &[u8] = match action {
        Action::Stream => &[0, 1],
        Action::Decide | Action::CrashPower => &[0, 1, 2],
        Action::Pass => &[PASS_SUPPORT],
        _ => &[0],
    };
    let names_node = !matches!(action, Action::Decide | Action::Pass);
    let names_other = matches!(action, Action::Stream | Action::Shrink | Action::Expand);
    for node in
        (0..if names_node { nodes } else { 1 }).filter(|node| !action.is_of_leader() || leading.has(*node))
    {
        for other in 0..if names_other { nodes } else { 1 } {
            steps.extend(choices.iter().map(|choice| step(node, other, *choice, Message::default())));
        }
    }
}

/// Value of `choice` with which [`Action::Pass`] lets the duration of a promise pass.
const PASS_SUPPORT: u8 = 6;

const _: () = assert!(SUPPORT > 0);

impl PartialEq for Visit {
    fn eq(&self, other: &Self) -> bool {
        stateright_key(self) == stateright_key(other)
    }
}

fn stateright_key(visit: &Visit) -> u64 {
    let mut hasher = std::hash::DefaultHasher::new();
    visit.hash(&mut hasher);
    hasher.finish()
}

impl Hash for Visit {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let (world, at) = (&self.world, usize::from(PARTITION));
        self.spent.hash(state);
        (world.now, world.version, world.next_uid, std::mem::discriminant(&world.verdict)).hash(state);
        world.control.hash(state);
        let nodes = &world.nodes[..world.setting.nodes];
        nodes.hash(state);
        // Older topologies that lagging nodes may still adopt.
        let oldest = nodes.iter().map(|node| node.adopted).min().unwrap_or(world.version);
        for version in oldest..world.version {
            world.history[usize::from(version) % TOPOLOGIES_KEPT].hash(state);
        }
        world.replicas[at][..world.setting.nodes].hash(state);
        world.leaders[at][..world.setting.nodes].hash(state);
        world.leading[at].hash(state);
        world.records[at].all().hash(state);
        let mut messages = world.in_flight.all().to_vec();
        messages.sort_unstable();
        messages.hash(state);
        let ghost = &world.ghosts[at];
        (ghost.committed, ghost.lost, ghost.answered, ghost.seq).hash(state);
        (&ghost.led_by[..EPOCHS], &ghost.made[..EPOCHS]).hash(state);
    }
}
