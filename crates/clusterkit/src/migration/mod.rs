//! Copies partitions between nodes, for programs that keep their own storage. Implement [`PartitionStore`]
//! for the storage; the hook `catch_up` is then a single call.
//!
//! ```no_run
//! # use std::sync::Arc;
//! use clusterkit::hooks::{CatchUp, PartitionHandler, HookResult};
//! use clusterkit::migration::{Migration, PartitionStore, Rate};
//!
//! struct Handler(Migration);
//!
//! impl PartitionHandler for Handler {
//!     async fn catch_up(&self, stage: CatchUp) -> HookResult {
//!         self.0.catch_up(&stage).await
//!     }
//! }
//!
//! # async fn example(storage: impl PartitionStore) -> Result<(), clusterkit::StartError> {
//! let migration = Migration::new(Arc::new(storage), Rate::default());
//! let builder = clusterkit::ClusterKit::builder("node-1", "127.0.0.1:8080");
//! let ck = builder.handler(Arc::new(Handler(migration.clone()))).launch().await?;
//! // Serve this at the public address, from which the other nodes copy.
//! let app = clusterkit::http::router(&ck).merge(migration.routes(&ck));
//! # Ok(()) }
//! ```
//!
//! Nodes copy over the gRPC service `clusterkit.migration.v1`, defined in
//! `proto/clusterkit/migration/v1/migration.proto`. Properties of a copy:
//! - Entries are sent in batches. The next batch is read only after the previous one was sent, so a copy
//!   needs a few MiB of memory on each side, however large the partition is.
//! - A checksum covers each entry and all entries before it, and a final message confirms that the copy is
//!   complete.
//! - An interrupted copy continues after the last key that the target has stored.
//! - Before and during a copy, both sides compare cluster, nodes, replica id and epoch with their own
//!   topology. They refuse copies that are based on an outdated record.
//! - All copies that a node sends together stay below its [`Rate`].
//!
//! Security: only nodes and administrators may use the service. If the node is
//! [insecure](crate::Builder::insecure), anybody who can reach the port can read and write partitions.
//!
//! | module | contents |
//! | --- | --- |
//! | [`limits`] | limits of copies |

mod copy;
mod error;
mod fence;
mod journal;
pub mod limits;
mod pace;
mod refusal;
mod service;
mod source;
mod store;
mod verifier;

use std::fmt;
use std::sync::Arc;

use clusterkit_core::time::Instant;
use clusterkit_wire::grpc::migration::v1::migration_service_server::MigrationServiceServer;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::service::Routes;

pub use self::error::CopyError;
pub use self::fence::CopyTarget;
pub use self::pace::Rate;
pub use self::store::{Entry, Page, PartitionStore, Size};
pub use self::verifier::StreamError;

use self::journal::CopyProgress;
use self::limits::{MESSAGE_BYTES_MAX, STREAMS_MAX};
use self::service::MigrationApi;
use self::store::AnyStore;
use crate::grpc::{Channels, guarded};
use crate::handle::ClusterKit;
use crate::http::Requirement;

/// Copies the partitions of a program's storage between nodes. Clones share the same state.
///
/// See the [module documentation](self) for an example.
#[derive(Clone)]
pub struct Migration(Arc<Inner>);

struct Inner {
    store: Arc<dyn AnyStore>,
    rate: Rate,
    /// When all batches scheduled so far have used up their time.
    free_at: Mutex<Instant>,
    journal: Arc<CopyProgress>,
    channels: Channels,
    /// Limit the outgoing and the incoming copies. They are separate, so that two nodes that copy to each
    /// other don't deadlock.
    sources: Arc<Semaphore>,
    intakes: Arc<Semaphore>,
}

impl fmt::Debug for Migration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Migration").field("rate", &self.0.rate).finish_non_exhaustive()
    }
}

impl Migration {
    /// Creates a service for the partitions in `store`, which sends copies no faster than `rate`.
    #[must_use]
    pub fn new(store: Arc<impl PartitionStore>, rate: Rate) -> Self {
        Self(Arc::new(Inner {
            store,
            rate,
            free_at: Mutex::new(Instant::ORIGIN),
            journal: Arc::default(),
            channels: Channels::default(),
            sources: Arc::new(Semaphore::new(STREAMS_MAX)),
            intakes: Arc::new(Semaphore::new(STREAMS_MAX)),
        }))
    }

    /// Returns the gRPC service as a router. Merge it with the other routes at the public address of `node`.
    /// Only nodes and administrators may use the service. The router has no fallback route. Layers around the router
    /// must not limit the duration of requests or responses.
    pub fn routes(&self, node: &ClusterKit) -> axum::Router {
        let api = MigrationApi { migration: Arc::clone(&self.0), node: node.clone() };
        let service = MigrationServiceServer::new(api)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        let routes = Routes::from(axum::Router::new()).add_service(service);
        guarded(node, Requirement::Node, routes.into_axum_router())
    }
}

async fn acquire_permit(of: &Arc<Semaphore>) -> OwnedSemaphorePermit {
    Arc::clone(of).acquire_owned().await.expect("the semaphore is never closed")
}
