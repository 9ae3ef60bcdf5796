//! Inputs and outputs of [`HookScheduler`](super::HookScheduler): hook calls and their outcomes, actions, and reports to
//! the controller.

use alloc::string::String;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::id::{Epoch, Incarnation, NodeId, PartitionId, PartitionVersion, ReplicaUid};
use crate::time::Instant;
use crate::topology::EpochOrigin;

/// A stage in the life of a replica. Each stage is a hook of user code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[derive(strum::Display, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Stage {
    /// Creates the storage of a replica, or opens it after a restart.
    Prepare,
    /// Copies everything that the other replicas have.
    CatchUp,
    /// Ends the writes of the old leader.
    Seal,
    /// Starts to accept writes under the epoch of the new leader.
    Activate,
    /// Deletes the replica's data.
    Release,
}

impl Stage {
    /// Returns the name shown to people and used in metric labels.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Returns true if clients wait for the stage, so that it must never be delayed.
    pub(super) fn is_urgent(self) -> bool {
        matches!(self, Self::Seal | Self::Activate)
    }
}

/// A hook call with its arguments. A call that is repeated after a refusal or a restart has the same
/// arguments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HookCall {
    /// Create the storage of the replica, or open existing storage.
    Prepare {
        /// The partition.
        partition: PartitionId,
        /// Uid of the replica.
        uid: ReplicaUid,
    },
    /// Copy everything that the other replicas have.
    CatchUp {
        /// The partition.
        partition: PartitionId,
        /// Uid of the replica.
        uid: ReplicaUid,
        /// Epoch of the leader.
        epoch: Epoch,
        /// The leader.
        leader: NodeId,
        /// Number of times that earlier progress of the replica became void, for example because it left the
        /// in-sync set.
        lapses: u64,
        /// Version of the record that contains this replica. Nodes that have adopted this version also send
        /// new writes to the replica.
        version: PartitionVersion,
    },
    /// Stop accepting writes under `epoch`. All permits for them have ended.
    Seal {
        /// The partition.
        partition: PartitionId,
        /// The epoch that ends.
        epoch: Epoch,
        /// Why the epoch ends.
        cause: SealCause,
    },
    /// Start accepting writes under `epoch`.
    Activate {
        /// The partition.
        partition: PartitionId,
        /// The epoch that begins. External stores can use it as a fencing token.
        epoch: Epoch,
        /// How this node got the epoch.
        cause: ActivateCause,
    },
    /// Delete the data of the replica `uid`.
    Release {
        /// The partition.
        partition: PartitionId,
        /// Uid of the replica.
        uid: ReplicaUid,
    },
}

impl HookCall {
    /// Returns the stage of the call.
    #[must_use]
    pub fn stage(&self) -> Stage {
        match self {
            Self::Prepare { .. } => Stage::Prepare,
            Self::CatchUp { .. } => Stage::CatchUp,
            Self::Seal { .. } => Stage::Seal,
            Self::Activate { .. } => Stage::Activate,
            Self::Release { .. } => Stage::Release,
        }
    }

    /// Returns the partition of the call.
    #[must_use]
    pub fn partition(&self) -> PartitionId {
        match self {
            Self::Prepare { partition, .. }
            | Self::CatchUp { partition, .. }
            | Self::Seal { partition, .. }
            | Self::Activate { partition, .. }
            | Self::Release { partition, .. } => *partition,
        }
    }

    /// Returns true if both calls are for the same stage of the same replica under the same leader. The
    /// version of the record may differ, because it also changes for unrelated reasons.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        let copy = |call: &Self| match call {
            Self::CatchUp { partition, uid, epoch, lapses, .. } => Some((*partition, *uid, *epoch, *lapses)),
            _ => None,
        };
        self == other || copy(self).is_some() && copy(self) == copy(other)
    }
}

/// Why a leader stops accepting writes.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum SealCause {
    /// The given node takes over the leadership and must have every write.
    Handover(NodeId),
    /// Another epoch has begun, or the replica was removed. Writes accepted since then are void.
    Deposed,
    /// This node is stopping.
    Stopping,
}

/// How this node got an epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ActivateCause {
    /// The node became the leader at the start of the epoch.
    Elected(EpochOrigin),
    /// A handover was cancelled after `seal` was called, so the leader continues in the same epoch.
    Resumed,
}

/// Identifies the call that an outcome belongs to. Outcomes with an outdated token are ignored.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u64);

/// Outcome of a hook call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The stage is done.
    Done,
    /// The hook is not ready. Call it again after this pause.
    Deferred(Duration),
    /// The hook failed for this reason.
    Refused(String),
    /// The call was aborted.
    Aborted,
}

/// Work for the caller to carry out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HookAction {
    /// Abort a hook call. Report [`Outcome::Aborted`] once it has ended, or its own outcome if it has
    /// returned in the meantime.
    Abort {
        /// The call.
        token: Token,
    },
    /// Apply the partition's new record to writes that start from now on.
    Adopt {
        /// The partition.
        partition: PartitionId,
    },
    /// Ask a hook call to end. Its outcome must still be reported.
    Cancel {
        /// The call.
        token: Token,
    },
    /// Issue no more permits, and call [`handle_drained`](super::HookScheduler::handle_drained) when the last one
    /// has ended. [`OpenLease`](Self::OpenLease) with the same epoch cancels this request.
    CloseLease {
        /// Identifies the request; pass it back with the result.
        token: Token,
        /// The partition.
        partition: PartitionId,
        /// Epoch of the lease.
        epoch: Epoch,
    },
    /// End the lease for good, even if permits are still in use: its epoch is over.
    EndLease {
        /// The partition.
        partition: PartitionId,
        /// Epoch of the lease.
        epoch: Epoch,
    },
    /// Open the lease of this epoch, or open it again.
    OpenLease {
        /// The partition.
        partition: PartitionId,
        /// Epoch of the lease.
        epoch: Epoch,
    },
    /// Notify observers of this node that a hook has missed its deadline.
    HookLate {
        /// The partition.
        partition: PartitionId,
        /// The stage.
        stage: Stage,
    },
    /// Call a hook, and report its outcome with [`handle_outcome`](super::HookScheduler::handle_outcome).
    Run {
        /// Identifies the request; pass it back with the result.
        token: Token,
        /// The hook and its arguments.
        call: HookCall,
    },
    /// Write the list of replicas of which this node may hold data durably to disk, then call
    /// [`handle_saved`](super::HookScheduler::handle_saved).
    Save {
        /// Identifies the request; pass it back with the result.
        token: Token,
        /// The complete list, in order.
        replicas: alloc::vec::Vec<(PartitionId, ReplicaUid)>,
    },
}

/// Report to the controller. The node repeats it until the partition's record shows that the controller has
/// handled it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The node that sends the report.
    pub node: NodeId,
    /// Incarnation of the node.
    pub incarnation: Incarnation,
    /// The partition.
    pub partition: PartitionId,
    /// The content of the report.
    pub fact: ReportKind,
}

/// Content of a [`Report`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReportKind {
    /// The leader accepts writes under this epoch.
    Activated {
        /// Epoch of the leader.
        epoch: Epoch,
    },
    /// The replica has everything that its leader has.
    CaughtUp {
        /// Uid of the replica.
        uid: ReplicaUid,
        /// Epoch of the leader from which the replica caught up.
        epoch: Epoch,
        /// Number of lapses of the replica when it caught up.
        lapses: u64,
    },
    /// This node can't complete the stage, or not in time. The controller should roll it back.
    Declined {
        /// The stage.
        stage: Stage,
        /// Uid of the replica.
        uid: ReplicaUid,
        /// Epoch of the leader.
        epoch: Epoch,
        /// Version of the record that requested the stage.
        version: PartitionVersion,
        /// Reason given by the hook.
        reason: String,
    },
    /// The replica's data is damaged and was set aside. The replica must start again under a new uid (rule
    /// D2).
    Damaged {
        /// Uid of the replica.
        uid: ReplicaUid,
    },
    /// A hook has missed its deadline and is still running.
    Overran {
        /// The stage.
        stage: Stage,
    },
    /// No hook of this replica is late any more.
    OnTime,
    /// The leader has stopped accepting writes, and the target of its handover has every write (rule M3).
    Sealed {
        /// Epoch of the leader.
        epoch: Epoch,
        /// Version of the record that requested the handover.
        version: PartitionVersion,
    },
    /// The leader can't commit: none of its outstanding writes has made progress for a while, or a majority
    /// of the in-sync set can't reach it. Another replica should lead, if one can (rule F6). The leader
    /// continues until then. The report is valid for one second and must be repeated while the condition
    /// lasts.
    Stalled {
        /// Epoch of the leader.
        epoch: Epoch,
    },
}

/// Status of a stage in progress, for status pages and diagnostics.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StageStatus {
    /// The partition.
    pub partition: PartitionId,
    /// The stage.
    pub stage: Stage,
    /// When the stage began.
    pub since: Instant,
    /// When the stage became late, or `None` if it is on time.
    pub overdue_since: Option<Instant>,
    /// True if the hook is running now.
    pub running: bool,
    /// Number of times that the hook was called.
    pub calls: u32,
    /// Reason of the last refusal or deferral.
    pub reason: Option<String>,
    /// Last progress that the hook reported.
    pub progress: Option<Progress>,
}

/// Log position of a replica, reported by its node during an election.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// Epoch of the last write in the replica's log.
    pub last_epoch: Epoch,
    /// End offset of the replica's log, or any other number that grows with each write.
    pub log_end: u64,
    /// True if the node found missing or damaged data. The replica can't be elected until it has caught up
    /// again. If all in-sync replicas are damaged, the partition waits until an operator accepts the loss;
    /// then the one with the most data leads, and its epoch is marked as unclean.
    pub damaged: bool,
}

/// Progress of copying a replica.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Progress {
    /// Number of bytes copied so far.
    pub bytes: u64,
    /// Total number of bytes to copy, if known.
    pub bytes_total: Option<u64>,
}
