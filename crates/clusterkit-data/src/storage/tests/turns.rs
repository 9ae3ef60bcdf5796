//! Replicas that share a state worker take turns.

use super::super::limits::{PART_CHANGES, STEP_BYTES_MAX};
use super::*;

/// Number of records that need three turns.
pub(super) const LONG: usize = 3 * PART_CHANGES;

pub(super) fn batch(uid: u64, count: usize, value_bytes: usize) -> StateInput {
    let record = record(1, 1, set(format!("a={}", "v".repeat(value_bytes))));
    StateInput::Apply(Batch::new(key(uid), 0, vec![record; count]))
}

/// Runs a step. Returns the replica and the number of results of each part.
fn step(node: &mut Node, inputs: Vec<StateInput>) -> Vec<(u64, usize)> {
    node.workers.states[0].step(inputs);
    let parts = node.events().into_iter().map(|event| match event {
        StorageEvent::Applied { key, results, events, .. } if results.len() == events.len() => {
            (key.uid.0, results.len())
        }
        event => panic!("{event:?}"),
    });
    parts.collect()
}

#[test]
fn short_batches_overtake_a_long_one_without_starving_it() {
    let mut node = Node::new();
    assert_eq!(step(&mut node, vec![batch(1, LONG, 1), batch(2, 1, 1)]), [(1, PART_CHANGES), (2, 1)]);
    assert_eq!(step(&mut node, vec![batch(3, 1, 1)]), [(3, 1), (1, PART_CHANGES)]);
    assert_eq!(step(&mut node, vec![batch(4, 1, 1)]), [(4, 1), (1, PART_CHANGES)]);
    assert!(!node.workers.states[0].has_work());
}

#[test]
fn a_replica_that_is_removed_between_turns_stays_removed() {
    let mut node = Node::new();
    assert_eq!(step(&mut node, vec![batch(1, LONG, 1)]), [(1, PART_CHANGES)]);
    assert_eq!(step(&mut node, vec![StateInput::Remove { key: key(1) }]), []);
    assert_eq!((node.digest(key(1)), node.workers.states[0].has_work()), (None, false));
}

#[test]
fn a_worker_with_large_batches_reduces_them_before_it_takes_more() {
    assert_eq!(
        step(&mut Node::new(), vec![batch(1, LONG, STEP_BYTES_MAX / (2 * PART_CHANGES))]),
        [(1, PART_CHANGES); 2]
    );
}
