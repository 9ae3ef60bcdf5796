//! A disk that reports flushes which it has not done. Its node loses acknowledged data at every power
//! failure.

use rustix::process::Signal;

use super::power::install;
use super::{Fault, FaultContext, FaultTiming};
use crate::cluster::{Cluster, UnexpectedEnd};
use crate::disk::{Disk, DiskBehavior};
use crate::failure::Failure;

/// The node with this disk. There must be only one, since the other nodes have to keep the data that it
/// loses.
const VICTIM: usize = 0;

/// Makes the disk of one node ignore flushes, and cuts its power.
#[derive(Debug, Default)]
pub(super) struct LyingDisk {
    disks: Vec<Disk>,
    forgotten: usize,
}

impl Fault for LyingDisk {
    fn prepare(&mut self, cluster: &mut Cluster) -> Result<(), Failure> {
        self.disks = install(cluster)?;
        Ok(())
    }

    /// The pause is long enough for new writes, and for the lost replicas to be rebuilt.
    fn timing(&self) -> FaultTiming {
        FaultTiming::of(0..1_000, 4_000..8_000)
    }

    fn inject(&mut self, context: &mut FaultContext<'_>) -> Result<(), Failure> {
        context.cluster.wait_until_recovered()?;
        let disk = &self.disks[VICTIM];
        disk.set(DiskBehavior::Lying);
        std::thread::sleep(context.random.duration(&self.timing().pause_range));
        context.cluster.allow_end(VICTIM, UnexpectedEnd::RestartEmpty);
        let forgotten = disk.cut_power(context.random);
        self.forgotten += forgotten;
        let id = &context.cluster.configs[VICTIM].id;
        context.fault_log.record(format!("power cut of {id}, {forgotten} blocks lost"));
        context.cluster.signal(VICTIM, Signal::KILL)?;
        disk.fail_requests();
        context.cluster.kill(VICTIM)
    }

    fn lift(&mut self, context: &mut FaultContext<'_>) -> Result<(), Failure> {
        self.disks[VICTIM].restart()?;
        context.fault_log.record(format!("start {}", context.cluster.configs[VICTIM].id));
        context.cluster.start(VICTIM)
    }

    fn reason_without_effect(&self) -> Option<String> {
        (self.forgotten == 0).then(|| "the disk lost no data".to_owned())
    }

    fn remarks(&self) -> Vec<String> {
        vec![format!("{} blocks were lost although the disk had reported them as flushed", self.forgotten)]
    }
}
