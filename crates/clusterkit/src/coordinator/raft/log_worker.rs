//! Worker that writes the control plane's files. No other code writes them.
//!
//! Everything that must become durable in order goes through one bounded queue, so that the order on disk is
//! the order of the requests. Adjacent changes of the log share a sync. After the first failed write or sync,
//! the worker answers every request with an error and the node stops; [`LogFailure`] keeps the reason.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use clusterkit_core::text::ErrorChain;
use clusterkit_storage::checked::write_checked;
use clusterkit_storage::disk::{Disk, DiskLock};
use clusterkit_storage::shared_log::{ChangeError, SharedLog};
use clusterkit_storage::worker::IoMode;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};

use crate::error::BoxError;

/// Timeout for completing pending writes when the worker is ended.
const END_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for a change after which the disk is considered to hang.
const HANG_TIME: Duration = Duration::from_secs(2);
/// Maximum number of queued requests. Callers wait if the queue is full.
const QUEUE_MAX: usize = 256;
/// Maximum number of requests that are processed together, and thus of changes that share a sync.
const BATCH_MAX: usize = 64;

/// Sends requests to the worker. Clones use the same worker.
#[derive(Debug, Clone)]
pub(crate) struct LogWorkerHandle {
    requests: mpsc::Sender<Request>,
    pub(super) failure: LogFailure,
    ended: watch::Receiver<()>,
    /// Times of the calls of [`begin_change`](Self::begin_change) that have no reply yet, the oldest first.
    pending: Arc<Mutex<VecDeque<Instant>>>,
}

/// First error of the worker, if any. Still available after the worker has ended.
pub(super) type LogFailure = Arc<OnceLock<Arc<io::Error>>>;

type LogChange = Box<dyn FnOnce(&mut SharedLog) -> Result<(), ChangeError> + Send>;
/// Receives the outcome of a request.
type Reply<T> = Box<dyn FnOnce(io::Result<T>) + Send>;

enum Request {
    /// Changes the log. The reply is sent once the change is durable.
    Change(LogChange, Reply<()>),
    /// Ends the worker. No later batch of requests is processed.
    End,
    SaveSnapshot(Bytes, Reply<()>),
}

impl LogWorkerHandle {
    /// Starts the worker. It ends when [`end`](Self::end) is called or the last handle is dropped.
    pub(super) fn start(worker: LogWorker, mode: &IoMode) -> io::Result<Self> {
        let (requests, queue) = mpsc::channel(QUEUE_MAX);
        let (failure, ended) = (Arc::clone(&worker.failure), worker.ended.subscribe());
        mode.spawn("raft-log", worker.run(queue, mode.clone()))?;
        Ok(Self { requests, failure, ended, pending: Arc::default() })
    }

    /// Changes the log, and returns once the change is durable.
    pub(super) async fn change(&self, change: LogChange) -> io::Result<()> {
        self.ask(|reply| Request::Change(change, reply)).await
    }

    /// Queues a change of the log. `reply` is called once the change is durable, in the order of the calls.
    pub(super) async fn begin_change(&self, change: LogChange, reply: Reply<()>) -> io::Result<()> {
        let pending = Arc::clone(&self.pending);
        pending.lock().push_back(Instant::now());
        let reply = Box::new(move |outcome| {
            pending.lock().pop_front();
            reply(outcome);
        });
        self.send(Request::Change(change, reply)).await
    }

    /// Returns true if a queued change has been waiting for longer than [`HANG_TIME`].
    pub(super) fn hangs(&self) -> bool {
        self.pending.lock().front().is_some_and(|begun| begun.elapsed() > HANG_TIME)
    }

    pub(super) async fn save_snapshot(&self, bytes: Bytes) -> io::Result<()> {
        self.ask(|reply| Request::SaveSnapshot(bytes, reply)).await
    }

    /// Ends the worker after all earlier requests, and waits until it has ended. Then all files are closed
    /// and nothing is written any more; later requests fail. Gives up if the disk hangs; the worker ends once
    /// the disk responds.
    pub(super) async fn end(&self) {
        let requests = self.requests.clone();
        // Sent from a task, because the queue may be full until the disk responds.
        tokio::spawn(async move { requests.send(Request::End).await });
        // No value is ever sent. The loop waits until the sender is dropped.
        let ended = async { while self.ended.clone().changed().await.is_ok() {} };
        if timeout(END_TIMEOUT, ended).await.is_err() {
            tracing::warn!(
                target: "clusterkit::storage",
                "the disk does not respond; the data directory stays locked until it does; check the disk"
            );
        }
    }

    async fn ask<T: Send + 'static>(&self, request: impl FnOnce(Reply<T>) -> Request) -> io::Result<T> {
        let (reply, response) = oneshot::channel();
        // An error means that the caller no longer waits. The work remains done.
        self.send(request(Box::new(|outcome| drop(reply.send(outcome))))).await?;
        response.await.map_err(|_| stopped())?
    }

    async fn send(&self, request: Request) -> io::Result<()> {
        self.requests.send(request).await.map_err(|_| stopped())
    }
}

fn stopped() -> io::Error {
    io::Error::other("the log worker has stopped")
}

/// The worker with its files.
pub(super) struct LogWorker {
    pub(super) disk: Arc<dyn Disk>,
    /// File of the snapshot.
    pub(super) snapshot: PathBuf,
    pub(super) log: SharedLog,
    pub(super) failure: LogFailure,
    /// Lock of the data directory. Held until the worker ends.
    pub(super) lock: Option<Arc<DiskLock>>,
    /// Declared last, so that it is dropped after the files are closed.
    pub(super) ended: watch::Sender<()>,
}

impl LogWorker {
    async fn run(mut self, mut queue: mpsc::Receiver<Request>, mode: IoMode) {
        let mut batch = Vec::with_capacity(BATCH_MAX);
        // Prepares the log's next segments before the first entries arrive.
        self.maintain();
        while queue.recv_many(&mut batch, BATCH_MAX).await > 0 {
            mode.pass_syncs(syncs_of(&batch)).await;
            let is_ending = batch.iter().any(|request| matches!(request, Request::End));
            self.serve(&mut batch);
            self.maintain();
            if is_ending {
                break;
            }
        }
        let Self { log, failure, lock, ended, .. } = self;
        if failure.get().is_some() {
            // Nothing more is written, but the files must be closed before the lock is released.
            drop(log);
        } else if let Err(error) = log.close() {
            tracing::warn!(target: "clusterkit::storage", error = %ErrorChain(&error), "cannot close the Raft log; check the disk");
        }
        drop(lock);
        drop(ended);
    }

    /// Processes requests in order. Adjacent changes share a sync.
    fn serve(&mut self, batch: &mut Vec<Request>) {
        let mut unsynced = Vec::new();
        for request in batch.drain(..) {
            match request {
                Request::Change(change, reply) => {
                    unsynced.push((self.guard(|worker| change(&mut worker.log)), reply));
                }
                Request::End => {}
                Request::SaveSnapshot(bytes, reply) => {
                    self.sync(&mut unsynced);
                    reply(self.guard(|worker| write_checked(&*worker.disk, &worker.snapshot, &bytes)));
                }
            }
        }
        self.sync(&mut unsynced);
    }

    /// Makes changes durable and answers their requests.
    fn sync(&mut self, unsynced: &mut Vec<(io::Result<()>, Reply<()>)>) {
        if unsynced.is_empty() {
            return;
        }
        // An error is kept by `guard`, and checked below for each change.
        drop(self.guard(|worker| worker.log.sync()));
        for (changed, reply) in unsynced.drain(..) {
            reply(changed.and_then(|()| self.check()));
        }
    }

    /// Frees unneeded segments of the log and prepares new ones.
    fn maintain(&mut self) {
        // An error is kept by `guard`.
        drop(self.guard(|worker| match worker.log.prepare_next() {
            // The log still has room, and the next call tries again.
            Ok(()) | Err(ChangeError::DiskFull(_)) => Ok(()),
            Err(error) => Err(error),
        }));
    }

    /// Returns an error if anything has failed before.
    fn check(&self) -> io::Result<()> {
        match self.failure.get() {
            Some(error) => Err(io::Error::new(error.kind(), Arc::clone(error))),
            None => Ok(()),
        }
    }

    /// Runs `action`, unless an earlier action has failed. After a failed sync, the content of the disk is
    /// unknown, so nothing more may be promised.
    fn guard<T, E: Into<BoxError>>(
        &mut self,
        action: impl FnOnce(&mut Self) -> Result<T, E>,
    ) -> io::Result<T> {
        self.check()?;
        action(self).map_err(io::Error::other).map_err(|error| {
            tracing::error!(
                target: "clusterkit::storage", error = %ErrorChain(&error),
                "the control-plane log failed; this node is stopping; check the disk, its free space and the data directory before you restart the node"
            );
            let error = self.failure.get_or_init(|| Arc::new(error));
            io::Error::new(error.kind(), Arc::clone(error))
        })
    }
}

/// Returns the number of syncs that the requests need. Adjacent changes share one; replacing a file takes one
/// for its content and one for its directory entry.
fn syncs_of(batch: &[Request]) -> u32 {
    let is_change = |request: &Request| matches!(request, Request::Change(..));
    let runs = batch.chunk_by(|one, next| is_change(one) && is_change(next));
    runs.map(|run| match run[0] {
        Request::Change(..) => 1,
        Request::End => 0,
        Request::SaveSnapshot(..) => 2,
    })
    .sum()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use clusterkit_core::id::StoreId;
    use clusterkit_sim_disk::SimDisk;

    use super::*;
    use crate::coordinator::raft::files::{RaftFiles, Recovered};

    impl LogWorkerHandle {
        /// Starts a worker for the files on `disk`. For the tests of this module.
        pub(in crate::coordinator::raft) fn on_disk(disk: &SimDisk) -> (Self, Recovered) {
            let files =
                RaftFiles::open(Arc::new(disk.clone()), Path::new("/raft"), StoreId(1), true).unwrap();
            let (worker, recovered) = files.into_worker(None);
            (Self::start(worker, &IoMode::tasks()).unwrap(), recovered)
        }
    }

    #[tokio::test]
    async fn every_request_fails_after_the_first_error() {
        let (worker, _) = LogWorkerHandle::on_disk(&SimDisk::new());
        let error = worker.change(Box::new(|_| Err(ChangeError::SegmentsFull))).await.unwrap_err();
        assert_eq!(error.to_string(), "the log is full (limit 512 segments); release records, then compact");
        assert!(worker.change(Box::new(|_| Ok(()))).await.is_err());
        assert!(worker.save_snapshot(Bytes::new()).await.is_err());
    }
}
