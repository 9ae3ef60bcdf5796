//! A command whose effect exceeds a limit of the state is refused, on every replica alike.

use super::*;
use crate::error::{LimitExceeded, WriteError};
use crate::limits::{
    COMMAND_BYTES_MAX, COMMAND_CHANGES_MAX, KEY_BYTES_MAX, RESPONSE_BYTES_MAX, VALUE_BYTES_MAX,
};

/// A state machine whose commands consist of four numbers: how many entries to put, the sizes of their keys
/// and values, and the size of the response.
#[derive(Debug)]
struct SizedWrites;

impl StateMachine for SizedWrites {
    fn apply(&self, entry: &Command<'_>, state: &mut Transaction<'_>) -> Result<Bytes, StateError> {
        let text = std::str::from_utf8(entry.command).expect("a command is text");
        let numbers: Vec<usize> =
            text.split(' ').map(|number| number.parse().expect("a command has numbers")).collect();
        let [count, key_bytes, value_bytes, answer_bytes] = numbers[..] else {
            panic!("expected four numbers")
        };
        let value = Bytes::from(vec![b'v'; value_bytes]);
        for number in 0..count {
            let mut key = format!("{number:06}").into_bytes();
            key.resize(key_bytes, b'k');
            state.put(key, value.clone());
        }
        state.emit(entry.command.clone());
        Ok(vec![b'a'; answer_bytes].into())
    }

    fn query(&self, query: &QueryRequest<'_>, state: &View<'_>) -> Result<Bytes, StateError> {
        let value = state.get(query.payload)?;
        Ok(value.map_or_else(|| "none".to_owned(), |value| value.len().to_string()).into())
    }
}

fn command(count: usize, key_bytes: usize, value_bytes: usize, answer_bytes: usize) -> Operation {
    set(format!("{count} {key_bytes} {value_bytes} {answer_bytes}"))
}

fn applied(bytes: usize) -> ApplyResult {
    Ok((vec![b'a'; bytes].into(), false))
}

/// Returns entries of the log, and the expected result of each.
fn story() -> Vec<(Operation, ApplyResult)> {
    let refused =
        |excess: fn(u64) -> LimitExceeded, size: usize| Err(WriteError::EffectTooLarge(excess(size as u64)));
    let eighth = COMMAND_BYTES_MAX / 8;
    vec![
        (Operation::OpenSession, applied(0)),
        (command(2, 6, 10, 1), applied(1)),
        (command(1, 6, VALUE_BYTES_MAX + 1, 0), refused(LimitExceeded::Value, VALUE_BYTES_MAX + 1)),
        (command(1, 6, VALUE_BYTES_MAX, 0), applied(0)),
        (command(1, KEY_BYTES_MAX + 1, 1, 0), refused(LimitExceeded::Key, KEY_BYTES_MAX + 1)),
        (command(1, KEY_BYTES_MAX, 1, 0), applied(0)),
        (command(COMMAND_CHANGES_MAX + 1, 6, 0, 0), refused(LimitExceeded::Changes, COMMAND_CHANGES_MAX + 1)),
        (command(COMMAND_CHANGES_MAX, 6, 0, 2), applied(2)),
        (command(8, 6, eighth, 0), refused(LimitExceeded::Bytes, 8 * (eighth + 7))),
        (command(8, 6, eighth - 7, 0), applied(0)),
        (request(0, 1, "3 6 16777217 0"), refused(LimitExceeded::Value, VALUE_BYTES_MAX + 1)),
        (request(0, 1, "3 6 16777217 0"), refused(LimitExceeded::Value, VALUE_BYTES_MAX + 1)),
        (command(1, 6, 2, RESPONSE_BYTES_MAX + 1), refused(LimitExceeded::Response, RESPONSE_BYTES_MAX + 1)),
        (request(0, 2, "1 6 3 16777215"), applied(RESPONSE_BYTES_MAX)),
    ]
}

/// Returns the results of the commands, and the offsets of those that emitted an event.
fn heard(node: &Node) -> (Vec<ApplyResult>, Vec<u64>) {
    let (mut results, mut emitted) = (Vec::new(), Vec::new());
    for event in node.events() {
        let StorageEvent::Applied { results: given, events, .. } = event else { panic!("{event:?}") };
        results.extend(given.into_iter().map(|(_, answer)| answer));
        emitted.extend(events.into_iter().map(|(offset, _)| offset));
    }
    (results, emitted)
}

#[test]
fn replicas_refuse_the_same_commands_however_they_are_batched() {
    let (entries, expect): (Vec<_>, Vec<_>) = story().into_iter().unzip();
    let records: Vec<_> = entries.into_iter().map(|entry| record(1, 1, entry)).collect();
    // All records but the first are commands.
    let tellers: Vec<u64> =
        (0..).zip(&expect).skip(1).filter(|(_, answer)| answer.is_ok()).map(|(at, _)| at).collect();
    let options = Options { state: StateOptions::Memory, ..options() };
    let mut node = Node::with(open_with(&SimDisk::new(), &options).unwrap().storage, SizedWrites);
    let mut digests = Vec::new();
    for size in [1, 2, 3, 5, records.len()] {
        let replica = key(size as u64);
        node.create(replica);
        node.events();
        for (first, batch) in (0..).step_by(size).zip(records.chunks(size)) {
            node.apply(replica, first, batch);
        }
        let (results, emitted) = heard(&node);
        assert!(results == expect, "batches of {size}");
        assert_eq!(emitted, tellers, "batches of {size}");
        digests.push(node.digest(replica));
    }
    assert!(digests[0].is_some() && digests.iter().all(|digest| *digest == digests[0]), "{digests:?}");
    let last = key(records.len() as u64);
    assert_eq!(node.evaluate(last, "000000", 1).unwrap(), "3");
    assert_eq!(node.evaluate(last, "000009", 1).unwrap(), "0");
    assert_eq!(node.evaluate(last, "032768", 1).unwrap(), "none");
}

#[test]
fn a_refused_command_does_not_damage_a_state_on_a_disk() {
    let disk = SimDisk::new();
    let mut node = Node::with(open(&disk).unwrap().storage, SizedWrites);
    node.create(key(1));
    let records =
        [command(1, 6, VALUE_BYTES_MAX + 1, 0), command(1, 6, 4, 0)].map(|entry| record(1, 1, entry));
    node.append(key(1), 0, &records);
    node.events();
    node.apply(key(1), 0, &records);
    let excess = Err(WriteError::EffectTooLarge(LimitExceeded::Value(VALUE_BYTES_MAX as u64 + 1)));
    assert_eq!(heard(&node), (vec![excess, applied(0)], vec![1]));
    assert_eq!(node.evaluate(key(1), "000000", 1).unwrap(), "4");
}
