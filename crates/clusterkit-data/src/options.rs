//! Options and results of writes and queries.

use std::time::Duration;

use bytes::Bytes;
use clusterkit_core::id::Epoch;
use clusterkit_core::replica::{Ack, LogTime, ReadConsistency, SessionRequest};
use serde::{Deserialize, Serialize};

/// Options of a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteOptions {
    /// When the write is acknowledged. Default [`Ack::InSync`].
    pub ack: Ack,
    /// Session request of this write. Retries with the same session request take effect only once. Default
    /// `None`. With [`Ack::Leader`], the write succeeds even if it is then dropped because its session has ended.
    pub request: Option<SessionRequest>,
    /// Maximum time until the write is acknowledged, at most 1 minute. Default 5 s. While the partition has
    /// no leader, the write waits.
    pub deadline: Duration,
    /// True if this node may forward the write to the leader on another node. Default true.
    pub forward: bool,
    /// True if this node assigns a session request to a write that has none. The node can then safely repeat
    /// the write when the leader fails. Default true. If false, such a write fails with
    /// [`OutcomeUnknown`](crate::WriteError::OutcomeUnknown) instead, but costs a little less. Has no effect
    /// with [`Ack::Leader`] or without [`forward`](Self::forward).
    pub repeat: bool,
}

impl Default for WriteOptions {
    fn default() -> Self {
        Self {
            ack: Ack::InSync,
            request: None,
            deadline: Duration::from_secs(5),
            forward: true,
            repeat: true,
        }
    }
}

/// Options of a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadOptions {
    /// Consistency of the result. Default [`ReadConsistency::Linearizable`].
    pub read: ReadConsistency,
    /// Maximum time until the query is answered, at most 1 minute. Default 5 s.
    pub deadline: Duration,
    /// True if this node may forward the query to another node when it can't answer it itself. Default true.
    pub forward: bool,
}

impl Default for ReadOptions {
    fn default() -> Self {
        Self { read: ReadConsistency::Linearizable, deadline: Duration::from_secs(5), forward: true }
    }
}

/// Result of a successful write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WriteResponse {
    /// Epoch in which the command was written.
    pub epoch: Epoch,
    /// Offset of the command in the partition's log. If `replayed` is true, this is the offset of the repetition, and `epoch`
    /// its epoch. A read from there on reflects the write, but a watch from there misses the write's events.
    pub offset: u64,
    /// Response of the state machine. `None` with [`Ack::Leader`].
    pub response: Option<Bytes>,
    /// True if an earlier attempt of this request had already taken effect. `response` is the response to that
    /// attempt.
    pub replayed: bool,
}

/// Result of a successful query.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QueryResponse {
    /// Epoch of the partition, as the replica knows it.
    pub epoch: Epoch,
    /// All records below this offset were applied to the state that was queried.
    pub applied: u64,
    /// Time that the state machine used for the query: the time of the partition's log. On a follower it may
    /// be behind the leader's time, but never ahead.
    pub time: LogTime,
    /// Response of the state machine.
    pub response: Bytes,
}
