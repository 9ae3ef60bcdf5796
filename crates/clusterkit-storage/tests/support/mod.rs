//! Helpers for tests on simulated disks: they cut the power during each operation, make each operation fail,
//! and read the disk's files.
//!
//! A script is a function that runs on a disk. If all its steps succeed, it returns a copy of the disk from
//! before the log or store was dropped. Otherwise it returns the states that may be found on the disk from
//! then on.

#![allow(dead_code, reason = "each test program uses only some of these functions")]

use std::fmt::Debug;
use std::path::Path;

use clusterkit_sim_disk::SimDisk;
use clusterkit_storage::disk::{Disk, OpenMode, Operation};

/// How a process ends.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Ending {
    /// Power failure, with a seed that selects what survives.
    Crash(u64),
    /// Power failure that loses all unsynced data.
    CrashClean,
    /// The process ends, but the machine keeps running.
    Kill,
}

impl Ending {
    fn happen(self, disk: &SimDisk) {
        match self {
            Ending::Crash(seed) => disk.crash(seed),
            Ending::CrashClean => disk.crash_clean(),
            Ending::Kill => disk.kill(),
        }
    }
}

/// Returns the number of disk operations of a script.
pub(crate) fn operations<T: Debug>(run: impl Fn(&SimDisk) -> Result<SimDisk, T>) -> u64 {
    run(&SimDisk::new()).expect("the script succeeds").operation_count()
}

/// Runs a script and cuts the power during operation `count`.
pub(crate) fn cut_at<T>(count: u64, run: impl Fn(&SimDisk) -> Result<SimDisk, T>) -> (SimDisk, T) {
    let disk = SimDisk::new();
    disk.stop_after(count);
    let outcome = run(&disk).expect_err("the power fails");
    (disk, outcome)
}

/// Interrupts a script during each operation, with each of these endings.
pub(crate) fn cut_at_every_operation<T: Debug>(
    endings: &[Ending],
    run: impl Fn(&SimDisk) -> Result<SimDisk, T>,
    check: impl Fn(&SimDisk, &T, &str),
) {
    for count in 0..operations(&run) {
        let (cut, outcome) = cut_at(count, &run);
        for ending in endings {
            let disk = cut.fork();
            ending.happen(&disk);
            check(&disk, &outcome, &format!("operation {count}, {ending:?}"));
        }
    }
}

/// Crashes a script during every `stride`-th operation, and then crashes each recovery during every
/// operation.
pub(crate) fn cut_every_recovery<T: Debug, S, E>(
    stride: usize,
    run: impl Fn(&SimDisk) -> Result<SimDisk, T>,
    open: impl Fn(&SimDisk) -> Result<S, E>,
    check: impl Fn(&SimDisk, &T, &str),
) {
    for (count, is_killed) in
        (0..operations(&run)).step_by(stride).flat_map(|count| [(count, false), (count, true)])
    {
        let (cut, outcome) = cut_at(count, &run);
        if is_killed {
            cut.kill();
        } else {
            cut.crash(count);
        }
        for recovery_count in 0.. {
            let disk = cut.fork();
            disk.stop_after(recovery_count);
            if open(&disk).is_ok() {
                break;
            }
            disk.crash(recovery_count);
            check(&disk, &outcome, &format!("operation {count}, operation {recovery_count} of the recovery"));
        }
    }
}

/// Makes every operation of these kinds fail, one in each run of the script. The check gets the number of
/// operations before the failure.
pub(crate) fn fail_every_operation<T>(
    operations: &[Operation],
    run: impl Fn(&SimDisk) -> Result<SimDisk, T>,
    check: impl Fn(&SimDisk, T, (Operation, u64)),
) {
    for operation in operations {
        for before in 0.. {
            let disk = SimDisk::new();
            disk.set_fault_seed(before);
            disk.fail(*operation, before);
            match run(&disk) {
                Ok(end) if is_fault_left(&end) => break,
                Ok(_) => panic!("{operation:?} {before}: a failure was ignored"),
                Err(outcome) => check(&disk, outcome, (*operation, before)),
            }
        }
    }
}

/// Returns true if a requested fault is still pending: then the next operation of its kind fails.
fn is_fault_left(disk: &SimDisk) -> bool {
    let (path, renamed) = (Path::new("/one"), Path::new("/other"));
    let every_kind = || {
        let file = disk.open(path, OpenMode::Create)?;
        file.write_at(0, b"bytes")?;
        file.set_length(1)?;
        file.sync_all()?;
        disk.rename(path, renamed)?;
        disk.remove(renamed)?;
        disk.sync_dir(Path::new("/"))
    };
    every_kind().is_err()
}

pub(crate) fn length(disk: &SimDisk, path: &Path) -> u64 {
    disk.open(path, OpenMode::Read).unwrap().length().unwrap()
}

pub(crate) fn bytes(disk: &SimDisk, path: &Path) -> Vec<u8> {
    let mut bytes = vec![0; length(disk, path) as usize];
    disk.open(path, OpenMode::Read).unwrap().read_at(0, &mut bytes).unwrap();
    bytes
}
