//! Tests with pages that have valid checksums but inconsistent contents. The store must never return a wrong
//! value or panic, and the scrub must find missing data.

use std::assert_matches;
use std::iter;
use std::path::Path;
use std::sync::Arc;

use ::redb::StorageBackend;
use bytes::Bytes;
use clusterkit_random::Random;

use super::pages::tests::open_pages;
use super::{Options, RedbStore};
use crate::limits::PAGE_BYTES;
use crate::sim_disk::SimDisk;
use crate::state_store::{
    Change, DamageKind, Digest, EntryCollector, OpenError, Query, ReplicaKey, Snapshot, StateError,
    StateStore,
};

const DIR: &str = "/state";
const KEYS: u64 = 400;
const ROUNDS: u64 = 300;

fn options() -> Options {
    Options { file_count: 1, cache_bytes: 0, ..Options::default() }
}

fn open(disk: &SimDisk) -> Result<RedbStore, OpenError> {
    RedbStore::open(Arc::new(disk.clone()), Path::new(DIR), &options())
}

fn key(number: u64) -> Bytes {
    Bytes::from(format!("{number:06}"))
}

fn value(replica: u64, number: u64) -> Bytes {
    let length = if number.is_multiple_of(40) { 6_000 } else { 60 };
    format!("{replica} {number} ").into_bytes().into_iter().cycle().take(length).collect()
}

fn filled() -> SimDisk {
    let disk = SimDisk::new();
    let store = open(&disk).unwrap();
    for replica in 0..2 {
        let put = |number| Change::Put { key: key(number), value: value(replica, number) };
        let changes: Vec<Change> = (0..KEYS).map(put).collect();
        store.apply(ReplicaKey(replica), &changes, 1).unwrap();
    }
    store.checkpoint().unwrap();
    disk.crash_clean();
    disk
}

/// Changes some bytes of pages that are in use and updates their checksums, as a bug in redb would.
fn contradict(disk: &SimDisk, random: &mut Random) {
    let backend = open_pages(disk).unwrap();
    let count = (StorageBackend::len(&backend).unwrap() / PAGE_BYTES as u64) as usize;
    let mut page = vec![0; PAGE_BYTES];
    for _ in 0..40 {
        // redb verifies page 0 itself.
        let at = (1 + random.index(count - 1)) as u64;
        if !backend.0.is_written(at) {
            continue;
        }
        StorageBackend::read(&backend, at * PAGE_BYTES as u64, &mut page).unwrap();
        // The description of a page is at its start.
        for _ in 0..3 {
            let reach = [8, 64, PAGE_BYTES][random.index(3)];
            let byte = random.index(reach);
            page[byte] ^= 1 << random.index(8);
        }
        StorageBackend::write(&backend, at * PAGE_BYTES as u64, &page).unwrap();
    }
    StorageBackend::sync_data(&backend).unwrap();
}

/// Reads everything with all methods. Returns true if nothing was missing.
fn read_all(store: &RedbStore, context: &str) -> bool {
    let mut is_whole = true;
    for replica in 0..2 {
        for number in 0..KEYS {
            match store.get(ReplicaKey(replica), &key(number)) {
                Ok(Some(found)) => assert_eq!(found, value(replica, number), "{context}"),
                Ok(None) | Err(StateError::Damaged(_)) => is_whole = false,
                Err(other) => panic!("{context}: {other:?}"),
            }
        }
        is_whole &= read_snapshot(store.snapshot(ReplicaKey(replica)), replica, context);
    }
    is_whole
}

fn read_snapshot(snapshot: Result<Option<Snapshot>, StateError>, replica: u64, context: &str) -> bool {
    let Ok(Some(mut snapshot)) = snapshot else { return false };
    let mut count = 0;
    // A tree with a cycle has no end.
    for _ in 0..KEYS {
        match snapshot.next_chunk(2_000) {
            Ok(None) => return count == KEYS,
            Ok(Some(chunk)) => {
                for (key, found) in chunk {
                    let number: u64 = std::str::from_utf8(&key).unwrap().parse().unwrap();
                    assert_eq!(found, value(replica, number), "{context}");
                    count += 1;
                }
            }
            Err(StateError::Damaged(_)) => return false,
            Err(other) => panic!("{context}: {other:?}"),
        }
    }
    false
}

fn scrub_finds(store: &RedbStore) -> bool {
    for _ in 0..1_000 {
        let Ok(step) = store.scrub(1_000) else { return true };
        if !step.damages.is_empty() {
            return true;
        }
        if step.is_complete {
            return false;
        }
    }
    panic!("a scrub never ends");
}

#[test]
fn inconsistent_pages_never_cause_a_wrong_value_or_a_panic() {
    let filled = filled();
    let (mut refused, mut damaged) = (0, 0);
    for round in 0..ROUNDS {
        let disk = filled.fork();
        contradict(&disk, &mut Random::new(round));
        match open(&disk) {
            Err(OpenError::State(StateError::Damaged(_) | StateError::Engine(_))) => refused += 1,
            Err(other) => panic!("round {round}: {other:?}"),
            Ok(store) => {
                let is_whole = read_all(&store, &format!("round {round}"));
                damaged += u64::from(!is_whole);
                assert!(
                    is_whole || scrub_finds(&store),
                    "round {round}: the scrub must find the missing data"
                );
                // Closing the store would write with damaged lists of free pages.
                std::mem::forget(store);
            }
        }
    }
    assert!(damaged > 20, "{refused} of {ROUNDS} were refused, {damaged} were damaged");
}

#[test]
fn a_read_reports_that_the_store_was_poisoned_meanwhile() {
    let store = open(&filled()).unwrap();
    let file = store.inner.file_of(ReplicaKey(1));
    let (view, row) = file.stored_view(ReplicaKey(1)).unwrap();
    let stopped = file.run(|_| {
        store.inner.health.poison();
        let mut gathered = EntryCollector::new(&Query::default());
        view.read_range(
            ReplicaKey(1),
            row.map(|row| row.generation),
            iter::empty(),
            &Query::default(),
            &mut gathered,
        )
    });
    assert_matches!(stopped, Err(StateError::Poisoned));
}

#[test]
fn a_damaged_row_does_not_stop_checkpoints() {
    let disk = SimDisk::new();
    let store = open(&disk).unwrap();
    store.apply(ReplicaKey(1), &[], 1).unwrap();
    store.apply(ReplicaKey(2), &[], 5).unwrap();
    store.inner.file_of(ReplicaKey(1)).corrupt_row(ReplicaKey(1)).unwrap();
    for reported in [store.checkpoint().unwrap(), store.replicas().unwrap()] {
        assert_eq!(reported.offsets.into_iter().collect::<Vec<_>>(), [(ReplicaKey(2), 5)]);
        let [damage] = &reported.damages[..] else { panic!("{:?}", reported.damages) };
        assert_eq!((damage.kind, damage.replica), (DamageKind::Row, Some(ReplicaKey(1))));
    }
    let Err(StateError::Damaged(damage)) = store.drop_replica(ReplicaKey(1)) else {
        panic!("dropping a replica with a damaged row must fail");
    };
    store.replace_damaged(&damage).unwrap();
    store.install(ReplicaKey(1)).unwrap().finish(Digest::empty(9)).unwrap();
    assert_eq!(store.checkpoint().unwrap().offsets.into_iter().collect::<Vec<_>>(), [(ReplicaKey(1), 9)]);
}

#[test]
fn changes_of_a_damaged_replica_do_not_hold_back_those_of_others() {
    let options = Options { file_count: 1, ..Options::default() };
    let store = RedbStore::open(Arc::new(SimDisk::new()), Path::new(DIR), &options).unwrap();
    let put = |replica, number| {
        let change = Change::Put { key: key(number), value: value(replica, number) };
        store.apply(ReplicaKey(replica), &[change], number).unwrap();
    };
    (1..=3).for_each(|replica| put(replica, 1));
    store.inner.file_of(ReplicaKey(2)).corrupt_row(ReplicaKey(2)).unwrap();
    // The second checkpoint still has the changes that the first one couldn't write.
    for number in [2, 3] {
        (1..=3).for_each(|replica| put(replica, number));
        let durable = store.checkpoint().unwrap();
        assert_eq!(Vec::from_iter(durable.offsets), [(ReplicaKey(1), number), (ReplicaKey(3), number)]);
        let [damage] = &durable.damages[..] else { panic!("{:?}", durable.damages) };
        assert_eq!((damage.kind, damage.replica), (DamageKind::Row, Some(ReplicaKey(2))));
    }
    for replica in 1..=3 {
        assert_eq!(store.get(ReplicaKey(replica), &key(3)).unwrap(), Some(value(replica, 3)));
    }
}
