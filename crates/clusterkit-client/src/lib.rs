//! Client for the key-value store, the work queues and the graph store of a ClusterKit cluster, over HTTP.
//!
//! ```no_run
//! # async fn example() -> Result<(), clusterkit_client::Error> {
//! use clusterkit_client::{Client, Options};
//!
//! let client = Client::connect(["10.0.0.1:8080", "10.0.0.2:8080"], Options::default()).await?;
//! let kv = client.kv();
//! let version = kv.put("user:1", "Ann").await?;
//! kv.compare_and_set("user:1", version, "Anna").await?;
//! let entry = kv.get("user:1").await?.expect("the key exists");
//! assert_eq!(entry.value, "Anna");
//! # Ok(())
//! # }
//! ```
//!
//! - **Routing**: the client follows the topology of the cluster and sends each request to the leader of the
//!   key's partition. If the client's topology is outdated, the node forwards the request or names the new
//!   leader.
//! - **Retries**: every call has a deadline, and is retried until then. A write has a number in a session
//!   with its partition, so it takes effect once even if it is sent several times. If the outcome can't be
//!   determined, the call fails with [`Error::OutcomeUnknown`].
//! - **Overload protection**: retries use exponential backoff with random jitter, and are limited to 10% of
//!   the calls plus 10 per second. A node that repeatedly fails to respond gets no requests
//!   for a while.
//!
//! The client needs a tokio runtime. It runs one background task, which follows the topology until the last
//! clone of the [`Client`] is dropped. The task runs on the runtime that connected, so keep that runtime as long as the client.

mod admin;
#[cfg(feature = "blocking")]
pub mod blocking;
mod client;
mod error;
mod graph;
mod kv;
pub mod limits;
mod net;
mod options;
mod plan;
mod queue;
mod scope;
mod token;
mod wire;

pub use admin::Admin;
pub use client::{Client, Member};
pub use clusterkit_api::graph::json::{GraphCheck, GraphGroup, GraphResults, ReachedLimit};
pub use clusterkit_api::graph::{
    ChangedElement, Cid, Edge, ElementId, GraphOperation, Node, Properties, PropertyValue, QueryLimit,
};
pub use clusterkit_api::queue::JobHandle;
pub use clusterkit_api::queue::json::QueueStats;
pub use clusterkit_api::{access, cluster};
pub use clusterkit_core::id::PartitionId;
pub use error::{AttemptError, Error, FailedAttempt, FailedAttempts, Problem, ProtocolFault};
pub use graph::Graph;
pub use kv::{Entry, Kv, PutCondition, PutOptions, Scan, ScanEntry, Ttl, Version, Watch, WatchEvent};
pub use net::{EventStream, StreamEvent};
pub use options::{Ack, Options, Read};
pub use queue::{Job, LeaseOptions, NewJob, Queue, Worker, WorkerOptions};
pub use token::{InvalidToken, Token};

/// Compiles the examples in `docs/client.md`.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/client.md")]
struct ClientPage;
