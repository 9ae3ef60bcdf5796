//! Mistakes that are planted in the code, to check that a run detects them.
//!
//! Of the replication rules, only those are disabled whose violation shows within a few runs. The others take
//! thousands of runs. The simulation of replicas in `clusterkit-proof` tests all of them.

use std::fmt;

use clusterkit_api::{ServiceRequest, graph, kv, queue};
use clusterkit_core::replica::{Config, DisabledRules, Mistake, SessionConfig};
use clusterkit_data::Options;

use crate::faults::Fault;

/// One in this many commands in a log is ignored.
const FORGOTTEN_OF: u64 = 40;
/// The node whose state is to differ. It is one of the nodes that form the cluster.
const DIFFERING_NODE: u32 = 2;

/// The rules, each with the faults that expose its violation quickly.
const RULES: &[(Mistake, &[Fault])] = &[
    (Mistake::AckBeforeDurable, &[Fault::CutPowerOfAll, Fault::SlowDisk]),
    (Mistake::AppendAnywhere, &[Fault::Kill, Fault::Partition, Fault::PacketLoss]),
    (Mistake::ApplyUncommitted, &[Fault::Kill, Fault::Partition, Fault::Pause]),
    (Mistake::AttachUnchecked, &[Fault::Kill, Fault::CutPower, Fault::Partition]),
    (Mistake::CommitByAnyMember, &[Fault::Kill, Fault::Partition, Fault::Pause]),
    (Mistake::CommitByMajority, &[Fault::Kill, Fault::Pause, Fault::DiskLost]),
    (Mistake::CommitOwnUnsynced, &[Fault::CutPowerOfAll, Fault::SlowDisk, Fault::Kill]),
    (Mistake::ProgressKeptAcrossUid, &[Fault::DiskLost, Fault::Leave, Fault::Join]),
    (Mistake::ReadAtOnce, &[Fault::Pause, Fault::Partition, Fault::OneWay]),
    (Mistake::SessionsIgnored, &[Fault::Reset, Fault::Kill, Fault::Partition]),
    (Mistake::StampBackwards, &[Fault::ClockJump, Fault::Kill]),
    (Mistake::TruncateToCommit, &[Fault::Kill, Fault::Partition, Fault::Pause]),
];

/// A mistake that is planted in the code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum PlantedMistake {
    /// Some changes of the graph are acknowledged, but not made.
    ForgetsGraph,
    /// Some operations on jobs are acknowledged, but not carried out.
    ForgetsJobs,
    /// Some writes to keys are acknowledged, but not carried out.
    ForgetsKeys,
    /// One node ignores some of the commands that all other nodes apply.
    OneDiffers,
    /// A rule of the replication is disabled.
    Rule(Mistake),
}

impl PlantedMistake {
    /// Returns all mistakes.
    pub fn all() -> impl Iterator<Item = Self> {
        let own = [Self::ForgetsGraph, Self::ForgetsJobs, Self::ForgetsKeys, Self::OneDiffers];
        own.into_iter().chain(RULES.iter().map(|(mistake, _)| Self::Rule(*mistake)))
    }

    /// Returns the mistake with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        let rules = Mistake::ALL.iter().copied().map(Self::Rule);
        Self::all().chain(rules).find(|mutant| mutant.to_string() == name)
    }

    /// Returns the faults that expose the mistake quickly.
    #[must_use]
    pub fn exposing_faults(self) -> &'static [Fault] {
        let rule = RULES.iter().find(|(mistake, _)| self == Self::Rule(*mistake));
        rule.map_or(Fault::ALL, |(_, faults)| faults)
    }

    /// Returns a description of the mistake in one line.
    #[must_use]
    pub fn description(self) -> &'static str {
        match self {
            Self::ForgetsGraph => "some changes of the graph are acknowledged but not made",
            Self::ForgetsJobs => "some operations on jobs are acknowledged but not carried out",
            Self::ForgetsKeys => "some writes to keys are acknowledged but not carried out",
            Self::OneDiffers => "one node ignores some commands that the others apply",
            Self::Rule(mistake) => mistake.description(),
        }
    }

    /// Disables the rule of this mistake in the options of the replication, if it is a mistake of the
    /// replication.
    pub(crate) fn plant(self, options: Options) -> Options {
        let Self::Rule(mistake) = self else { return options };
        let mistakes = DisabledRules::only(mistake);
        options
            .replicas(Config { mistakes, ..Config::default() })
            .sessions(SessionConfig { mistakes, ..SessionConfig::default() })
    }

    /// Returns true if node `number` has to ignore `command`, which is at `offset` of a log.
    pub(crate) fn forgets(self, number: u32, offset: u64, command: &[u8]) -> bool {
        let is_meant = match self {
            Self::ForgetsGraph => graph::GraphCommand::decode(command).is_ok(),
            Self::ForgetsJobs => queue::QueueCommand::decode(command).is_ok(),
            Self::ForgetsKeys => kv::KvCommand::decode(command).is_ok(),
            Self::OneDiffers => number == DIFFERING_NODE,
            Self::Rule(_) => false,
        };
        is_meant && offset.is_multiple_of(FORGOTTEN_OF)
    }
}

impl fmt::Display for PlantedMistake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Rule(mistake) => f.write_str(mistake.name()),
            other => fmt::Debug::fmt(other, f),
        }
    }
}
