//! A counter.

use std::fmt;
use std::str::FromStr;

use super::specification::{NotationError, Specification};

/// Input of an operation on a counter.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum CounterInput {
    /// Adds a number.
    Add(i64),
    /// Reads the value.
    Read,
}

/// Output of an operation on a counter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CounterOutput {
    /// The number was added. The new value was not returned.
    Done,
    /// Value of the counter, after the addition if there was one.
    Value(i64),
}

/// A 64-bit counter that starts at zero and wraps around.
#[derive(Debug, Clone, Default)]
pub struct Counter {
    hints: Option<OutputHints>,
}

#[derive(Debug, Clone, Copy)]
struct OutputHints {
    /// Position of the last operation that returned the value of the counter.
    last_returned: Option<usize>,
    /// True if the counter never decreases.
    is_growing: bool,
}

impl Specification for Counter {
    const NAME: &'static str = "counter";
    type State = i64;
    type Input = CounterInput;
    type Output = CounterOutput;

    fn initial(&self) -> i64 {
        0
    }

    fn step(&self, state: &i64, input: &CounterInput, output: Option<&CounterOutput>) -> Option<i64> {
        let (after, is_read) = match input {
            CounterInput::Add(amount) => (state.wrapping_add(*amount), false),
            CounterInput::Read => (*state, true),
        };
        let fits = match output {
            Some(CounterOutput::Value(value)) => *value == after,
            Some(CounterOutput::Done) => !is_read,
            None => true,
        };
        fits.then_some(after)
    }

    fn is_observer(&self, input: &CounterInput, _output: &CounterOutput) -> bool {
        matches!(input, CounterInput::Read)
    }

    fn with_history<'a>(
        &self,
        operations: impl Iterator<Item = (&'a CounterInput, Option<&'a CounterOutput>)>,
    ) -> Self {
        let (mut last_returned, mut sum) = (None, Some(0_i64));
        for (at, (input, output)) in operations.enumerate() {
            if matches!(output, Some(CounterOutput::Value(_))) {
                last_returned = Some(at);
            }
            if let CounterInput::Add(amount) = input {
                sum = sum.filter(|_| *amount >= 0).and_then(|sum| sum.checked_add(*amount));
            }
        }
        Self { hints: Some(OutputHints { last_returned, is_growing: sum.is_some() }) }
    }

    fn last_use(&self, input: &CounterInput) -> Option<usize> {
        match input {
            CounterInput::Add(0) | CounterInput::Read => None,
            CounterInput::Add(_) => self.hints.map_or(Some(usize::MAX), |hints| hints.last_returned),
        }
    }

    fn is_output_impossible(&self, state: &i64, _input: &CounterInput, output: &CounterOutput) -> bool {
        let is_growing = self.hints.is_some_and(|hints| hints.is_growing);
        is_growing && matches!(output, CounterOutput::Value(value) if value < state)
    }
}

impl fmt::Display for CounterInput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Add(amount) => write!(f, "add {amount}"),
            Self::Read => f.write_str("read"),
        }
    }
}

impl FromStr for CounterInput {
    type Err = NotationError;

    fn from_str(line: &str) -> Result<Self, NotationError> {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            ["add", amount] => amount.parse().map(Self::Add).map_err(|_| NotationError),
            ["read"] => Ok(Self::Read),
            _ => Err(NotationError),
        }
    }
}

impl fmt::Display for CounterOutput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done => f.write_str("done"),
            Self::Value(value) => value.fmt(f),
        }
    }
}

impl FromStr for CounterOutput {
    type Err = NotationError;

    fn from_str(word: &str) -> Result<Self, NotationError> {
        match word {
            "done" => Ok(Self::Done),
            _ => word.parse().map(Self::Value).map_err(|_| NotationError),
        }
    }
}
