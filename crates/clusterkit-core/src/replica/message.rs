//! Messages between nodes about replicas.

use alloc::vec::Vec;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::action::ReplicaKey;
use super::record::{EpochIndex, LogTime, Record};
use super::shard::Shard;
use crate::id::{Epoch, Incarnation, PartitionId, ReplicaUid, TopologyVersion};

/// Message between nodes. Messages may be lost, repeated, delayed or reordered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// Message between the leader of a partition and a follower.
    Replica(ReplicaMessage),
    /// Request for support, sent by a node that serves linearizable reads to the followers of its
    /// partitions (rule L1). With a promise of support, the receiver guarantees: if it is elected leader of
    /// any partition later, nothing that it does as leader becomes visible before the promise has expired.
    SupportRequest {
        /// Incarnation of the requesting node.
        incarnation: Incarnation,
        /// Time of the request, by the clock of the requesting node.
        sent_at: Duration,
        /// Shard that asks. Only shards that have partitions in common with it answer.
        shard: Shard,
    },
    /// Promise of support, in response to `SupportRequest`. The requesting node counts the promise from the
    /// time of its request, shortens it a little, and relies on it only after all its partitions have
    /// adopted topology `version` (rule L3).
    Support {
        /// Incarnation of the requesting node, copied from the request.
        incarnation: Incarnation,
        /// Time of the request, copied from the request.
        sent_at: Duration,
        /// Version of the topology that the promising node had when it promised.
        version: TopologyVersion,
        /// Duration of the promise, by the clock of the promising node.
        lasts: Duration,
        /// Shard that promises. The promise covers only its partitions (rule L7).
        shard: Shard,
    },
}

impl Message {
    /// Returns true if this shard of the receiving node has to get the message.
    #[must_use]
    pub fn is_for(&self, receiver: Shard) -> bool {
        match self {
            Self::Replica(message) => receiver.contains(message.partition),
            Self::Support { shard, .. } | Self::SupportRequest { shard, .. } => receiver.overlaps(*shard),
        }
    }
}

/// Message about the replica of a follower. The receiver drops the message unless epoch, uid and
/// incarnation match those that it knows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaMessage {
    /// Partition that the message is about.
    pub partition: PartitionId,
    /// Epoch of the configuration that the sender knows.
    pub epoch: Epoch,
    /// Uid of the follower's replica.
    pub uid: ReplicaUid,
    /// Incarnation of the follower's node.
    pub incarnation: Incarnation,
    /// Content of the message.
    pub body: ReplicaMessageBody,
}

/// Content of a message about the replica of a follower.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaMessageBody {
    /// From the follower: end and last epoch of its durable log, to be compared with the leader's log (rule
    /// T1). The leader answers with `Append`, `Diverge` or a snapshot. The follower repeats the message
    /// until then.
    Attach {
        /// End of the follower's log.
        log_end: u64,
        /// Epoch of the last record in the follower's log.
        last_epoch: Epoch,
    },
    /// From the leader: records that continue the follower's log (rule W4). Without records, the message
    /// only reports how far the log is committed.
    Append {
        /// Offset of the first record.
        start: u64,
        /// Epoch of the record before the first one.
        previous_epoch: Epoch,
        /// The records.
        records: Vec<Record>,
        /// All records below this offset are committed.
        commit: u64,
    },
    /// From the follower: acknowledges durable records (rule W5).
    Ack {
        /// All records below this offset are durable on the follower.
        durable: u64,
        /// All records below this offset are committed, as far as the follower knows. A follower outside of the
        /// in-sync set has also applied them (rule S2).
        commit: u64,
    },
    /// From the leader: the logs diverge (rule T2). The follower truncates its log and attaches again.
    Diverge {
        /// Last epoch in the leader's log that is not later than the last epoch of the follower.
        epoch: Epoch,
        /// End of that epoch in the leader's log, or the end of the follower's log if that is lower.
        end: u64,
        /// End of the log that the follower reported. If the follower's log has another end by now, this
        /// message is outdated.
        log_end: u64,
        /// Last epoch that the follower reported.
        last_epoch: Epoch,
    },
    /// From the leader: asks whether the receiver still follows it (rule L5).
    Barrier {
        /// Number of the barrier.
        round: u64,
    },
    /// From the follower: confirms that it follows the leader in this epoch.
    BarrierAck {
        /// Number of the barrier.
        round: u64,
    },
    /// From any node: the epoch of the receiver's message has ended. `epoch` of this message is the current
    /// epoch.
    Fenced,
    /// From the follower, in response to `Diverge`: the leader lacks committed records (rule D5).
    Conflict {
        /// Epoch of the last record that the follower knows to be committed.
        commit_epoch: Epoch,
    },
    /// From the leader, in response to `Conflict`: the leader has newer committed records, so the follower is replaced.
    Superseded,
}

/// Header of a snapshot. Sent before the state and checked before the state is installed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotHeader {
    /// Partition of the snapshot.
    pub partition: PartitionId,
    /// Epoch of the leader that sends the snapshot.
    pub epoch: Epoch,
    /// Uid of the receiving replica.
    pub uid: ReplicaUid,
    /// Incarnation of the receiving node.
    pub incarnation: Incarnation,
    /// The state includes all records below this offset. They are committed.
    pub end: u64,
    /// Epochs of these records.
    pub epochs: EpochIndex,
    /// Timestamp of the last of these records, or a later time.
    pub time_last: LogTime,
}

impl SnapshotHeader {
    /// Returns the replica that the snapshot is for.
    #[must_use]
    pub fn receiver(&self) -> ReplicaKey {
        ReplicaKey { partition: self.partition, uid: self.uid }
    }
}
