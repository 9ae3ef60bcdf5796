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
    fn timing(&self) -> FaultTiming {
        FaultTiming::of(200..1_400, 600..1_800)
    }

    fn inject(&mut self, context: &mut FaultContext<'_>) -> Result<(), Failure> {
        self.victim = context.random.index(context.cluster.configs.len());
        context.fault_log.record(format!("kill {}", context.cluster.configs[self.victim].id));
        context.cluster.kill(self.victim)
    }

    fn lift(&mut self, context: &mut FaultContext<'_>) -> Result<(), Failure> {
        context.fault_log.record(format!("start {}", context.cluster.configs[self.victim].id));
        context.cluster.start(self.victim)
    }
}

/// Kills all nodes at once.
#[derive(Debug)]
pub(super) struct KillAll;

impl Fault for KillAll {
    /// The pause is usually long enough to elect leaders and to write, but sometimes too short.
    fn timing(&self) -> FaultTiming {
        FaultTiming::of(0..300, 2_000..6_000)
    }

    fn inject(&mut self, context: &mut FaultContext<'_>) -> Result<(), Failure> {
        context.fault_log.record("kill all");
        context.cluster.kill_all()
    }

    fn lift(&mut self, context: &mut FaultContext<'_>) -> Result<(), Failure> {
        context.fault_log.record("start all");
        context.cluster.start_all()
    }
}
