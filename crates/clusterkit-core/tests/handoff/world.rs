//! Simulated cluster in virtual time: the event queue, and the handling of each event.
//!
//! All decisions are made by the production code: `ControlState` applies one log of commands, one
//! `Controller` runs on a node that may change, and one `HookScheduler` runs on each node. The network, the clock,
//! the disks, the user's hooks and the user's storage are simulated.

use std::collections::BTreeMap;
use std::time::Duration;

use clusterkit_core::control::{Command, ControlState, ControllerConfig};
use clusterkit_core::handoff::{HookConfig, Stage};
use clusterkit_core::id::{BootId, NodeId};
use clusterkit_core::time::Instant;
use clusterkit_core::topology::Topology;

use crate::checks::{CheckerHistory, Violation};
use crate::control::{ControllerEvent, ControllerMessage, ControllerTerm, formed};
use crate::faults::{Fault, FaultMix};
use crate::hooks::HookBehaviour;
use crate::node::{Node, ProcessEvent};
use crate::planted::Mistake;
use clusterkit_random::Random;

/// Maximum number of steps at the same instant. More than that indicates an endless loop.
const STEPS_AT_ONCE_MAX: u64 = 20_000;

/// Parameters of a run.
#[derive(Clone)]
pub(crate) struct Settings {
    /// Number of nodes that form the cluster.
    pub(crate) nodes: usize,
    /// Number of nodes that may join later.
    pub(crate) spares: usize,
    pub(crate) partitions: u32,
    pub(crate) replication_factor: u32,
    pub(crate) stages: HookConfig,
    pub(crate) controller: ControllerConfig,
    /// Duration of the random faults. Zero means no faults.
    pub(crate) chaos: Duration,
    /// Kinds and frequencies of the faults.
    pub(crate) mischief: FaultMix,
    /// Whether one of the founding nodes holds no data.
    pub(crate) observer: bool,
    /// Whether nodes can report the positions of their replicas at an election.
    pub(crate) reports_position: bool,
    /// Whether a replica leads as soon as it is elected, before `activate` is called.
    pub(crate) leads_at_once: bool,
    /// Deliberate bug to inject.
    pub(crate) mistake: Option<Mistake>,
    /// Fixed behaviour of one stage's hook on one node, instead of a random one.
    pub(crate) manner: Option<(usize, Stage, HookBehaviour)>,
}

pub(crate) enum Event {
    /// A client makes its next write.
    Client,
    /// A new controller is elected.
    Elect,
    /// An operator accepts the loss of data that no available node has.
    GiveUp,
    Fault(Fault),
    /// A message reaches the current controller.
    Letter(ControllerMessage),
    Process {
        node: usize,
        boot: u64,
        event: ProcessEvent,
    },
    /// The next random fault happens.
    Mischief,
    /// The registration of a node reaches the log.
    Register {
        node: usize,
        boot: u64,
        asked: u64,
    },
    Seat {
        term: u64,
        event: ControllerEvent,
    },
    /// Commands reach the log. `by` is the term and the token of a controller's proposal, or `None` for
    /// commands of an operator.
    Write {
        by: Option<(u64, u64)>,
        commands: Vec<Command>,
    },
}

pub(crate) struct World {
    pub(crate) seed: u64,
    pub(crate) settings: Settings,
    pub(crate) random: Random,
    pub(crate) now: Instant,
    queue: BTreeMap<(Instant, u64), Event>,
    event_count: u64,
    steps_at_once: u64,
    pub(crate) steps: u64,
    /// State after all commands of the log were applied.
    pub(crate) state: ControlState,
    pub(crate) seat: Option<ControllerTerm>,
    pub(crate) term_last: u64,
    /// Proposals that are not in the log yet.
    pub(crate) proposed: BTreeMap<(u64, u64), Vec<Command>>,
    pub(crate) nodes: Vec<Node>,
    pub(crate) write_last: u64,
    pub(crate) ghost: CheckerHistory,
    /// True once the faults have stopped: hooks behave normally, and messages arrive.
    pub(crate) quiet: bool,
    pub(crate) violation: Option<Violation>,
    trace: Option<Vec<String>>,
}

pub(crate) fn name(index: usize) -> NodeId {
    NodeId::new(&format!("n{index}")).expect("a valid name")
}

pub(crate) fn index(node: &NodeId) -> usize {
    node.as_str()["n".len()..].parse().expect("the name has the form n<index>")
}

impl World {
    /// Creates a cluster that has just formed, and starts its nodes.
    pub(crate) fn new(seed: u64, settings: Settings) -> Self {
        let total = settings.nodes + settings.spares;
        let mut world = Self {
            seed,
            random: Random::new(seed),
            now: Instant::at(Duration::from_secs(1)),
            queue: BTreeMap::new(),
            event_count: 0,
            steps_at_once: 0,
            steps: 0,
            state: ControlState::default(),
            seat: None,
            term_last: 0,
            proposed: BTreeMap::new(),
            nodes: (0..total).map(|index| Node::new(index, settings.observer && index == 0)).collect(),
            write_last: 0,
            ghost: CheckerHistory::default(),
            quiet: settings.chaos.is_zero(),
            violation: None,
            trace: std::env::var_os("HANDOFF_TRACE").map(|_| Vec::new()),
            settings,
        };
        world.begin();
        world
    }

    fn begin(&mut self) {
        let members: Vec<_> = (0..self.settings.nodes).map(|node| self.registration(node)).collect();
        let command = formed(&self.settings, members);
        self.apply(&command);
        for node in 0..self.settings.nodes {
            self.start(node);
        }
        self.after(Duration::from_millis(20), Event::Elect);
        self.after(Duration::from_millis(500), Event::Client);
        if !self.quiet {
            self.after(Duration::from_secs(3), Event::Mischief);
        }
    }

    pub(crate) fn after(&mut self, delay: Duration, event: Event) {
        self.at(self.now + delay, event);
    }

    pub(crate) fn at(&mut self, at: Instant, event: Event) {
        self.event_count += 1;
        self.queue.insert((at.max(self.now), self.event_count), event);
    }

    /// Runs until `done` returns true, until `limit` or until a violation. Returns true only in the first
    /// case.
    pub(crate) fn run_until(&mut self, limit: Instant, mut done: impl FnMut(&Self) -> bool) -> bool {
        while self.violation.is_none() {
            if done(self) {
                return true;
            }
            let Some((&(at, _), _)) = self.queue.first_key_value() else { return false };
            if at > limit {
                self.now = limit;
                return false;
            }
            let ((at, _), event) = self.queue.pop_first().expect("the queue isn't empty");
            self.steps_at_once = if at == self.now { self.steps_at_once + 1 } else { 0 };
            self.now = at;
            self.steps += 1;
            if self.steps_at_once > STEPS_AT_ONCE_MAX {
                self.violate("time advances", || "too many steps at one instant".to_string());
            }
            self.step(event);
        }
        false
    }

    fn step(&mut self, event: Event) {
        match event {
            Event::Client => self.write_something(),
            Event::Elect => self.elect(),
            Event::GiveUp => self.give_up(),
            Event::Fault(fault) => self.break_something(fault),
            Event::Letter(letter) => self.deliver(letter),
            Event::Process { node, boot, event } => self.process_step(node, boot, event),
            Event::Mischief => self.make_mischief(),
            Event::Register { node, boot, asked } => self.register(node, boot, asked),
            Event::Seat { term, event } => self.seat_step(term, event),
            Event::Write { by, commands } => self.write(by, &commands),
        }
    }

    pub(crate) fn violate(&mut self, rule: &'static str, text: impl FnOnce() -> String) {
        if self.violation.is_none() {
            let (seed, at) = (self.seed, self.now.elapsed());
            let text = format!("seed {seed}, at {at:?}: {}", text());
            self.trace(|| format!("VIOLATION of '{rule}': {text}"));
            self.violation = Some(Violation { rule, text });
        }
    }

    /// Adds a line to the trace if tracing is enabled.
    pub(crate) fn trace(&mut self, line: impl FnOnce() -> String) {
        if let Some(lines) = &mut self.trace {
            let at = self.now.elapsed();
            lines.push(format!("{:>10.4} {}", at.as_secs_f64(), line()));
        }
    }

    /// Panics with the violated invariant, if there is one.
    pub(crate) fn expect_no_violation(&mut self) {
        let Some(violation) = self.violation.take() else { return };
        self.tell();
        panic!("invariant '{}' is violated: {}", violation.rule, violation.text);
    }

    pub(crate) fn tell(&self) {
        self.trace.iter().flatten().for_each(|line| eprintln!("{line}"));
    }

    pub(crate) fn topology(&self) -> &Topology {
        &self.state.topology
    }

    pub(crate) fn boot_id(node: usize, boot: u64) -> BootId {
        BootId(node as u64 * 1_000_000 + boot)
    }
}
