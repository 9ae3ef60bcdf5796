//! State that is shared by the tasks of a node's partitions.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use clusterkit::ClusterKit;
use clusterkit::net::{BoxFuture, Clock};
use clusterkit_core::id::PartitionId;
use clusterkit_core::time::Instant;
use clusterkit_storage::worker::IoMode;
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::copies::RateLimiter;
use crate::detour::Detours;
use crate::direct::PublishedLeases;
use crate::engine::Input;
use crate::events::EventHub;
use crate::limits::SILENCE_MAX;
use crate::machine::StateMachine;
use crate::metrics::Counters;
use crate::monitoring::Reporter;
use crate::relay::RemoteEvents;
use crate::sessions::NodeSessions;
use crate::shards::Shards;
use crate::snapshots::{IncomingSnapshots, SendPermits};
use crate::storage::{RunningStorage, StorageError, StorageHandles};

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
    pub(crate) incoming: IncomingSnapshots,
    /// Limits the rate at which snapshots are sent.
    pub(crate) copy_limiter: RateLimiter,
    pub(crate) copy_permits: SendPermits,
    /// States are salvaged one after the other, so that the disk needs room for only one copy.
    pub(crate) salvage_permit: Semaphore,
    pub(crate) sessions: NodeSessions,
    pub(crate) detours: Detours,
    pub(crate) leases: PublishedLeases,
    /// Limits the number of client requests that are in progress.
    pub(crate) requests: Semaphore,
    /// The node. Set by [`Data::run`](crate::Data::run).
    pub(crate) node: OnceLock<ClusterKit>,
    /// The runtime of the node's tasks. Set with `node`.
    pub(crate) runtime: OnceLock<Handle>,
    pub(crate) running: watch::Sender<bool>,
    pub(crate) tracker: TaskTracker,
    pub(crate) stop: CancellationToken,
    pub(crate) failure: watch::Sender<Option<Arc<StorageError>>>,
}

/// The storage of a node.
pub(crate) struct Storage {
    /// `None` once the storage is closed.
    running: Mutex<Option<RunningStorage>>,
    /// Cancelled once the directory is unlocked and can be opened again.
    closed: CancellationToken,
}

impl Storage {
    pub(crate) fn new(running: RunningStorage) -> Self {
        let closed = running.closed.clone();
        Self { running: Mutex::new(Some(running)), closed }
    }

    /// Closes the storage. Waits until its workers have ended and nothing in its directory is open any more.
    pub(crate) async fn end(&self, io: &IoMode) {
        let running = self.running.lock().take();
        // Dropping the workers waits for their threads.
        io.run(0, move || drop(running)).await;
        self.closed.cancelled().await;
    }
}

impl Shared {
    /// Starts a task that the stop of the node waits for. It runs on the node's runtime, because that of a caller may become idle.
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        let runtime = self.runtime.get().cloned().unwrap_or_else(Handle::current);
        // With a box, tokio's code for tasks is compiled once, and not for each caller.
        self.tracker.spawn_on(task.boxed(), &runtime)
    }

    /// Returns the handles of the storage. `None` before the storage is opened and once it is closed.
    pub(crate) fn storage_handles(&self) -> Option<StorageHandles> {
        self.storage.get()?.running.lock().as_ref().map(|running| running.handles.clone())
    }

    /// Sends an input to the engine of a partition. The input is lost if the engine has ended.
    pub(crate) async fn send_input(&self, partition: PartitionId, input: Input) {
        // If the engine has ended, nothing needs the input any more.
        drop(self.shards.inputs(partition).send(input).await);
    }

    /// Sends an input with a reply channel to the engine of a partition, and waits for the reply. Returns `None` if
    /// the engine has ended.
    pub(crate) async fn ask_engine<T>(
        &self,
        partition: PartitionId,
        input: impl FnOnce(oneshot::Sender<T>) -> Input,
    ) -> Option<T> {
        let (reply, mut response) = oneshot::channel();
        self.send_input(partition, input(reply)).await;
        tokio::select! {
            biased;
            response = &mut response => response.ok(),
            // An input that is sent while the engine ends can stay in the closed channel.
            () = self.shards.inputs(partition).closed() => response.try_recv().ok(),
        }
    }

    /// Returns the wall-clock time that the timestamps of records follow, in milliseconds since 1970 (rule W3).
    pub(crate) fn wall_ms(&self) -> u64 {
        self.node.get().map_or_else(|| self.clock.wall(), |node| node.protocol().cluster_time()).0
    }

    /// Waits for a duration that begins with this call.
    pub(crate) fn sleep(&self, time: Duration) -> BoxFuture<'static, ()> {
        self.clock.sleep_until(self.clock.now() + time)
    }

    /// Waits until a deadline, or forever if there is none.
    pub(crate) async fn sleep_until(&self, deadline: Option<Instant>) {
        match deadline {
            Some(deadline) => self.clock.sleep_until(deadline).await,
            None => std::future::pending().await,
        }
    }

    /// Returns the output of `future`, or `None` if it isn't ready within `timeout`.
    pub(crate) async fn within<T>(&self, timeout: Duration, future: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = future => Some(done),
            () = self.sleep(timeout) => None,
        }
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

    /// Reports that the storage failed, and stops the replicas of this node (rule D3).
    pub(crate) fn fail(&self, error: &Arc<StorageError>) {
        // Every shard reports the same failure.
        if self.failure.send_replace(Some(error.clone())).is_none() {
            tracing::error!(target: "clusterkit::data", %error, "the storage failed; this node is stopping");
        }
        self.stop.cancel();
    }

    /// Ends once this node has missed a newer epoch of a partition for so long that it can't know the leader.
    pub(crate) async fn until_outdated(&self, partition: PartitionId) {
        let mut outdated = self.detours.watch_outdated();
        loop {
            let since = outdated.borrow_and_update().get(&partition).map(|newer| newer.known_since);
            tokio::select! {
                () = self.sleep_until(since.map(|since| since + SILENCE_MAX)) => return,
                // The sender lives as long as `Shared`.
                _ = outdated.changed() => {}
            }
        }
    }
}
