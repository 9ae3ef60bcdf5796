//! Applying records in the task of the caller gives the same results as applying them in a thread.

use std::assert_matches;

use proptest::prelude::*;

use super::*;

/// Registers whose commands are quick. With `ignores_errors`, a failed read counts as a missing entry.
struct Quick {
    ignores_errors: bool,
}

impl StateMachine for Quick {
    fn apply(&self, entry: &Command<'_>, state: &mut Transaction<'_>) -> Result<Bytes, StateError> {
        assert_ne!(entry.command, "panic");
        // Written before the read, so that a failed read leaves something to undo.
        state.put("last", entry.command.clone());
        match Registers.apply(entry, state) {
            Err(_) if self.ignores_errors => Ok(Bytes::new()),
            response => response,
        }
    }

    fn is_quick(&self, command: &Bytes) -> bool {
        command != "slow=1"
    }

    fn query(&self, query: &QueryRequest<'_>, state: &View<'_>) -> Result<Bytes, StateError> {
        Registers.query(query, state)
    }
}

/// Returns a node whose replica has a session at offset 0, and the register `a` in memory.
fn node(ignores_errors: bool) -> Node {
    let mut node = Node::with(open(&SimDisk::new()).unwrap().storage, Quick { ignores_errors });
    node.create(key(1));
    node.apply(key(1), 0, &[record(1, 1, Operation::OpenSession), record(1, 1, set("a=0"))]);
    node.events();
    node
}

/// Applies records as the engine does. Returns the event, and whether it took no thread.
fn apply(node: &mut Node, first: u64, records: &[Record]) -> (StorageEvent, bool) {
    match node.workers.state_worker.apply_in_memory(Batch::new(key(1), first, records.to_vec())) {
        Ok(event) => (event, true),
        Err(rest) => {
            node.state(StateInput::Apply(rest));
            (node.events().pop().expect("the batch is reported"), false)
        }
    }
}

#[test]
fn only_quick_commands_on_entries_in_memory_need_no_thread() {
    let needs_no_thread = |entry| apply(&mut node(false), 2, &[record(1, 2, entry)]).1;
    assert!(needs_no_thread(set("a=1")));
    assert!(needs_no_thread(request(0, 1, "a=1")));
    assert!(!needs_no_thread(set("new=1")));
    assert!(!needs_no_thread(set("slow=1")));
    assert!(!needs_no_thread(set(format!("a={}", "1".repeat(limits::DIRECT_APPLY_BYTES_MAX)))));
    assert!(!needs_no_thread(Operation::OpenSession));
}

#[test]
fn a_panic_of_the_state_machine_stops_the_storage() {
    let node = node(false);
    let batch = Batch::new(key(1), 2, vec![record(1, 2, set("panic"))]);
    assert!(node.workers.state_worker.apply_in_memory(batch).is_err());
    assert_matches!(&node.events()[..], [event] if is_panic(event));
}

/// Returns entries with the time since the previous one, in milliseconds. Some pauses end the session.
fn entries() -> impl Strategy<Value = (Operation, u64)> {
    let command = || prop::sample::select(vec!["a=1", "a=2", "a=3", "b=1", "c=1", "d=1", "slow=1"]);
    let entry = prop_oneof![
        4 => command().prop_map(set),
        8 => (1..6_u64, command()).prop_map(|(sequence, command)| request(0, sequence, command)),
        1 => Just(Operation::OpenSession),
    ];
    (entry, prop_oneof![30 => 0..3_u64, 1 => Just(700_000)])
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn responses_and_states_are_those_of_a_thread(
        batches in prop::collection::vec((prop::collection::vec(entries(), 1..5), any::<bool>()), 1..8),
        ignores_errors: bool,
    ) {
        let (mut quick, mut twin) = (node(ignores_errors), node(ignores_errors));
        let (mut first, mut time) = (2, 1);
        for (entries, is_flushed) in batches {
            let records = entries.into_iter().map(|(entry, pause)| {
                time += pause;
                record(1, time, entry)
            });
            let records: Vec<_> = records.collect();
            twin.apply(key(1), first, &records);
            let (event, _) = apply(&mut quick, first, &records);
            prop_assert_eq!(format!("{:?}", [event]), format!("{:?}", twin.events()));
            first += records.len() as u64;
            if is_flushed {
                prop_assert_eq!(quick.digest(key(1)), twin.digest(key(1)));
            }
        }
        prop_assert_eq!(quick.digest(key(1)), twin.digest(key(1)));
    }
}
