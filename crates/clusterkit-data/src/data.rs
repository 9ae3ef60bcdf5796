//! The handle of a node's replicated partitions, and its options.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use clusterkit::net::{Clock, SystemClock};
use clusterkit::{Builder, ClusterKit, EarlierRun, StartError};
use clusterkit_core::id::{Epoch, PartitionId, ReplicaUid};
use clusterkit_core::replica::{
    Config, Operation, RecoveredReplica, ReplicaKey, ReplicaStatus, Replicas, SessionConfig, SessionId,
};
use clusterkit_core::time::Instant;
use clusterkit_storage::disk::{Disk, RealDisk};
use clusterkit_storage::limits::SEGMENT_BYTES_DEFAULT;
use clusterkit_storage::worker::IoMode;
use clusterkit_storage::{shared_log, state_store};
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use crate::copies::RateLimiter;
use crate::detour::Detours;
use crate::direct::PublishedLeases;
use crate::engine::{Engine, Input};
use crate::error::{QueryError, WriteError};
use crate::events::EventHub;
use crate::hooks::Hooks;
use crate::limits::{
    CACHE_BYTES_DEFAULT, COPY_RATE_DEFAULT, COPY_RATE_MIN, DISK_RESERVE_DEFAULT, REQUESTS_MAX,
};
use crate::machine::StateMachine;
use crate::messages::Messages;
use crate::metrics::{self, Counters, LogSize};
use crate::offline::OfflineReader;
use crate::options::{QueryResponse, ReadOptions, WriteOptions, WriteResponse};
use crate::relay::{self, RemoteEvents};
use crate::router::Router;
use crate::sessions::NodeSessions;
use crate::shards::{self, Inbox, Shards};
use crate::shared::{Shared, Storage};
use crate::snapshots::{IncomingSnapshots, SendPermits};
use crate::storage::{
    self, NodeStorage, OpenError, RunningStorage, StateOptions, StorageError, log_headroom, state_headroom,
    urgent_log_headroom,
};
use crate::watch::{Watch, WatchPosition};

/// Options of a node's replicated partitions.
#[derive(Debug, Clone)]
pub struct Options {
    dir: PathBuf,
    replicas: Config,
    sessions: SessionConfig,
    copy_rate: u64,
    memory: bool,
    shards: usize,
    cache_bytes: usize,
    disk_reserve: u64,
    segment_bytes: u64,
    clock: Arc<dyn Clock>,
    disk: Arc<dyn Disk>,
    pub(crate) io: IoMode,
}

impl Options {
    /// Creates options that store the partitions below `dir`. The directory is created when the node starts.
    /// A relative path is resolved against the node's data directory. Only one node can use a directory.
    /// If `dir` is outside the data directory, empty both together: a new data directory refuses the old partitions.
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self {
            dir: dir.into(),
            replicas: Config::default(),
            sessions: SessionConfig::default(),
            copy_rate: COPY_RATE_DEFAULT,
            memory: false,
            shards: shards::count_default(),
            cache_bytes: CACHE_BYTES_DEFAULT,
            disk_reserve: DISK_RESERVE_DEFAULT,
            segment_bytes: SEGMENT_BYTES_DEFAULT,
            clock: Arc::new(SystemClock),
            disk: Arc::new(RealDisk::default()),
            io: IoMode::Threads,
        }
    }

    /// Sets the options of replication.
    #[must_use]
    pub fn replicas(mut self, config: Config) -> Self {
        self.replicas = config;
        self
    }

    /// Sets the limits of sessions. They must be the same on all nodes.
    #[must_use]
    pub fn sessions(mut self, config: SessionConfig) -> Self {
        self.sessions = config;
        self
    }

    /// Sets the number of shards: tasks that each replicate a part of the node's partitions, so that writes use
    /// several cores. It is rounded down to a power of two from 1 to [`SHARDS_MAX`](crate::SHARDS_MAX). Default: one
    /// for every two cores. Nodes may have different numbers, and a restart may change it. With more shards than
    /// free cores, messages between nodes are smaller and cost more CPU time.
    #[must_use]
    pub fn shards(mut self, count: usize) -> Self {
        self.shards = count;
        self
    }

    /// Sets the size of the memory cache for the states of all partitions, in bytes. Default
    /// [`CACHE_BYTES_DEFAULT`], minimum 4 MiB. The cache fills as states are used. Up to half of it holds
    /// data that was written since the last checkpoint; with a smaller cache, more data is written to the
    /// disk twice.
    #[must_use]
    pub fn cache_bytes(mut self, bytes: usize) -> Self {
        self.cache_bytes = bytes;
        self
    }

    /// Sets the free disk space, in bytes, below which this node refuses commands that [add
    /// data](StateMachine::may_grow). Default [`DISK_RESERVE_DEFAULT`]. The node's health shows a warning
    /// from four times this value on. The reserve is needed for commands that were already accepted, and for
    /// commands that delete data. With less than three segments of the log, a disk that fills up may leave no
    /// room for deletes, and the node then waits for free space. Choose a larger reserve if other programs
    /// fill the disk quickly.
    #[must_use]
    pub fn disk_reserve(mut self, bytes: u64) -> Self {
        self.disk_reserve = bytes;
        self
    }

    /// Sets the rate at which this node sends snapshots of partitions, to all receivers together, in bytes
    /// per second. Default [`COPY_RATE_DEFAULT`]; lower values than [`COPY_RATE_MIN`] are raised to it. A
    /// higher rate restores replicas sooner, but leaves less disk and network bandwidth to clients.
    #[must_use]
    pub fn copy_rate(mut self, bytes_per_second: u64) -> Self {
        self.copy_rate = bytes_per_second;
        self
    }

    /// Keeps the states in memory only; for caches. A node that starts copies its replicas from the other
    /// nodes. While a query is answered, the commands of its partition wait. If all replicas of a partition
    /// were down at the same time, the partition has no leader until an operator accepts the loss: see
    /// [`accept_loss`](clusterkit::Admin::accept_loss).
    #[must_use]
    pub fn in_memory(mut self) -> Self {
        self.memory = true;
        self
    }

    /// Sets the size of each file of the log, in bytes. Default [`SEGMENT_BYTES_DEFAULT`]. A new log
    /// writes three files, so smaller ones save time and space in tests. With smaller files, the log keeps fewer
    /// records, and a replica that is behind needs a snapshot sooner.
    #[must_use]
    pub fn segment_bytes(mut self, bytes: u64) -> Self {
        self.segment_bytes = bytes;
        self
    }

    /// Replaces the clock and the disk of the machine, for tests. The node must use the same ones. The disk
    /// must never block, because the storage then runs in tasks instead of threads.
    #[must_use]
    pub fn environment(mut self, clock: Arc<dyn Clock>, disk: Arc<dyn Disk>) -> Self {
        self.clock = clock;
        self.disk = disk;
        self.io = IoMode::tasks();
        self
    }

    /// Sets how long a sync takes, in the time of the runtime. For tests of slow disks. Call it after
    /// [`environment`](Self::environment).
    #[must_use]
    pub fn sync_time(mut self, sync_time: watch::Receiver<Duration>) -> Self {
        self.io = IoMode::Tasks { sync_time };
        self
    }
}

/// The replicated partitions of a node. Clones share the same partitions.
///
/// ```no_run
/// # use clusterkit_data::{Data, Options, StateMachine, WriteOptions};
/// # async fn example(machine: impl StateMachine) -> Result<(), Box<dyn std::error::Error>> {
/// let data = Data::new(Options::new("partitions"), machine);
/// let node = data.start(clusterkit::ClusterKit::builder("node-1", "127.0.0.1:8080")).await?;
/// let partition = node.partition(b"user:1").expect("the node takes part in its cluster");
/// let written = data.write(partition, "a command", &WriteOptions::default()).await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Data {
    shared: Arc<Shared>,
    startup: Arc<Mutex<Startup>>,
}

/// Values that are used once, to open the storage and to start the engine.
struct Startup {
    options: Options,
    inboxes: Vec<Inbox>,
    /// When the storage was opened, and the replicas that were found in it.
    recovered: Option<(Instant, BTreeMap<ReplicaKey, RecoveredReplica>)>,
}

impl fmt::Debug for Data {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Data").finish_non_exhaustive()
    }
}

// Start and stop.
impl Data {
    /// Creates the handle, without opening anything. The stored partitions are opened when the node starts.
    #[must_use]
    pub fn new(options: Options, machine: impl StateMachine) -> Self {
        let (shards, inboxes) = Shards::new(options.shards);
        let shared = Arc::new(Shared {
            clock: options.clock.clone(),
            io: options.io.clone(),
            machine: Arc::new(machine),
            storage: OnceLock::new(),
            shards,
            counters: Counters::default(),
            reporter: OnceLock::new(),
            events: EventHub::default(),
            relays: RemoteEvents::default(),
            incoming: IncomingSnapshots::default(),
            copy_limiter: RateLimiter::new(options.copy_rate.max(COPY_RATE_MIN)),
            copy_permits: SendPermits::new(),
            salvage_permit: Semaphore::new(1),
            sessions: NodeSessions::default(),
            detours: Detours::default(),
            leases: PublishedLeases::default(),
            requests: Semaphore::new(REQUESTS_MAX),
            node: OnceLock::new(),
            runtime: OnceLock::new(),
            running: watch::Sender::new(false),
            tracker: TaskTracker::new(),
            stop: CancellationToken::new(),
            failure: watch::Sender::new(None),
        });
        let startup = Startup { options, inboxes, recovered: None };
        Self { shared, startup: Arc::new(Mutex::new(startup)) }
    }

    /// Starts the node with its partitions, and waits until the node is a member of its cluster.
    ///
    /// A program that serves requests while the node is still looking for its cluster calls the individual
    /// steps instead: [`attach`](Self::attach), [`Builder::launch`], [`run`](Self::run),
    /// [`ClusterKit::ready`]. If `launch` fails, drop the `Data` to release its directory.
    ///
    /// Cancelling `start` stops the node. After `start` has returned, dropping the handles doesn't: call
    /// [`ClusterKit::stop`], and then [`stopped`](Self::stopped).
    ///
    /// # Errors
    ///
    /// The errors of [`Builder::start`]. If the stored partitions can't be opened, the source of the error is
    /// an [`OpenError`]. Another attempt needs a new `Data`.
    pub async fn start(&self, builder: Builder) -> Result<ClusterKit, StartError> {
        // The replicas may already run for another node.
        let stop_on_drop = self.shared.node.get().is_none().then(|| self.shared.stop.clone().drop_guard());
        let node =
            self.attach(builder).launch().await.inspect_err(|_| self.startup.lock().inboxes.clear())?;
        self.run(&node);
        node.ready().await?;
        drop(stop_on_drop.map(DropGuard::disarm));
        Ok(node)
    }

    /// Registers the hooks, message handlers and metrics of the partitions with the node. The node opens the
    /// stored partitions before it starts. If they can't be opened, the node doesn't start, and the source of
    /// its error is an [`OpenError`].
    ///
    /// If the program also calls [`Builder::handler`], [`Builder::partition_hooks`], [`Builder::on_partition_change`],
    /// [`Builder::messages`] or [`Builder::open_storage`], the start fails with
    /// [`SetTwice`](clusterkit::InvalidSettings::SetTwice). To learn about moves, use [`ClusterKit::events`].
    pub fn attach(&self, builder: Builder) -> Builder {
        let data = self.clone();
        let shared = Arc::downgrade(&self.shared);
        let measured = shared.clone();
        builder
            .metrics(move || measured.upgrade().map_or_else(Vec::new, |shared| metrics::collect(&shared)))
            .handler(Arc::new(Hooks { shared: shared.clone() }))
            .messages(Arc::new(Messages { shared }))
            .open_storage(move |data_dir, earlier| Ok(data.open(data_dir, earlier)?))
    }

    /// Opens the stored partitions, or creates an empty storage. Returns the replicas that are damaged or
    /// missing, including those that the node's notes list as placed on it. Blocks while the log is read.
    /// Sets the stored data aside if it can't be used and other nodes can send everything again.
    pub(crate) fn open(
        &self,
        data_dir: &Path,
        earlier: &EarlierRun,
    ) -> Result<BTreeMap<PartitionId, ReplicaUid>, OpenError> {
        // This call continues if the start is cancelled, and `stopped` has to wait for it.
        let _opening = self.shared.tracker.token();
        let mut startup = self.startup.lock();
        if self.shared.storage.get().is_some() || self.shared.stop.is_cancelled() {
            return Err(OpenError::OpenedBefore);
        }
        startup.options.replicas.check().map_err(OpenError::Options)?;
        let Options {
            dir, sessions, memory, cache_bytes, disk_reserve, segment_bytes, clock, disk, io, ..
        } = &startup.options;
        let started_at = clock.now();
        let on_disk = state_store::Options {
            cache_bytes: *cache_bytes,
            headroom_bytes: state_headroom(*disk_reserve),
            ..state_store::Options::default()
        };
        let state = if *memory { StateOptions::Memory } else { StateOptions::Disk(on_disk) };
        let (nonce, salt) = (random()? as u32, random()?);
        let log = shared_log::Options {
            segment_bytes: *segment_bytes,
            free_bytes_min: log_headroom(*disk_reserve),
            free_bytes_min_urgent: urgent_log_headroom(*disk_reserve),
            ..shared_log::Options::new(salt)
        };
        let options = storage::Options {
            owner: earlier.store,
            nonce,
            placed: earlier.replicas.clone(),
            log,
            disk_reserve_bytes: *disk_reserve,
            state,
            shard_count: self.shared.shards.count(),
        };
        let dir = data_dir.join(dir);
        // New storage would give up the replicas for good, even if their volume is mounted later.
        if earlier.founded_alone && !earlier.replicas.is_empty() && !memory {
            storage::check_present(&**disk, &dir)?;
        }
        let mut opened = NodeStorage::open(disk, &dir, &options);
        // The states may be the last copies, so they stay if a new log is enough.
        let log_dir = Some(dir.join(storage::LOG_NAME)).filter(|log_dir| match &opened {
            Err(OpenError::Missing { path }) => path.starts_with(log_dir),
            other => matches!(other, Err(OpenError::Log(_))),
        });
        for damaged in log_dir.iter().chain([&dir]).filter(|_| !earlier.founded_alone) {
            let Some(error) = opened.as_ref().err().filter(|error| error.is_damage()) else { break };
            let Some(aside) = storage::set_aside(&**disk, damaged)? else { break };
            // The message of the error would advise a step that is already done.
            tracing::error!(
                target: "clusterkit::data", ?error, aside = %aside.display(),
                "the stored partitions are damaged and were set aside; the other nodes send them again; check the disk"
            );
            opened = NodeStorage::open(disk, &dir, &options);
        }
        let opened = opened?;
        if earlier.founded_alone {
            storage::renumber_set_aside(&**disk, &dir)?;
        }
        if !opened.unnamed.is_empty() {
            let uids = &opened.unnamed;
            tracing::warn!(target: "clusterkit::data", ?uids, "found damaged replicas of unknown partitions; they are copied again if they are placed on this node; check the disk");
        }
        let workers = opened.storage.workers(&self.shared.machine, sessions, self.shared.shards.event_sink());
        let running = RunningStorage::start(workers, io).map_err(OpenError::Threads)?;
        self.shared.storage.get_or_init(|| Storage::new(running));
        let damaged = opened.recovered.iter().filter(|(_, recovered)| recovered.is_damaged());
        let damaged = damaged.map(|(key, _)| (key.partition, key.uid)).collect();
        startup.recovered = Some((started_at, opened.recovered));
        Ok(damaged)
    }

    /// Runs the replicas from when `node` is a member of its cluster until it stops. Does nothing if the
    /// replicas are already running, or if the node's builder wasn't passed to [`attach`](Self::attach).
    pub fn run(&self, node: &ClusterKit) {
        let mut startup = self.startup.lock();
        let Some(storage) = self.shared.storage_handles() else { return };
        let Some((started_at, recovered)) = startup.recovered.take() else { return };
        let inboxes = std::mem::take(&mut startup.inboxes);
        let config = startup.options.replicas.clone();
        let (shared, node) = (self.shared.clone(), node.clone());
        // Requests may arrive as soon as the node listens. They wait until the engine runs. `node` is set
        // only here.
        drop(shared.runtime.set(tokio::runtime::Handle::current()));
        drop(shared.node.set(node.clone()));
        self.shared.spawn(async move {
            let starting = inboxes.into_iter().map(async |mut inbox| {
                let own = recovered.iter().filter(|(key, _)| inbox.shard.contains(key.partition));
                let own = own.map(|(key, replica)| (*key, replica.clone())).collect();
                let offline = OfflineReader::new(shared.clone(), storage.clone(), node.clone(), own);
                let own = offline.serve(&mut inbox).await?;
                let (me, incarnation) = (node.node_id().clone(), node.protocol().incarnation());
                let replicas =
                    Replicas::new(config.clone(), me, incarnation, started_at, own).for_shard(inbox.shard);
                Some(Engine::new(shared.clone(), storage.clone(), node.clone(), replicas, inbox))
            });
            if let Some(engines) = join_all(starting).await.into_iter().collect() {
                run_engines(&shared, &node, engines).await;
            }
            shared.stop.cancel();
            drop(storage);
            // If the node still runs, it can't hand over its partitions without its replicas.
            let failure = shared.failure.borrow().clone();
            match failure {
                Some(failure) => node.protocol().fail(failure).await,
                None => node.protocol().abort().await,
            }
        });
    }

    /// Waits until the replicas have stopped, because the node stopped or its disk failed. Afterwards nothing
    /// more is written to the disk, and another node may open the directory, also in this process. All later
    /// calls of this handle fail.
    ///
    /// # Errors
    ///
    /// The failure of the disk. Start the node again; the other nodes serve its partitions in the meantime.
    pub async fn stopped(&self) -> Result<(), Arc<StorageError>> {
        self.shared.stop.cancelled().await;
        self.shared.tracker.close();
        self.shared.tracker.wait().await;
        // If the replicas have never run, requests would wait in these inboxes.
        self.startup.lock().inboxes.clear();
        self.shared.incoming.close();
        if let Some(storage) = self.shared.storage.get() {
            storage.end(&self.shared.io).await;
        }
        self.shared.failure.borrow().clone().map_or(Ok(()), Err)
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// Returns a box, because each crate that awaits a write would compile the router again otherwise.
    fn route_write<'a>(
        &'a self,
        partition: PartitionId,
        entry: Operation,
        options: &'a WriteOptions,
    ) -> BoxFuture<'a, Result<WriteResponse, WriteError>> {
        Box::pin(async move { Router::new(&self.shared).write(partition, entry, options).await })
    }

    /// Returns a box, like [`Self::route_write`].
    fn route_query<'a>(
        &'a self,
        partition: PartitionId,
        query: Bytes,
        options: &'a ReadOptions,
    ) -> BoxFuture<'a, Result<QueryResponse, QueryError>> {
        Box::pin(async move { Router::new(&self.shared).query(partition, query, options).await })
    }
}

// Writes and reads.
impl Data {
    /// Writes a command to a partition, through the node that leads it. While the partition has no leader,
    /// the write waits.
    ///
    /// With [`Ack::InSync`](crate::Ack::InSync) and [`Ack::All`](crate::Ack::All), an acknowledged write
    /// survives every failure that leaves one in-sync replica. If a write may have taken effect, the library
    /// repeats it only if it has a session request, which this node assigns by default (see
    /// [`WriteOptions::repeat`]).
    pub async fn write(
        &self,
        partition: PartitionId,
        command: impl Into<Bytes>,
        options: &WriteOptions,
    ) -> Result<WriteResponse, WriteError> {
        let entry = Operation::Write { request: options.request, payload: command.into() };
        self.route_write(partition, entry, options).await
    }

    /// Opens a session with a partition. Writes with a request of the session take effect only once, however
    /// often they are repeated. Not possible with [`Ack::Leader`](crate::Ack::Leader).
    ///
    /// # Errors
    ///
    /// See [`WriteError`]. A retry opens another session; the first one expires by itself.
    pub async fn open_session(
        &self,
        partition: PartitionId,
        options: &WriteOptions,
    ) -> Result<SessionId, WriteError> {
        let written = self.route_write(partition, Operation::OpenSession, options).await?;
        Ok(SessionId { epoch: written.epoch, offset: written.offset })
    }

    /// Queries the state of a partition.
    pub async fn query(
        &self,
        partition: PartitionId,
        query: impl Into<Bytes>,
        options: &ReadOptions,
    ) -> Result<QueryResponse, QueryError> {
        self.route_query(partition, query.into(), options).await
    }

    /// Watches the events that the state machine emits for the commands of a partition, in order, starting at
    /// `from`. Works on every node, whether it has a replica of the partition or not. `from` is an offset, or
    /// the [position](Watch::position) of an earlier watch. With a position, the new watch also reports if the
    /// partition has lost commands whose events the earlier watch returned.
    #[must_use]
    pub fn watch(&self, partition: PartitionId, from: impl Into<WatchPosition>) -> Watch {
        Watch::new(self.shared.clone(), partition, Some(from.into()))
    }

    /// Watches the events of new commands. The watch begins when it is first awaited, so await [`Watch::position`]
    /// before a write whose events it must return.
    #[must_use]
    pub fn watch_from_now(&self, partition: PartitionId) -> Watch {
        Watch::new(self.shared.clone(), partition, None)
    }

    /// Returns the status of this node's replica of a partition. `None` if this node has no replica, or has
    /// stopped. Before the node runs, the call waits.
    pub async fn status(&self, partition: PartitionId) -> Option<ReplicaStatus> {
        self.shared.ask_engine(partition, |reply| Input::Status { partition, reply }).await?
    }

    /// Returns the partition of a key. `None` before the cluster has formed.
    #[must_use]
    pub fn partition(&self, key: &[u8]) -> Option<PartitionId> {
        self.shared.node.get()?.partition(key)
    }

    /// Waits for a duration, measured by the clock of this node (see [`now`](Self::now)).
    pub fn sleep(&self, time: Duration) -> impl Future<Output = ()> + Send + use<> {
        self.shared.sleep(time)
    }

    /// Returns the partitions that this node leads, as far as it knows. Empty before this node is a member of
    /// its cluster.
    #[must_use]
    pub fn led_partitions(&self) -> BTreeSet<PartitionId> {
        let Some(node) = self.node() else { return BTreeSet::new() };
        let topology = node.topology();
        let led = topology.partitions.iter().filter(|record| record.is_led_by(node.node_id()));
        led.map(|record| record.id).collect()
    }

    /// Returns true if a partition has a leader and enough live in-sync replicas, as far as this node knows. Otherwise a request
    /// can take its whole deadline, so work on many partitions should skip this partition for now.
    #[must_use]
    pub fn is_writable(&self, partition: PartitionId) -> bool {
        self.node().is_some_and(|node| node.topology().is_writable(partition))
    }

    /// Returns the current time of the clock that deadlines are measured by.
    #[must_use]
    pub fn now(&self) -> Instant {
        self.shared.clock.now()
    }

    /// Returns the offset below which this node's replica of a partition has applied all records. `None` if
    /// this node has no replica, or isn't running.
    #[must_use]
    pub fn applied_offset(&self, partition: PartitionId) -> Option<u64> {
        self.shared.events.position(partition).map(|position| position.offset)
    }

    /// Returns the number of records that this node has applied since it started, in all partitions. While
    /// this number is unchanged, the states of the partitions that this node leads are unchanged, too.
    #[must_use]
    pub fn applied_count(&self) -> u64 {
        self.shared.counters.applied.get()
    }

    /// Returns the number of partitions in the cluster. `None` before the cluster has formed.
    #[must_use]
    pub fn partition_count(&self) -> Option<u32> {
        Some(self.shared.node.get()?.protocol().config()?.partition_count)
    }

    /// Returns the size of this node's log. `None` while the storage isn't open.
    #[must_use]
    pub fn log_size(&self) -> Option<LogSize> {
        self.shared.storage_handles().map(|queues| *queues.log_metrics.size.lock())
    }

    /// Returns the node that the partitions belong to. `None` before [`run`](Self::run) is called.
    #[must_use]
    pub fn node(&self) -> Option<&ClusterKit> {
        self.shared.node.get()
    }

    /// Returns the current epoch of a partition, as far as this node knows. `None` before the cluster has
    /// formed.
    #[must_use]
    pub fn epoch(&self, partition: PartitionId) -> Option<Epoch> {
        Some(self.shared.node.get()?.protocol().partition_info(partition)?.epoch)
    }
}

/// Runs the engines of all shards, until the node stops or one of them ends.
async fn run_engines(shared: &Arc<Shared>, node: &ClusterKit, engines: Vec<Engine>) {
    shared.running.send_replace(true);
    shared.spawn(relay::run(shared.clone(), node.clone()));
    for engine in engines {
        shared.spawn(run_shard(shared.clone(), engine.run()));
    }
    let router = Router::new(shared);
    tokio::select! {
        biased;
        () = shared.stop.cancelled() => {}
        _ = node.stopped() => {}
        () = router.poll_topologies(node) => {}
    }
}

/// Runs the engine of a shard, and stops the other shards when it ends. A panic counts as a failure, which stops
/// the node: it would otherwise remain the leader of partitions that nothing serves.
async fn run_shard(shared: Arc<Shared>, engine: impl Future<Output = ()>) {
    if AssertUnwindSafe(engine).catch_unwind().await.is_err() {
        shared.fail(&Arc::new(StorageError::Panicked));
    }
    shared.stop.cancel();
}

fn random() -> Result<u64, OpenError> {
    getrandom::u64().map_err(OpenError::Randomness)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::storage::tests::Registers;

    #[tokio::test]
    async fn a_panic_in_a_shard_is_reported_as_a_failure() {
        let data = Data::new(Options::new("partitions"), Registers);
        run_shard(data.shared().clone(), async { panic!("a bug") }).await;
        assert_matches!(*data.stopped().await.unwrap_err(), StorageError::Panicked);
    }

    /// An input that is sent while the engine ends can stay in the closed channel, together with its reply channel.
    #[tokio::test]
    async fn a_question_to_an_ended_engine_does_not_wait_for_its_reply_channel() {
        let data = Data::new(Options::new("partitions"), Registers);
        data.startup.lock().inboxes.clear();
        let (partition, mut stuck) = (PartitionId(0), None);
        let asked = data.shared().ask_engine::<()>(partition, |reply| {
            stuck = Some(reply);
            Input::Status { partition, reply: tokio::sync::oneshot::channel().0 }
        });
        assert_eq!(futures_util::FutureExt::now_or_never(asked), Some(None));
    }
}
