//! Several kinds of faults in turn on one cluster, each after the cluster has recovered from the last one.

use std::time::Duration;

use super::{Fault, FaultContext, FaultKind, FaultTiming, prepare};
use crate::cluster::Cluster;
use crate::failure::Failure;

/// Kinds that can be combined. The others need special disks.
const KINDS: [FaultKind; 7] = [
    FaultKind::Kill,
    FaultKind::Partition,
    FaultKind::Pause,
    FaultKind::Blackout,
    FaultKind::Crash,
    FaultKind::Clock,
    FaultKind::Damage,
];

/// Injects different kinds of faults in turn.
#[derive(Default)]
pub(super) struct MixedFaults {
    faults: Vec<(&'static str, Box<dyn Fault>)>,
    /// Kinds that this machine does not support, with the reasons.
    skipped: Vec<String>,
    injected: usize,
}

impl MixedFaults {
    /// Returns the kind that was injected last.
    fn last(&mut self) -> &mut dyn Fault {
        let turn = (self.injected - 1) % self.faults.len();
        self.faults[turn].1.as_mut()
    }
}

impl Fault for MixedFaults {
    fn prepare(&mut self, cluster: &mut Cluster) -> Result<(), Failure> {
        for kind in KINDS {
            let mut fault = kind.fault();
            match prepare(fault.as_mut(), cluster) {
                Ok(()) => self.faults.push((kind.name(), fault)),
                Err(Failure::Lacking(reason)) => {
                    self.skipped.push(format!("{kind}: SKIPPED: {reason}"));
                }
                Err(failure) => return Err(failure),
            }
        }
        Ok(())
    }

    fn timing(&self) -> FaultTiming {
        FaultTiming::of(300..2_000, 500..1_500)
    }

    /// Waits until the cluster has recovered, since a damaged file may cost a replica.
    fn inject(&mut self, context: &mut FaultContext<'_>) -> Result<(), Failure> {
        context.cluster.wait_until_recovered()?;
        self.injected += 1;
        let injected = self.last().inject(context);
        // Whether the nodes support a kind can show only when they run.
        let Err(Failure::Lacking(reason)) = injected else { return injected };
        let (name, _) = self.faults.remove((self.injected - 1) % self.faults.len());
        self.skipped.push(format!("{name}: SKIPPED: {reason}"));
        self.last().inject(context)
    }

    fn lift(&mut self, context: &mut FaultContext<'_>) -> Result<(), Failure> {
        if self.injected > 0 { self.last().lift(context) } else { Ok(()) }
    }

    fn variant(&self) -> Option<&'static str> {
        let last = self.injected.checked_sub(1)?;
        Some(self.faults[last % self.faults.len()].0)
    }

    fn write_gap_max(&self, nodes: usize) -> Option<Duration> {
        let last = self.injected.checked_sub(1)?;
        self.faults[last % self.faults.len()].1.write_gap_max(nodes)
    }

    fn remarks(&self) -> Vec<String> {
        let remarks = self.faults.iter().flat_map(|(_, fault)| fault.remarks());
        self.skipped.iter().cloned().chain(remarks).collect()
    }
}
