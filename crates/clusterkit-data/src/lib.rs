//! Replicated partitions: replicates a deterministic [`StateMachine`], with automatic failover and moves
//! between nodes, and without losing acknowledged writes.
//!
//! Each partition has one log. The leader appends to the log, the followers copy it, and every replica
//! applies it to its own state. `clusterkit_core::replica` defines the rules; this crate carries them out,
//! using only the public hooks and calls of [`clusterkit`].
//!
//! `docs/data.md` describes the requirements of a state machine, the guarantees and costs of each kind of
//! write and read, and the behaviour when nodes fail.

mod compression;
mod control_plane;
mod copies;
mod data;
mod detour;
mod direct;
mod engine;
mod error;
mod events;
mod hooks;
mod lagging;
mod limits;
mod machine;
mod messages;
mod metrics;
mod monitoring;
mod notice;
mod offline;
mod options;
mod relay;
mod router;
mod sessions;
mod shards;
mod shared;
mod snapshots;
mod space;
mod storage;
mod watch;
mod wire;

pub use clusterkit_core::replica::{Ack, LogTime, ReadConsistency, SHARDS_MAX, SessionId, SessionRequest};
pub use clusterkit_storage::state_store::{Order, Query, RangeResult, StateError};

pub use data::{Data, Options};
pub use error::{LimitExceeded, QueryError, WriteError};
pub use limits::{
    CACHE_BYTES_DEFAULT, COMMAND_BYTES_MAX, COMMAND_CHANGES_MAX, COPY_RATE_DEFAULT, COPY_RATE_MIN,
    DISK_RESERVE_DEFAULT, FILES_MAX, KEY_BYTES_MAX, RESPONSE_BYTES_MAX, VALUE_BYTES_MAX,
};
pub use machine::{LogEntry, QueryRequest, StateMachine, Transaction, View};
pub use metrics::LogSize;
pub use monitoring::ReplicaOffsets;
pub use options::{QueryResponse, ReadOptions, WriteOptions, WriteResponse};
pub use storage::{OpenError, StorageError};
pub use watch::{EventPredicate, EventsLost, Watch, WatchFilter, WatchPosition};
#[doc(hidden)]
pub use wire::decode_for_fuzzing;

/// The examples of the guide, compiled as tests.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/data.md")]
struct Guide;
