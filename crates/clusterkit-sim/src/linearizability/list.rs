//! An append-only list.

use std::collections::HashMap;
use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::str::FromStr;
use std::sync::Arc;

use super::register::Value;
use super::specification::{NotationError, Specification};

/// Input of an operation on a list.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum ListInput {
    /// Appends an element.
    Append(Value),
    /// Reads all elements.
    Read,
}

/// Output of an operation on a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ListOutput {
    /// The element was appended. The new length was not returned.
    Done,
    /// All elements of the list, as read.
    Elements(Vec<Value>),
    /// The element was appended. New number of elements.
    Length(u64),
}

/// An append-only list, with append and read of all elements. It is empty at first.
#[derive(Debug, Clone, Default)]
pub struct List {
    hints: Option<Arc<OutputHints>>,
}

/// Information about states from the outputs of a history.
#[derive(Debug, Default)]
struct OutputHints {
    /// The longest list that was read. A list only grows, so every state begins with this list, or is a
    /// beginning of it.
    longest: Vec<Value>,
    /// All elements that were read, each with the position of the last read that contains it.
    elements: HashMap<Value, usize>,
    /// A value that was never read. It replaces all elements after the longest list, because no output
    /// distinguishes them.
    other: Value,
    /// Position of the last append that returned the length of the list.
    length_last: Option<usize>,
}

impl Specification for List {
    const NAME: &'static str = "list";
    type State = SharedList;
    type Input = ListInput;
    type Output = ListOutput;

    fn initial(&self) -> SharedList {
        SharedList::default()
    }

    fn step(&self, state: &SharedList, input: &ListInput, output: Option<&ListOutput>) -> Option<SharedList> {
        match (input, output) {
            (ListInput::Append(value), None | Some(ListOutput::Done)) => self.append(state, *value),
            (ListInput::Append(value), Some(ListOutput::Length(length))) => {
                self.append(state, *value).filter(|after| after.len() as u64 == *length)
            }
            (ListInput::Read, None) => Some(state.clone()),
            (ListInput::Read, Some(ListOutput::Elements(elements))) => {
                state.holds(elements).then(|| state.clone())
            }
            (ListInput::Append(_), Some(ListOutput::Elements(_)))
            | (ListInput::Read, Some(ListOutput::Done | ListOutput::Length(_))) => None,
        }
    }

    fn is_observer(&self, input: &ListInput, _output: &ListOutput) -> bool {
        matches!(input, ListInput::Read)
    }

    fn with_history<'a>(
        &self,
        operations: impl Iterator<Item = (&'a ListInput, Option<&'a ListOutput>)>,
    ) -> Self {
        let mut hints = OutputHints::default();
        let outputs = operations.enumerate().filter_map(|(at, (_, output))| Some((at, output?)));
        outputs.for_each(|(at, output)| hints.learn(at, output));
        hints.other = Value::unlike(|value| hints.elements.contains_key(&value));
        Self { hints: Some(Arc::new(hints)) }
    }

    fn last_use(&self, input: &ListInput) -> Option<usize> {
        match input {
            ListInput::Append(value) => {
                self.hints.as_ref().map_or(Some(usize::MAX), |hints| hints.last_shown(*value))
            }
            ListInput::Read => None,
        }
    }

    fn is_output_impossible(&self, state: &SharedList, _input: &ListInput, output: &ListOutput) -> bool {
        match output {
            ListOutput::Done => false,
            ListOutput::Elements(elements) => elements.len() < state.len(),
            ListOutput::Length(length) => *length <= state.len() as u64,
        }
    }

    fn simplified(&self, input: &ListInput) -> ListInput {
        match (input, &self.hints) {
            (ListInput::Append(value), Some(hints)) if !hints.elements.contains_key(value) => {
                ListInput::Append(hints.other)
            }
            _ => input.clone(),
        }
    }
}

impl List {
    fn append(&self, state: &SharedList, value: Value) -> Option<SharedList> {
        let Some(hints) = &self.hints else { return Some(state.append(value)) };
        match hints.longest.get(state.len()) {
            Some(foreseen) => (*foreseen == value).then(|| state.append(value)),
            None => Some(state.append(hints.other)),
        }
    }
}

impl OutputHints {
    fn learn(&mut self, at: usize, output: &ListOutput) {
        match output {
            ListOutput::Done => {}
            ListOutput::Elements(elements) => {
                self.elements.extend(elements.iter().map(|element| (*element, at)));
                if elements.len() > self.longest.len() {
                    self.longest.clone_from(elements);
                }
            }
            ListOutput::Length(_) => self.length_last = Some(at),
        }
    }

    fn last_shown(&self, value: Value) -> Option<usize> {
        self.elements.get(&value).copied().max(self.length_last)
    }
}

/// The elements of a list. Lists share their common beginnings, so that appending costs the same at any
/// length.
#[derive(Clone, Default)]
pub struct SharedList(Option<Arc<Link>>);

struct Link {
    value: Value,
    before: SharedList,
    length: usize,
    /// Hash of all elements, so that different lists can be distinguished by their last links.
    hash: u64,
}

impl SharedList {
    /// Returns the number of elements.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |link| link.length)
    }

    /// Returns true if the list has no elements.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    fn append(&self, value: Value) -> Self {
        let mut hasher = DefaultHasher::new();
        (self.digest(), value).hash(&mut hasher);
        let (length, hash) = (self.len() + 1, hasher.finish());
        Self(Some(Arc::new(Link { value, before: self.clone(), length, hash })))
    }

    fn digest(&self) -> u64 {
        self.0.as_ref().map_or(0, |link| link.hash)
    }

    fn holds(&self, elements: &[Value]) -> bool {
        self.len() == elements.len() && self.backward().eq(elements.iter().copied().rev())
    }

    /// Returns the elements from the last to the first.
    fn backward(&self) -> impl Iterator<Item = Value> {
        std::iter::successors(self.0.as_deref(), |link| link.before.0.as_deref()).map(|link| link.value)
    }
}

impl PartialEq for SharedList {
    /// Compares from the end until both lists share a link, which is usually after one step.
    fn eq(&self, other: &Self) -> bool {
        let (mut own, mut other) = (self, other);
        loop {
            match (&own.0, &other.0) {
                (None, None) => return true,
                (Some(left), Some(right)) if Arc::ptr_eq(left, right) => return true,
                (Some(left), Some(right)) if left.is_alike(right) => {
                    (own, other) = (&left.before, &right.before);
                }
                _ => return false,
            }
        }
    }
}

impl Link {
    fn is_alike(&self, other: &Self) -> bool {
        self.value == other.value && self.length == other.length && self.hash == other.hash
    }
}

impl Eq for SharedList {}

impl Hash for SharedList {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.digest().hash(state);
    }
}

impl Drop for SharedList {
    /// Drops the links one by one. With recursion, a long list would overflow the stack.
    fn drop(&mut self) {
        let mut rest = self.0.take();
        while let Some(mut link) = rest.and_then(Arc::into_inner) {
            rest = link.before.0.take();
        }
    }
}

impl fmt::Debug for SharedList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut elements: Vec<Value> = self.backward().collect();
        elements.reverse();
        f.debug_list().entries(elements.iter().map(|value| value.0)).finish()
    }
}

impl fmt::Display for ListInput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Append(value) => write!(f, "append {value}"),
            Self::Read => f.write_str("read"),
        }
    }
}

impl FromStr for ListInput {
    type Err = NotationError;

    fn from_str(line: &str) -> Result<Self, NotationError> {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            ["append", value] => value.parse().map(Self::Append),
            ["read"] => Ok(Self::Read),
            _ => Err(NotationError),
        }
    }
}

impl fmt::Display for ListOutput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done => f.write_str("done"),
            Self::Elements(elements) => {
                f.write_str("[")?;
                elements
                    .iter()
                    .enumerate()
                    .try_for_each(|(at, element)| write!(f, "{}{element}", if at == 0 { "" } else { " " }))?;
                f.write_str("]")
            }
            Self::Length(length) => write!(f, "length {length}"),
        }
    }
}

impl FromStr for ListOutput {
    type Err = NotationError;

    fn from_str(line: &str) -> Result<Self, NotationError> {
        if line == "done" {
            return Ok(Self::Done);
        }
        if let Some(length) = line.strip_prefix("length ") {
            return length.parse().map(Self::Length).map_err(|_| NotationError);
        }
        let elements = line.strip_prefix('[').and_then(|line| line.strip_suffix(']')).ok_or(NotationError)?;
        elements.split_whitespace().map(str::parse).collect::<Result<_, _>>().map(Self::Elements)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chain(elements: impl Iterator<Item = u64>) -> SharedList {
        elements.fold(SharedList::default(), |chain, element| chain.append(Value(element)))
    }

    #[test]
    fn lists_are_equal_if_their_elements_are() {
        assert_eq!(chain(0..5), chain(0..5));
        assert_ne!(chain(0..5), chain(0..4));
        assert_ne!(chain([1, 2].into_iter()), chain([2, 1].into_iter()));
        assert!(chain([1, 2].into_iter()).holds(&[Value(1), Value(2)]));
    }

    #[test]
    fn a_long_list_is_dropped_without_recursion() {
        let long = chain(0..1_000_000);
        let longer = long.append(Value(0));
        drop(long);
        assert_eq!(longer.len(), 1_000_001);
    }
}
