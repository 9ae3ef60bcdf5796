//! Requests and responses about partition data between nodes. The messages between replicas are in
//! [`notice`](crate::notice).

use std::sync::Arc;

use bytes::Bytes;
use clusterkit_core::id::{PartitionId, TopologyVersion};
use clusterkit_core::replica::{Ack, EpochIndex, Operation, ReadConsistency, SnapshotHeader};
use clusterkit_core::topology::Topology;
use clusterkit_storage::state_store::Digest;
use clusterkit_wire::versioned;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::error::{QueryError, WriteError};
use crate::monitoring::{MonitoringRequest, MonitoringResponse};
use crate::options::{QueryResponse, WriteResponse};
use crate::storage::DiskSpace;
use crate::watch::WatchPosition;

/// Version of all requests and responses.
const VERSION: u8 = 1;

/// A request from another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Request {
    /// A client's write to a partition that the receiver leads. If `detour` is true, the sender can't reach
    /// the leader: the receiver routes the write itself, and forwards it only to the leader.
    Write { partition: PartitionId, entry: Operation, ack: Ack, deadline_ms: u32, detour: bool },
    /// A client's query. `detour` is as in `Write`.
    Query { partition: PartitionId, query: Bytes, read: ReadConsistency, deadline_ms: u32, detour: bool },
    /// Begins the transfer of a snapshot. `digest` covers all its entries.
    SnapshotBegin { transfer: u64, header: SnapshotHeader, digest: Digest },
    /// A chunk of the snapshot's entries.
    SnapshotChunk {
        transfer: u64,
        number: u64,
        #[serde(with = "crate::compression::entries")]
        entries: Vec<(Bytes, Bytes)>,
    },
    /// All entries of the snapshot were sent.
    SnapshotEnd { transfer: u64 },
    /// Requests the events of partitions, from these positions on, or from now on. The response is sent once
    /// there are events, when `wait_ms` has passed, or when the same node sends another request.
    Events { cursors: Vec<(PartitionId, Option<WatchPosition>)>, wait_ms: u32 },
    /// Reports the disk space of the sender.
    Space(DiskSpace),
    /// A monitoring request for a dashboard.
    Monitoring(MonitoringRequest),
    /// Requests a topology with a later version, for a node without a controller.
    Topology { after: TopologyVersion },
}

/// Events of a partition from a position on. `epochs` has the epochs of all commands that are named, and of
/// the command before them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PartitionEvents {
    /// The events of all commands from `first` up to `next`, with the offsets of the commands.
    Events { first: u64, events: Vec<(u64, Bytes)>, next: u64, epochs: EpochIndex },
    /// Some of the events are no longer kept, or were never received. All commands below `applied` are
    /// applied.
    Forgotten { applied: u64, epochs: EpochIndex },
    /// The node has no replica of the partition, or its replica has commands that an unclean election has
    /// undone.
    NotHeld,
    /// An unclean election has undone commands before the position. All commands below `applied` are applied.
    Diverged { applied: u64, epochs: EpochIndex },
}

/// Response to a [`Request`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Response {
    Write(Result<WriteResponse, WriteError>),
    Query(Result<QueryResponse, QueryError>),
    /// True if the snapshot or its chunk is accepted.
    Snapshot(bool),
    /// The request was not understood.
    Refused,
    /// The events of each partition that has any.
    Events(Vec<(PartitionId, PartitionEvents)>),
    /// The report was received.
    Received,
    /// `None` if the node has nothing to report.
    Monitoring(Option<MonitoringResponse>),
    /// `None` if the node knows no later version.
    Topology(Option<Arc<Topology>>),
}

pub(crate) fn encode<T: Serialize>(body: &T) -> Bytes {
    versioned::encode(VERSION, body).into()
}

/// Returns `None` if the body has another version, or is malformed.
pub(crate) fn decode<T: DeserializeOwned>(body: &Bytes) -> Option<T> {
    versioned::decode(body, VERSION..=VERSION).ok()
}

/// Decodes `bytes` as a request, a response and a notice of another node. Returns true if they are one of these.
pub fn decode_for_fuzzing(bytes: &Bytes) -> bool {
    let is_notice = crate::notice::messages(bytes).count() > 0;
    is_notice | decode::<Request>(bytes).is_some() | decode::<Response>(bytes).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decoding_returns_the_encoded_snapshot_chunk() {
        let entry = |at: u32| (Bytes::from(at.to_string()), Bytes::from(vec![7; at as usize]));
        for count in [0, 1, 500] {
            let piece =
                Request::SnapshotChunk { transfer: 1, number: 2, entries: (0..count).map(entry).collect() };
            let bytes = encode(&piece);
            assert_eq!(decode(&bytes), Some(piece));
            assert_eq!(decode::<Request>(&bytes.slice(..bytes.len() - 1)), None);
        }
    }
}
