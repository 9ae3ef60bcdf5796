//! State that is shared by the tasks of a node's partitions.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use clusterkit::ClusterKit;
use clusterkit::net::Clock;
use clusterkit_core::id::PartitionId;
use clusterkit_storage::worker::IoMode;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::copies::RateLimiter;
use crate::detour::Detours;
use crate::direct::PublishedLeases;
use crate::engine::Input;
use crate::events::EventHub;
use crate::machine::StateMachine;
use crate::metrics::Counters;
use crate::monitoring::Reporter;
use crate::relay::RemoteEvents;
use crate::session_pool::SessionPool;
use crate::shards::Shards;
use crate::snapshots::Incoming;
use crate::storage::{Running, Snapshots, StorageError, StorageHandles};

/// State that is shared by the engine, the request handlers and the hooks.
pub(crate) struct Shared {
    pub(crate) clock: Arc<dyn Clock>,
    /// Where blocking work is done.
    pub(crate) io: IoMode,
    pub(crate) machine: Arc<dyn StateMachine>,
    /// The storage. Set when the node opens it, which is before the node listens.
    pub(crate) storage: OnceLock<Storage>,
    pub(crate) shards: Shards,
    pub(crate) counters: Counters,
    pub(crate) reporter: OnceLock<Reporter>,
    pub(crate) events: EventHub,
    pub(crate) relays: RemoteEvents,
    pub(crate) incoming: Incoming,
    /// Limits the rate at which snapshots are sent.
    pub(crate) copy_limiter: RateLimiter,
    /// Limits the number of snapshots that are being sent.
    pub(crate) copy_permits: Semaphore,
    pub(crate) pool: SessionPool,
    pub(crate) detours: Detours,
    pub(crate) leases: PublishedLeases,
    /// Limits the number of client requests that are in progress.
    pub(crate) requests: Semaphore,
    /// The node. Set by [`Data::run`](crate::Data::run).
    pub(crate) node: OnceLock<ClusterKit>,
    pub(crate) running: watch::Sender<bool>,
    pub(crate) tracker: TaskTracker,
    pub(crate) stop: CancellationToken,
    pub(crate) failure: watch::Sender<Option<Arc<StorageError>>>,
}

/// The storage of a node.
pub(crate) struct Storage {
    /// `None` once the storage is closed.
    running: Mutex<Option<Running>>,
    /// Cancelled once the directory is unlocked and can be opened again.
    closed: CancellationToken,
}

impl Storage {
    pub(crate) fn new(running: Running) -> Self {
        let closed = running.closed.clone();
        Self { running: Mutex::new(Some(running)), closed }
    }

    /// Returns the handles of the storage. `None` once the storage is closed.
    pub(crate) fn handles(&self) -> Option<StorageHandles> {
        self.running().as_ref().map(|running| running.handles.clone())
    }

    /// Closes the storage. Waits until its workers have ended and nothing in its directory is open any more.
    pub(crate) async fn end(&self, io: &IoMode) {
        let running = self.running().take();
        // Dropping the workers waits for their threads.
        io.run(0, move || drop(running)).await;
        self.closed.cancelled().await;
    }

    fn running(&self) -> MutexGuard<'_, Option<Running>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Shared {
    /// Returns the access to snapshots in the storage. `None` before the storage is opened and once it is
    /// closed.
    pub(crate) fn snapshots(&self) -> Option<Snapshots> {
        Some(self.storage.get()?.handles()?.snapshots)
    }

    /// Sends an input to the engine of a partition. The input is lost if the engine has ended.
    pub(crate) async fn send_input(&self, partition: PartitionId, input: Input) {
        // If the engine has ended, nothing needs the input any more.
        drop(self.shards.inputs(partition).send(input).await);
    }

    /// Waits until the engine runs. Returns false if the node stops before that.
    pub(crate) async fn is_running(&self) -> bool {
        let mut running = self.running.subscribe();
        tokio::select! {
            biased;
            begun = running.wait_for(|running| *running) => begun.is_ok(),
            () = self.stop.cancelled() => false,
        }
    }

    /// Reports that the disk failed, and stops the replicas of this node (rule D3).
    pub(crate) fn fail(&self, error: &Arc<StorageError>) {
        // Every shard reports the same failure.
        if self.failure.send_replace(Some(error.clone())).is_none() {
            tracing::error!(target: "clusterkit::data", %error, "the disk failed; this node is stopping");
        }
        self.stop.cancel();
    }
}
