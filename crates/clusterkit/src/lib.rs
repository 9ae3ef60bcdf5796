//! ClusterKit: the cluster layer for Rust programs, as an embeddable library.
//!
//! A node knows which nodes of its cluster are alive, which partition a key belongs to, which nodes hold that
//! partition, and which of them leads the partition under which fencing epoch. Start with
//! [`ClusterKit::builder`].
//!
//! ```no_run
//! # async fn example() -> Result<(), clusterkit::StartError> {
//! let ck = clusterkit::ClusterKit::builder("node-1", "127.0.0.1:8080").start().await?;
//! println!("{:?}", ck.route(b"user:1"));
//! # Ok(()) }
//! ```
//!
//! | module | contents |
//! | --- | --- |
//! | [`hooks`] | callbacks into your storage, awaited before a replica or a leadership moves |
//! | `http`, `grpc` | the routes and services of the public port (features `http` and `grpc`) |
//! | [`messages`] | messages between the programs that embed nodes |
//! | [`metrics`] | metrics of your program, exported together with those of the node |
//! | `migration` | copying partitions of your own storage between nodes (feature `grpc`) |
//! | [`net`] | the clock and the network that a node uses, as traits that tests can replace |
//! | [`recovery`] | starting a new cluster from one data directory after a majority was lost |
//! | [`security`] | TLS, join tokens and permissions |

mod builder;
mod changes;
mod coordinator;
mod error;
mod events;
#[cfg(test)]
mod golden;
#[cfg(feature = "grpc")]
pub mod grpc;
mod handle;
pub mod hooks;
#[cfg(feature = "http")]
pub mod http;
mod lease;
pub mod messages;
pub mod metrics;
#[cfg(feature = "grpc")]
pub mod migration;
pub mod net;
mod node;
pub mod recovery;
pub mod security;
mod serving;
mod shares;
mod status;
mod stop_check;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[allow(unreachable_pub, reason = "the transport is written like a separate library")]
mod transport;

pub use clusterkit_core as core;
pub use clusterkit_core::control::ControllerConfig;
pub use clusterkit_core::hash::KeyHash;
pub use clusterkit_core::id::{Epoch, NodeId, PartitionId, PartitionVersion};
pub use clusterkit_core::placement::Strategy;
pub use clusterkit_core::topology::{
    DataLoss, Health, HealthReason, HealthState, Node, NodeStatus, Partition, RaftRole, Topology,
    TopologyEvent, UnavailableReplica,
};

pub use self::builder::{
    Builder, CLUSTER_NAME_DEFAULT, DATA_DIR_DEFAULT, EarlierRun, JOIN_TIMEOUT_DEFAULT, LISTEN_DEFAULT,
    REQUEST_MEMORY_BYTES_DEFAULT, REQUEST_MEMORY_BYTES_MIN,
};
pub use self::changes::Admin;
pub use self::error::{
    BoxError, ChangeError, ControlPlaneError, DataDirError, FormingProblem, InvalidSettings, JoinRefusal,
    StartError,
};
pub use self::events::{ClusterEvent, EVENTS_KEPT, EventId, Events, EventsLost, InvalidEventId};
pub use self::handle::{ClusterKit, LEAVE_TIMEOUT, NotAdopted, Protocol, Route, TopologyWatch};
pub use self::lease::{Lease, LeaseLost, NotReplicated, Permit};
pub use self::node::StartWait;
#[doc(hidden)]
pub use self::node::message::decode_for_fuzzing;
pub use self::serving::ServerGuard;
pub use self::status::{ControlPlaneStatus, NodeShare, Stats, Status};
pub use self::stop_check::StopObstacle;

/// Compiles the examples in the project's README.
#[cfg(doctest)]
#[doc = include_str!("../../../README.md")]
struct FrontPage;

/// Compiles the examples in the guide to hooks.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/hooks.md")]
struct HooksGuide;

/// Compiles the examples in the embedding guide, and runs the one that forwards requests.
#[cfg(all(doctest, feature = "http-client", feature = "testing"))]
#[doc = include_str!("../../../docs/embedding.md")]
struct EmbeddingGuide;
