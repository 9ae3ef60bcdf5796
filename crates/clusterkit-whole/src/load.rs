//! Clients of the key-value service, each with one request at a time, and the history of their operations.

use std::collections::BTreeMap;
use std::ops::Range;

use clusterkit_api::kv::Version;
use clusterkit_sim::Random;
use clusterkit_sim::cluster::{Cluster, Progress, Task};
use clusterkit_sim::linearizability::{
    History, Invocation, Key, Limits, OperationId, Process, Recorder, Register, RegisterInput,
    RegisterOutput, Report, Timestamp, Value, check,
};

use crate::operation::{Request, Response, execute};
use crate::run::Node;

/// Number of clients.
const CLIENTS: u32 = 8;
/// Number of keys that clients use until the next check.
const KEYS: u64 = 12;
/// In how many of a thousand steps an idle client sends a request.
const ASKS_PERMILLE: u64 = 8;

/// A completed request, for the trace of a run.
pub(crate) struct CompletedRequest {
    pub(crate) client: u32,
    pub(crate) ask: Request,
    pub(crate) reply: Response,
}

/// The clients, and their history since the last check.
pub(crate) struct Load {
    clients: Vec<Option<Waiting>>,
    recorder: Recorder<RegisterInput, RegisterOutput>,
    /// Number of the last event. Earlier events have smaller numbers.
    moment: u64,
    value_next: u64,
    keys: Range<u64>,
    /// Last known value and version of each key.
    seen: BTreeMap<u64, (Value, Version)>,
    /// Final values of the keys that are no longer written.
    settled: BTreeMap<u64, RegisterOutput>,
    /// Total number of operations with a known outcome.
    pub(crate) known: u64,
}

struct Waiting {
    operation: OperationId,
    ask: Request,
    task: Task<Response>,
}

impl Load {
    pub(crate) fn new() -> Self {
        Self {
            clients: (0..CLIENTS).map(|_| None).collect(),
            recorder: Recorder::new(),
            moment: 0,
            value_next: 1,
            keys: 0..KEYS,
            seen: BTreeMap::new(),
            settled: BTreeMap::new(),
            known: 0,
        }
    }

    fn now(&mut self) -> Timestamp {
        self.moment += 1;
        Timestamp(self.moment)
    }

    /// Returns true if no client waits for a response.
    pub(crate) fn is_idle(&self) -> bool {
        self.clients.iter().all(Option::is_none)
    }

    /// Handles the responses to clients. Lets idle clients send requests, unless `ends` is true.
    pub(crate) fn step(
        &mut self,
        cluster: &Cluster<Node>,
        random: &mut Random,
        ends: bool,
    ) -> Vec<CompletedRequest> {
        let mut completed = Vec::new();
        for client in 0..CLIENTS {
            completed.extend(self.take_completed(client));
            let is_idle = self.clients[client as usize].is_none();
            if is_idle && !ends && random.permille(ASKS_PERMILLE) {
                self.ask(cluster, random, client);
            }
        }
        completed
    }

    fn take_completed(&mut self, client: u32) -> Option<CompletedRequest> {
        let waiting = self.clients[client as usize].as_mut()?;
        let reply = match waiting.task.progress() {
            Progress::Done(reply) => reply,
            Progress::Lost => Response::Unknown,
            Progress::Running => return None,
        };
        let Waiting { operation, ask, .. } = self.clients[client as usize].take()?;
        let now = self.now();
        match &reply {
            Response::Known(output, version) => {
                self.known += 1;
                self.note(&ask, output, *version);
                self.recorder.complete(operation, now, output.clone());
            }
            Response::Refused(_) => self.recorder.fail(operation, now),
            Response::Unknown => {}
        }
        Some(CompletedRequest { client, ask, reply })
    }

    fn note(&mut self, ask: &Request, output: &RegisterOutput, version: Option<Version>) {
        let value = match (&ask.input, output) {
            (_, RegisterOutput::Value(value)) => *value,
            (RegisterInput::Write(value), RegisterOutput::Done) => Some(*value),
            (RegisterInput::CompareAndSet { value, .. }, RegisterOutput::Swapped) => Some(*value),
            _ => None,
        };
        match value.zip(version) {
            Some(seen) => drop(self.seen.insert(ask.key, seen)),
            None => drop(self.seen.remove(&ask.key)),
        }
    }

    fn ask(&mut self, cluster: &Cluster<Node>, random: &mut Random, client: u32) {
        let up: Vec<u32> =
            cluster.running().into_iter().filter(|number| cluster.node(*number).is_some()).collect();
        let Some(number) = random.pick(&up) else { return };
        let key = self.keys.start + random.below(KEYS);
        let ask = self.draw_request(random, key);
        self.send(cluster, client, number, ask);
    }

    fn draw_request(&mut self, random: &mut Random, key: u64) -> Request {
        let value = Value(self.value_next);
        self.value_next += 1;
        let seen = self.seen.get(&key).copied();
        let (input, version) = match (random.below(100), seen) {
            (0..45, _) => (RegisterInput::Read, None),
            (45..50, _) => (RegisterInput::Delete, None),
            (50..65, Some((expected, version))) => {
                (RegisterInput::CompareAndSet { expected: Some(expected), value }, Some(version))
            }
            (50..55, None) => (RegisterInput::CompareAndSet { expected: None, value }, None),
            _ => (RegisterInput::Write(value), None),
        };
        Request { key, input, version }
    }

    fn send(&mut self, cluster: &Cluster<Node>, client: u32, number: u32, ask: Request) {
        let (process, invoked) = (Process(client), self.now());
        let invocation = Invocation { process, key: Key(ask.key), invoked, input: ask.input.clone() };
        let operation = self.recorder.invoke(invocation);
        let asked = ask.clone();
        let task = cluster.spawn_on(number, |node| execute(node.kv, asked));
        self.clients[client as usize] = Some(Waiting { operation, ask, task });
    }

    /// Records the final value of a key, as read by an additional client.
    pub(crate) fn found(&mut self, key: u64, output: RegisterOutput) {
        let (process, invoked) = (Process(CLIENTS), self.now());
        let invocation = Invocation { process, key: Key(key), invoked, input: RegisterInput::Read };
        let operation = self.recorder.invoke(invocation);
        let returned = self.now();
        self.settled.insert(key, output.clone());
        self.recorder.complete(operation, returned, output);
    }

    /// Returns the keys that clients use since the last check.
    pub(crate) fn keys(&self) -> Range<u64> {
        self.keys.clone()
    }

    /// Returns the final values of the keys of earlier checks.
    pub(crate) fn earlier(&self) -> Vec<(u64, RegisterOutput)> {
        let earlier = self.settled.range(..self.keys.start);
        earlier.map(|(key, output)| (*key, output.clone())).collect()
    }

    /// Checks the history, and begins a new one with other keys.
    pub(crate) fn check(&mut self) -> Report<RegisterInput, RegisterOutput> {
        let recorder = std::mem::take(&mut self.recorder);
        self.keys = self.keys.end..self.keys.end + KEYS;
        self.seen.clear();
        let history: History<_, _> = recorder.finish().expect("the recorded history is valid");
        check(&Register::default(), &history, Limits::default())
    }
}
