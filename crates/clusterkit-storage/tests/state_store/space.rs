//! The store never applies more than the next checkpoint has room for.

use std::assert_matches;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use clusterkit_sim_disk::SimDisk;
use clusterkit_storage::disk::Disk;
use clusterkit_storage::state_store::{
    Change, DiskPressure, Options, RedbStore, ReplicaKey, StateStore, WriteError,
};

use crate::model::DIR;

const ONE: ReplicaKey = ReplicaKey(1);
const CAPACITY_BYTES: u64 = 8 << 20;
const VALUE_BYTES: usize = 60_000;

fn small_disk() -> SimDisk {
    let disk = SimDisk::new();
    disk.set_capacity_bytes(Some(CAPACITY_BYTES));
    disk
}

fn used_bytes(disk: &SimDisk) -> u64 {
    CAPACITY_BYTES - disk.free_bytes(Path::new(DIR)).unwrap()
}

fn open(disk: &SimDisk) -> RedbStore {
    let options =
        Options { file_count: 1, cache_bytes: 32 << 20, headroom_bytes: 2 << 20, ..Options::default() };
    RedbStore::open(Arc::new(disk.clone()), Path::new(DIR), &options).unwrap()
}

fn put(offset: u64, bytes: usize) -> Change {
    Change::Put {
        key: Bytes::from(format!("{:05}", offset * 7_919 % 65_536)),
        value: vec![offset as u8; bytes].into(),
    }
}

/// Applies batches until the disk is full. Returns the last applied offset.
fn fill(store: &RedbStore, changes: impl Fn(u64) -> Vec<Change>) -> u64 {
    for offset in 1..100_000 {
        match store.apply(ONE, &changes(offset), offset) {
            Ok(()) => {}
            Err(WriteError::Full { free_bytes, needed_bytes }) => {
                assert!(free_bytes < needed_bytes);
                return offset - 1;
            }
            Err(other) => panic!("entry {offset}: {other:?}"),
        }
    }
    panic!("the disk is never full");
}

#[test]
fn unwritten_changes_count_against_the_free_space() {
    let disk = small_disk();
    let store = open(&disk);
    let applied = fill(&store, |offset| vec![put(offset, VALUE_BYTES)]);
    let durable = store.checkpoint().expect("applied changes have room").offsets;
    assert_eq!(durable[&ONE], applied);
    let used = used_bytes(&disk);
    assert!(
        used > CAPACITY_BYTES / 2,
        "early checkpoints allow further writes: {used} bytes used, entry {applied}"
    );
    store.drop_replica(ONE).unwrap();
    while !store.reclaim(1_000).unwrap().is_complete {}
    store.checkpoint().expect("changes that free space fit into the headroom");
}

#[test]
fn small_changes_to_many_pages_count_as_whole_pages() {
    let disk = small_disk();
    let store = open(&disk);
    let applied = fill(&store, |offset| (0..20).map(|number| put(offset * 20 + number, 100)).collect());
    let durable = store.checkpoint().expect("applied changes have room").offsets;
    assert_eq!(durable[&ONE], applied);
    drop(store);
    disk.crash_clean();
    assert_eq!(open(&disk).applied_offset(ONE).unwrap(), Some(applied));
}

#[test]
fn installed_entries_count_against_the_free_space() {
    let disk = small_disk();
    let store = open(&disk);
    let mut install = store.install(ONE).unwrap();
    let refused = (0..1_000_u64).find_map(|number| {
        let entry = (Bytes::from(format!("{number}")), vec![1; VALUE_BYTES].into());
        install.push(&[entry]).err()
    });
    assert_matches!(refused, Some(WriteError::Full { .. }));
    store.checkpoint().expect("pushed entries have room");
}

/// Creates a store with 4 MB of values and deletes all but the last.
fn emptied(disk: &SimDisk) -> RedbStore {
    let store = open(disk);
    (1..66).for_each(|offset| store.apply(ONE, &[put(offset, VALUE_BYTES)], offset).unwrap());
    store.checkpoint().unwrap();
    let deleted: Vec<_> =
        (1..65).map(|offset| Change::Delete { key: put(offset, 0).parts().0.clone() }).collect();
    store.apply(ONE, &deleted, 66).unwrap();
    // Make checkpoints during which the free space isn't reused.
    (0..6).for_each(|_| drop(store.checkpoint().unwrap()));
    store
}

#[test]
fn compaction_returns_the_space_of_deleted_entries() {
    let disk = small_disk();
    let store = emptied(&disk);
    let before = used_bytes(&disk);
    assert!(store.compact(DiskPressure::None).unwrap());
    store.checkpoint().unwrap();
    assert!(used_bytes(&disk) < before / 4, "{before} bytes became {}", used_bytes(&disk));
    assert!(!store.compact(DiskPressure::None).unwrap(), "there is no more space to return");
    drop(store);
    disk.crash_clean();
    let store = open(&disk);
    assert_eq!(store.get(ONE, put(65, 0).parts().0).unwrap().unwrap().len(), VALUE_BYTES);
}

#[test]
fn a_file_with_many_entries_is_compacted_only_under_disk_pressure() {
    for pressure in [DiskPressure::None, DiskPressure::Moderate] {
        let store = open(&SimDisk::new());
        let delete = |numbers: std::ops::Range<u64>| {
            let offset = 1_000 + numbers.end;
            let deleted: Vec<_> =
                numbers.map(|at| Change::Delete { key: put(at, 0).parts().0.clone() }).collect();
            store.apply(ONE, &deleted, offset).unwrap();
            (0..7).for_each(|_| drop(store.checkpoint().unwrap()));
        };
        (1..=250).for_each(|offset| store.apply(ONE, &[put(offset, VALUE_BYTES)], offset).unwrap());
        store.checkpoint().unwrap();
        delete(1..101);
        assert!(!store.compact(DiskPressure::None).unwrap(), "9 MB are left");
        assert_eq!(store.compact(pressure).unwrap(), pressure != DiskPressure::None);
        delete(101..250);
        assert!(store.compact(DiskPressure::None).unwrap(), "one entry is left");
    }
}

#[test]
fn space_that_is_soon_reused_is_not_compacted() {
    let disk = small_disk();
    let store = open(&disk);
    for round in 0..6 {
        let offset = 40 * round + 1;
        (0..20).for_each(|at| store.apply(ONE, &[put(at, VALUE_BYTES)], offset + at).unwrap());
        store.checkpoint().unwrap();
        let deleted: Vec<_> =
            (0..20).map(|at| Change::Delete { key: put(at, 0).parts().0.clone() }).collect();
        store.apply(ONE, &deleted, offset + 20).unwrap();
        store.checkpoint().unwrap();
        assert!(!store.compact(DiskPressure::None).unwrap(), "round {round}");
    }
    assert!(
        store.compact(DiskPressure::High).unwrap(),
        "the file is compacted if the disk is short of space"
    );
}

#[test]
fn space_freed_by_an_earlier_process_is_compacted_if_the_disk_is_short() {
    let disk = small_disk();
    drop(emptied(&disk));
    let (store, before) = (open(&disk), used_bytes(&disk));
    assert!(!store.compact(DiskPressure::None).unwrap(), "new entries might reuse the space soon");
    assert!(store.compact(DiskPressure::High).unwrap());
    store.checkpoint().unwrap();
    assert!(used_bytes(&disk) < before / 4, "{before} bytes became {}", used_bytes(&disk));
}

#[test]
fn space_freed_before_a_restart_is_returned_once() {
    let disk = small_disk();
    drop(emptied(&disk));
    for expect in [true, false] {
        let store = open(&disk);
        (0..6).for_each(|_| drop(store.checkpoint().unwrap()));
        assert_eq!(store.compact(DiskPressure::None).unwrap(), expect);
    }
}

#[test]
fn a_file_with_a_snapshot_is_not_compacted() {
    let disk = small_disk();
    let store = emptied(&disk);
    let view = store.view(ONE).unwrap().unwrap();
    assert!(!store.compact(DiskPressure::None).unwrap());
    assert_eq!(view.get(put(65, 0).parts().0).unwrap().unwrap().len(), VALUE_BYTES);
    drop(view);
    assert!(store.compact(DiskPressure::None).unwrap());
}

#[test]
fn the_space_of_values_that_were_replaced_during_a_snapshot_is_returned() {
    let store = open(&SimDisk::new());
    let overwrite = |offset| {
        store.apply(ONE, &[put(1, 4 * VALUE_BYTES)], offset).unwrap();
        store.checkpoint().unwrap();
    };
    overwrite(1);
    let snapshot = store.snapshot(ONE).unwrap();
    (2..40).for_each(overwrite);
    drop(snapshot);
    (40..47).for_each(overwrite);
    let before = store.disk_use().file_bytes;
    assert!(store.compact(DiskPressure::None).unwrap(), "{before} bytes");
    assert!(store.disk_use().file_bytes < before / 2);
}
