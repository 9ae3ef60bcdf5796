//! The kinds of faults. Each implements the trait [`Fault`].

mod broken_disk;
mod clock;
mod damage;
mod full_disk;
mod kill;
mod lying_disk;
mod mixture;
mod partition;
mod pause;
mod power;

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use serde::Serialize;

use crate::cluster::Cluster;
use crate::failure::Failure;
use crate::fault_log::FaultLog;
use crate::load::LoadState;
use clusterkit_random::Random;

/// The resources that a fault can use while it is injected.
pub(crate) struct FaultContext<'a> {
    pub(crate) cluster: &'a mut Cluster,
    pub(crate) random: &'a mut Random,
    pub(crate) traffic: &'a LoadState,
    pub(crate) fault_log: &'a mut FaultLog,
}

/// How long a fault lasts, and the pause after it.
#[derive(Debug, Clone)]
pub(crate) struct FaultTiming {
    pub(crate) duration_range: Range<Duration>,
    pub(crate) pause_range: Range<Duration>,
}

impl FaultTiming {
    /// Creates a timing from ranges in milliseconds.
    fn of(duration_range: Range<u64>, pause_range: Range<u64>) -> Self {
        let time = |range: Range<u64>| Duration::from_millis(range.start)..Duration::from_millis(range.end);
        Self { duration_range: time(duration_range), pause_range: time(pause_range) }
    }
}

/// A kind of fault.
pub(crate) trait Fault {
    /// Prepares the fault before any node runs. Returns [`Failure::Lacking`] if this machine does not
    /// support it.
    fn prepare(&mut self, _cluster: &mut Cluster) -> Result<(), Failure> {
        Ok(())
    }

    /// Returns the duration of the fault and of the pause after it.
    fn timing(&self) -> FaultTiming;

    /// Injects the fault. The affected nodes are drawn at random.
    fn inject(&mut self, context: &mut FaultContext<'_>) -> Result<(), Failure>;

    /// Lifts the fault, so that all nodes can recover.
    fn lift(&mut self, context: &mut FaultContext<'_>) -> Result<(), Failure>;

    /// Returns the variant that was injected last, if there are several.
    fn variant(&self) -> Option<&'static str> {
        None
    }

    /// Returns the maximum time without an acknowledged write in a partition after the last fault, for a
    /// cluster of this number of nodes. `None` if the fault may leave a partition without enough connected
    /// replicas.
    fn write_gap_max(&self, _nodes: usize) -> Option<Duration> {
        None
    }

    /// Returns a reason if none of the faults had an effect. The run is invalid then.
    fn reason_without_effect(&self) -> Option<String> {
        None
    }

    /// Returns remarks for the report that are specific to this fault.
    fn remarks(&self) -> Vec<String> {
        Vec::new()
    }
}

/// Prepares a fault. If a command fails, the machine does not support the fault, and the settings of the
/// nodes are restored.
pub(crate) fn prepare(fault: &mut dyn Fault, cluster: &mut Cluster) -> Result<(), Failure> {
    let configs = cluster.configs.clone();
    fault.prepare(cluster).map_err(|failure| {
        cluster.configs = configs;
        match failure {
            Failure::Command { .. } => Failure::Lacking(failure.to_string()),
            failure => failure,
        }
    })
}

/// The kinds of faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum FaultKind {
    Blackout,
    BrokenDisk,
    Clock,
    Crash,
    Damage,
    FullDisk,
    Kill,
    LyingDisk,
    Mixture,
    Partition,
    Pause,
    PowerCut,
}

impl FaultKind {
    pub(crate) fn fault(self) -> Box<dyn Fault> {
        match self {
            Self::Blackout => Box::new(power::PowerCut::new(true)),
            Self::BrokenDisk => Box::<broken_disk::BrokenDisk>::default(),
            Self::Clock => Box::<clock::Clocks>::default(),
            Self::Crash => Box::new(kill::KillAll),
            Self::Damage => Box::<damage::Damage>::default(),
            Self::FullDisk => Box::<full_disk::FullDisk>::default(),
            Self::Kill => Box::<kill::Kill>::default(),
            Self::LyingDisk => Box::<lying_disk::LyingDisk>::default(),
            Self::Mixture => Box::<mixture::MixedFaults>::default(),
            Self::Partition => Box::<partition::Partition>::default(),
            Self::Pause => Box::<pause::Pause>::default(),
            Self::PowerCut => Box::new(power::PowerCut::new(false)),
        }
    }

    /// Returns true if leaders that may have been deposed are asked directly, to detect stale reads.
    pub(crate) fn reads_from_leaders(self) -> bool {
        matches!(self, Self::Clock | Self::Mixture | Self::Partition | Self::Pause)
    }

    /// Returns true if the fault can damage files. Each node's own replicas are then read in the end.
    pub(crate) fn damages_files(self) -> bool {
        matches!(self, Self::Damage | Self::LyingDisk | Self::Mixture)
    }

    fn name(self) -> &'static str {
        match self {
            Self::Blackout => "power cut of all",
            Self::BrokenDisk => "broken disk",
            Self::Clock => "clocks",
            Self::Crash => "kill all",
            Self::Damage => "damaged file",
            Self::FullDisk => "full disk",
            Self::Kill => "kill",
            Self::LyingDisk => "lying disk",
            Self::Mixture => "mixture",
            Self::Partition => "partition",
            Self::Pause => "pause",
            Self::PowerCut => "power cut",
        }
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::path::Path;

    use super::*;
    use crate::system::run;

    /// A fault whose preparation fails halfway.
    struct Half;

    impl Fault for Half {
        fn prepare(&mut self, cluster: &mut Cluster) -> Result<(), Failure> {
            cluster.configs[0].command_prefix.push("nowhere".to_owned());
            run("false").map(drop)
        }

        fn timing(&self) -> FaultTiming {
            FaultTiming::of(0..1, 0..1)
        }

        fn inject(&mut self, _context: &mut FaultContext<'_>) -> Result<(), Failure> {
            Ok(())
        }

        fn lift(&mut self, _context: &mut FaultContext<'_>) -> Result<(), Failure> {
            Ok(())
        }
    }

    #[test]
    fn a_failed_preparation_skips_the_fault_and_restores_the_nodes() {
        let home = tempfile::tempdir().expect("a folder");
        let mut cluster = Cluster::plan(Path::new("none"), home.path(), 1, 1).expect("planned");
        let failure = prepare(&mut Half, &mut cluster).expect_err("`false` fails");
        assert_matches!(&failure, Failure::Lacking(reason) if reason.contains("`false`"));
        assert!(cluster.configs[0].command_prefix.is_empty());
    }
}
