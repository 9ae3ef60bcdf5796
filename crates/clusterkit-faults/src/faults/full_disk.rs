//! Full disks.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, fallocate, syncfs};
use rustix::io::Errno;

use super::power::install;
use super::{Fault, FaultContext, FaultTiming};
use crate::cluster::{Cluster, UnexpectedEnd};
use crate::disk::Disk;
use crate::failure::Failure;

const MEBIBYTE: u64 = 1 << 20;
/// Sizes of the steps in which a disk is filled, in bytes. The last step is one block.
const STEPS_BYTES: [u64; 3] = [64 * MEBIBYTE, MEBIBYTE, 4_096];
/// Maximum free space on a full disk, in MiB. With more than about 64 MiB, a node still accepts commands
/// that delete data, and below that no writes.
const LEFT_MEBIBYTES_MAX: u64 = 96;

/// Fills the disk of a node.
#[derive(Debug, Default)]
pub(super) struct FullDisk {
    disks: Vec<Disk>,
    victim: usize,
    /// Number of nodes that ended. Nodes should wait for free space instead.
    ended: u64,
}

/// Fills a file system except for `left` MiB.
fn fill(ballast: &Path, left: u64) -> std::io::Result<()> {
    let file = File::create(ballast)?;
    let mut length = 0;
    for step_bytes in STEPS_BYTES {
        loop {
            match fallocate(&file, FallocateFlags::empty(), length, step_bytes) {
                Ok(()) => length += step_bytes,
                Err(Errno::NOSPC) => break,
                Err(error) => return Err(error.into()),
            }
        }
    }
    // A step that failed can leave blocks allocated, and any truncation frees them.
    if left > 0 {
        file.set_len(length.saturating_sub(left * MEBIBYTE))?;
    }
    Ok(())
}

impl FullDisk {
    fn ballast(&self) -> PathBuf {
        self.disks[self.victim].folder().join("ballast")
    }

    /// Syncs the victim's file system. Without a sync, Btrfs reports freed space only after half a minute.
    fn sync(&self) -> std::io::Result<()> {
        Ok(syncfs(File::open(self.disks[self.victim].folder())?)?)
    }
}

impl Fault for FullDisk {
    fn prepare(&mut self, cluster: &mut Cluster) -> Result<(), Failure> {
        self.disks = install(cluster)?;
        Ok(())
    }

    fn timing(&self) -> FaultTiming {
        FaultTiming::of(1_000..8_000, 2_000..5_000)
    }

    fn inject(&mut self, context: &mut FaultContext<'_>) -> Result<(), Failure> {
        self.victim = context.random.index(self.disks.len());
        // In half of the cases no space is left at all.
        let left = if context.random.percent(50) { 0 } else { context.random.below(LEFT_MEBIBYTES_MAX) };
        context.fault_log.record(format!("{} has {left} MiB left", context.cluster.configs[self.victim].id));
        context.cluster.allow_end(self.victim, UnexpectedEnd::Restart);
        fill(&self.ballast(), left)?;
        Ok(self.sync()?)
    }

    fn lift(&mut self, context: &mut FaultContext<'_>) -> Result<(), Failure> {
        let has_ended = context.cluster.restart_if_ended(self.victim)?;
        self.ended += u64::from(has_ended);
        context.fault_log.record("space is available again");
        fs::remove_file(self.ballast())?;
        Ok(self.sync()?)
    }

    fn remarks(&self) -> Vec<String> {
        vec![format!("{} nodes ended because of the full disk", self.ended)]
    }
}
