//! Disks that fail for a while: reads, writes or syncs return errors.

use std::time::Duration;

use super::power::install;
use super::{Fault, FaultContext, FaultTiming};
use crate::cluster::{Cluster, UnexpectedEnd};
use crate::disk::{Disk, DiskBehavior};
use crate::failure::Failure;
use crate::limits::ENDING_TIMEOUT;

const MOODS: [(DiskBehavior, &str); 3] = [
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
    struck: usize,
    ended: u64,
    last: Option<(DiskBehavior, &'static str)>,
}

/// Returns how long a node may continue after its disk has failed; `None` if it need not end.
fn patience(mood: DiskBehavior) -> Option<Duration> {
    matches!(mood, DiskBehavior::FailingSyncs | DiskBehavior::FailingWrites).then_some(ENDING_TIMEOUT)
}

impl BrokenDisk {
    fn reads_failed(&self) -> u64 {
        self.disks.iter().map(Disk::reads_failed).sum()
    }

    /// Checks that the node has ended while its disk still fails.
    fn judge(&mut self, stage: &mut FaultContext<'_>) -> Result<(), Failure> {
        let Some((mood, name)) = self.last else { return Ok(()) };
        let patience = patience(mood);
        let has_ended = stage.cluster.until_ended(self.victim, patience.unwrap_or_default())?;
        self.ended += u64::from(has_ended);
        if !has_ended && patience.is_some() {
            stage
                .traffic
                .find(format!("{} is still running although {name}", stage.cluster.sites[self.victim].id));
        }
        Ok(())
    }
}

impl Fault for BrokenDisk {
    fn prepare(&mut self, cluster: &mut Cluster) -> Result<(), Failure> {
        self.disks = install(cluster)?;
        Ok(())
    }

    fn rhythm(&self) -> FaultTiming {
        FaultTiming::of(500..4_000, 3_000..6_000)
    }

    fn strike(&mut self, stage: &mut FaultContext<'_>) -> Result<(), Failure> {
        let (mood, name) = MOODS[self.struck % MOODS.len()];
        self.struck += 1;
        self.last = Some((mood, name));
        self.victim = stage.random.index(self.disks.len());
        stage.story.tell(format!("{name} of {}", stage.cluster.sites[self.victim].id));
        stage.cluster.allow_end(self.victim, UnexpectedEnd::Restart);
        let disk = &self.disks[self.victim];
        if mood == DiskBehavior::FailingReads {
            stage.cluster.kill(self.victim)?;
            disk.restart()?;
            stage.cluster.start(self.victim)?;
        }
        disk.set(mood);
        Ok(())
    }

    /// The disk is repaired together with a restart of the machine, since a file system keeps its error
    /// state until it is mounted again.
    fn lift(&mut self, stage: &mut FaultContext<'_>) -> Result<(), Failure> {
        self.judge(stage)?;
        let (disk, victim) = (&self.disks[self.victim], self.victim);
        disk.fail_requests();
        stage.cluster.kill(victim)?;
        disk.cut_power(stage.random);
        disk.fail_requests();
        disk.restart()?;
        stage.story.tell(format!("start {}", stage.cluster.sites[victim].id));
        stage.cluster.start(victim)
    }

    fn variant(&self) -> Option<&'static str> {
        self.last.map(|(_, name)| name)
    }

    fn reason_without_effect(&self) -> Option<String> {
        let is_read = self.struck < MOODS.len() || self.reads_failed() > 0;
        (!is_read).then(|| "no read of a disk failed".to_owned())
    }

    fn remarks(&self) -> Vec<String> {
        let ended = format!("{} of {} nodes ended because of disk errors", self.ended, self.struck);
        vec![ended, format!("{} disk reads failed", self.reads_failed())]
    }
}
