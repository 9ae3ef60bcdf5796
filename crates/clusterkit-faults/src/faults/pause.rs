//! Processes that are suspended and resumed later.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use rustix::process::Signal;

use super::{Fault, FaultContext, FaultTiming};
use crate::failure::Failure;
use crate::limits::FAILOVER_MAX;

/// One in this many pauses is longer than the time in which other nodes should take over.
const PAUSES_PER_LONG_ONE: u64 = 20;
const LONG: Range<Duration> = FAILOVER_MAX..Duration::from_secs(30);

/// Suspends the node that leads the most partitions. When it resumes it still believes that it leads them,
/// although others may have taken over.
#[derive(Debug, Default)]
pub(super) struct Pause {
    victim: usize,
    injected: u64,
    /// Partitions that the suspended node led, with their epochs.
    led: BTreeMap<usize, u64>,
    /// Number of pauses in which other nodes took over.
    deposed: u64,
    /// Number of direct reads that the node had answered before it was resumed.
    answered: u64,
    /// Number of pauses after which the resumed node answered direct reads.
    answering: u64,
    is_resumed: bool,
}

impl Pause {
    fn count_answers(&mut self, context: &FaultContext<'_>) {
        if self.is_resumed {
            let led = context.cluster.led(self.victim);
            self.deposed +=
                u64::from(self.led.iter().any(|(partition, epoch)| led.get(partition) != Some(epoch)));
            self.answering += u64::from(context.traffic.answered_directly(self.victim) > self.answered);
        }
        self.is_resumed = false;
    }
}

impl Fault for Pause {
    /// Most pauses are close to the time after which other nodes take over, which is a second. So some
    /// nodes are still leaders when they resume.
    fn timing(&self) -> FaultTiming {
        FaultTiming::of(200..2_000, 800..2_000)
    }

    fn inject(&mut self, context: &mut FaultContext<'_>) -> Result<(), Failure> {
        self.count_answers(context);
        self.victim = context.cluster.leader().unwrap_or_default();
        self.led = context.cluster.led(self.victim);
        self.injected += 1;
        context.fault_log.record(format!("suspend {}", context.cluster.configs[self.victim].id));
        context.cluster.signal(self.victim, Signal::STOP)?;
        if self.injected.is_multiple_of(PAUSES_PER_LONG_ONE) {
            std::thread::sleep(context.random.duration(&LONG));
        }
        Ok(())
    }

    fn lift(&mut self, context: &mut FaultContext<'_>) -> Result<(), Failure> {
        self.answered = context.traffic.answered_directly(self.victim);
        self.is_resumed = true;
        context.fault_log.record(format!("resume {}", context.cluster.configs[self.victim].id));
        context.cluster.signal(self.victim, Signal::CONT)
    }

    fn write_gap_max(&self, nodes: usize) -> Option<Duration> {
        (nodes > 2).then_some(FAILOVER_MAX)
    }

    fn remarks(&self) -> Vec<String> {
        vec![
            format!("other nodes took over in {} pauses", self.deposed),
            format!("after {} pauses, the resumed node answered direct reads", self.answering),
        ]
    }
}
