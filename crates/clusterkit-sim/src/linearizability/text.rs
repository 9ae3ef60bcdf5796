//! The text format of histories: one line for each operation. It serves to keep a history in a test, or to
//! pass it to another process.

use std::fmt;
use std::str::FromStr;

use super::history::{History, HistoryError, Key, Operation, Outcome, Process, Timestamp};
use super::specification::Specification;

/// Separates an input from its outcome.
const ARROW: &str = " -> ";

const FAILED: &str = "failed";
const UNKNOWN: &str = "unknown";

/// A text is not a history of the specification. Nothing was read. Correct the text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TextError {
    /// The operations are not a valid history.
    #[error("the operations are not a valid history")]
    History(#[from] HistoryError),
    /// A line is not an operation of the specification.
    #[error("line {line} is not an operation of this specification")]
    Line {
        /// Line number, starting at 1.
        line: usize,
    },
    /// The first line doesn't name the specification, so the history belongs to another one.
    #[error("the first line must be `history {expected}`")]
    Specification {
        /// Name of the expected specification.
        expected: &'static str,
    },
}

impl<I, O> History<I, O>
where
    I: fmt::Display + FromStr,
    O: fmt::Display + FromStr,
{
    /// Returns the history as text. [`read`](Self::read) with the same specification reads it again.
    ///
    /// ```text
    /// history register
    /// p0 k7 10..25 write 1 -> done
    /// p1 k7 12..30 read -> none
    /// p2 k7 20.. cas 1 2 -> unknown
    /// p0 k7 30..31 delete -> failed
    /// ```
    pub fn text<S: Specification<Input = I, Output = O>>(&self) -> String {
        let mut text = format!("history {}\n", S::NAME);
        self.operations().iter().for_each(|operation| text.push_str(&format!("{operation}\n")));
        text
    }

    /// Reads a history that [`text`](Self::text) has written. Ignores empty lines and lines that begin with
    /// `#`.
    ///
    /// # Errors
    ///
    /// Returns a [`TextError`] if `text` is not a history of this specification.
    pub fn read<S: Specification<Input = I, Output = O>>(text: &str) -> Result<Self, TextError> {
        let mut lines = text.lines().zip(1..).filter(|(line, _)| has_content(line));
        let expected = S::NAME;
        let name = lines.next().and_then(|(line, _)| line.trim().strip_prefix("history "));
        if name.is_none_or(|name| name.trim() != expected) {
            return Err(TextError::Specification { expected });
        }
        let operations = lines.map(|(text, line)| operation(text.trim()).ok_or(TextError::Line { line }));
        Ok(Self::new(operations.collect::<Result<_, _>>()?)?)
    }
}

/// Returns the name of the specification of a history in text form, for callers that support several
/// specifications.
#[must_use]
pub fn specification_name(text: &str) -> Option<&str> {
    text.lines().find(|line| has_content(line))?.trim().strip_prefix("history ").map(str::trim)
}

fn has_content(line: &str) -> bool {
    let line = line.trim();
    !line.is_empty() && !line.starts_with('#')
}

impl<I: fmt::Display, O: fmt::Display> fmt::Display for Operation<I, O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { process, key, invoked, input, outcome } = self;
        write!(f, "{process} {key} {}..", invoked.0)?;
        match outcome {
            Outcome::Failed { returned } => write!(f, "{} {input}{ARROW}{FAILED}", returned.0),
            Outcome::Known { returned, output } => write!(f, "{} {input}{ARROW}{output}", returned.0),
            Outcome::Unknown => write!(f, " {input}{ARROW}{UNKNOWN}"),
        }
    }
}

fn operation<I: FromStr, O: FromStr>(line: &str) -> Option<Operation<I, O>> {
    let (process, rest) = line.split_once(' ')?;
    let (key, rest) = rest.split_once(' ')?;
    let (times, rest) = rest.split_once(' ')?;
    let (invoked, returned) = times.split_once("..")?;
    let (input, outcome) = rest.rsplit_once(ARROW)?;
    Some(Operation {
        process: Process(process.strip_prefix('p')?.parse().ok()?),
        key: Key(key.strip_prefix('k')?.parse().ok()?),
        invoked: Timestamp(invoked.parse().ok()?),
        input: input.parse().ok()?,
        outcome: read_outcome(returned, outcome)?,
    })
}

fn read_outcome<O: FromStr>(returned: &str, outcome: &str) -> Option<Outcome<O>> {
    if outcome == UNKNOWN {
        return returned.is_empty().then_some(Outcome::Unknown);
    }
    let returned = Timestamp(returned.parse().ok()?);
    match outcome {
        FAILED => Some(Outcome::Failed { returned }),
        output => Some(Outcome::Known { returned, output: output.parse().ok()? }),
    }
}
