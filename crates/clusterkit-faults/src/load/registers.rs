//! Registers: histories of get, put, compare-and-set and delete.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use clusterkit_sim::linearizability::{
    Key, Operation as AnyOperation, Outcome, Process, RegisterInput, RegisterOutput, Timestamp, Value,
};

use super::Pace;
use super::client::Client;
use super::outcome::{self, WriteOutcome};
use crate::http::{Request, RequestError, Response};
use crate::limits::{REQUEST_TIMEOUT, RETRY_PAUSE};
use clusterkit_random::Random;

/// An operation on a register.
pub(crate) type Operation = AnyOperation<RegisterInput, RegisterOutput>;

/// Maximum number of attempts for the last read of a register.
const READ_ATTEMPTS_MAX: usize = 100;

/// The registers. Some are in use at the same time, and each is replaced after a number of operations,
/// since short histories are cheap to check.
#[derive(Debug)]
pub(super) struct Keys {
    drawn: Vec<AtomicU64>,
    operations_max: u64,
}

impl Keys {
    pub(super) fn new(count: usize, operations_max: u64) -> Self {
        Self { drawn: (0..count).map(|_| AtomicU64::new(0)).collect(), operations_max: operations_max.max(1) }
    }

    /// Draws the register for the next operation.
    pub(super) fn draw(&self, random: &mut Random) -> Key {
        let place = random.index(self.drawn.len());
        let drawn = self.drawn[place].fetch_add(1, Ordering::Relaxed);
        Key(place as u64 + drawn / self.operations_max * self.drawn.len() as u64)
    }

    /// Returns all registers that were used.
    fn all(&self) -> impl Iterator<Item = Key> {
        let count = self.drawn.len() as u64;
        (0..count).zip(&self.drawn).flat_map(move |(place, drawn)| {
            let drawn = drawn.load(Ordering::Relaxed);
            (0..drawn.div_ceil(self.operations_max)).map(move |round| Key(place + round * count))
        })
    }

    fn place(&self, key: Key) -> usize {
        usize::try_from(key.0 % self.drawn.len() as u64).expect("an index")
    }
}

/// The value and version that a client has last seen in a register.
#[derive(Debug, Clone)]
struct Seen {
    key: Key,
    value: Option<Value>,
    tag: String,
}

/// A client, which is one process in the histories.
pub(super) struct Registers {
    client: Client,
    keys: Arc<Keys>,
    process: u32,
    /// For each register in use: what the client has last seen.
    seen: Vec<Option<Seen>>,
    operations: Vec<Operation>,
    values: u64,
}

impl Registers {
    pub(super) fn new(client: Client, keys: Arc<Keys>, process: u32) -> Self {
        let seen = vec![None; keys.drawn.len()];
        Self { client, keys, process, seen, operations: Vec::new(), values: 0 }
    }

    pub(super) fn run(mut self, mut pace: Pace) -> Vec<Operation> {
        while !self.client.traffic.is_over() {
            pace.wait();
            let key = self.keys.draw(&mut self.client.random);
            let input = self.plan(key);
            self.perform(key, input);
        }
        self.operations
    }

    /// Reads every register once more.
    pub(super) fn read_all(mut self) -> Vec<Operation> {
        let keys = self.keys.clone();
        for key in keys.all() {
            let is_known = (0..READ_ATTEMPTS_MAX).any(|_| {
                self.perform(key, RegisterInput::Read);
                let last = self.operations.last();
                let is_known =
                    last.is_some_and(|last| last.key == key && matches!(last.outcome, Outcome::Known { .. }));
                if !is_known {
                    thread::sleep(RETRY_PAUSE);
                }
                is_known
            });
            if !is_known {
                self.client.traffic.find(format!("register {key} could not be read after the recovery"));
            }
        }
        self.operations
    }

    fn plan(&mut self, key: Key) -> RegisterInput {
        let seen = self.seen[self.keys.place(key)].as_ref().filter(|seen| seen.key == key);
        let expected = seen.map(|seen| seen.value);
        match (self.client.random.below(100), expected) {
            (0..45, _) => RegisterInput::Read,
            (45..65, Some(expected)) => RegisterInput::CompareAndSet { expected, value: self.value() },
            (65..70, _) => RegisterInput::Delete,
            _ => RegisterInput::Write(self.value()),
        }
    }

    /// Returns a value that is written only once.
    fn value(&mut self) -> Value {
        self.values += 1;
        Value(self.values << 16 | u64::from(self.process))
    }

    fn perform(&mut self, key: Key, input: RegisterInput) {
        let place = self.keys.place(key);
        let tag = self.seen[place].as_ref().map_or_default(|seen| seen.tag.clone());
        let invoked = self.client.traffic.now();
        let answer = ask(&mut self.client, key, &input, &tag);
        let returned = self.client.traffic.now();
        if answer.as_ref().is_err_and(|silence| *silence == RequestError::Unsent) {
            return;
        }
        let outcome = outcome(&input, answer.as_ref(), returned);
        if let Some(absurd) = unexpected_response(&input, answer.as_ref()) {
            self.client.traffic.find(absurd);
        }
        if let Outcome::Known { output, .. } = &outcome {
            match output {
                RegisterOutput::Value(_) | RegisterOutput::Kept => self.client.note_read(),
                _ => self.client.note_written(1),
            }
        }
        self.seen[place] = answer.ok().and_then(|answer| seen(key, &input, &outcome, &answer));
        let process = Process(self.process);
        self.operations.push(Operation { process, key, invoked, input, outcome });
    }
}

fn ask(client: &mut Client, key: Key, input: &RegisterInput, tag: &str) -> Result<Response, RequestError> {
    let target = target(key);
    let request = |method, headers, body| Request { method, target: &target, headers, body };
    match input {
        RegisterInput::CompareAndSet { expected: None, value } => {
            client.ask(&request("PUT", &[("if-none-match", "*")], value.to_string().as_bytes()))
        }
        RegisterInput::CompareAndSet { expected: Some(_), value } => {
            client.ask(&request("PUT", &[("if-match", tag)], value.to_string().as_bytes()))
        }
        RegisterInput::Delete => client.ask(&request("DELETE", &[], b"")),
        RegisterInput::Read => client.ask(&request("GET", &[], b"")),
        RegisterInput::Write(value) => client.ask(&request("PUT", &[], value.to_string().as_bytes())),
    }
}

/// Returns the request target for a register.
pub(super) fn target(key: Key) -> String {
    format!("/v1/kv/r{}?timeout={}ms", key.0, REQUEST_TIMEOUT.as_millis())
}

/// Returns the outcome of an operation for a response, or for a missing response.
pub(super) fn outcome(
    input: &RegisterInput,
    answer: Result<&Response, &RequestError>,
    returned: Timestamp,
) -> Outcome<RegisterOutput> {
    let known = |output| Outcome::Known { returned, output };
    let Ok(answer) = answer else { return Outcome::Unknown };
    match (input, answer.status) {
        (RegisterInput::Read, 200) => known(RegisterOutput::Value(value(answer))),
        (RegisterInput::Read, 404) => known(RegisterOutput::Value(None)),
        (RegisterInput::CompareAndSet { .. }, 200) => known(RegisterOutput::Swapped),
        (RegisterInput::CompareAndSet { .. }, 412) => known(RegisterOutput::Kept),
        (_, 200) => known(RegisterOutput::Done),
        (RegisterInput::Read, _) => Outcome::Failed { returned },
        _ if outcome::of_answer(answer) == WriteOutcome::Unwritten => Outcome::Failed { returned },
        _ => Outcome::Unknown,
    }
}

/// Parses the value of a register. An invalid value is replaced by a number that no client writes.
fn value(answer: &Response) -> Option<Value> {
    let text = std::str::from_utf8(&answer.body).ok();
    Some(Value(text.and_then(|text| text.parse().ok()).unwrap_or(u64::MAX)))
}

/// Returns a description of a response that a valid request must never get.
pub(super) fn unexpected_response(
    input: &RegisterInput,
    answer: Result<&Response, &RequestError>,
) -> Option<String> {
    let answer = answer.ok()?;
    let is_expected = matches!(
        (input, answer.status),
        (_, 200) | (RegisterInput::Read, 404) | (RegisterInput::CompareAndSet { .. }, 412)
    );
    let is_unexpected = !is_expected && outcome::of_answer(answer) == WriteOutcome::UnexpectedError;
    is_unexpected.then(|| {
        format!("unexpected response to {input}: {} {}", answer.status, String::from_utf8_lossy(&answer.body))
    })
}

/// Returns what the client knows about the register after an operation.
fn seen(
    key: Key,
    input: &RegisterInput,
    outcome: &Outcome<RegisterOutput>,
    answer: &Response,
) -> Option<Seen> {
    let Outcome::Known { output, .. } = outcome else { return None };
    let value = match (input, output) {
        (_, RegisterOutput::Value(value)) => *value,
        (RegisterInput::CompareAndSet { value, .. }, RegisterOutput::Swapped) => Some(*value),
        (RegisterInput::Write(value), _) => Some(*value),
        (RegisterInput::Delete, _) => None,
        (RegisterInput::CompareAndSet { .. } | RegisterInput::Read, _) => return None,
    };
    let tag = answer.header("etag").unwrap_or_default().to_owned();
    Some(Seen { key, value, tag })
}
