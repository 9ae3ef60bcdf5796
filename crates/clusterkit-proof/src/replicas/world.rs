//! The simulated cluster: the queue of events, and the handling of each event.
//!
//! All decisions are made by production code: each node has a [`Replicas`], and the control plane a
//! [`ControlState`]. The network, clocks, disks, controller, clients and state machine are simulated.
//!
//! [`Replicas`]: clusterkit_core::replica::Replicas
//! [`ControlState`]: clusterkit_core::control::ControlState

use std::cmp::Ordering;
use std::collections::{BTreeMap, BinaryHeap};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use clusterkit_core::control::Command;
use clusterkit_core::id::{Epoch, Incarnation, PartitionId};
use clusterkit_core::replica::{
    ControlPlaneRequest, FetchToken, Message, ReadId, Record, ReplicaKey, ReplicaMessage,
};
use clusterkit_core::time::Instant;
use clusterkit_core::topology::Topology;

use super::checkers::{TruePartition, Violation};
use super::clients::{Client, ClientResponse, Request};
use super::control::Control;
use super::controller::{Controller, PositionReport};
use super::coverage::Coverage;
use super::faults::ActiveFaults;
use super::network::Network;
use super::node::Node;
use super::requests::{DirectRead, Evaluated};
use super::settings::{Options, Settings};
use super::store::Snapshot;
use super::trace::Trace;
use clusterkit_random::Random;

/// Maximum number of events at the same instant. More of them mean an endless loop.
const STEPS_AT_ONCE_MAX: u64 = 5_000;

/// An event in virtual time.
#[derive(Debug)]
pub(super) enum Event {
    /// A client receives the response to a request.
    ClientResponse {
        client: usize,
        answer: Box<ClientResponse>,
    },
    /// The state machine has applied records.
    Applied {
        node: usize,
        run: u64,
        key: ReplicaKey,
        first: u64,
        records: Vec<Record>,
    },
    /// The replica learns that the state machine has applied records.
    AppliedReported {
        node: usize,
        run: u64,
        key: ReplicaKey,
        end: u64,
    },
    /// A node receives a client's request.
    Ask {
        node: usize,
        request: Box<Request>,
    },
    /// The controller asks a node for the end of its log in this epoch.
    AskPosition {
        node: usize,
        term: u64,
        partition: PartitionId,
        epoch: Epoch,
    },
    Client(usize),
    /// Commands are committed to the log of the control plane.
    Command(Vec<Command>),
    Controller {
        term: u64,
    },
    /// A node continues a read under a published lease.
    DirectRead {
        node: usize,
        run: u64,
        read: Box<DirectRead>,
    },
    Deliver {
        to: usize,
        from: usize,
        message: Box<Message>,
    },
    Evaluate {
        node: usize,
        run: u64,
        key: ReplicaKey,
        read: ReadId,
    },
    Fault,
    Fetched {
        node: usize,
        run: u64,
        key: ReplicaKey,
        token: FetchToken,
        first: u64,
        records: Vec<Record>,
    },
    Finish {
        node: usize,
        run: u64,
        read: ReadId,
        evaluated: Evaluated,
    },
    Position {
        term: u64,
        vote: Box<PositionReport>,
    },
    Publish,
    Register {
        node: usize,
        run: u64,
    },
    Registered {
        node: usize,
        run: u64,
        incarnation: Incarnation,
    },
    Salvaged {
        node: usize,
        run: u64,
        package: Rc<Snapshot>,
    },
    Snapshot {
        to: usize,
        from: usize,
        run: u64,
        package: Rc<Snapshot>,
    },
    SnapshotEnded {
        node: usize,
        run: u64,
        key: ReplicaKey,
        to: usize,
        taken: Option<u64>,
    },
    Start(usize),
    Synced {
        node: usize,
        run: u64,
    },
    Timer {
        node: usize,
        run: u64,
        at: Instant,
    },
    Topology {
        node: usize,
        /// A partition of the shard that gets the topology.
        partition: PartitionId,
        topology: Arc<Topology>,
    },
    ControlRequest {
        from: usize,
        request: ControlPlaneRequest,
    },
}

/// The whole state of the simulation.
#[derive(Debug)]
pub(super) struct World {
    pub(super) settings: Settings,
    pub(super) random: Random,
    pub(super) now: Instant,
    queue: BinaryHeap<Scheduled>,
    sequence: u64,
    pub(super) steps: u64,
    steps_at_once: u64,
    pub(super) nodes: Vec<Node>,
    pub(super) network: Network,
    /// The last acknowledgement of each sender, receiver and partition.
    pub(super) last_acks: BTreeMap<(usize, usize, PartitionId), ReplicaMessage>,
    pub(super) control: Control,
    pub(super) controller: Controller,
    pub(super) clients: Vec<Client>,
    pub(super) ghosts: Vec<TruePartition>,
    pub(super) active_faults: ActiveFaults,
    /// True while no faults are injected.
    pub(super) are_faults_stopped: bool,
    /// Until then, a replica may be dropped on request of the simulation. Meanwhile no disk may lose data.
    pub(super) drops_until: Instant,
    pub(super) coverage: Coverage,
    pub(super) trace: Trace,
    pub(super) violation: Option<Violation>,
}

#[derive(Debug)]
struct Scheduled {
    at: Instant,
    sequence: u64,
    event: Event,
}

impl World {
    /// Creates a cluster that has just formed, with all nodes running.
    pub(super) fn new(seed: u64, options: &Options) -> Self {
        let mut random = Random::new(seed);
        let settings = Settings::draw(&mut random, options);
        let mut world = Self {
            now: Instant::at(Duration::from_secs(1)),
            queue: BinaryHeap::new(),
            sequence: 0,
            steps: 0,
            steps_at_once: 0,
            nodes: (0..settings.nodes).map(|index| Node::new(index, &settings, &mut random)).collect(),
            network: Network::new(settings.latency),
            last_acks: BTreeMap::new(),
            control: Control::default(),
            controller: Controller::default(),
            clients: (0..settings.clients).map(|index| Client::new(index, settings.partitions)).collect(),
            ghosts: (0..settings.partitions).map(|_| TruePartition::default()).collect(),
            active_faults: ActiveFaults::default(),
            are_faults_stopped: options.without_faults,
            drops_until: Instant::ORIGIN,
            coverage: Coverage::default(),
            trace: Trace::new(options.traces),
            violation: None,
            random,
            settings,
        };
        world.begin();
        world
    }

    fn begin(&mut self) {
        self.form();
        for node in 0..self.nodes.len() {
            self.start_first(node);
        }
        for client in 0..self.clients.len() {
            let delay = self.random.millis(50, 500);
            self.after(delay, Event::Client(client));
        }
        self.start_controller();
        self.after(Duration::from_millis(500), Event::Publish);
        self.publish();
        self.start_faults();
    }

    pub(super) fn after(&mut self, delay: Duration, event: Event) {
        self.at(self.now + delay, event);
    }

    pub(super) fn at(&mut self, at: Instant, event: Event) {
        self.sequence += 1;
        self.queue.push(Scheduled { at: at.max(self.now), sequence: self.sequence, event });
    }

    /// Processes events until `limit`, or until an invariant is violated.
    pub(super) fn run_until(&mut self, limit: Instant) {
        while self.violation.is_none() {
            if self.queue.peek().is_none_or(|next| next.at > limit) {
                self.now = limit;
                return;
            }
            let Some(Scheduled { at, event, .. }) = self.queue.pop() else { return };
            self.steps_at_once = if at == self.now { self.steps_at_once + 1 } else { 0 };
            self.now = at;
            if self.steps_at_once > STEPS_AT_ONCE_MAX {
                self.violate("time advances", None, || "too many events at the same instant".to_owned());
            }
            self.step(event);
        }
    }

    fn step(&mut self, event: Event) {
        let node = event.process();
        if let Some(until) = node.map(|node| self.nodes[node].paused_until).filter(|until| *until > self.now)
        {
            return self.at(until, event);
        }
        self.steps += 1;
        self.trace.note(self.now.elapsed().as_nanos() as u64);
        self.trace.note(event.number() << 8 | node.map_or(0, |node| node as u64 + 1));
        self.dispatch(event);
    }

    fn dispatch(&mut self, event: Event) {
        match event {
            Event::ClientResponse { client, answer } => self.handle_response(client, &answer),
            Event::AppliedReported { node, run, key, end } => self.applied_reported(node, run, key, end),
            Event::Applied { node, run, key, first, records } => {
                self.applied(node, run, key, first, &records);
            }
            Event::Ask { node, request } => self.serve(node, *request),
            Event::AskPosition { node, term, partition, epoch } => {
                self.report_position(node, term, partition, epoch);
            }
            Event::Client(client) => self.client_tick(client),
            Event::Command(commands) => self.write_commands(&commands),
            Event::Controller { term } => self.controller_tick(term),
            Event::Deliver { to, from, message } => self.deliver(to, from, *message),
            Event::DirectRead { node, run, read } => self.continue_direct_read(node, run, *read),
            Event::Evaluate { node, run, key, read } => self.evaluate(node, run, key, read),
            Event::Fault => self.inject_fault(),
            Event::Fetched { node, run, key, token, first, records } => {
                self.fetched(node, run, key, token, first, records);
            }
            Event::Finish { node, run, read, evaluated } => self.finish(node, run, read, &evaluated),
            Event::Position { term, vote } => self.handle_position(term, &vote),
            Event::Publish => self.publish_again(),
            Event::Register { node, run } => self.register(node, run),
            Event::Registered { node, run, incarnation } => self.registered(node, run, incarnation),
            Event::Salvaged { node, run, package } => self.salvaged(node, run, &package),
            Event::Snapshot { to, from, run, package } => self.take_snapshot(to, from, run, &package),
            Event::SnapshotEnded { node, run, key, to, taken } => {
                self.snapshot_ended(node, run, key, to, taken);
            }
            Event::Start(node) => self.start(node),
            Event::Synced { node, run } => self.synced(node, run),
            Event::Timer { node, run, at } => self.timer(node, run, at),
            Event::Topology { node, partition, topology } => self.see_topology(node, partition, &topology),
            Event::ControlRequest { from, request } => self.handle_control_request(from, &request),
        }
    }

    /// Records the violation of an invariant. Only the first one is kept.
    pub(super) fn violate(
        &mut self,
        invariant: &'static str,
        partition: Option<PartitionId>,
        text: impl FnOnce() -> String,
    ) {
        if self.violation.is_none() {
            let text = text();
            self.trace.tell(self.now, partition, || format!("VIOLATION of {invariant}: {text}"));
            self.violation = Some(Violation { invariant, partition, text });
        }
    }

    pub(super) fn tell(&mut self, partition: Option<PartitionId>, line: impl FnOnce() -> String) {
        self.trace.tell(self.now, partition, line);
    }
}

impl Event {
    /// Returns the node whose process handles the event. If the process is paused, the event is delivered
    /// later.
    fn process(&self) -> Option<usize> {
        match self {
            Self::Applied { node, .. }
            | Self::AppliedReported { node, .. }
            | Self::Ask { node, .. }
            | Self::AskPosition { node, .. }
            | Self::DirectRead { node, .. }
            | Self::Evaluate { node, .. }
            | Self::Fetched { node, .. }
            | Self::Finish { node, .. }
            | Self::Registered { node, .. }
            | Self::Salvaged { node, .. }
            | Self::SnapshotEnded { node, .. }
            | Self::Synced { node, .. }
            | Self::Timer { node, .. }
            | Self::Topology { node, .. } => Some(*node),
            Self::Deliver { to, .. } | Self::Snapshot { to, .. } => Some(*to),
            _ => None,
        }
    }

    fn number(&self) -> u64 {
        match self {
            Self::ClientResponse { .. } => 1,
            Self::Applied { .. } => 2,
            Self::AppliedReported { .. } => 30,
            Self::Ask { .. } => 3,
            Self::AskPosition { .. } => 4,
            Self::Client(_) => 5,
            Self::Command(_) => 6,
            Self::Controller { .. } => 7,
            Self::Deliver { .. } => 8,
            Self::DirectRead { .. } => 31,
            Self::Evaluate { .. } => 9,
            Self::Fault => 10,
            Self::Fetched { .. } => 11,
            Self::Finish { .. } => 12,
            Self::Position { .. } => 13,
            Self::Publish => 14,
            Self::Register { .. } => 15,
            Self::Registered { .. } => 16,
            Self::Salvaged { .. } => 32,
            Self::Snapshot { .. } => 17,
            Self::SnapshotEnded { .. } => 18,
            Self::Start(_) => 19,
            Self::Synced { .. } => 21,
            Self::Timer { .. } => 22,
            Self::Topology { .. } => 23,
            Self::ControlRequest { .. } => 24,
        }
    }
}

impl Ord for Scheduled {
    /// The heap returns the greatest element first, so earlier events are greater.
    fn cmp(&self, other: &Self) -> Ordering {
        (other.at, other.sequence).cmp(&(self.at, self.sequence))
    }
}

impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Scheduled {}
