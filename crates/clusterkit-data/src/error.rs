//! Errors of writes and queries, and how to handle them.

use std::error::Error;

use clusterkit_core::id::{Epoch, NodeId};
use clusterkit_storage::checked::ReadFileError;
use clusterkit_storage::disk::Operation;
use clusterkit_storage::shared_log::OpenError as LogOpenError;
use clusterkit_storage::state_store::{OpenError as StateOpenError, StateError};
use serde::{Deserialize, Serialize};

use crate::limits::{
    COMMAND_BYTES_MAX, COMMAND_CHANGES_MAX, KEY_BYTES_MAX, RESPONSE_BYTES_MAX, VALUE_BYTES_MAX,
};
use crate::storage::{OpenError, STATE_NAME, is_failed_read};

/// A write failed. Nothing was written, unless the error is [`OutcomeUnknown`](Self::OutcomeUnknown).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum WriteError {
    /// The command would change or return more data than the limits allow. Nothing was changed. The same
    /// command fails again unless the state has changed. Split the command.
    #[error(transparent)]
    EffectTooLarge(LimitExceeded),
    /// The cluster hasn't formed yet, or it has no such partition.
    #[error(
        "unknown partition; check its number, or try again later if the cluster is forming or this node is starting"
    )]
    NoPartition,
    /// The command would add data, but the disk of an in-sync replica is nearly full. Delete data or free
    /// disk space, then retry. Deletes are still accepted, unless a disk is completely full.
    #[error(
        "the disks of these nodes are nearly full: {}; free disk space, or delete data unless deletes are refused too; then try again",
        names(nodes)
    )]
    NoSpace {
        /// Nodes whose disks are nearly full.
        nodes: Vec<NodeId>,
    },
    /// This node doesn't lead the partition, and the request was not to be forwarded. Retry at the leader.
    #[error("this node does not lead the partition (epoch {epoch}); send the request to the leader")]
    NotLeader {
        /// Leader of the partition, if this node knows it.
        leader: Option<NodeId>,
        /// Epoch of the partition, as this node knows it.
        epoch: Epoch,
    },
    /// With [`Ack::All`](clusterkit_core::replica::Ack::All): a replica is unavailable. Retry later, or use a
    /// weaker level.
    #[error("not all replicas are available; try again later or use a weaker ack level")]
    NotAllReplicas,
    /// Too few in-sync replicas can be reached to commit a write. Retry once they are back. If their nodes are
    /// alive and only slow, the write has waited for them until its deadline.
    #[error(
        "too few in-sync replicas to commit the write (unavailable nodes: {}); retry when they are back",
        names(missing)
    )]
    NotEnoughReplicas {
        /// Nodes whose replicas are unavailable.
        missing: Vec<NodeId>,
    },
    /// The write may or may not have taken effect. A retry with the same session request is safe.
    #[error(
        "the outcome of the write is unknown: it may have taken effect; read the data before you write again"
    )]
    OutcomeUnknown,
    /// Too many requests are in progress. Retry later.
    #[error("too many requests in progress; try again later")]
    Overloaded,
    /// The session of the request has expired or never existed. Whether an earlier attempt took effect is no
    /// longer known.
    #[error(
        "the session has expired or does not exist; open a new one, and read the data before you write again"
    )]
    SessionExpired,
    /// A session can't be opened with [`Ack::Leader`](clusterkit_core::replica::Ack::Leader).
    #[error("a session can't be opened with Ack::Leader; use Ack::InSync or Ack::All")]
    SessionNeedsInSync,
    /// The session has answered many later requests and no longer keeps the response to this one.
    #[error("the session no longer keeps the response to this request; read the data before you write again")]
    SessionTooOld,
    /// This node is stopping, or its disk failed. Retry at another node.
    #[error("this node is stopping; try another node")]
    Stopped,
    /// The command is too large. Split it.
    #[error("the command has {bytes} bytes, the limit is {limit}; split the command")]
    TooLarge {
        /// Size of the command, in bytes.
        bytes: usize,
        /// Maximum size, in bytes.
        limit: usize,
    },
    /// The partition had no leader, or its leader couldn't be reached before the deadline. Nothing was
    /// written. Retry.
    #[error("the partition has no leader, or its leader could not be reached in time; try again")]
    Unavailable,
}

/// The effect of a command exceeds a limit of the state. Every replica refuses the command, and nothing has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum LimitExceeded {
    /// The response is too large. Its size, in bytes.
    #[error("the command's response has {0} bytes, the limit is {RESPONSE_BYTES_MAX}; return less data")]
    Response(u64),
    /// The changed keys and values are too large. A lower bound of their total size, in bytes.
    #[error("the command changes at least {0} bytes, the limit is {COMMAND_BYTES_MAX}; split the command")]
    Bytes(u64),
    /// Too many entries are changed. A lower bound of their number.
    #[error(
        "the command changes at least {0} entries, the limit is {COMMAND_CHANGES_MAX}; split the command"
    )]
    Changes(u64),
    /// A key is too large. Its size, in bytes.
    #[error("the command changes a key of {0} bytes, the limit is {KEY_BYTES_MAX}; use a shorter key")]
    Key(u64),
    /// A value is too large. Its size, in bytes.
    #[error("the command writes a value of {0} bytes, the limit is {VALUE_BYTES_MAX}; split the value")]
    Value(u64),
}

/// A query failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum QueryError {
    /// The replica that was queried is damaged or missing. Retry: another replica will answer.
    #[error("the replica is damaged or missing; try again")]
    Damaged,
    /// The cluster hasn't formed yet, or it has no such partition.
    #[error(
        "unknown partition; check its number, or try again later if the cluster is forming or this node is starting"
    )]
    NoPartition,
    /// This node can't answer the query, and the request was not to be forwarded. Retry at the leader.
    #[error("this node cannot answer the query (epoch {epoch}); send it to the leader")]
    NotLeader {
        /// Leader of the partition, if this node knows it.
        leader: Option<NodeId>,
        /// Epoch of the partition, as this node knows it.
        epoch: Epoch,
    },
    /// Too many requests are in progress. Retry later.
    #[error("too many requests in progress; try again later")]
    Overloaded,
    /// This node is stopping, or its disk failed. Retry at another node.
    #[error("this node is stopping; try another node")]
    Stopped,
    /// No replica could answer before the deadline. Retry.
    #[error(
        "no replica answered the read in time; try again, and check the health of the cluster; for a session read, check that `min_index` or the token is from this cluster"
    )]
    Unavailable,
    /// Another node has to answer, but the query or its response doesn't fit into a message of 16 MiB. A retry fails, too.
    #[error(
        "the query or its response needs a message of {bytes} bytes, the limit is {limit}; split the query"
    )]
    TooLarge {
        /// Size of the message, in bytes.
        bytes: usize,
        /// Maximum size, in bytes.
        limit: usize,
    },
    // New variants come last, because nodes send their numbers.
    /// The state machine panicked. Nothing was changed, and the node continues. A retry probably fails, too.
    #[error(
        "the query caused a panic; report this as a bug, with the panic message from the nodes' standard error"
    )]
    Panicked,
}

impl OpenError {
    /// Returns true if the stored data is damaged, so that every further attempt to open it fails, too. A
    /// node that knows other nodes sets the damaged data aside by itself, and the other nodes send it
    /// everything again. This error is only returned to a node that formed its cluster alone, and to a node
    /// whose data was damaged repeatedly. If the cluster has other nodes, move the directory aside and start
    /// the node again.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Identity(error)
            | Self::Log(LogOpenError::Format(error))
            | Self::StateOpen(StateOpenError::Manifest(error)) => {
                matches!(error, ReadFileError::Damaged { .. })
            }
            Self::Missing { .. } => true,
            Self::Log(
                LogOpenError::Damaged { .. }
                | LogOpenError::FormatMissing { .. }
                | LogOpenError::SegmentsMissing { .. },
            ) => true,
            Self::StateOpen(StateOpenError::Foreign { .. } | StateOpenError::ManifestMissing { .. }) => true,
            _ => false,
        }
    }

    /// Returns what to do if files are damaged or can't be accessed. Empty for other causes, which have their own advice.
    pub(crate) fn advice(&self) -> &'static str {
        let mut causes = std::iter::successors(self.source(), |&cause| cause.source());
        let is_log = match self {
            Self::Missing { path } => !path.ends_with(STATE_NAME),
            _ => matches!(self, Self::Log(_)),
        };
        if self.is_damage() && !is_log {
            " (add .damaged-1 to the name of the directory of the partitions, keep it, and start the node again: it copies the data \
             from other nodes; if they lack it, see \"Partitions that wait for missing data\" in docs/operations.md)"
        } else if self.is_damage() {
            " (if other nodes have replicas of all partitions, add .damaged-1 to the name of the directory of the partitions and start the node again, to copy the data from them; otherwise see \"A damaged log\" in docs/operations.md)"
        } else if self.is_failed_read() {
            " (check the disk, then restart; if the error remains, see \"An unreadable file\" in docs/operations.md)"
        } else if causes.any(|cause| cause.downcast_ref::<std::io::Error>().is_some()) {
            " (check the disk, its free space and the permissions of the files, then start the node again)"
        } else {
            ""
        }
    }

    fn is_failed_read(&self) -> bool {
        match self {
            Self::Identity(ReadFileError::Disk(error))
            | Self::Log(LogOpenError::Format(ReadFileError::Disk(error)))
            | Self::StateOpen(StateOpenError::Manifest(ReadFileError::Disk(error)))
            | Self::Log(LogOpenError::Disk(error) | LogOpenError::Unreadable(error))
            | Self::Disk(error) => error.operation == Operation::Read,
            Self::StateOpen(StateOpenError::State(error)) => is_failed_state_read(error),
            _ => false,
        }
    }
}

/// Returns what to do after an error of the state store.
pub(crate) fn state_advice(error: &StateError) -> &'static str {
    if matches!(error, StateError::Engine(_)) {
        "restart the node"
    } else if is_failed_state_read(error) {
        "check the disk, then restart; if the error remains, see \"An unreadable file\" in docs/operations.md"
    } else {
        "check the disk and its free space, then restart"
    }
}

fn is_failed_state_read(error: &StateError) -> bool {
    match error {
        StateError::Disk(error) => error.operation == Operation::Read,
        StateError::Damaged(damage) => is_failed_read(damage),
        _ => false,
    }
}

fn names(nodes: &[NodeId]) -> String {
    let names: Vec<_> = nodes.iter().map(NodeId::as_str).collect();
    names.join(", ")
}
