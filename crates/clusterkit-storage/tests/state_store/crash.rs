//! After a crash at any moment, each replica has the state of the last checkpoint or a later one, never a
//! mixture.

use std::assert_matches;

use clusterkit_sim_disk::SimDisk;
use clusterkit_storage::disk::Operation;
use clusterkit_storage::state_store::{Change, ReplicaKey, StateStore};

use crate::model::{Model, Step, contents, open, reopen, run, scripts};
use crate::support::{Ending, cut_at_every_operation, cut_every_recovery};

/// Checks that the store recovered a possible state, that the state survives another crash, that the store
/// can continue, and that nothing is damaged.
fn check_recovered(disk: &SimDisk, mut model: Model, context: &str) {
    let expected = model.clone();
    let found = contents(&reopen(disk));
    assert!(model.become_found(&found), "{context}\nfound {found:?}\nexpected {expected:?}");
    disk.crash_clean();
    let store = reopen(disk);
    assert_eq!(contents(&store), found, "{context}: the recovered state survives another crash");
    check_goes_on(disk, store, &mut model, context);
}

fn check_goes_on(disk: &SimDisk, store: impl StateStore, model: &mut Model, context: &str) {
    let changes = [Change::Put { key: "later".into(), value: vec![7; 9_000].into() }];
    for replica in (0..4).map(ReplicaKey) {
        let held = model.held.entry(replica).or_default();
        held.applied += 1;
        held.carry_out(&changes[0]);
        store.apply(replica, &changes, held.applied).unwrap();
    }
    while !store.reclaim(100).unwrap().is_complete {}
    store.checkpoint().unwrap();
    disk.crash_clean();
    drop(store);
    let store = reopen(disk);
    assert_eq!(contents(&store), model.held, "{context}: the store continues after recovery");
    loop {
        let scrubbed = store.scrub(usize::MAX).unwrap();
        assert_eq!(scrubbed.damages, [], "{context}");
        if scrubbed.is_complete {
            return;
        }
    }
}

fn check_every_point(script: &[Step], endings: &[Ending]) {
    cut_at_every_operation(
        endings,
        |disk| run(disk, script),
        |disk, model, context| check_recovered(disk, model.clone(), context),
    );
}

#[test]
fn a_crash_at_any_operation_leaves_the_last_checkpoint_or_a_later_state() {
    for (seed, script) in (0..).zip(scripts(3, 14)) {
        check_every_point(&script, &[Ending::Crash(seed), Ending::Crash(seed + 1_000)]);
    }
}

#[test]
fn a_crash_that_loses_all_unsynced_data_leaves_the_last_checkpoint_or_a_later_state() {
    check_every_point(&scripts(4, 14)[3], &[Ending::CrashClean, Ending::Kill]);
}

#[test]
fn a_crash_during_recovery_leaves_a_possible_state() {
    let script = &scripts(5, 10)[4];
    cut_every_recovery(
        7,
        |disk| run(disk, script),
        open,
        |disk, model, context| check_recovered(disk, model.clone(), context),
    );
}

/// Ends the process during its second checkpoint, and cuts the power early in the next opening. Returns false if
/// `interrupt` didn't make the checkpoint fail.
fn check_crash_after_interrupted_checkpoint(context: &str, interrupt: impl Fn(&SimDisk)) -> bool {
    let killed = SimDisk::new();
    let store = reopen(&killed);
    let changes = [Change::Put { key: "key".into(), value: "value".into() }];
    store.apply(ReplicaKey(0), &changes, 1).unwrap();
    store.checkpoint().unwrap();
    store.apply(ReplicaKey(0), &changes, 2).unwrap();
    interrupt(&killed);
    if store.checkpoint().is_ok() {
        return false;
    }
    drop(store);
    killed.kill();
    for seed in 0..16 {
        let disk = killed.fork();
        disk.stop_after(seed % 8);
        drop(open(&disk));
        disk.crash(seed);
        let store = open(&disk).unwrap_or_else(|error| panic!("{context}, seed {seed}: {error:?}"));
        let applied = contents(&store)[&ReplicaKey(0)].applied;
        assert_matches!(applied, 1 | 2, "{context}, seed {seed}: {applied}");
    }
    true
}

#[test]
fn a_crash_after_a_killed_checkpoint_damages_no_file() {
    let mut count = 0;
    while check_crash_after_interrupted_checkpoint(&format!("operation {count}"), |disk| {
        disk.stop_after(count);
    }) {
        count += 1;
    }
    assert!(count > 4, "{count}");
}

#[test]
fn a_crash_after_a_failed_sync_and_a_restart_damages_no_file() {
    for seed in 0..8 {
        assert!(check_crash_after_interrupted_checkpoint(&format!("fault {seed}"), |disk| {
            disk.set_fault_seed(seed);
            disk.fail(Operation::Sync, seed % 2);
        }));
    }
}
