//! After a crash, a checked file has its old or its new contents. Damage to the file is detected.

#![allow(clippy::unwrap_used, reason = "steps of a test that cannot go on without the value")]

use std::assert_matches;
use std::path::Path;

use bytes::Bytes;
use clusterkit_sim_disk::SimDisk;
use clusterkit_storage::checked::{
    FileDamage, ReadFileError, WriteFileError, read_checked, temporary_path, write_checked,
};
use clusterkit_storage::disk::{Disk, OpenMode, Operation};

const PATH: &str = "/vote";

fn path() -> &'static Path {
    Path::new(PATH)
}

fn disk_with(body: &[u8]) -> SimDisk {
    let disk = SimDisk::new();
    write_checked(&disk, path(), body).unwrap();
    disk
}

fn read(disk: &SimDisk) -> Option<Bytes> {
    read_checked(disk, path()).unwrap()
}

#[test]
fn a_crash_at_any_operation_leaves_the_old_file_or_the_new_one() {
    let (old, new) = (vec![1; 5_000], vec![2; 9_000]);
    let mut outcomes = [false; 2];
    for count in 0..100 {
        for seed in 0..20 {
            let disk = disk_with(&old);
            disk.stop_after(count);
            let written = write_checked(&disk, path(), &new).is_ok();
            disk.crash(seed);
            let found = read(&disk).expect("a file is there");
            assert!(found == old || found == new);
            assert!(!written || found == new, "a completed write survives");
            outcomes[usize::from(found == new)] = true;
        }
    }
    assert_eq!(outcomes, [true; 2]);
}

#[test]
fn a_write_succeeds_after_an_earlier_process_ended_during_a_write() {
    for count in 0..8 {
        let disk = disk_with(b"old");
        disk.stop_after(count);
        let _ = write_checked(&disk, path(), &[7; 100]);
        disk.kill();
        write_checked(&disk, path(), b"new").unwrap();
        disk.crash_clean();
        assert_eq!(read(&disk).unwrap(), "new");
        assert!(!disk.exists(&temporary_path(path())).unwrap());
    }
}

#[test]
fn errors_tell_whether_the_file_may_have_been_replaced() {
    for operation in [Operation::Create, Operation::SetLength, Operation::Write, Operation::Sync] {
        let disk = disk_with(b"old");
        disk.fail(operation, 0);
        let error = write_checked(&disk, path(), b"new").unwrap_err();
        assert_matches!(error, WriteFileError::NotReplaced { .. });
        assert_eq!(read(&disk).unwrap(), "old");
    }
    for operation in [Operation::Rename, Operation::SyncDir] {
        let disk = disk_with(b"old");
        disk.fail(operation, 0);
        let error = write_checked(&disk, path(), b"new").unwrap_err();
        assert_matches!(error, WriteFileError::OutcomeUnknown { .. });
    }
}

#[test]
fn any_flipped_bit_is_detected() {
    let disk = disk_with(b"a vote");
    for byte in 0..26 {
        for bit in 0..8 {
            let disk = disk.fork();
            disk.flip_bit(path(), byte, bit).unwrap();
            let error = read_checked(&disk, path()).unwrap_err();
            assert_matches!(error, ReadFileError::Damaged { .. }, "byte {byte} bit {bit}: {error:?}");
        }
    }
}

#[test]
fn a_wrong_length_is_detected() {
    for length in 0..20 {
        let disk = disk_with(b"a vote");
        disk.open(path(), OpenMode::Write).unwrap().set_length(length).unwrap();
        let error = read_checked(&disk, path()).unwrap_err();
        assert_matches!(error, ReadFileError::Damaged { damage: FileDamage::Length, .. });
    }
}
