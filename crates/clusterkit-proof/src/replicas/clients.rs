//! The clients. Each has a session with every partition, writes unique values, repeats requests without a
//! response, reads, and remembers which writes a read must include.

use std::collections::BTreeMap;
use std::time::Duration;

use clusterkit_core::id::{Epoch, PartitionId};
use clusterkit_core::replica::{Ack, Operation, ReadConsistency, SessionId, SessionRequest};
use clusterkit_core::time::Instant;

use super::machine::{Effect, KEYS, encode};
use super::node::index;
use super::world::{Event, World};

/// Time that a client waits for a response before it repeats the request.
const PATIENCE: Duration = Duration::from_millis(900);
/// Number of attempts before a client gives up.
const ATTEMPTS_MAX: u32 = 8;
/// Maximum number of concurrent operations of a client.
const UNDER_WAY_MAX: usize = 6;

/// A client.
#[derive(Debug)]
pub(super) struct Client {
    index: usize,
    places: Vec<ClientPartition>,
    under_way: BTreeMap<u64, RunningOperation>,
    op_last: u64,
    /// The last probe operation, until it has been answered.
    probe: Option<u64>,
}

/// The state of a client for one partition.
#[derive(Debug, Clone, Default)]
struct ClientPartition {
    session: Option<SessionId>,
    sequence_last: u64,
    leader: usize,
    /// A session read must include all records below this offset.
    seen: u64,
}

/// An operation in progress.
#[derive(Debug, Clone)]
struct RunningOperation {
    partition: PartitionId,
    asked: ClientOperation,
    attempt: u32,
    asked_at: Instant,
    /// A linearizable read must include all records below this offset.
    floor: u64,
}

/// A request of a client to a node.
#[derive(Debug, Clone)]
pub(super) struct Request {
    pub(super) client: usize,
    pub(super) op: u64,
    pub(super) attempt: u32,
    pub(super) partition: PartitionId,
    pub(super) asked: ClientOperation,
}

/// The requested operation.
#[derive(Debug, Clone)]
pub(super) enum ClientOperation {
    Open { ack: Ack },
    Read { key: usize, consistency: ReadConsistency },
    Write { entry: Operation, ack: Ack },
}

/// The response of a node to a request.
#[derive(Debug, Clone)]
pub(super) struct ClientResponse {
    pub(super) node: usize,
    pub(super) op: u64,
    pub(super) attempt: u32,
    pub(super) outcome: Outcome,
}

/// The outcome of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The write is committed and applied.
    Done {
        epoch: Epoch,
        offset: u64,
        effect: Option<Effect>,
    },
    /// The write had already taken effect at this offset.
    Known {
        first: u64,
    },
    /// The node refused the request; nothing changed.
    Refused {
        leader: Option<usize>,
    },
    Unknown,
    /// The result of a read, which includes all records below `applied`.
    Value {
        applied: u64,
    },
    /// The leader has the write on its disk (`ack=leader`).
    Written,
}

impl ClientOperation {
    fn needs_leader(&self) -> bool {
        !matches!(
            self,
            Self::Read { consistency: ReadConsistency::Any | ReadConsistency::Session { .. }, .. }
        )
    }
}

impl Request {
    pub(super) fn ack(&self) -> Option<Ack> {
        match &self.asked {
            ClientOperation::Open { ack } | ClientOperation::Write { ack, .. } => Some(*ack),
            ClientOperation::Read { .. } => None,
        }
    }
}

impl Client {
    pub(super) fn new(index: usize, partitions: u32) -> Self {
        let places = (0..partitions).map(|_| ClientPartition::default()).collect();
        Self { index, places, under_way: BTreeMap::new(), op_last: 0, probe: None }
    }

    fn op_next(&mut self) -> u64 {
        self.op_last += 1;
        (self.op_last << 4) | (self.index as u64 + 1)
    }
}

// Requests.
impl World {
    pub(super) fn client_tick(&mut self, client: usize) {
        let pause = self.settings.pause;
        let delay = pause.mul_f64(0.2) + self.random.micros(0, pause.as_micros() as u64 * 8 / 5);
        self.after(delay, Event::Client(client));
        self.repeat_late(client);
        if self.clients[client].under_way.len() < UNDER_WAY_MAX {
            self.begin_operation(client);
            // Sometimes a client starts several operations at once.
            if self.random.permille(100) {
                (0..4).for_each(|_| self.begin_operation(client));
            }
        }
    }

    fn repeat_late(&mut self, client: usize) {
        let now = self.now;
        let late = self.clients[client].under_way.iter().filter(|(_, op)| now.since(op.asked_at) >= PATIENCE);
        let late: Vec<u64> = late.map(|(op, _)| *op).collect();
        for op in late {
            self.ask_again(client, op);
        }
    }

    fn ask_again(&mut self, client: usize, op: u64) {
        let is_over = match self.clients[client].under_way.get_mut(&op) {
            Some(operation) => {
                operation.attempt += 1;
                operation.attempt > ATTEMPTS_MAX
            }
            None => return,
        };
        if is_over {
            self.clients[client].under_way.remove(&op);
        } else {
            self.ask(client, op);
        }
    }

    fn begin_operation(&mut self, client: usize) {
        let partition = PartitionId(self.random.below(u64::from(self.settings.partitions)) as u32);
        let asked = if self.random.below(100) < self.settings.reads_percent {
            self.draw_read(client, partition)
        } else {
            self.draw_write(client, partition)
        };
        self.begin_asked(client, partition, asked);
    }

    fn begin_asked(&mut self, client: usize, partition: PartitionId, asked: ClientOperation) {
        let floor = self.ghosts[partition.index()].acknowledged;
        let op = match &asked {
            ClientOperation::Write { entry: Operation::Write { payload, .. }, .. } => {
                super::machine::decode(payload).0
            }
            _ => self.clients[client].op_next(),
        };
        let operation = RunningOperation { partition, asked, attempt: 0, asked_at: self.now, floor };
        self.clients[client].under_way.insert(op, operation);
        self.ask(client, op);
    }

    fn draw_read(&mut self, client: usize, partition: PartitionId) -> ClientOperation {
        let min_end = self.clients[client].places[partition.index()].seen;
        let consistency = match self.random.below(100) {
            0..10 => ReadConsistency::Any,
            10..20 => ReadConsistency::Leader,
            20..35 => ReadConsistency::Session { min_end },
            _ => ReadConsistency::Linearizable,
        };
        ClientOperation::Read { key: self.random.index(KEYS), consistency }
    }

    fn draw_ack(&mut self) -> Ack {
        self.random.pick(&[Ack::InSync, Ack::InSync, Ack::InSync, Ack::Leader, Ack::All]).unwrap_or_default()
    }

    fn draw_write(&mut self, client: usize, partition: PartitionId) -> ClientOperation {
        let ack = self.draw_ack();
        let is_plain = self.random.permille(100);
        let (key, padding) = (self.random.index(KEYS), self.random.below(self.settings.padding_max));
        let place = &mut self.clients[client].places[partition.index()];
        if place.session.is_none() && !is_plain {
            return ClientOperation::Open { ack: Ack::InSync };
        }
        place.sequence_last += 1;
        let sequence = place.sequence_last;
        let request = place.session.filter(|_| !is_plain).map(|session| SessionRequest { session, sequence });
        let op = self.clients[client].op_next();
        let payload = encode(op, key, padding as usize);
        ClientOperation::Write { entry: Operation::Write { request, payload }, ack }
    }

    /// Sends a request to the node that the client believes to be the leader, and sometimes to any node.
    fn ask(&mut self, client: usize, op: u64) {
        let anywhere = self.random.permille(80);
        let any = self.random.index(self.settings.nodes);
        let now = self.now;
        let state = &mut self.clients[client];
        let Some(operation) = state.under_way.get_mut(&op) else { return };
        operation.asked_at = now;
        let place = &mut state.places[operation.partition.index()];
        let lost_leader = operation.attempt > 1 && operation.attempt % 2 == 0;
        if lost_leader {
            place.leader = any;
        }
        let node = if anywhere || !operation.asked.needs_leader() { any } else { place.leader };
        let (partition, attempt, asked) = (operation.partition, operation.attempt, operation.asked.clone());
        let request = Box::new(Request { client, op, attempt, partition, asked });
        if !self.are_faults_stopped && self.random.permille(self.settings.loss) {
            return;
        }
        let delay = self.random.micros(100, 3_000);
        self.after(delay, Event::Ask { node, request });
    }
}

// Responses.
impl World {
    pub(super) fn handle_response(&mut self, client: usize, answer: &ClientResponse) {
        let Some(operation) = self.clients[client].under_way.get(&answer.op).cloned() else { return };
        match answer.outcome {
            Outcome::Done { epoch, offset, effect } => {
                self.handle_done(client, answer, &operation, SessionId { epoch, offset }, effect);
            }
            Outcome::Known { first } => self.handle_known(client, answer, &operation, first),
            Outcome::Refused { leader } => self.handle_refused(client, answer, &operation, leader),
            Outcome::Unknown => self.ask_again(client, answer.op),
            Outcome::Value { applied } => self.handle_value(client, answer, &operation, applied),
            Outcome::Written => self.end(client, answer, &operation),
        }
    }

    fn end(&mut self, client: usize, answer: &ClientResponse, operation: &RunningOperation) {
        let state = &mut self.clients[client];
        state.under_way.remove(&answer.op);
        state.probe = state.probe.filter(|probe| *probe != answer.op);
        if operation.asked.needs_leader() {
            state.places[operation.partition.index()].leader = answer.node;
        }
    }

    fn handle_done(
        &mut self,
        client: usize,
        answer: &ClientResponse,
        operation: &RunningOperation,
        place_in_log: SessionId,
        effect: Option<Effect>,
    ) {
        self.end(client, answer, operation);
        let partition = operation.partition;
        self.note_acknowledged(client, partition, place_in_log.offset + 1);
        let place = &mut self.clients[client].places[partition.index()];
        match (&operation.asked, effect) {
            (ClientOperation::Open { .. }, _) => {
                place.session = Some(place_in_log);
                place.sequence_last = 0;
            }
            (_, Some(Effect::Expired)) => place.session = None,
            _ => {}
        }
    }

    fn handle_known(
        &mut self,
        client: usize,
        answer: &ClientResponse,
        operation: &RunningOperation,
        first: u64,
    ) {
        self.end(client, answer, operation);
        self.check_known(operation.partition, answer.op, first);
        self.note_acknowledged(client, operation.partition, first + 1);
    }

    fn handle_refused(
        &mut self,
        client: usize,
        answer: &ClientResponse,
        operation: &RunningOperation,
        leader: Option<usize>,
    ) {
        if answer.attempt != operation.attempt {
            return;
        }
        let place = &mut self.clients[client].places[operation.partition.index()];
        match leader {
            Some(leader) if leader != place.leader => {
                place.leader = leader;
                self.ask_again(client, answer.op);
            }
            // The request is repeated after the client's timeout.
            _ => {
                let record = self.control.state.topology.partition(operation.partition);
                let leader = record.and_then(|record| record.leader.as_ref()).map(index);
                let looks = self.random.permille(500);
                let place = &mut self.clients[client].places[operation.partition.index()];
                place.leader = leader.filter(|_| looks).unwrap_or(place.leader);
            }
        }
    }

    fn handle_value(
        &mut self,
        client: usize,
        answer: &ClientResponse,
        operation: &RunningOperation,
        applied: u64,
    ) {
        self.end(client, answer, operation);
        let ClientOperation::Read { consistency, .. } = operation.asked else { return };
        if consistency == ReadConsistency::Linearizable {
            self.check_read_floor(operation.partition, applied, operation.floor);
            self.note_acknowledged(client, operation.partition, applied);
        }
    }

    /// Notes that all records below `end` were acknowledged or shown to a client.
    fn note_acknowledged(&mut self, client: usize, partition: PartitionId, end: u64) {
        let place = &mut self.clients[client].places[partition.index()];
        place.seen = place.seen.max(end);
        let ghost = &mut self.ghosts[partition.index()];
        ghost.acknowledged = ghost.acknowledged.max(end);
    }
}

// Probes after the faults have stopped.
impl World {
    /// Starts a new operation of the first client. [`is_probed`](Self::is_probed) returns its state.
    pub(super) fn begin_probe(&mut self, partition: PartitionId, reads: bool) {
        let asked = if reads {
            ClientOperation::Read { key: 0, consistency: ReadConsistency::Linearizable }
        } else {
            let op = self.clients[0].op_next();
            let entry = Operation::Write { request: None, payload: encode(op, 0, 1) };
            ClientOperation::Write { entry, ack: Ack::InSync }
        };
        self.begin_asked(0, partition, asked);
        let client = &mut self.clients[0];
        client.probe = client.under_way.last_key_value().map(|(op, _)| *op);
    }

    /// Returns true if the last probe was answered, false if it is in progress, and `None` if the client
    /// has given up.
    pub(super) fn is_probed(&self) -> Option<bool> {
        let Client { probe, under_way, .. } = &self.clients[0];
        match probe {
            None => Some(true),
            Some(op) => under_way.contains_key(op).then_some(false),
        }
    }
}
