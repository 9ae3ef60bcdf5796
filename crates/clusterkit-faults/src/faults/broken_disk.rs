//! Disks that fail for a while: reads, writes or syncs return errors.

use std::time::Duration;

use super::power::install;
use super::{Fault, FaultContext, FaultTiming};
use crate::cluster::{Cluster, UnexpectedEnd};
use crate::disk::{Disk, DiskBehavior};
use crate::failure::Failure;
use crate::limits::ENDING_TIMEOUT;

const BEHAVIORS: [(DiskBehavior, &str); 3] = [
    (DiskBehavior::FailingSyncs, "syncs fail"),
    (DiskBehavior::FailingWrites, "writes fail"),
    (DiskBehavior::FailingReads, "reads fail"),
];

/// Makes the disk of a node fail. A node may end in this case, and must end rather than continue without
/// knowing whether its data is durable. Under load, every node writes and syncs all the time. Reads are
/// normally served from memory, so for failing reads the node is restarted, after which it has to read its
/// disk.
#[derive(Debug, Default)]
pub(super) struct BrokenDisk {
    disks: Vec<Disk>,
    victim: usize,
    injected: usize,
    ended: u64,
    last: Option<(DiskBehavior, &'static str)>,
}

/// Returns how long a node may continue after its disk has failed; `None` if it need not end.
fn timeout(behavior: DiskBehavior) -> Option<Duration> {
    matches!(behavior, DiskBehavior::FailingSyncs | DiskBehavior::FailingWrites).then_some(ENDING_TIMEOUT)
}

impl BrokenDisk {
    fn reads_failed(&self) -> u64 {
        self.disks.iter().map(Disk::reads_failed).sum()
    }

    /// Checks that the node has ended while its disk still fails.
    fn check_outcome(&mut self, context: &mut FaultContext<'_>) -> Result<(), Failure> {
        let Some((behavior, name)) = self.last else { return Ok(()) };
        let timeout = timeout(behavior);
        let has_ended = context.cluster.wait_until_ended(self.victim, timeout.unwrap_or_default())?;
        self.ended += u64::from(has_ended);
        if !has_ended && timeout.is_some() {
            context.traffic.find(format!(
                "{} is still running although {name}",
                context.cluster.configs[self.victim].id
            ));
        }
        Ok(())
    }
}

impl Fault for BrokenDisk {
    fn prepare(&mut self, cluster: &mut Cluster) -> Result<(), Failure> {
        self.disks = install(cluster)?;
        Ok(())
    }

    fn timing(&self) -> FaultTiming {
        FaultTiming::of(500..4_000, 3_000..6_000)
    }

    fn inject(&mut self, context: &mut FaultContext<'_>) -> Result<(), Failure> {
        let (behavior, name) = BEHAVIORS[self.injected % BEHAVIORS.len()];
        self.injected += 1;
        self.last = Some((behavior, name));
        self.victim = context.random.index(self.disks.len());
        context.fault_log.record(format!("{name} of {}", context.cluster.configs[self.victim].id));
        context.cluster.allow_end(self.victim, UnexpectedEnd::Restart);
        let disk = &self.disks[self.victim];
        if behavior == DiskBehavior::FailingReads {
            context.cluster.kill(self.victim)?;
            disk.restart()?;
            context.cluster.start(self.victim)?;
        }
        disk.set(behavior);
        Ok(())
    }

    /// The disk is repaired together with a restart of the machine, since a file system keeps its error
    /// state until it is mounted again.
    fn lift(&mut self, context: &mut FaultContext<'_>) -> Result<(), Failure> {
        self.check_outcome(context)?;
        let (disk, victim) = (&self.disks[self.victim], self.victim);
        disk.fail_requests();
        context.cluster.kill(victim)?;
        disk.cut_power(context.random);
        disk.fail_requests();
        disk.restart()?;
        context.fault_log.record(format!("start {}", context.cluster.configs[victim].id));
        context.cluster.start(victim)
    }

    fn variant(&self) -> Option<&'static str> {
        self.last.map(|(_, name)| name)
    }

    fn reason_without_effect(&self) -> Option<String> {
        let is_read = self.injected < BEHAVIORS.len() || self.reads_failed() > 0;
        (!is_read).then(|| "no read of a disk failed".to_owned())
    }

    fn remarks(&self) -> Vec<String> {
        let ended = format!("{} of {} nodes ended because of disk errors", self.ended, self.injected);
        vec![ended, format!("{} disk reads failed", self.reads_failed())]
    }
}
