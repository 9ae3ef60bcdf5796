//! After a disk failure, the store refuses all calls, and the next process finds a valid state.

use std::assert_matches;
use std::io::ErrorKind;

use bytes::Bytes;
use clusterkit_sim_disk::SimDisk;
use clusterkit_storage::disk::Operation;
use clusterkit_storage::state_store::{
    Change, DamageKind, OpenError, Options, Query, RedbStore, ReplicaKey, StateError, StateStore, WriteError,
};

use crate::model::{DIR, Held, Step, contents, open, options, reopen, run, scripts};
use crate::support::fail_every_operation;

const ONE: ReplicaKey = ReplicaKey(1);

fn put(key: u64, bytes: usize) -> Change {
    Change::Put { key: Bytes::from(format!("{key}")), value: vec![key as u8; bytes].into() }
}

fn assert_poisoned(store: &RedbStore) {
    assert_matches!(store.apply(ONE, &[], u64::MAX), Err(WriteError::State(StateError::Poisoned)));
    for replica in (0..4).map(ReplicaKey) {
        assert_matches!(store.get(replica, b"a"), Err(StateError::Poisoned));
    }
    assert_matches!(store.checkpoint(), Err(StateError::Poisoned));
    assert_matches!(store.scrub(1), Err(StateError::Poisoned));
    assert_matches!(store.install(ONE), Err(WriteError::State(StateError::Poisoned)));
    assert_matches!(store.drop_replica(ONE), Err(StateError::Poisoned));
}

/// Creates a store with changes since its last checkpoint.
fn with_unsynced(disk: &SimDisk) -> RedbStore {
    let store = reopen(disk);
    store.apply(ONE, &[put(1, 100)], 1).unwrap();
    store.checkpoint().unwrap();
    store.apply(ONE, &[put(1, 200), put(2, 9_000)], 2).unwrap();
    store.apply(ReplicaKey(2), &[put(1, 200)], 1).unwrap();
    store
}

/// Returns the kind of the disk error that stopped the store. Only the first failing call returns this error.
fn first_error(result: Result<impl Sized, StateError>) -> ErrorKind {
    match result {
        Err(StateError::Disk(error)) => error.kind(),
        Err(other) => panic!("{other:?}"),
        Ok(_) => panic!("a failure must be reported"),
    }
}

#[test]
fn a_failed_write_or_sync_of_a_checkpoint_poisons_the_store() {
    for (operation, most) in
        [(Operation::Write, 8), (Operation::Sync, 4), (Operation::Rename, 1), (Operation::SyncDir, 1)]
    {
        for before in 0..most {
            let disk = SimDisk::new();
            let store = with_unsynced(&disk);
            disk.set_fault_seed(before);
            disk.fail(operation, before);
            assert_eq!(first_error(store.checkpoint()), ErrorKind::Other, "{operation:?} {before}");
            assert_poisoned(&store);
            let operations = disk.operation_count();
            drop(store);
            assert_eq!(disk.operation_count(), operations, "a poisoned store writes nothing more");
            disk.crash(before);
            let store = reopen(&disk);
            let applied = store.applied_offset(ONE).unwrap();
            assert!(applied == Some(1) || applied == Some(2), "{operation:?} {before}: {applied:?}");
            contents(&store);
        }
    }
}

/// The rows of the replicas fill several pages, which a large write displaces from the cache.
#[test]
fn a_checkpoint_ends_after_a_failure_of_any_read() {
    let filled = SimDisk::new();
    let store = reopen(&filled);
    for replica in 0..400 {
        store.apply(ReplicaKey(replica), &[], 1).unwrap();
    }
    drop(store);
    let large: Vec<_> = (0..300).map(|key| put(key, 3_000)).collect();
    let reaches_failure = |before: &u64| {
        let disk = filled.fork();
        let store = reopen(&disk);
        store.apply(ONE, &large, 2).unwrap();
        for key in 0..300 {
            store.get(ONE, key.to_string().as_bytes()).unwrap();
        }
        disk.fail(Operation::Read, *before);
        let is_durable = store.checkpoint().is_ok_and(|checkpoint| checkpoint.damages.is_empty());
        assert_eq!(is_durable, disk.will_fail(Operation::Read), "read {before}");
        !is_durable
    };
    assert!((0..20).take_while(reaches_failure).count() > 1);
}

#[test]
fn a_fault_at_any_operation_leaves_the_last_checkpoint_or_a_later_state() {
    let script: Vec<Step> =
        scripts(6, 12).remove(5).into_iter().filter(|step| !matches!(step, Step::Reopen)).collect();
    fail_every_operation(
        &[Operation::Write, Operation::Sync, Operation::SetLength],
        |disk| run(disk, &script),
        |disk, mut model, (operation, before)| {
            disk.crash(before);
            let found = contents(&reopen(disk));
            assert!(model.become_found(&found), "{operation:?} {before}");
        },
    );
}

/// After a failed sync, a new process on the same machine still reads the lost pages from the cache until the
/// power fails. Data that a checkpoint then reports as durable must survive, or be reported as damage.
#[test]
fn data_lost_by_a_failed_sync_is_reported() {
    let (mut damaged, mut whole) = (0, 0);
    for (before, seed) in (0..4).flat_map(|before| (0..12).map(move |seed| (before, seed))) {
        let disk = SimDisk::new();
        let store = with_unsynced(&disk);
        disk.set_fault_seed(seed);
        disk.fail(Operation::Sync, before);
        first_error(store.checkpoint());
        disk.kill();
        drop(store);
        let Ok(store) = open(&disk) else { continue };
        let applied = store.applied_offset(ONE).unwrap().unwrap();
        store.apply(ONE, &[put(3, 100)], applied + 1).unwrap();
        if store.checkpoint().is_ok_and(|checkpoint| checkpoint.damages.is_empty()) {
            let expected = contents(&store);
            disk.crash(seed);
            drop(store);
            match try_contents(&disk, ONE) {
                Some(found) => {
                    assert_eq!(Some(&found), expected.get(&ONE), "{before} {seed}");
                    whole += 1;
                }
                None => damaged += 1,
            }
        }
    }
    assert!(whole > 5, "{whole} stores were undamaged, {damaged} damaged");
}

/// Returns the contents of a replica, or `None` if damage is reported.
fn try_contents(disk: &SimDisk, replica: ReplicaKey) -> Option<Held> {
    let store = match open(disk) {
        Ok(store) => store,
        Err(OpenError::State(StateError::Damaged(_))) => return None,
        Err(other) => panic!("{other:?}"),
    };
    match (store.applied_offset(replica), store.range(replica, &Query::default())) {
        (Ok(applied), Ok(found)) => Some(Held {
            applied: applied.expect("the replica exists"),
            entries: found.entries.into_iter().collect(),
        }),
        (Err(StateError::Damaged(_)), _) | (_, Err(StateError::Damaged(_))) => None,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_failed_read_takes_its_file_out_of_service() {
    let disk = SimDisk::new();
    let store = reopen(&disk);
    let changes: Vec<Change> = (0..50).map(|key| put(key, 9_000)).collect();
    store.apply(ONE, &changes, 1).unwrap();
    drop(store);
    let store = reopen(&disk);
    disk.fail(Operation::Read, 0);
    assert_eq!(first_error(store.get(ONE, b"1")), ErrorKind::Other);
    let Err(StateError::Damaged(damage)) = store.get(ONE, b"1") else {
        panic!("the file must be out of service");
    };
    assert_eq!(damage.kind, DamageKind::Unreadable);
    assert_eq!(store.get(ReplicaKey(2), b"1").unwrap(), None, "other files are not affected");
    store.apply(ReplicaKey(2), &[], 7).unwrap();
    let durable = store.checkpoint().unwrap();
    assert_eq!(durable.offsets.into_iter().collect::<Vec<_>>(), [(ReplicaKey(2), 7)]);
    assert_eq!(durable.damages[0].kind, DamageKind::Unreadable);
    store.replace_damaged(&damage).unwrap();
    assert_eq!(store.get(ONE, b"1").unwrap(), None, "the file is empty and in service again");
}

#[test]
fn a_batch_is_refused_on_a_full_disk_before_anything_is_written() {
    let disk = SimDisk::new();
    let store = reopen(&disk);
    store.apply(ONE, &[put(1, 100)], 1).unwrap();
    disk.set_capacity_bytes(Some(options().headroom_bytes + 10_000));
    let refused = store.apply(ONE, &[put(2, 100_000)], 2);
    assert_matches!(refused, Err(WriteError::Full { .. }));
    assert_matches!(store.install(ONE), Err(WriteError::Full { .. }));
    assert_eq!(store.applied_offset(ONE).unwrap(), Some(1));
    store.checkpoint().unwrap();
    store.drop_replica(ONE).unwrap();
    disk.set_capacity_bytes(None);
    store.apply(ONE, &[put(2, 100_000)], 2).unwrap();
}

#[test]
fn a_checkpoint_on_a_disk_that_others_filled_poisons_the_store() {
    let disk = SimDisk::new();
    let store = reopen(&disk);
    store.apply(ONE, &[put(1, 100)], 1).unwrap();
    store.checkpoint().unwrap();
    store.apply(ONE, &[put(2, 500_000)], 2).unwrap();
    disk.set_capacity_bytes(Some(1));
    assert_eq!(first_error(store.checkpoint()), ErrorKind::StorageFull);
    assert_poisoned(&store);
    drop(store);
    disk.crash_clean();
    disk.set_capacity_bytes(None);
    let store = reopen(&disk);
    assert_eq!(store.applied_offset(ONE).unwrap(), Some(1));
    contents(&store);
}

#[test]
fn a_store_with_another_id_or_file_count_is_refused() {
    let disk = SimDisk::new();
    drop(reopen(&disk));
    let open_as = |options: &Options| {
        RedbStore::open(std::sync::Arc::new(disk.clone()), std::path::Path::new(DIR), options)
    };
    let other = open_as(&Options { store: 6, ..options() });
    assert_matches!(other, Err(OpenError::Foreign { found: 5, .. }));
    for asked in [0, 3, 1_000] {
        let other = open_as(&Options { file_count: asked, ..options() });
        assert_matches!(other, Err(OpenError::FileCount { stored: 2, .. }));
    }
    open(&disk).unwrap();
}
