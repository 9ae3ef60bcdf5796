//! A reference model of a state store, and scripts of steps that run on the model and on real stores.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use clusterkit_sim_disk::SimDisk;
use clusterkit_storage::state_store::{
    Change, Digest, DiskPressure, OpenError, Options, Order, Query, RedbStore, ReplicaKey, Replicas,
    StateError, StateStore,
};
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

pub(crate) const DIR: &str = "/state";
pub(crate) const REPLICAS: u64 = 4;

/// Contents of a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Held {
    pub(crate) applied: u64,
    pub(crate) entries: BTreeMap<Bytes, Bytes>,
}

/// The reference model: the contents of all replicas, and the states that a crash may leave.
#[derive(Clone, Debug, Default)]
pub(crate) struct Model {
    pub(crate) held: BTreeMap<ReplicaKey, Held>,
    /// The states of each replica since the last checkpoint, starting with the state at the checkpoint.
    since: BTreeMap<ReplicaKey, Vec<Option<Held>>>,
}

#[derive(Clone, Debug)]
pub(crate) enum Step {
    /// Applies a batch with the next offset.
    Apply(ReplicaKey, Vec<Change>),
    Checkpoint,
    Compact,
    Drop(ReplicaKey),
    /// Installs entries in chunks of two. The installation is finished if the last field is true.
    Install(ReplicaKey, Vec<(Bytes, Bytes)>, bool),
    Reclaim(usize),
    /// Drops the store and opens it again.
    Reopen,
    Scrub(usize),
}

impl Model {
    pub(crate) fn apply(&mut self, step: &Step) {
        match step {
            Step::Apply(replica, changes) => {
                let held = self.held.entry(*replica).or_default();
                held.applied += 1;
                changes.iter().for_each(|change| held.carry_out(change));
                self.note(*replica);
            }
            Step::Checkpoint | Step::Reopen => self.since.clear(),
            Step::Drop(replica) => {
                self.since.entry(*replica).or_insert_with(|| vec![self.held.get(replica).cloned()]);
                self.held.remove(replica);
                self.note(*replica);
            }
            Step::Install(replica, entries, true) => {
                let applied = self.held.get(replica).map_or(7, |held| held.applied + 7);
                self.held.insert(*replica, Held { applied, entries: entries.iter().cloned().collect() });
                self.note(*replica);
            }
            Step::Compact | Step::Install(..) | Step::Reclaim(_) | Step::Scrub(_) => {}
        }
    }

    /// Starts a step: the state before the step may remain after it.
    fn remember(&mut self) {
        for replica in (0..REPLICAS).map(ReplicaKey) {
            self.since.entry(replica).or_insert_with(|| vec![self.held.get(&replica).cloned()]);
        }
    }

    fn note(&mut self, replica: ReplicaKey) {
        let now = self.held.get(&replica).cloned();
        self.since.entry(replica).or_default().push(now);
    }

    /// Returns true if a crash may leave this state, and continues with it.
    pub(crate) fn become_found(&mut self, found: &BTreeMap<ReplicaKey, Held>) -> bool {
        self.remember();
        let possible = (0..REPLICAS)
            .map(ReplicaKey)
            .all(|replica| self.since[&replica].iter().any(|state| state.as_ref() == found.get(&replica)));
        *self = Model { held: found.clone(), since: BTreeMap::new() };
        possible
    }
}

impl Held {
    pub(crate) fn carry_out(&mut self, change: &Change) {
        match change {
            Change::Delete { key } => self.entries.remove(key),
            Change::Put { key, value } => self.entries.insert(key.clone(), value.clone()),
        };
    }
}

pub(crate) fn options() -> Options {
    Options { file_count: 2, cache_bytes: 512 << 10, store: 5, ..Options::default() }
}

pub(crate) fn open(disk: &SimDisk) -> Result<RedbStore, OpenError> {
    RedbStore::open(Arc::new(disk.clone()), Path::new(DIR), &options())
}

pub(crate) fn reopen(disk: &SimDisk) -> RedbStore {
    open(disk).unwrap_or_else(|error| panic!("the store must open: {error:?}"))
}

/// Reads the contents of a store and compares them with its digests.
pub(crate) fn contents(store: &dyn StateStore) -> BTreeMap<ReplicaKey, Held> {
    let Replicas { offsets, damages } = store.replicas().unwrap();
    assert_eq!(damages, []);
    let held = |(replica, applied)| {
        let found = store.range(replica, &Query::default()).unwrap();
        assert!(found.is_complete);
        let held = Held { applied, entries: found.entries.into_iter().collect() };
        assert_eq!(store.digest(replica).unwrap(), Some(digest_of(&held)), "{replica:?}");
        (replica, held)
    };
    offsets.into_iter().map(held).collect()
}

/// Returns the digest of these entries, calculated by a store in memory.
pub(crate) fn digest_of(held: &Held) -> Digest {
    let store = clusterkit_storage::state_store::MemoryStore::new();
    let put = |(key, value): (&Bytes, &Bytes)| Change::Put { key: key.clone(), value: value.clone() };
    let changes: Vec<Change> = held.entries.iter().map(put).collect();
    store.apply(ReplicaKey(0), &changes, held.applied).unwrap();
    store.digest(ReplicaKey(0)).unwrap().unwrap()
}

/// Carries out a step, except reopening. Returns true if the store accepted it.
pub(crate) fn take(store: &dyn StateStore, model: &Model, step: &Step) -> bool {
    match step {
        Step::Apply(replica, changes) => {
            let offset = model.held.get(replica).map_or(1, |held| held.applied + 1);
            store.apply(*replica, changes, offset).is_ok()
        }
        Step::Checkpoint => match store.checkpoint() {
            Ok(durable) => {
                let applied = model.held.iter().map(|(replica, held)| (*replica, held.applied));
                assert!(applied.eq(durable.offsets), "a checkpoint returns the durable offsets");
                assert_eq!(durable.damages, [], "nothing is damaged");
                true
            }
            Err(_) => false,
        },
        Step::Compact => store.compact(DiskPressure::High).is_ok(),
        Step::Drop(replica) => store.drop_replica(*replica).is_ok(),
        Step::Install(replica, entries, ends) => install(store, model, *replica, entries, *ends),
        Step::Reclaim(entries) => store.reclaim(*entries).is_ok(),
        Step::Scrub(units) => match store.scrub(*units) {
            Ok(scrubbed) => {
                assert_eq!(scrubbed.damages, [], "nothing is damaged");
                true
            }
            Err(_) => false,
        },
        Step::Reopen => true,
    }
}

/// Compares ranges in both orders with the model.
fn check_ranges(store: &dyn StateStore, replica: ReplicaKey, held: &Held) -> Result<(), StateError> {
    let all: Vec<_> = held.entries.iter().map(|(key, value)| (key.clone(), value.clone())).collect();
    for order in [Order::Ascending, Order::Descending] {
        let query = Query { order, start: Bound::Excluded(b"a"), entries_max: 3, ..Query::default() };
        let found = store.range(replica, &query)?;
        let mut expect: Vec<_> = all.iter().filter(|(key, _)| key > "a").cloned().collect();
        if order == Order::Descending {
            expect.reverse();
        }
        assert_eq!(found.is_complete, expect.len() <= 3);
        expect.truncate(3);
        assert_eq!(found.entries, expect, "{order:?}");
    }
    Ok(())
}

/// Compares values in memory with the model, and then reads some of the others, which brings them into memory.
fn check_values(store: &dyn StateStore, replica: ReplicaKey, held: &Held) -> Result<(), StateError> {
    for first in "abcd".chars() {
        for second in "abcd".chars() {
            let (key, mut found) = (format!("{first}{second}"), None);
            store.read_in_memory(replica, &mut |view| {
                assert_eq!(view.applied_offset(), held.applied);
                found = view.get(key.as_bytes()).ok();
            });
            if first == second && found.is_none() {
                found = Some(store.get(replica, key.as_bytes())?);
            }
            if let Some(value) = found {
                assert_eq!(value.as_ref(), held.entries.get(key.as_bytes()), "{key}");
            }
        }
    }
    Ok(())
}

fn install(
    store: &dyn StateStore,
    model: &Model,
    replica: ReplicaKey,
    entries: &[(Bytes, Bytes)],
    ends: bool,
) -> bool {
    let applied = model.held.get(&replica).map_or(7, |held| held.applied + 7);
    let Ok(mut install) = store.install(replica) else { return false };
    let pushed = entries.chunks(2).all(|chunk| install.push(chunk).is_ok());
    let held = Held { applied, entries: entries.iter().cloned().collect() };
    pushed && (!ends || install.finish(digest_of(&held)).is_ok())
}

/// Runs steps until one fails. Returns a copy of the disk if all succeeded, or else the model with the
/// possible states.
pub(crate) fn run(disk: &SimDisk, script: &[Step]) -> Result<SimDisk, Model> {
    let mut model = Model::default();
    let Ok(mut store) = open(disk) else { return Err(model) };
    for step in script {
        model.remember();
        let before = model.clone();
        model.apply(step);
        if matches!(step, Step::Reopen) {
            drop(store);
            let Ok(opened) = open(disk) else { return Err(either(before, &model)) };
            store = opened;
        } else if !take(&store, &before, step) {
            return Err(either(before, &model));
        }
        // A read can make room in the cache by writing a changed page, so the fault can also happen here.
        let checked = model.held.iter().try_for_each(|(replica, held)| {
            check_ranges(&store, *replica, held)?;
            check_values(&store, *replica, held)
        });
        if checked.is_err() {
            model.remember();
            return Err(model);
        }
    }
    // Copied first, because reading the contents may write changed pages.
    let end = disk.fork();
    assert_eq!(contents(&store), model.held);
    Ok(end)
}

/// Returns the model with all possible states if it is unknown whether a step was carried out.
fn either(mut before: Model, after: &Model) -> Model {
    for (replica, states) in &after.since {
        before.since.entry(*replica).or_default().extend(states.iter().cloned());
    }
    before
}

pub(crate) fn steps(count: usize) -> impl Strategy<Value = Vec<Step>> {
    prop::collection::vec(step(), count)
}

fn step() -> impl Strategy<Value = Step> {
    let replica = || (0..REPLICAS).prop_map(ReplicaKey);
    prop_oneof![
        8 => (replica(), prop::collection::vec(change(), 0..8)).prop_map(|(replica, changes)| Step::Apply(replica, changes)),
        3 => Just(Step::Checkpoint),
        1 => Just(Step::Compact),
        1 => replica().prop_map(Step::Drop),
        2 => (replica(), prop::collection::vec((key(), value()), 0..7), any::<bool>())
            .prop_map(|(replica, entries, ends)| Step::Install(replica, entries, ends)),
        1 => Just(Step::Reopen),
        1 => (1_usize..20).prop_map(Step::Reclaim),
        1 => (1_usize..2_000).prop_map(Step::Scrub),
    ]
}

fn change() -> impl Strategy<Value = Change> {
    prop_oneof![
        3 => (key(), value()).prop_map(|(key, value)| Change::Put { key, value }),
        1 => key().prop_map(|key| Change::Delete { key }),
    ]
}

fn key() -> impl Strategy<Value = Bytes> {
    "[a-d]{0,2}".prop_map(Bytes::from)
}

fn value() -> impl Strategy<Value = Bytes> {
    let bytes = |(length, fill): (usize, u8)| Bytes::from(vec![fill; length]);
    prop_oneof![4 => (0_usize..60, any::<u8>()), 1 => (3_000_usize..14_000, any::<u8>())].prop_map(bytes)
}

/// Returns the same scripts on every run.
pub(crate) fn scripts(count: usize, steps_each: usize) -> Vec<Vec<Step>> {
    let mut runner = TestRunner::deterministic();
    (0..count).map(|_| steps(steps_each).new_tree(&mut runner).unwrap().current()).collect()
}
