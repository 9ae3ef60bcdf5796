//! Histories of an atomic register, and histories with planted mistakes.

use std::fmt;

use clusterkit_sim::linearizability::{
    History, Key, Operation as AnyOperation, Outcome, Process, Register, RegisterInput, RegisterOutput,
    Specification, Timestamp, Value,
};

use crate::load::Operation;
use clusterkit_random::Random;

pub(super) type RegisterHistory = History<RegisterInput, RegisterOutput>;

/// Number of concurrent clients.
const PROCESSES: usize = 10;
/// Maximum duration of each phase of an operation, in moments.
const LONGEST: u64 = 100;
/// Percentage of operations with an unknown outcome. Half of them never take effect.
const UNKNOWN_PERCENT: u64 = 5;

/// A mistake that an atomic register cannot make.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Anomaly {
    /// A write takes effect again, after another one.
    DuplicateWrite,
    /// Acknowledged writes are missing. There are several of them, since a single one is usually
    /// overwritten before it is read.
    LostWrite,
    /// A read returns a value that was overwritten before the read began.
    StaleRead,
}

impl Anomaly {
    pub(super) const ALL: [Self; 3] = [Self::StaleRead, Self::LostWrite, Self::DuplicateWrite];
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::DuplicateWrite => "write that took effect twice",
            Self::LostWrite => "few lost writes",
            Self::StaleRead => "stale read",
        })
    }
}

/// A planned operation: its client, input and times.
struct Planned {
    process: usize,
    invoked: u64,
    effect: u64,
    returned: u64,
    input: RegisterInput,
    is_unknown: bool,
}

/// Plans the operations of the clients. Each client waits for its last response.
fn plan(random: &mut Random, count: usize) -> Vec<Planned> {
    let mut free = [0; PROCESSES];
    let mut planned: Vec<Planned> = Vec::new();
    for number in 0..count {
        let process = random.index(PROCESSES);
        let invoked = free[process] + 1 + random.below(LONGEST);
        let effect = invoked + random.below(LONGEST);
        let returned = effect + 1 + random.below(LONGEST);
        free[process] = returned;
        let value = Value(number as u64 + 1);
        let input = match random.below(10) {
            0..5 => RegisterInput::Read,
            5 => RegisterInput::CompareAndSet { expected: Some(Value(random.below(value.0))), value },
            6 => RegisterInput::Delete,
            _ => RegisterInput::Write(value),
        };
        let is_unknown = random.percent(UNKNOWN_PERCENT);
        planned.push(Planned { process, invoked, effect, returned, input, is_unknown });
    }
    planned.sort_by_key(|one| one.effect);
    planned
}

/// A register that makes a mistake, or none.
struct FaultyRegister {
    state: Option<Value>,
    /// All values that the register has had.
    past: Vec<Value>,
    /// The mistake that is still to be made.
    anomaly: Option<Anomaly>,
    /// Number of lost writes so far.
    lost: usize,
}

impl FaultyRegister {
    /// Executes an operation, and returns the response.
    fn execute(&mut self, input: &RegisterInput, takes_effect: bool) -> RegisterOutput {
        // This value has most likely been overwritten.
        let old = self.past.iter().rev().nth(PROCESSES / 2).copied();
        let is_read = matches!(input, RegisterInput::Read);
        // Lost writes with a condition are left out, since their responses would reveal the loss.
        let is_write = matches!(input, RegisterInput::Delete | RegisterInput::Write(_)) && takes_effect;
        match self.anomaly {
            Some(Anomaly::DuplicateWrite) if is_read && old.is_some() => self.state = old,
            Some(Anomaly::LostWrite) if is_write => {
                self.lost += 1;
                self.anomaly = self.anomaly.filter(|_| self.lost < 2 * PROCESSES);
                return RegisterOutput::Done;
            }
            Some(Anomaly::StaleRead) if is_read && old.is_some() => {
                self.anomaly = None;
                return RegisterOutput::Value(old);
            }
            _ => return self.step(input, takes_effect),
        }
        self.anomaly = None;
        self.step(input, takes_effect)
    }

    fn step(&mut self, input: &RegisterInput, takes_effect: bool) -> RegisterOutput {
        let output = match input {
            RegisterInput::CompareAndSet { expected, .. } if *expected == self.state => {
                RegisterOutput::Swapped
            }
            RegisterInput::CompareAndSet { .. } => RegisterOutput::Kept,
            RegisterInput::Delete | RegisterInput::Write(_) => RegisterOutput::Done,
            RegisterInput::Read => RegisterOutput::Value(self.state),
        };
        if takes_effect {
            self.state = Register::default().step(&self.state, input, None).expect("every input has a step");
            self.past.extend(self.state.filter(|state| self.past.last() != Some(state)));
        }
        output
    }
}

/// Records the responses of a register that makes the given mistake in the middle of the history.
fn record(random: &mut Random, count: usize, anomaly: Option<Anomaly>) -> Vec<Operation> {
    let mut register = FaultyRegister { state: None, past: Vec::new(), anomaly: None, lost: 0 };
    let mut operations = Vec::new();
    for (number, one) in plan(random, count).into_iter().enumerate() {
        if number == count / 2 {
            register.anomaly = anomaly;
        }
        let takes_effect = !one.is_unknown || random.percent(50);
        let output = register.execute(&one.input, takes_effect);
        let returned = Timestamp(one.returned);
        let outcome = if one.is_unknown { Outcome::Unknown } else { Outcome::Known { returned, output } };
        let (process, invoked) =
            (Process(u32::try_from(one.process).expect("few processes")), Timestamp(one.invoked));
        operations.push(AnyOperation { process, key: Key(0), invoked, input: one.input, outcome });
    }
    operations
}

fn history(operations: Vec<Operation>) -> RegisterHistory {
    History::new(operations).expect("clients wait for their responses")
}

/// Returns a history of an atomic register.
pub(super) fn valid(random: &mut Random, count: usize) -> RegisterHistory {
    history(record(random, count, None))
}

/// Returns a history with a mistake, or `None` if no client can have noticed the mistake.
pub(super) fn planted(random: &mut Random, count: usize, anomaly: Anomaly) -> Option<RegisterHistory> {
    let operations = record(random, count, Some(anomaly));
    is_contradictory(&operations).then(|| history(operations))
}

/// Finds a simple contradiction, without any code of the checker: a read returns a value although another
/// value was written after the first write had returned and before the read began.
fn is_contradictory(operations: &[Operation]) -> bool {
    let written = |one: &Operation| match (&one.input, &one.outcome) {
        (RegisterInput::Write(value), Outcome::Known { returned, .. }) => {
            Some((Some(*value), one.invoked, *returned))
        }
        (
            RegisterInput::CompareAndSet { value, .. },
            Outcome::Known { returned, output: RegisterOutput::Swapped },
        ) => Some((Some(*value), one.invoked, *returned)),
        (RegisterInput::Delete, Outcome::Known { returned, .. }) => Some((None, one.invoked, *returned)),
        _ => None,
    };
    let writes: Vec<_> = operations.iter().filter_map(written).collect();
    let read = |one: &Operation| match one.outcome {
        Outcome::Known { output: RegisterOutput::Value(Some(value)), .. } => Some((value, one.invoked)),
        _ => None,
    };
    operations.iter().filter_map(read).any(|(value, read)| {
        let own = writes.iter().find(|(written, ..)| *written == Some(value));
        own.is_some_and(|(.., end)| {
            writes.iter().any(|(_, invoked, returned)| invoked > end && *returned < read)
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histories_without_mistakes_have_no_contradictions() {
        for seed in 0..200 {
            assert!(!is_contradictory(&record(&mut Random::new(seed), 200, None)), "{seed}");
        }
    }

    #[test]
    fn most_planted_mistakes_cause_a_contradiction() {
        for anomaly in Anomaly::ALL {
            let noticed = (0..200).filter(|seed| planted(&mut Random::new(*seed), 200, anomaly).is_some());
            assert!(noticed.count() > 100, "{anomaly}");
        }
    }
}
