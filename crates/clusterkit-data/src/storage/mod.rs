//! The storage of a node's replicas: their log and their states on a disk. It carries out the actions of
//! [`Replicas`] that concern the disk.
//!
//! [`Replicas`]: clusterkit_core::replica::Replicas
//!
//! All replicas share one log, so that one sync makes the recent writes of all of them durable. A state is
//! the result of applying the log, and is written to the disk at checkpoints. The log and the states identify
//! a replica by its uid.
//!
//! | module | purpose |
//! | --- | --- |
//! | `codec` | encoding of records and notes in the log |
//! | `rows` | the library's own rows beside the users' entries: sessions, epochs, time |
//! | `open` | opens the storage, and recovers the replicas of an earlier run |
//! | `log_worker` | changes, syncs, reads and compacts the log |
//! | `state_worker` | applies records to states |
//! | `query_worker` | answers queries |
//! | `memory_view` | limits what queries and commands read outside the threads of the storage |
//! | `maintenance` | makes checkpoints, frees space, finds and repairs damage |
//! | `snapshot` | states that are sent to other nodes or received from them |
//! | `disk_space` | measures the free disk space |
//! | `tails` | log records that are kept for followers which are sent a snapshot |
//! | `queue` | queues of the workers |
//! | `threads` | runs each worker in a thread or in a task |
//!
//! Workers are plain structs that take inputs and report [`StorageEvent`]s, so that a simulation can run
//! them.
//!
//! # What is stored
//!
//! - Records, in the replica's stream of the log. The note of the stream contains the partition, the last
//!   known commit offset, and whether a snapshot is about to replace the state.
//! - The state, with the offset after the last applied record. It is never ahead of the durable part of the
//!   log, because only durable records are applied.
//! - A snapshot is installed in three steps, each of which is durable before the next begins: the note gets
//!   the end of the snapshot, the state is replaced, and the stream starts again at that end. After a crash
//!   between the last two steps, the state is ahead of its log. The note distinguishes this from damage, and
//!   the last step is completed when the storage is opened. Replacing the state takes a checkpoint of all
//!   states, so the maintenance does it, and only later inputs for the same replica wait.
//!
//! # Failures
//!
//! - If a write or a sync fails, the whole storage stops, with one [`StorageEvent::Failed`]. Nothing is
//!   retried (rule D3).
//! - Changes that have no room on the disk wait, in order, and are not reported as durable or applied until
//!   they are. The engine sees earlier from [`DiskGauge`] that space is short, and refuses commands that add
//!   data. The installation of a snapshot goes first, and replaces the waiting changes of its log.
//! - Damage takes only the affected replicas out of service, with one [`StorageEvent::Damaged`] each. A damaged
//!   state is deleted, so that its replica is still known as damaged after a restart. After damage to the log, the state
//!   stays (rule D4).

mod codec;
mod disk_space;
mod limits;
mod log_worker;
mod maintenance;
mod memory_view;
mod open;
mod query_worker;
mod queue;
mod rows;
mod shared;
mod snapshot;
mod state_worker;
mod tails;
#[cfg(test)]
pub(crate) mod tests;
mod threads;

use std::sync::Arc;

use bytes::Bytes;
use clusterkit_core::replica::{FetchToken, LogChangeId, ReadId, Record, ReplicaKey};
use clusterkit_storage::disk::DiskError;
use clusterkit_storage::shared_log::ChangeError;
use clusterkit_storage::state_store::StateError;

use crate::error::{QueryError, WriteError};

pub(crate) use self::codec::{decode_record, put_record};
pub(crate) use self::disk_space::{
    DiskGauge, DiskSpace, SpaceLevel, log_headroom, state_headroom, urgent_log_headroom,
};
pub(crate) use self::limits::QUEUED_BYTES_MAX;
pub(crate) use self::log_worker::{BackgroundTask, LogInput, LogWorker};
pub(crate) use self::maintenance::Maintenance;
pub use self::open::OpenError;
pub(crate) use self::open::{
    LOG_NAME, NodeStorage, Options, STATE_NAME, StateOptions, check_present, renumber_set_aside, set_aside,
};
pub(crate) use self::query_worker::{QueryResult, QueryWorker, QueuedQuery};
pub(crate) use self::queue::{Queue, StateQueue};
pub(crate) use self::shared::is_failed_read;
pub(crate) use self::snapshot::{Receiver, Snapshots};
pub(crate) use self::state_worker::{Batch, StateInput, StateWorker};
pub(crate) use self::tails::KeptTail;
#[cfg(test)]
pub(crate) use self::tails::Tails;
pub(crate) use self::threads::{RunningStorage, StorageHandles};

/// Callback that receives the events of the storage. The workers' threads call it, so it must not block. It
/// may push into the queues of the storage, but must not call the storage in any other way.
pub(crate) type EventSink = Arc<dyn Fn(StorageEvent) + Send + Sync>;

/// An event of the storage.
#[derive(Debug)]
pub(crate) enum StorageEvent {
    /// A batch of records, or its next part, was applied.
    Applied {
        /// Replica whose state changed.
        key: ReplicaKey,
        /// Offset of the first record.
        first: u64,
        /// Offset after the last record.
        end: u64,
        /// Result of each record, by offset.
        results: Vec<(u64, ApplyResult)>,
        /// Events that the state machine emitted, by offset.
        events: Vec<(u64, Bytes)>,
    },
    /// Stored data of a replica is damaged. This is reported once per replica, and the replica is not served
    /// any more.
    Damaged {
        /// The damaged replica.
        key: ReplicaKey,
    },
    /// These changes, and all changes before them, are durable.
    Durable(Vec<(ReplicaKey, LogChangeId)>),
    /// A query was answered.
    QueryDone {
        /// Replica that was queried.
        key: ReplicaKey,
        /// Id of the query.
        read: ReadId,
        /// Result of the query.
        result: Result<QueryResult, QueryError>,
    },
    /// The storage has stopped. This is reported once. The node must stop.
    Failed(Arc<StorageError>),
    /// Records were read back from the log.
    Fetched {
        /// Replica whose log was read.
        key: ReplicaKey,
        /// Token of the request.
        token: FetchToken,
        /// Offset of the first record.
        first: u64,
        /// The records. Empty if they can't be read.
        records: Vec<Record>,
    },
    /// The start of a replica's log was released.
    Released {
        /// Replica of the log.
        key: ReplicaKey,
        /// New first offset of the log.
        start: u64,
    },
    /// The free disk space allows more or fewer operations than before: see [`DiskGauge::space`].
    SpaceChanged,
}

/// Result of applying a record: the response, which is empty if the record contains no command, and whether
/// it is the response to an earlier attempt.
pub(crate) type ApplyResult = Result<(Bytes, bool), WriteError>;

/// The reason why the storage has stopped.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StorageError {
    /// The log failed. Recent changes may not be durable.
    #[error("the log failed; check the disk, its free space and the data directory before you restart")]
    Log(#[source] ChangeError),
    /// The log has the maximum number of streams. Changes that were reported as durable are durable. Place
    /// fewer partitions on this node.
    #[error("the log has no room for another partition; place fewer partitions on this node")]
    LogFull(#[source] ChangeError),
    /// The disk failed to read a part of the log. If the error remains, the next start reports the affected replicas as damaged.
    #[error("the log cannot be read; check the disk, then restart")]
    LogUnreadable(#[source] DiskError),
    /// A thread or a task panicked, because of an error in a state machine or in this library.
    #[error("a thread of the storage panicked; restart the node, and report the panic message as a bug")]
    Panicked,
    /// The state store failed.
    #[error("the state store failed; {}", crate::error::state_advice(.0))]
    State(#[source] StateError),
}
