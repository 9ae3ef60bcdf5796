//! A damaged file doesn't affect other files, and can be replaced.

use std::assert_matches;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clusterkit_sim_disk::SimDisk;
use clusterkit_storage::disk::Disk;
use clusterkit_storage::limits::PAGE_BYTES;
use clusterkit_storage::state_store::{Damage, OpenError, RedbStore, ReplicaKey, StateError, StateStore};

use crate::damage::{Sample, apply, put, sample};
use crate::model::{DIR, Held, contents, digest_of, open, options, reopen};
use crate::support::bytes;

/// A replica in the damaged file.
const DAMAGED: ReplicaKey = ReplicaKey(0);
/// A replica in the undamaged file.
const WHOLE: ReplicaKey = ReplicaKey(1);

fn path() -> PathBuf {
    Path::new(DIR).join("000.pages")
}

fn aside() -> PathBuf {
    Path::new(DIR).join("000.damaged")
}

/// Creates a store that has found damage in one of its two files, all pages of which are damaged.
fn damaged() -> (Sample, RedbStore, Damage) {
    let sample = sample();
    let store = reopen(&sample.disk);
    let pages = bytes(&sample.disk, &path()).len() / PAGE_BYTES;
    for page in 5..pages as u64 {
        sample.disk.flip_bit(&path(), page * PAGE_BYTES as u64 + page % 4_000, 1).unwrap();
    }
    for key in sample.held[&DAMAGED].entries.keys() {
        if let Err(StateError::Damaged(damage)) = store.get(DAMAGED, key) {
            return (sample, store, damage);
        }
    }
    panic!("a read must report damage");
}

/// Returns the contents of the store without the replicas in the damaged file.
fn without_damaged(sample: &Sample) -> BTreeMap<ReplicaKey, Held> {
    sample.held.clone().into_iter().filter(|(replica, _)| replica.0 % 2 == 1).collect()
}

#[test]
fn a_damaged_file_does_not_stop_checkpoints_of_other_files() {
    let (sample, store, damage) = damaged();
    let mut left = without_damaged(&sample);
    apply(&store, &mut left, WHOLE.0, &[put(1, 77)]);
    let applied = || left.iter().map(|(replica, held)| (*replica, held.applied));
    for reported in [store.checkpoint().unwrap(), store.replicas().unwrap()] {
        assert!(applied().eq(reported.offsets));
        assert_eq!((reported.damages.len(), &reported.damages[0].path), (1, &damage.path));
    }
    store.drop_replica(ReplicaKey(3)).unwrap();
    let reclaimed = store.reclaim(10_000).unwrap();
    assert!(reclaimed.entries > 0 && reclaimed.is_complete && reclaimed.damages.len() == 1, "{reclaimed:?}");
    sample.disk.crash_clean();
    drop(store);
    RedbStore::set_aside(&sample.disk, Path::new(DIR), &options(), &damage).unwrap();
    assert_eq!(contents(&reopen(&sample.disk)), left, "the state that the checkpoint reported is durable");
}

#[test]
fn a_damaged_file_is_replaced_while_other_files_stay_in_service() {
    let (sample, store, damage) = damaged();
    let mut left = without_damaged(&sample);
    let was = bytes(&sample.disk, &path());
    let sent = &sample.held[&DAMAGED];
    store.replace_damaged(&damage).unwrap();
    assert_eq!(contents(&store), left, "the replicas of the file are missing");
    assert!(bytes(&sample.disk, &aside()) == was, "the damaged file is kept");
    let mut install = store.install(DAMAGED).unwrap();
    let entries: Vec<_> = sent.entries.clone().into_iter().collect();
    entries.chunks(100).for_each(|chunk| install.push(chunk).unwrap());
    install.finish(digest_of(sent)).unwrap();
    left.insert(DAMAGED, sent.clone());
    apply(&store, &mut left, DAMAGED.0, &[put(1, 78)]);
    store.replace_damaged(&damage).unwrap();
    assert_eq!(contents(&store), left, "renewing a repaired file does nothing");
    assert_eq!(store.checkpoint().unwrap().damages, []);
    sample.disk.crash_clean();
    drop(store);
    assert_eq!(contents(&reopen(&sample.disk)), left);
}

#[test]
fn snapshots_and_installations_fail_after_their_file_was_replaced() {
    let sample = sample();
    let store = reopen(&sample.disk);
    let mut snapshot = store.snapshot(DAMAGED).unwrap().unwrap();
    let mut install = store.install(DAMAGED).unwrap();
    let pages = bytes(&sample.disk, &path()).len() / PAGE_BYTES;
    (5..pages as u64).for_each(|page| sample.disk.lose_page(&path(), page).unwrap());
    let damage = loop {
        if let Some(damage) = store.scrub(100).unwrap().damages.pop() {
            break damage;
        }
    };
    store.replace_damaged(&damage).unwrap();
    assert_matches!(snapshot.next_chunk(100), Err(StateError::Damaged(_)));
    assert!(install.push(&[]).is_err());
    assert!(install.finish(digest_of(&sample.held[&DAMAGED])).is_err());
    drop(snapshot);
    assert_eq!(contents(&store), without_damaged(&sample));
}

/// Opens the store. If a damaged file prevents that, sets the file aside and tries again.
fn open_without_damaged(disk: &SimDisk) -> RedbStore {
    match open(disk) {
        Err(OpenError::State(StateError::Damaged(damage))) => {
            for _ in 0..2 {
                RedbStore::set_aside(disk, Path::new(DIR), &options(), &damage).unwrap();
            }
            reopen(disk)
        }
        other => other.unwrap(),
    }
}

#[test]
fn a_crash_while_a_file_is_replaced_loses_no_file() {
    for count in 0.. {
        let (sample, store, damage) = damaged();
        let was = bytes(&sample.disk, &path());
        sample.disk.stop_after(count);
        let is_done = store.replace_damaged(&damage).is_ok();
        sample.disk.crash(count);
        drop(store);
        let store = open_without_damaged(&sample.disk);
        if !sample.disk.exists(&aside()).unwrap() {
            store.get(DAMAGED, b"key 00000").unwrap_err();
            continue;
        }
        // Opening wrote to the headers without a sync, so they may differ.
        let kept = bytes(&sample.disk, &aside());
        assert!(kept[5 * PAGE_BYTES..] == was[5 * PAGE_BYTES..], "operation {count}");
        assert_eq!(contents(&store), without_damaged(&sample), "operation {count}");
        if is_done {
            return;
        }
    }
}
