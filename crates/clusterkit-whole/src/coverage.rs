//! Counts which faults occurred during which activities of the cluster.

use std::collections::BTreeMap;
use std::fmt;

use clusterkit::{ClusterKit, Partition};

use crate::faults::Fault;

/// An activity of a cluster. Several of them can take place at the same time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Activity {
    /// A replica is not in sync, and is being created or updated.
    CatchUp,
    /// A partition has no leader.
    Election,
    /// A leader hands a partition over.
    Handoff,
    /// A replica moves from one node to another.
    Move,
    /// There is no controller.
    NoController,
    /// None of the others: the cluster only serves requests.
    Serving,
    /// A node is not up yet.
    Starting,
}

impl Activity {
    /// All activities.
    pub const ALL: [Self; 7] = [
        Self::CatchUp,
        Self::Election,
        Self::Handoff,
        Self::Move,
        Self::NoController,
        Self::Serving,
        Self::Starting,
    ];

    /// Returns the activity with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|step| format!("{step:?}") == name)
    }

    /// Returns in how many of a thousand milliseconds a fault occurs at once during this activity. The value
    /// is higher for shorter activities.
    pub(crate) fn fault_permille(self) -> u64 {
        match self {
            Self::Handoff => 50,
            Self::Move => 20,
            Self::Election | Self::NoController => 4,
            Self::CatchUp | Self::Serving | Self::Starting => 0,
        }
    }

    /// Returns the current activities, as seen by a node.
    pub(crate) fn seen_by(kit: &ClusterKit, is_starting: bool) -> Vec<Self> {
        let topology = kit.topology();
        let any = |holds: fn(&Partition) -> bool| topology.partitions.iter().any(|record| holds(record));
        let steps = [
            (Self::CatchUp, any(|record| record.in_sync.len() < record.replicas.len())),
            (Self::Election, any(|record| record.leader.is_none())),
            (Self::Handoff, any(|record| record.transfer_target.is_some())),
            (Self::Move, any(|record| record.replica_move.is_some())),
            (Self::NoController, kit.protocol().control_plane().controller.is_none()),
            (Self::Starting, is_starting),
        ];
        let mut steps: Vec<Self> =
            steps.into_iter().filter(|(_, is_on)| *is_on).map(|(step, _)| step).collect();
        if steps.is_empty() {
            steps.push(Self::Serving);
        }
        steps
    }
}

/// Counts how often each fault occurred during each activity.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Coverage {
    counts: BTreeMap<(Fault, Activity), u64>,
}

impl Coverage {
    /// Counts a fault that occurred during an activity.
    pub fn count(&mut self, fault: Fault, step: Activity) {
        self.add(fault, step, 1);
    }

    /// Adds a number of faults that occurred during an activity.
    pub fn add(&mut self, fault: Fault, step: Activity, count: u64) {
        *self.counts.entry((fault, step)).or_default() += count;
    }

    /// Returns all counts.
    pub fn counts(&self) -> impl Iterator<Item = (Fault, Activity, u64)> + '_ {
        self.counts.iter().map(|((fault, step), count)| (*fault, *step, *count))
    }

    /// Returns the combinations that never occurred.
    #[must_use]
    pub fn gaps(&self) -> Vec<(Fault, Activity)> {
        let all = Fault::ALL.iter().flat_map(|fault| Activity::ALL.iter().map(|step| (*fault, *step)));
        all.filter(|pair| !self.counts.contains_key(pair)).collect()
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<16}", "")?;
        Activity::ALL.iter().try_for_each(|step| write!(f, "{:>13}", format!("{step:?}")))?;
        for fault in Fault::ALL {
            write!(f, "\n{:<16}", format!("{fault:?}"))?;
            for step in Activity::ALL {
                write!(f, "{:>13}", self.counts.get(&(*fault, step)).copied().unwrap_or_default())?;
            }
        }
        Ok(())
    }
}
