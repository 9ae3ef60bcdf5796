//! Power failures: processes end at once, and each disk sector that was not flushed is lost or kept at
//! random.

use std::fs;

use rustix::process::Signal;

use super::{Fault, FaultContext, FaultTiming};
use crate::cluster::Cluster;
use crate::disk::{self, Disk};
use crate::failure::Failure;
use crate::namespaces;

/// Creates a simulated disk for each node.
pub(super) fn install(cluster: &mut Cluster) -> Result<Vec<Disk>, Failure> {
    namespaces::require()?;
    disk::require(cluster.file_system)?;
    let mut disks = Vec::new();
    for config in &mut cluster.configs {
        disks.push(Disk::new(&config.dir, cluster.file_system)?);
        // The root directory of ext4 contains `lost+found`, so the node uses a subdirectory.
        config.dir = config.dir.join("node");
        fs::create_dir(&config.dir)?;
    }
    Ok(disks)
}

/// Cuts the power of one node or of all nodes.
#[derive(Debug)]
pub(super) struct PowerCut {
    disks: Vec<Disk>,
    /// True if the power of all nodes is cut at once.
    is_common: bool,
    victims: Vec<usize>,
    /// Number of blocks that had not been flushed when the power was cut.
    volatile: usize,
}

impl PowerCut {
    pub(super) fn new(is_common: bool) -> Self {
        Self { disks: Vec::new(), is_common, victims: Vec::new(), volatile: 0 }
    }
}

impl Fault for PowerCut {
    fn prepare(&mut self, cluster: &mut Cluster) -> Result<(), Failure> {
        self.disks = install(cluster)?;
        Ok(())
    }

    fn timing(&self) -> FaultTiming {
        FaultTiming::of(0..1_000, 2_000..6_000)
    }

    fn inject(&mut self, context: &mut FaultContext<'_>) -> Result<(), Failure> {
        let all = 0..context.cluster.configs.len();
        self.victims = if self.is_common { all.collect() } else { vec![context.random.index(all.len())] };
        for victim in &self.victims {
            let volatile = self.disks[*victim].cut_power(context.random);
            context.fault_log.record(format!(
                "power cut of {}, {volatile} blocks not flushed",
                context.cluster.configs[*victim].id
            ));
            self.volatile += volatile;
        }
        // A process that waits for its disk ends only once the disk responds, so the signals are sent
        // before `abandon`.
        self.victims.iter().try_for_each(|victim| context.cluster.signal(*victim, Signal::KILL))?;
        self.victims.iter().for_each(|victim| self.disks[*victim].fail_requests());
        self.victims.iter().try_for_each(|victim| context.cluster.kill(*victim))
    }

    fn lift(&mut self, context: &mut FaultContext<'_>) -> Result<(), Failure> {
        for victim in self.victims.drain(..) {
            self.disks[victim].restart()?;
            context.fault_log.record(format!("start {}", context.cluster.configs[victim].id));
            context.cluster.start(victim)?;
        }
        Ok(())
    }

    fn remarks(&self) -> Vec<String> {
        vec![format!("{} blocks had not been flushed at the power failures", self.volatile)]
    }
}
