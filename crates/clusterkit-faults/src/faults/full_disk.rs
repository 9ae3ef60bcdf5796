//! Full disks.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use super::{Fault, FaultContext, FaultTiming};
use crate::cluster::{Cluster, UnexpectedEnd};
use crate::failure::Failure;
use crate::namespaces;
use crate::system::run_words;

/// Size of each node's disk, in MiB.
const DISK_MEBIBYTES: u64 = 1_024;
const MEBIBYTE: usize = 1 << 20;
/// Maximum free space on a full disk, in MiB. With more than about 64 MiB, a node still accepts commands
/// that delete data, and below that no writes.
const LEFT_MEBIBYTES_MAX: u64 = 96;

/// Fills the disk of a node.
#[derive(Debug, Default)]
pub(super) struct FullDisk {
    folders: Vec<PathBuf>,
    victim: usize,
    /// Number of nodes that ended. Nodes should wait for free space instead.
    ended: u64,
}

/// Fills a file system except for `left` MiB.
fn fill(ballast: &Path, left: u64) -> std::io::Result<()> {
    let (mut file, zeros) = (File::create(ballast)?, vec![0; MEBIBYTE]);
    let mut written = 0;
    loop {
        match file.write(&zeros) {
            Ok(0) => break,
            Ok(count) => written += count as u64,
            Err(error) if error.kind() == ErrorKind::StorageFull => break,
            Err(error) => return Err(error),
        }
    }
    file.set_len(written.saturating_sub(left * MEBIBYTE as u64))
}

impl FullDisk {
    fn ballast(&self) -> PathBuf {
        self.folders[self.victim].join("ballast")
    }
}

impl Fault for FullDisk {
    fn prepare(&mut self, cluster: &mut Cluster) -> Result<(), Failure> {
        namespaces::require()?;
        for site in &mut cluster.sites {
            let (size, folder) = (format!("size={DISK_MEBIBYTES}m"), site.dir.display().to_string());
            run_words(&["mount", "-t", "tmpfs", "-o", &size, "clusterkit-faults", &folder])?;
            self.folders.push(site.dir.clone());
            site.dir = site.dir.join("node");
            fs::create_dir(&site.dir)?;
        }
        Ok(())
    }

    fn rhythm(&self) -> FaultTiming {
        FaultTiming::of(1_000..8_000, 2_000..5_000)
    }

    fn strike(&mut self, stage: &mut FaultContext<'_>) -> Result<(), Failure> {
        self.victim = stage.random.index(self.folders.len());
        // In half of the cases no space is left at all.
        let left = if stage.random.percent(50) { 0 } else { stage.random.below(LEFT_MEBIBYTES_MAX) };
        stage.story.tell(format!("{} has {left} MiB left", stage.cluster.sites[self.victim].id));
        stage.cluster.allow_end(self.victim, UnexpectedEnd::Restart);
        fill(&self.ballast(), left)?;
        Ok(())
    }

    fn lift(&mut self, stage: &mut FaultContext<'_>) -> Result<(), Failure> {
        let has_ended = stage.cluster.restart_if_ended(self.victim)?;
        self.ended += u64::from(has_ended);
        stage.story.tell("space is available again");
        fs::remove_file(self.ballast())?;
        Ok(())
    }

    fn remarks(&self) -> Vec<String> {
        vec![format!("{} nodes ended because of the full disk", self.ended)]
    }
}

impl Drop for FullDisk {
    fn drop(&mut self) {
        for folder in &self.folders {
            // If unmounting fails, the mount disappears with the namespace of this process.
            drop(run_words(&["umount", "-l", &folder.display().to_string()]));
        }
    }
}
