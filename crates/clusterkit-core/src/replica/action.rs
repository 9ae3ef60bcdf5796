//! Work that the replicas request, and the types of reads and writes.

use alloc::vec::Vec;
use core::ops::Range;

use serde::{Deserialize, Serialize};

use super::log::LogChangeId;
use super::log_clock::LeaderClock;
use super::message::{Message, SnapshotHeader};
use super::record::{LogTime, Record};
use crate::control::InSyncProposal;
use crate::id::{Epoch, Incarnation, NodeId, PartitionId, PartitionVersion, ReplicaUid};
use crate::time::Instant;

/// Id of a pending write, unique on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId {
    pub(super) number: u64,
    pub(super) partition: PartitionId,
}

/// Id of a pending read, unique on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadId(pub u64);

/// Work for the caller of [`Replicas`](super::Replicas). Begin the actions in the order in which they are
/// returned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Report a problem that operators should know about.
    Alarm {
        /// Affected partition.
        partition: PartitionId,
        /// The problem.
        alarm: Alarm,
    },
    /// Apply these committed records in order, then call `handle_applied`. Parts may be reported earlier. The next batch
    /// for the same replica follows only after the last record is reported.
    Apply {
        /// Replica whose state changes.
        replica: ReplicaKey,
        /// Offset of the first record.
        first: u64,
        /// Records to apply.
        records: Vec<Record>,
    },
    /// Report that a read can't be served.
    FailRead {
        /// The read.
        read: ReadId,
        /// Reason for the failure.
        error: ReadError,
    },
    /// Read durable records from the disk: about `bytes_max` bytes, but at least one record. Pass them to
    /// `handle_fetched`.
    Fetch {
        /// Replica whose log is read.
        replica: ReplicaKey,
        /// Token to pass to `handle_fetched`.
        token: FetchToken,
        /// Offsets of the records.
        range: Range<u64>,
        /// Approximate size of the records to read, in bytes.
        bytes_max: usize,
    },
    /// Change the log, after all earlier changes of the log. Call `handle_durable` when the change is
    /// durable.
    Log {
        /// Replica whose log changes.
        replica: ReplicaKey,
        /// Number of the change.
        op: LogChangeId,
        /// The change.
        change: LogChange,
    },
    /// Fetch a newer topology, because another node knows a later epoch. This action can follow every
    /// message, so the caller should combine several of them into one request.
    RefreshTopology {
        /// Partition with the later epoch.
        partition: PartitionId,
        /// Epoch that the other node knows.
        epoch: Epoch,
    },
    /// Replace the published lease of a replica: see [`ReadLease`]. Do this before the next action begins.
    PublishLease {
        /// Replica of the lease.
        replica: ReplicaKey,
        /// The new lease. `None` withdraws the previous one.
        lease: Option<ReadLease>,
    },
    /// Delete the log and the state of a replica that is no longer placed on this node.
    Remove {
        /// Replica to delete.
        replica: ReplicaKey,
    },
    /// Respond to a write.
    Reply {
        /// The write.
        request: RequestId,
        /// Result of the write.
        outcome: WriteOutcome,
    },
    /// Copy the state of a replaced replica to its successor on this node, like a snapshot (rule D4). Then call
    /// `handle_salvaged`.
    Salvage {
        /// Replica whose state is copied.
        from: ReplicaKey,
        /// Header of an empty snapshot for the successor. If the state is intact, set `end`, `epochs` and `time_last`.
        header: SnapshotHeader,
    },
    /// Send a message to a node. The message may be lost.
    Send {
        /// Receiver.
        to: NodeId,
        /// The message.
        message: Message,
    },
    /// Send the applied state to a follower that is too far behind, with the header returned by
    /// `snapshot_header`. Call `handle_snapshot_ended` when the transfer has ended.
    SendSnapshot {
        /// Replica whose state is sent.
        replica: ReplicaKey,
        /// Node of the follower.
        to: NodeId,
    },
    /// Evaluate the read on the applied state, then call `finish_read`, which decides whether the result
    /// may be returned.
    Serve {
        /// Replica whose state is read.
        replica: ReplicaKey,
        /// The read.
        read: ReadId,
        /// Current time for the evaluation, unless the last applied record is later. On the leader, the
        /// timestamp that the next record would get. On other replicas, never later than that.
        time: LogTime,
    },
    /// Send a request to the control plane. The request may be lost; it is repeated until a newer record of
    /// the partition is known. Requests of many partitions may be sent together.
    RequestControlPlane(ControlPlaneRequest),
}

/// Identifies a replica on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplicaKey {
    /// Partition of the replica.
    pub partition: PartitionId,
    /// Uid of the placement.
    pub uid: ReplicaUid,
}

/// Change of a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogChange {
    /// Append records.
    Append {
        /// Offset of the first record, which is the current end of the log.
        first: u64,
        /// Records to append.
        records: Vec<Record>,
    },
    /// Create an empty log, and record durably that it exists.
    Create,
    /// Replace the state and all records by the received snapshot, as soon as no batch is being applied to
    /// the old state. The log continues at the end of the snapshot. The change must be atomic: after a
    /// crash, either the old or the new data is there.
    Install(SnapshotHeader),
    /// Truncate the log.
    Truncate {
        /// New end of the log.
        end: u64,
    },
}

/// Request to the control plane.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ControlPlaneRequest {
    /// Make the target of the transfer the leader. The target has the complete log (rule M3).
    Handoff {
        /// Partition to hand over.
        partition: PartitionId,
        /// Version of the record that requested the transfer.
        version: PartitionVersion,
        /// Epoch of the current leader.
        epoch: Epoch,
        /// End of the leader's log.
        log_end: u64,
    },
    /// Elect another leader (rule F6b).
    Resign {
        /// Partition that needs another leader.
        partition: PartitionId,
        /// Version of the record that the leader knows.
        version: PartitionVersion,
        /// Epoch of the current leader.
        epoch: Epoch,
    },
    /// Change the in-sync set (rules S1 to S3).
    SetInSync(InSyncProposal),
    /// Report that writes are pending but nothing is committed any more, so that another replica can be
    /// elected (rule F6). The current leader continues to lead meanwhile, so this is not a resignation.
    Stalled {
        /// Stalled partition.
        partition: PartitionId,
        /// Version of the record that the leader knows.
        version: PartitionVersion,
        /// Epoch of the current leader.
        epoch: Epoch,
    },
}

/// Purpose of records that are read from the disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FetchToken {
    /// The records are applied to the state.
    Apply,
    /// The records are sent to a follower.
    Stream {
        /// Node of the follower.
        follower: NodeId,
        /// Incarnation of the follower.
        incarnation: Incarnation,
        /// Epoch of the leader.
        epoch: Epoch,
    },
}

/// Result of an accepted write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteOutcome {
    /// The write is as durable as requested. It is also applied, except with [`Ack::Leader`].
    Done {
        /// Epoch in which the record was written.
        epoch: Epoch,
        /// Offset of the record.
        offset: u64,
    },
    /// It is unknown whether the write takes effect. A retry with the same session request is safe.
    Unknown,
}

/// Condition for acknowledging a write.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Ack {
    /// Every replica has the record, and the leader has applied it.
    All,
    /// The leader has the record on disk. The response has no result, and the write is lost if the leader
    /// is lost.
    Leader,
    /// The record is committed and applied. The write survives every failure that leaves at least one
    /// in-sync replica.
    #[default]
    InSync,
}

/// A write was refused. Nothing changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProposeError {
    /// Leadership is being handed over to another replica. Retry shortly, at the new leader.
    #[error("the partition is being handed over to another leader; retry shortly")]
    HandingOver,
    /// Another replica leads the partition, or there is no leader. Retry at the leader.
    #[error("this node does not lead the partition in epoch {epoch}; retry on the leader")]
    NotLeader {
        /// Leader, if known.
        leader: Option<NodeId>,
        /// Latest epoch that this node knows.
        epoch: Epoch,
    },
    /// [`Ack::All`] was requested, but a replica is unavailable. Retry later, or use [`Ack::InSync`].
    #[error("a replica is unavailable, so Ack::All is not possible; retry later or use Ack::InSync")]
    NotAllReplicas,
    /// Too few in-sync replicas are reachable to commit anything. Retry later.
    #[error("too few in-sync replicas are reachable to commit a write; retry later")]
    NotEnoughReplicas,
    /// Too many writes are pending. Retry later.
    #[error("too many writes are pending; retry later")]
    Overloaded,
    /// A session can't be opened with [`Ack::Leader`], because it could be lost with the leader. Use
    /// [`Ack::InSync`] or [`Ack::All`].
    #[error("a session can't be opened with Ack::Leader; use Ack::InSync or Ack::All")]
    SessionNeedsInSync,
    /// The payload exceeds the size limit. Split it.
    #[error("the payload has {bytes} bytes, but the limit is {limit}; send less data")]
    TooLarge {
        /// Size of the payload, in bytes.
        bytes: usize,
        /// Maximum size of a payload, in bytes.
        limit: usize,
    },
}

/// A read was not served.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// The read could not be served before its deadline. Retry.
    #[error("the read could not be served before its deadline; retry with a longer timeout")]
    Late,
    /// The read needs the leader, and another replica leads or there is no leader. Also returned for
    /// [`ReadConsistency::Any`] if this replica may be behind the state that it showed before. Retry at the leader.
    #[error("this node does not lead the partition in epoch {epoch}; retry on the leader")]
    NotLeader {
        /// Leader, if known.
        leader: Option<NodeId>,
        /// Latest epoch that this node knows.
        epoch: Epoch,
    },
    /// Too many reads are pending. Retry later.
    #[error("too many reads are pending; retry later")]
    Overloaded,
    /// This node has no replica of the partition, or a damaged one. Retry at another node.
    #[error("this node has no usable replica of the partition; retry on another node")]
    NoReplica,
}

/// Consistency of a read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ReadConsistency {
    /// Any in-sync replica may answer, from the records that it has applied. Consecutive reads from the
    /// same node never return older state, except for responses marked as stale after a restart without a
    /// majority, and after a loss of data. Reads from different nodes may, and so may reads that a node forwards.
    Any,
    /// The leader answers from the records that it has applied, which include everything that earlier
    /// leaders showed to readers. A leader that was replaced while it was cut off answers, possibly with
    /// old data, until it learns of its successor.
    Leader,
    /// The response reflects every write that was acknowledged to any client before the read began. Only
    /// the leader answers.
    #[default]
    Linearizable,
    /// Any replica may answer that has applied all records below `min_end`. Use it to read your own writes.
    /// If the log is shorter, because writes with [`Ack::Leader`] or other data were lost, the leader answers with all records that it has.
    Session {
        /// Lower bound for the applied offset: [`ReadMetadata::applied`] of an earlier response, or the offset
        /// of a write plus 1.
        min_end: u64,
    },
}

/// Published lease of a leader, which lets other threads answer linearizable reads without
/// [`Replicas`](super::Replicas) (rule L4).
///
/// Such a read takes the published lease, checks that the lease [is valid](Self::is_valid), evaluates the query on
/// a state with at least the [committed records](Self::commit), and then checks that the lease that is published by
/// now [confirms](Self::confirms) the result. If one of these steps fails, pass the read to `Replicas`. A lease is
/// renewed only by reads that go through `Replicas`, so its short duration lets one through from time to time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadLease {
    /// Epoch of the leader.
    pub epoch: Epoch,
    /// Number of committed records. The state has to include all of them.
    pub commit: u64,
    pub(super) until: Instant,
    /// The leader's clock, and the time of the last record in its log.
    pub(super) clock: LeaderClock,
    pub(super) time_last: LogTime,
}

impl ReadLease {
    /// Returns true if the lease has not expired.
    #[must_use]
    pub fn is_valid(&self, now: Instant) -> bool {
        now < self.until
    }

    /// Returns the time for the evaluation of a query: the timestamp that the next record would get. If the
    /// last applied record is later, use its time.
    #[must_use]
    pub fn time(&self, now: Instant) -> LogTime {
        self.clock.time(now, self.time_last)
    }

    /// Decides whether the result of a read that began under the lease `begun` may be returned. Call this on
    /// the lease that is published after the evaluation, with the time after the evaluation.
    #[must_use]
    pub fn confirms(&self, begun: &Self, now: Instant) -> bool {
        self.epoch == begun.epoch && self.is_valid(now)
    }
}

/// Metadata of a response to a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadMetadata {
    /// Epoch of the configuration that the replica knew.
    pub epoch: Epoch,
    /// The state includes all records below this offset.
    pub applied: u64,
    /// True if the leader answered by its lease, without asking other nodes.
    pub by_lease: bool,
}

/// Result of [`finish_read`](super::Replicas::finish_read).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadOutcome {
    /// The read has to be evaluated again. Another `Action::Serve`, or `Action::FailRead`, follows.
    Again,
    /// The result may be returned.
    Done(ReadMetadata),
    /// The read is no longer known. An earlier `Action::FailRead` gave the reason.
    Gone,
}

/// Problem that operators should know about.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Alarm {
    /// The wall clock of a new leader is more than a minute behind the timestamps in its log.
    ClockBehind {
        /// Difference, in milliseconds.
        behind_ms: u64,
    },
    /// Data that the replica must have is missing or wrong. The replica serves nothing and has to be
    /// replaced.
    Damaged,
    /// The partition has continued without committed records of this follower (rule D5). `Damaged` follows.
    CommittedRecordsLost,
    /// This leader lacks committed records (rule D5). `Damaged` follows.
    LeaderOutdated {
        /// A node that has the records.
        follower: NodeId,
    },
}
