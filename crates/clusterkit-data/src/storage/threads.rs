//! Runs each worker of the storage in a thread or in a task.

use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use clusterkit_core::text::ErrorChain;
use clusterkit_storage::shared_log::PendingUpkeep;
use clusterkit_storage::worker::IoMode;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::limits::{BACKGROUND_TASKS_MAX, CHECKPOINT_PAUSE, QUERY_NICE, QUERY_THREADS, STEP_INPUTS_MAX};
use super::log_worker::ReadTask;
use super::open::Workers;
use super::queue::Queue;
use super::shared::Shared;
use super::snapshot::Installation;
use super::{
    BackgroundTask, DiskGauge, LogInput, LogWorker, Maintenance, QueryWorker, QueuedQuery, Snapshots,
    StateInput, StateQueue, StateWorker, StorageError,
};
use crate::metrics::LogMetrics;

/// Queues and handles through which the storage is used.
#[derive(Clone)]
pub(crate) struct StorageHandles {
    /// Queue of the log worker.
    pub(crate) log: Arc<Queue<LogInput>>,
    /// Queues of the state workers.
    pub(crate) states: StateQueue,
    /// Applies records without a queue.
    pub(crate) state_worker: Arc<StateWorker>,
    /// Queue of the workers that answer queries.
    pub(crate) query_queue: Arc<Queue<QueuedQuery>>,
    /// Answers queries without a queue.
    pub(crate) query_worker: Arc<QueryWorker>,
    /// Sends and receives snapshots.
    pub(crate) snapshots: Snapshots,
    /// Measurements of the log.
    pub(crate) log_metrics: Arc<LogMetrics>,
    /// Free space of the disk.
    pub(crate) disk: Arc<DiskGauge>,
}

/// The running storage of a node. When this value is dropped, the workers finish their waiting inputs and
/// end. Dropping waits for threads, but not for tasks. The directory stays locked until all clones of
/// [`StorageHandles::snapshots`], and everything that they opened, are dropped as well.
pub(crate) struct RunningStorage {
    pub(crate) handles: StorageHandles,
    /// Cancelled once the directory is unlocked.
    pub(crate) closed: CancellationToken,
    tasks: TaskQueues,
    workers: Vec<JoinHandle<()>>,
    background: Vec<JoinHandle<()>>,
}

/// Queues of the threads that work for the log worker.
#[derive(Clone)]
struct TaskQueues {
    reads: Arc<Queue<ReadTask>>,
    upkeep: Arc<Queue<PendingUpkeep>>,
    /// Each element requests a checkpoint. Some also have a snapshot to install before the checkpoint.
    checkpoints: Arc<Queue<Option<Installation>>>,
}

impl RunningStorage {
    /// Starts each worker in a thread, or in a task of the current runtime.
    ///
    /// # Errors
    ///
    /// The operating system can't start more threads. Nothing changed.
    pub(crate) fn start(workers: Workers, io: &IoMode) -> io::Result<Self> {
        let Workers { log, states, state_worker, query_worker, maintenance, snapshots, shared } = workers;
        let handles = StorageHandles {
            log: Queue::new(LogInput::bytes),
            states: StateQueue(states.iter().map(|_| Queue::new(StateInput::bytes)).collect()),
            state_worker,
            query_queue: Queue::new(|queued: &QueuedQuery| queued.query.len()),
            query_worker,
            snapshots,
            log_metrics: Arc::clone(&shared.log_metrics),
            disk: Arc::clone(&shared.disk),
        };
        let tasks = TaskQueues {
            reads: Queue::new(|_| 0),
            upkeep: Queue::new(|_| 0),
            checkpoints: Queue::new(|_| 0),
        };
        let mut running = Self {
            handles: handles.clone(),
            closed: shared.closed.clone(),
            tasks: tasks.clone(),
            workers: Vec::new(),
            background: Vec::new(),
        };
        let run = run_log(log, handles.log.clone(), tasks.clone(), shared.clone(), io.clone());
        running.workers.extend(spawn(io, "log", &shared, run)?);
        for (state, inputs) in states.into_iter().zip(handles.states.0) {
            running.workers.extend(spawn(io, "states", &shared, run_state(state, inputs, io.clone()))?);
        }
        for _ in 0..QUERY_THREADS {
            let run = run_queries(handles.query_worker.clone(), handles.query_queue.clone(), io.clone());
            running.workers.extend(spawn(io, "queries", &shared, run)?);
        }
        let reads = run_reads(tasks.reads, shared.clone());
        running.background.extend(spawn(io, "log-reads", &shared, reads)?);
        let upkeep = run_upkeep(tasks.upkeep, handles.log.clone());
        running.background.extend(spawn(io, "log-upkeep", &shared, upkeep)?);
        let maintenance = run_maintenance(maintenance, tasks.checkpoints, handles.log, io.clone());
        running.background.extend(spawn(io, "maintenance", &shared, maintenance)?);
        Ok(running)
    }
}

/// Starts a worker. If it panics, the storage stops.
fn spawn(
    io: &IoMode,
    name: &str,
    shared: &Arc<Shared>,
    work: impl Future<Output = ()> + Send + 'static,
) -> io::Result<Option<JoinHandle<()>>> {
    let guard = PanicGuard(Arc::clone(shared));
    io.spawn(name, async move {
        let _guard = guard;
        work.await;
    })
}

impl Drop for RunningStorage {
    /// The log worker ends first, because it creates work for the other threads.
    fn drop(&mut self) {
        self.handles.log.close();
        self.handles.states.0.iter().for_each(|queue| queue.close());
        self.handles.query_queue.close();
        join(&mut self.workers);
        self.tasks.reads.close();
        self.tasks.upkeep.close();
        self.tasks.checkpoints.close();
        join(&mut self.background);
    }
}

fn join(threads: &mut Vec<JoinHandle<()>>) {
    for thread in threads.drain(..) {
        // A panic was already reported.
        let _ = thread.join();
    }
}

/// Detects a panic of a worker, and stops the storage.
struct PanicGuard(Arc<Shared>);

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if thread::panicking() {
            self.0.fail(StorageError::Panicked);
        }
    }
}

async fn run_log(
    mut worker: LogWorker,
    queue: Arc<Queue<LogInput>>,
    tasks: TaskQueues,
    shared: Arc<Shared>,
    io: IoMode,
) {
    // Prepares the segments of a new log before the first append.
    dispatch(worker.step(Vec::new()), &queue, &tasks, &shared);
    while let Some(inputs) = queue.wait(worker.timeout()).await {
        io.pass_syncs(1).await;
        dispatch(worker.step(inputs), &queue, &tasks, &shared);
    }
    if let Err(error) = worker.close() {
        warn!(error = %ErrorChain(&error), "could not close the log; check the disk");
    }
}

fn dispatch(outputs: Vec<BackgroundTask>, queue: &Queue<LogInput>, tasks: &TaskQueues, shared: &Shared) {
    for task in outputs {
        match task {
            // One waiting request is enough.
            BackgroundTask::Checkpoint => drop(tasks.checkpoints.try_push(None, 1)),
            // There is at most one per replica.
            BackgroundTask::Install(installation) => tasks.checkpoints.push(Some(installation)),
            BackgroundTask::Read(read) => {
                if let Err(read) = tasks.reads.try_push(read, BACKGROUND_TASKS_MAX) {
                    read.run(shared);
                }
            }
            BackgroundTask::Upkeep(pending) => {
                if let Err(pending) = tasks.upkeep.try_push(pending, BACKGROUND_TASKS_MAX) {
                    queue.push(LogInput::UpkeepDone(pending.run()));
                }
            }
        }
    }
}

async fn run_state(mut worker: StateWorker, queue: Arc<Queue<StateInput>>, io: IoMode) {
    while let Some(inputs) = queue.wait(worker.timeout()).await {
        // The state store may have to wait for a sync, so a leader can apply a record later than its followers.
        io.pass_syncs(1).await;
        worker.step(inputs);
        while worker.has_work() {
            io.pass_syncs(1).await;
            worker.step(queue.take(STEP_INPUTS_MAX));
        }
    }
}

async fn run_queries(worker: Arc<QueryWorker>, queue: Arc<Queue<QueuedQuery>>, io: IoMode) {
    io.lower_priority(QUERY_NICE);
    while let Some(query) = queue.wait_for_one().await {
        worker.step(&query);
    }
}

async fn run_reads(reads: Arc<Queue<ReadTask>>, shared: Arc<Shared>) {
    while let Some(reads) = reads.wait(None).await {
        reads.into_iter().for_each(|read| read.run(&shared));
    }
}

async fn run_upkeep(upkeep: Arc<Queue<PendingUpkeep>>, log_queue: Arc<Queue<LogInput>>) {
    while let Some(upkeep) = upkeep.wait(None).await {
        upkeep.into_iter().for_each(|pending| log_queue.push(LogInput::UpkeepDone(pending.run())));
    }
}

async fn run_maintenance(
    mut maintenance: Maintenance,
    checkpoints: Arc<Queue<Option<Installation>>>,
    log_queue: Arc<Queue<LogInput>>,
    io: IoMode,
) {
    while let Some(requests) = checkpoints.wait(Some(CHECKPOINT_PAUSE)).await {
        io.pass_syncs(1).await;
        let installations = requests.into_iter().flatten().collect();
        maintenance.step(installations).into_iter().for_each(|input| log_queue.push(input));
    }
}
