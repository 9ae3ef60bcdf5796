//! After a disk failure, the log refuses all calls, and the next process finds a valid state.

use std::assert_matches;

use bytes::Bytes;
use clusterkit_sim_disk::SimDisk;
use clusterkit_storage::disk::Operation;
use clusterkit_storage::shared_log::{ChangeError, CompactError, LogError, ReadError, SharedLog, StreamId};

use crate::crash::check_recovered;
use crate::model::{contents, reopen, run, script};
use crate::support::fail_every_operation;

const RED: StreamId = StreamId(1);
const CHANGES: [Operation; 6] = [
    Operation::Create,
    Operation::Remove,
    Operation::Rename,
    Operation::Sync,
    Operation::SyncDir,
    Operation::Write,
];

pub(crate) fn assert_poisoned(log: &mut SharedLog) {
    assert_matches!(log.append(RED, 0, &[]), Err(ChangeError::Log(LogError::Poisoned)));
    assert_matches!(log.create(RED, 0), Err(ChangeError::Log(LogError::Poisoned)));
    assert_matches!(log.set_note(RED, b""), Err(ChangeError::Log(LogError::Poisoned)));
    assert_matches!(log.release(RED, 0), Err(ChangeError::Log(LogError::Poisoned)));
    assert_matches!(log.remove(RED), Err(ChangeError::Log(LogError::Poisoned)));
    assert_matches!(log.reset(RED, 0), Err(ChangeError::Log(LogError::Poisoned)));
    assert_matches!(log.truncate(RED, 0), Err(ChangeError::Log(LogError::Poisoned)));
    assert_matches!(log.sync(), Err(LogError::Poisoned));
    assert_matches!(log.compact(1), Err(CompactError::Log(LogError::Poisoned)));
    assert_matches!(log.prepare_next(), Err(ChangeError::Log(LogError::Poisoned)));
    assert!(log.begin_upkeep().is_none());
    assert_matches!(log.read(RED, 0..1, 1), Err(ReadError::Poisoned));
}

#[test]
fn any_failed_operation_poisons_the_log_and_the_next_process_recovers() {
    for seed in 500..503 {
        let script = script(seed, 60);
        fail_every_operation(
            &CHANGES,
            |disk| run(disk, &script),
            |disk, model, fault| {
                disk.kill();
                check_recovered(disk, &model, &format!("script {seed}, {fault:?}"));
            },
        );
    }
}

fn with_record(disk: &SimDisk) -> SharedLog {
    let mut log = reopen(disk);
    log.prepare_next().unwrap();
    log.create(RED, 0).unwrap();
    log.append(RED, 0, &[Bytes::from("a")]).unwrap();
    log
}

#[test]
fn a_failed_sync_is_never_retried() {
    let disk = SimDisk::new();
    let mut log = with_record(&disk);
    disk.fail(Operation::Sync, 0);
    assert_matches!(log.sync(), Err(LogError::Disk(error)) if error.operation == Operation::Sync);
    let operations = disk.operation_count();
    assert_poisoned(&mut log);
    assert_eq!(disk.operation_count(), operations, "a poisoned log doesn't change the disk");
}

#[test]
fn a_failed_write_poisons_the_log() {
    let disk = SimDisk::new();
    let mut log = with_record(&disk);
    disk.fail(Operation::Write, 0);
    assert_matches!(log.sync(), Err(LogError::Disk(error)) if error.operation == Operation::Write);
    assert_poisoned(&mut log);
}

#[test]
fn a_failed_read_does_not_poison_the_log() {
    let disk = SimDisk::new();
    let mut log = with_record(&disk);
    log.sync().unwrap();
    disk.fail(Operation::Read, 0);
    assert_matches!(log.read(RED, 0..1, 10), Err(ReadError::Disk(_)));
    assert_eq!(log.read(RED, 0..1, 10).unwrap(), [(0, Bytes::from("a"))]);
}

#[test]
fn a_failed_read_during_opening_changes_nothing() {
    let disk = SimDisk::new();
    with_record(&disk).close().unwrap();
    for before in 0..6 {
        let disk = disk.fork();
        disk.fail(Operation::Read, before);
        let _ = crate::model::open(&disk);
        assert_eq!(contents(&reopen(&disk))[&1].records, [Bytes::from("a")]);
    }
}
