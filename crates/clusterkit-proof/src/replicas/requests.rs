//! Handling of client requests on a node: writes, reads and responses.

use std::time::Duration;

use clusterkit_core::id::Epoch;
use clusterkit_core::replica::{
    Ack, LogTime, Operation, ProposeError, ReadConsistency, ReadError, ReadId, ReadLease, ReadOutcome,
    ReplicaKey, RequestId, Write, WriteOutcome,
};
use clusterkit_core::time::Instant;

use super::clients::{ClientOperation, ClientResponse, Outcome, Request};
use super::coverage::Step;
use super::machine::{KEYS, RegisterMachine};
use super::node::index;
use super::world::{Event, World};

/// Time limit for a read, by the node's own clock.
const READ_TIME: Duration = Duration::from_millis(1_500);

/// A read in progress.
#[derive(Debug, Clone)]
pub(super) struct Reading {
    pub(super) request: Request,
    /// Number of records that the read must include, as of its arrival.
    pub(super) least: u64,
}

/// A read under a published lease, without the replica. The process may be paused between its steps.
#[derive(Debug)]
pub(super) struct DirectRead {
    reading: Reading,
    key: ReplicaKey,
    begun: ReadLease,
    /// The result, once the state machine has evaluated the read.
    evaluated: Option<Evaluated>,
}

/// The result of a read, as evaluated by the state machine.
#[derive(Debug, Clone, Copy)]
pub(super) struct Evaluated {
    pub(super) applied: u64,
    pub(super) values: [u64; KEYS],
}

// Requests.
impl World {
    /// Handles a client's request.
    pub(super) fn serve(&mut self, node: usize, request: Request) {
        if !self.nodes[node].is_registered() {
            return self.answer_later(node, &request, Outcome::Refused { leader: None });
        }
        match request.asked.clone() {
            ClientOperation::Open { ack } => self.propose(node, request, Operation::OpenSession, ack),
            ClientOperation::Read { consistency, .. } => {
                if consistency != ReadConsistency::Linearizable || !self.begin_direct_read(node, &request) {
                    self.begin_read(node, request, consistency);
                }
            }
            ClientOperation::Write { entry, ack } => self.write(node, request, entry, ack),
        }
    }

    fn write(&mut self, node: usize, request: Request, entry: Operation, ack: Ack) {
        if let Operation::Write { request: Some(session), .. } = &entry
            && ack != Ack::Leader
            && self.random.permille(500)
            && let Some(first) = self.known_answer(node, &request, *session)
        {
            return self.answer_later(node, &request, Outcome::Known { first });
        }
        self.propose(node, request, entry, ack);
    }

    /// Returns the offset at which a request took effect, if the leader knows it. Then the request need not
    /// be appended again.
    fn known_answer(
        &self,
        node: usize,
        request: &Request,
        session: clusterkit_core::replica::SessionRequest,
    ) -> Option<u64> {
        let process = self.nodes[node].process.as_ref()?;
        process.machines.get(&self.status(node, request.partition)?.key)?.answer(session)
    }

    fn propose(&mut self, node: usize, request: Request, entry: Operation, ack: Ack) {
        let (local, wall_ms) = self.clocks(node);
        let partition = request.partition;
        let Some(process) = self.nodes[node].process.as_mut() else { return };
        let Some(replicas) = process.replicas_mut(partition) else { return };
        match replicas.propose(local, partition, Write { entry, ack, wall_ms }) {
            Ok(id) => drop(process.requests.insert(id, request)),
            Err(error) => {
                let leader = self.leader_named(&error);
                self.answer_later(node, &request, Outcome::Refused { leader });
            }
        }
        self.run_actions(node, Some(partition));
    }

    fn leader_named(&mut self, error: &ProposeError) -> Option<usize> {
        match error {
            ProposeError::NotLeader { leader, .. } => leader.as_ref().map(index),
            ProposeError::NotEnoughReplicas => {
                self.cover(Step::NotEnough);
                None
            }
            _ => None,
        }
    }

    fn begin_read(&mut self, node: usize, request: Request, consistency: ReadConsistency) {
        let (local, wall_ms) = self.clocks(node);
        let partition = request.partition;
        let least = self.least_to_read(node, partition, consistency);
        let Some(process) = self.nodes[node].process.as_mut() else { return };
        let Some(replicas) = process.replicas_mut(partition) else { return };
        match replicas.read(local, wall_ms, partition, consistency, local + READ_TIME) {
            Ok(id) => drop(process.reads.insert(id, Reading { request, least })),
            Err(error) => {
                let leader = match error {
                    ReadError::NotLeader { leader, .. } => leader.as_ref().map(index),
                    _ => None,
                };
                self.answer_later(node, &request, Outcome::Refused { leader });
            }
        }
        self.run_actions(node, Some(partition));
    }
}

// Reads.
impl World {
    pub(super) fn begin_evaluation(&mut self, node: usize, key: ReplicaKey, read: ReadId) {
        let run = self.nodes[node].disk.run;
        let is_slow = self.random.permille(self.settings.slow_work);
        let delay = if is_slow { self.random.millis(1, 400) } else { self.random.micros(10, 200) };
        self.after(delay, Event::Evaluate { node, run, key, read });
    }

    /// Evaluates a read in the state machine. Only then the replica is asked whether the result may be
    /// returned.
    pub(super) fn evaluate(&mut self, node: usize, run: u64, key: ReplicaKey, read: ReadId) {
        let Some(process) = self.nodes[node].process.as_ref().filter(|process| process.run == run) else {
            return;
        };
        let Some(machine) = process.machines.get(&key) else { return };
        let evaluated = machine.evaluated();
        if self.random.permille(self.settings.slow_work) {
            let delay = self.random.millis(1, 600);
            return self.after(delay, Event::Finish { node, run, read, evaluated });
        }
        self.finish(node, run, read, &evaluated);
    }

    pub(super) fn finish(&mut self, node: usize, run: u64, read: ReadId, evaluated: &Evaluated) {
        let process = self.nodes[node].process.as_ref().filter(|process| process.run == run);
        let Some(reading) = process.and_then(|process| process.reads.get(&read)) else { return };
        let partition = reading.request.partition;
        let outcome = self.act(node, partition, |replicas, now, wall_ms| {
            replicas.finish_read(now, wall_ms, read, LogTime(0))
        });
        let Some(ReadOutcome::Done(_)) = outcome else { return };
        let Some(process) = self.nodes[node].process.as_mut() else { return };
        let Some(reading) = process.reads.remove(&read) else { return };
        self.check_served(node, &reading, evaluated);
        self.cover(Step::Read);
        let outcome = Outcome::Value { applied: evaluated.applied };
        self.answer_later(node, &reading.request, outcome);
    }

    pub(super) fn fail_read(&mut self, node: usize, read: ReadId, error: &ReadError) {
        let Some(process) = self.nodes[node].process.as_mut() else { return };
        let Some(reading) = process.reads.remove(&read) else { return };
        let leader = match error {
            ReadError::NotLeader { leader, .. } => leader.as_ref().map(index),
            _ => None,
        };
        self.answer_later(node, &reading.request, Outcome::Refused { leader });
    }
}

// Reads under a published lease.
impl World {
    pub(super) fn publish_lease(&mut self, node: usize, key: ReplicaKey, lease: Option<ReadLease>) {
        let Some(process) = self.nodes[node].process.as_mut() else { return };
        match lease {
            Some(lease) => drop(process.leases.insert(key, lease)),
            None => drop(process.leases.remove(&key)),
        }
    }

    /// Begins a read without the replica. Returns false if there is no valid lease.
    fn begin_direct_read(&mut self, node: usize, request: &Request) -> bool {
        let (local, _) = self.clocks(node);
        let partition = request.partition;
        let Some(process) = self.nodes[node].process.as_ref() else { return false };
        let found = process.leases.iter().find(|(key, _)| key.partition == partition);
        let Some((key, begun)) = found.filter(|(_, lease)| lease.is_valid(local)) else { return false };
        let reading = Reading { request: request.clone(), least: self.ghosts[partition.index()].end() };
        let read = DirectRead { reading, key: *key, begun: begun.clone(), evaluated: None };
        self.continue_later(node, process.run, read);
        true
    }

    fn continue_later(&mut self, node: usize, run: u64, read: DirectRead) {
        let is_slow = self.random.permille(self.settings.slow_work);
        let delay = if is_slow { self.random.millis(1, 400) } else { self.random.micros(1, 50) };
        self.after(delay, Event::DirectRead { node, run, read: Box::new(read) });
    }

    /// Evaluates the read, or decides whether its result may be returned. If not, passes the read to the replica.
    pub(super) fn continue_direct_read(&mut self, node: usize, run: u64, mut read: DirectRead) {
        let (local, _) = self.clocks(node);
        let Some(process) = self.nodes[node].process.as_ref().filter(|process| process.run == run) else {
            return;
        };
        let Some(evaluated) = read.evaluated else {
            let machine = process.machines.get(&read.key);
            read.evaluated = machine.map(RegisterMachine::evaluated);
            return match read.evaluated {
                Some(_) => self.continue_later(node, run, read),
                None => self.begin_read(node, read.reading.request, ReadConsistency::Linearizable),
            };
        };
        let is_confirmed =
            process.leases.get(&read.key).is_some_and(|lease| lease.confirms(&read.begun, local));
        if !is_confirmed || evaluated.applied < read.begun.commit {
            return self.begin_read(node, read.reading.request, ReadConsistency::Linearizable);
        }
        self.check_served(node, &read.reading, &evaluated);
        self.cover(Step::DirectRead);
        self.answer_later(node, &read.reading.request, Outcome::Value { applied: evaluated.applied });
    }
}

// Responses.
impl World {
    pub(super) fn reply(&mut self, node: usize, id: RequestId, outcome: WriteOutcome) {
        let Some(process) = self.nodes[node].process.as_mut() else { return };
        let Some(request) = process.requests.remove(&id) else { return };
        let outcome = match outcome {
            WriteOutcome::Unknown => Outcome::Unknown,
            WriteOutcome::Done { epoch, offset } => self.done(node, &request, epoch, offset),
        };
        self.answer_later(node, &request, outcome);
    }

    fn done(&mut self, node: usize, request: &Request, epoch: Epoch, offset: u64) -> Outcome {
        self.cover(Step::Reply);
        if request.ack() == Some(Ack::Leader) {
            self.check_written(node, request.partition, offset);
            return Outcome::Written;
        }
        self.check_acknowledged(node, request, epoch, offset);
        Outcome::Done { epoch, offset, effect: self.ghosts[request.partition.index()].effect(offset) }
    }

    pub(super) fn answer_later(&mut self, node: usize, request: &Request, outcome: Outcome) {
        if !self.are_faults_stopped && self.random.permille(self.settings.loss) {
            return;
        }
        let delay = self.random.micros(100, 3_000);
        let (client, op, attempt) = (request.client, request.op, request.attempt);
        let answer = Box::new(ClientResponse { node, op, attempt, outcome });
        self.after(delay, Event::ClientResponse { client, answer });
    }

    /// Returns the status of a node's replica, including whether it considers itself the leader.
    pub(super) fn status(
        &self,
        node: usize,
        partition: clusterkit_core::id::PartitionId,
    ) -> Option<clusterkit_core::replica::ReplicaStatus> {
        let local: Instant = self.nodes[node].clock.local(self.now);
        self.nodes[node].replicas(partition)?.status(local, partition)
    }
}
