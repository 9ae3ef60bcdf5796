//! Runs the workers of a storage, and other blocking work, in threads or in tasks.

use std::io;
use std::panic::resume_unwind;
use std::pin::Pin;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use tokio::runtime;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time;

/// Where blocking work runs.
#[derive(Clone, Debug)]
pub enum IoMode {
    /// In tasks of the current runtime, for simulated disks that never block. Virtual time advances only by
    /// the simulated duration of syncs.
    Tasks {
        /// Current duration of a sync.
        sync_time: watch::Receiver<Duration>,
    },
    /// In threads, so that it never blocks the runtime.
    Threads,
}

impl IoMode {
    /// Runs work in tasks, with syncs that take no time.
    pub fn tasks() -> Self {
        IoMode::Tasks { sync_time: watch::channel(Duration::ZERO).1 }
    }

    /// Runs blocking work that contains this number of syncs. In a thread, the work continues if the returned
    /// future is dropped. A panic in `work` is propagated.
    pub async fn run<T: Send + 'static>(
        &self,
        sync_count: u32,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        self.pass_syncs(sync_count).await;
        match self {
            IoMode::Tasks { .. } => work(),
            IoMode::Threads => match spawn_blocking(work).await {
                Ok(done) => done,
                Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
                // The runtime is shutting down and drops this future, too.
                Err(_) => std::future::pending().await,
            },
        }
    }

    /// Waits for the simulated duration of this number of syncs. Returns at once if work runs in threads.
    pub async fn pass_syncs(&self, count: u32) {
        if let IoMode::Tasks { sync_time } = self {
            let time = *sync_time.borrow() * count;
            if !time.is_zero() {
                time::sleep(time).await;
            }
        }
    }

    /// Raises the nice value of the calling worker's thread by `increment`. Does nothing for tasks, and outside Linux, where
    /// the value applies to the whole process.
    pub fn lower_priority(&self, increment: i32) {
        if cfg!(target_os = "linux") && matches!(self, IoMode::Threads) {
            // An error only costs latency.
            rustix::process::nice(increment).ok();
        }
    }

    /// Starts a worker, which may block. Returns its thread, if it runs in one; the thread has a runtime of
    /// its own, so the worker can outlive the current runtime.
    pub fn spawn(
        &self,
        name: &str,
        worker: impl Future<Output = ()> + Send + 'static,
    ) -> io::Result<Option<JoinHandle<()>>> {
        self.spawn_boxed(name, Box::pin(worker))
    }

    /// Not generic, so that the code for threads, runtimes and tasks is compiled once, and not for each worker.
    fn spawn_boxed(
        &self,
        name: &str,
        worker: Pin<Box<dyn Future<Output = ()> + Send>>,
    ) -> io::Result<Option<JoinHandle<()>>> {
        match self {
            IoMode::Tasks { .. } => {
                tokio::spawn(worker);
                Ok(None)
            }
            IoMode::Threads => {
                let thread = thread::Builder::new().name(format!("clusterkit-{name}"));
                let run = move || {
                    // Built in the new thread: if that can't be started, a runtime would be dropped in an
                    // asynchronous context, which panics.
                    let runtime = runtime::Builder::new_current_thread().enable_time().build();
                    runtime.expect("a runtime without I/O can always be built").block_on(worker);
                };
                thread.spawn(run).map(Some)
            }
        }
    }
}
