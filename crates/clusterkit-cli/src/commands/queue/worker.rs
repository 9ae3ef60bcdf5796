//! `clusterkit queue worker`: runs a shell command for each job.

use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use clusterkit_client::{Client, Job, WorkerOptions};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, ChildStderr, Command};
use tokio::signal::unix::SignalKind;
use tokio::sync::{Mutex, mpsc};
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::{TaskTracker, TaskTrackerToken};

use crate::cli::{KvRemote, Worker};
use crate::config::environment;
use crate::failure::{self, Failure};
use crate::serve::descriptors;
use crate::terminal::Signals;

pub(super) async fn worker(options: Worker, to: &KvRemote) -> failure::Result {
    clusterkit_server::logging::start_warnings().map_err(Failure::Runtime)?;
    let mut signals = Signals::listen_for_stop().map_err(Failure::Runtime)?;
    let mut interrupts = Signals::listen([SignalKind::interrupt()]).map_err(Failure::Runtime)?;
    // Without a shell, every job would lose an attempt.
    Command::new("sh").args(["-c", ":"]).status().await.map_err(Failure::Shell)?;
    let (url, credentials) = crate::commands::context::resolve(&to.remote.endpoint)?;
    let client = Client::connect([url], credentials).await.map_err(Failure::Load)?;
    let queue = client.queue(options.queue.as_str())?;
    let queue = match &to.ns {
        Some(ns) => queue.namespace(ns)?,
        None => queue,
    };
    let concurrency = within_file_limit(options.concurrency);
    let settings = WorkerOptions::default().concurrency(concurrency.into()).visibility(options.visibility.0);
    let (errors, mut first_error) = mpsc::channel(1);
    let commands = TaskTracker::new();
    let spawner = Spawner { running: Arc::new(Mutex::new(commands.clone())), errors };
    let handler = move |job| run(options.exec.clone(), options.queue.to_string(), job, spawner.clone());
    let mut spawn_error = None;
    let stopped = async { spawn_error = signals.unless_received(first_error.recv()).await.flatten() };
    tokio::select! {
        outcome = queue.worker(settings, handler).run_until(stopped) => {
            outcome.map_err(Failure::Load)?;
            return spawn_error.map_or(Ok(()), |error| Err(Failure::Shell(error)));
        }
        () = second_interrupt(&mut interrupts, &commands) => {}
    }
    // The cancelled tasks kill their commands, which the exit of this process wouldn't.
    commands.close();
    commands.wait().await;
    Err(Failure::Interrupted)
}

/// Waits for the second Ctrl-C. Other signals don't count, because supervisors and closing terminals may send them twice.
async fn second_interrupt(interrupts: &mut Signals, commands: &TaskTracker) {
    interrupts.next().await;
    if !commands.is_empty() {
        tracing::warn!("waiting for the running commands; press Ctrl-C again to kill them");
    }
    interrupts.next().await;
}

/// Raises the limit of open files for `wanted` concurrent jobs, and returns how many jobs the limit allows. A further job
/// might not start, and the extensions of its lease would take files from the other jobs.
fn within_file_limit(wanted: u16) -> u16 {
    let needed = FILES_RESERVED + FILES_PER_JOB * u64::from(wanted);
    let allowed = descriptors::raise_to(needed).saturating_sub(FILES_RESERVED) / FILES_PER_JOB;
    let concurrency = u16::try_from(allowed).unwrap_or(wanted).max(1);
    if concurrency < wanted {
        tracing::warn!(
            concurrency,
            needed,
            "the limit of open files is low, so fewer jobs run at once; raise the hard limit, or lower --concurrency"
        );
    }
    concurrency
}

/// Runs the command for a job. If the lease is lost, the future is dropped, which kills all processes of the
/// command.
async fn run(script: String, queue: String, job: Job, spawner: Spawner) -> Result<(), String> {
    let values = [queue, job.id.to_string(), job.tries.to_string(), job.lease.to_string()];
    let mut command = Command::new("sh");
    command
        .arg("-c")
        .arg(&script)
        .envs(environment::JOB.into_iter().zip(values))
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        // Ctrl-C must reach only the worker, so that the command can finish.
        .process_group(0);
    let (mut child, _running) = spawner.spawn(&mut command).await?;
    let mut group = Group(child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?)));
    let mut input = child.stdin.take().expect("the pipe was requested");
    let errors = child.stderr.take().expect("the pipe was requested");
    // The command may end before it has read the whole payload.
    let feeding = async move { drop(input.write_all(&job.payload).await) };
    let ended = CancellationToken::new();
    let waiting = async {
        let status = tokio::select! {
            status = child.wait() => status,
            () = feeding => child.wait().await,
        };
        // From now on, another process can get the id of the shell.
        group.0 = None;
        tokio::time::sleep(STDERR_DRAIN_TIME).await;
        ended.cancel();
        status
    };
    let (status, tail) = tokio::join!(waiting, pass_on(errors, &ended));
    let status = status.map_err(|error| error.to_string())?;
    if status.success() {
        return Ok(());
    }
    let text = String::from_utf8_lossy(&tail);
    let last = text.lines().rev().find(|line| !line.trim().is_empty());
    Err(last.map_or_else(|| status.to_string(), |line| format!("{line} ({status})")))
}

/// Starts the commands of a worker. A command that can't start must not cost every job an attempt.
#[derive(Clone)]
struct Spawner {
    /// Locked while a job tries to start, so that jobs start in order.
    running: Arc<Mutex<TaskTracker>>,
    /// The first error stops the worker.
    errors: mpsc::Sender<io::Error>,
}

impl Spawner {
    /// Starts a command, which counts as running until the token is dropped. Repeats a failed start while other commands
    /// are running, because their end frees processes and open files.
    async fn spawn(&self, command: &mut Command) -> Result<(Child, TaskTrackerToken), String> {
        let (running, mut has_warned) = (self.running.lock().await, false);
        loop {
            let was_idle = running.is_empty();
            match command.spawn() {
                Ok(child) => return Ok((child, running.token())),
                Err(error) if was_idle => {
                    let reason = format!("the worker cannot run sh: {error}");
                    drop(self.errors.try_send(error));
                    return Err(reason);
                }
                Err(error) if !has_warned => {
                    tracing::warn!(%error, "a job waits for other commands to end; raise the limits of processes and open files, or lower --concurrency");
                    has_warned = true;
                }
                Err(_) => {}
            }
            tokio::time::sleep(SPAWN_RETRY_PAUSE).await;
        }
    }
}

/// Open files of a job: two pipes, a handle of the process, and a connection.
const FILES_PER_JOB: u64 = 4;
/// Open files for everything except jobs: the runtime, the start of a command, and other requests.
const FILES_RESERVED: u64 = 32;
/// Time between two attempts to start a command.
const SPAWN_RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Time for the last output of a command to become readable.
const STDERR_DRAIN_TIME: Duration = Duration::from_millis(20);
/// Maximum number of bytes that are read after that time: the largest capacity of a pipe.
const STDERR_DRAIN_BYTES_MAX: u64 = 1 << 20;
/// Size of the end of standard error that is kept for the failure reason, in bytes.
const TAIL_BYTES: usize = 512;

/// Forwards standard error of a command, and returns its end. Once the command has `ended`, doesn't wait for more, because
/// its background processes can keep the pipe open.
async fn pass_on(errors: ChildStderr, ended: &CancellationToken) -> Vec<u8> {
    let (mut errors, mut buffer, mut tail) = (errors.take(u64::MAX), [0; 4_096], Vec::new());
    // A blocking write would stop the extension of leases while nobody reads the worker's standard error.
    let mut out = tokio::io::stderr();
    loop {
        if ended.is_cancelled() {
            errors.set_limit(errors.limit().min(STDERR_DRAIN_BYTES_MAX));
        }
        let read = tokio::select! {
            biased;
            read = errors.read(&mut buffer) => read,
            () = ended.cancelled() => return tail,
        };
        let Ok(count @ 1..) = read else { return tail };
        tail.extend_from_slice(&buffer[..count]);
        tail.drain(..tail.len().saturating_sub(TAIL_BYTES));
        // If standard error of the worker is closed, the failure reason still has the text.
        drop((out.write_all(&buffer[..count]).await, out.flush().await));
    }
}

/// The process group of a command. Dropping it kills this group, the descendants of the command, and the groups
/// that they have created, as `timeout` does.
struct Group(Option<Pid>);

impl Drop for Group {
    fn drop(&mut self) {
        // All processes are listed first, because the children of a killed process get another parent.
        let mut processes = Vec::from_iter(self.0);
        for index in 0..DESCENDANTS_MAX {
            let Some(&parent) = processes.get(index) else { break };
            processes.extend(children(parent));
        }
        for process in processes {
            // The process may have created no group, or may have already ended.
            kill_process_group(process, Signal::KILL).ok();
            kill_process(process, Signal::KILL).ok();
        }
    }
}

/// Maximum number of processes of a command whose children are listed.
const DESCENDANTS_MAX: usize = 4_096;

/// Returns the children of a process; see `proc_tid_children(5)`. On systems other than Linux, the list is empty.
fn children(parent: Pid) -> Vec<Pid> {
    let threads = fs::read_dir(format!("/proc/{}/task", parent.as_raw_pid())).into_iter().flatten().flatten();
    let ids: String =
        threads.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok()).collect();
    ids.split_whitespace().filter_map(|id| Pid::from_raw(id.parse().ok()?)).collect()
}
