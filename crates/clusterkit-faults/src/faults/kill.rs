//! Processes that end at once, as with `kill -9`.

use super::{Fault, FaultContext, FaultTiming};
use crate::failure::Failure;

/// Kills one random node at a time, regardless of whether the last one has caught up.
#[derive(Debug, Default)]
pub(super) struct Kill {
    victim: usize,
}

impl Fault for Kill {
    /// Kills a node about every two seconds.
    fn rhythm(&self) -> FaultTiming {
        FaultTiming::of(200..1_400, 600..1_800)
    }

    fn strike(&mut self, stage: &mut FaultContext<'_>) -> Result<(), Failure> {
        self.victim = stage.random.index(stage.cluster.sites.len());
        stage.story.tell(format!("kill {}", stage.cluster.sites[self.victim].id));
        stage.cluster.kill(self.victim)
    }

    fn lift(&mut self, stage: &mut FaultContext<'_>) -> Result<(), Failure> {
        stage.story.tell(format!("start {}", stage.cluster.sites[self.victim].id));
        stage.cluster.start(self.victim)
    }
}

/// Kills all nodes at once.
#[derive(Debug)]
pub(super) struct KillAll;

impl Fault for KillAll {
    /// The pause is usually long enough to elect leaders and to write, but sometimes too short.
    fn rhythm(&self) -> FaultTiming {
        FaultTiming::of(0..300, 2_000..6_000)
    }

    fn strike(&mut self, stage: &mut FaultContext<'_>) -> Result<(), Failure> {
        stage.story.tell("kill all");
        stage.cluster.kill_all()
    }

    fn lift(&mut self, stage: &mut FaultContext<'_>) -> Result<(), Failure> {
        stage.story.tell("start all");
        stage.cluster.start_all()
    }
}
