//! A simulated machine: its clock, its disk, and the runtime of its program.

use std::cell::RefCell;
use std::future::Future;
use std::panic::resume_unwind;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use clusterkit_sim_disk::SimDisk;
use tokio::runtime::{self, Runtime};
use tokio::task::JoinHandle;
use tracing::Span;

use super::clock::SimClock;

/// Duration of a step of the cluster, in microseconds.
const STEP_MICROS: u64 = 1_000;
/// Port that a node listens on until its address is changed.
pub(super) const PORT_FIRST: u16 = 7_000;
/// Clock rates are given in parts per million.
const MILLION: u64 = 1_000_000;

/// Error of a program that failed to start.
pub(super) type ProgramError = Box<dyn std::error::Error + Send + Sync>;

/// A machine, whether its program is running or not.
///
/// Invariant: since the program started, the runtime's time has advanced as much as the clock, except for the
/// time that a pause holds back.
pub(super) struct Machine<H> {
    pub(super) clock: SimClock,
    pub(super) disk: SimDisk,
    pub(super) is_paused: bool,
    /// Port that the node listens on from its next start on.
    pub(super) port: u16,
    /// Seeds of the node. They stay as they were when its disk was new.
    pub(super) seeds: Vec<String>,
    /// Error of the clock in parts per million. Positive if the clock is too fast.
    pub(super) too_fast: i32,
    /// Adds the number of the machine to log lines.
    span: Span,
    /// Time of the clock in microseconds. The clock itself shows milliseconds.
    micros: u64,
    life: Option<RunningProgram<H>>,
}

/// A running program.
struct RunningProgram<H> {
    runtime: Runtime,
    handle: Arc<OnceLock<Result<H, ProgramError>>>,
    /// The start of the program, and the work that tests run on the node.
    tasks: RefCell<Vec<JoinHandle<()>>>,
}

impl<H> RunningProgram<H> {
    /// Panics if one of these tasks has panicked. Otherwise a failed assertion in a task would go unnoticed.
    fn pass_panics_on(&mut self) {
        for task in self.tasks.get_mut().extract_if(.., |task| task.is_finished()) {
            if let Err(error) = self.runtime.block_on(task)
                && let Ok(panic) = error.try_into_panic()
            {
                resume_unwind(panic);
            }
        }
    }
}

impl<H: Clone + Send + Sync + 'static> Machine<H> {
    /// Creates a machine whose clock shows `elapsed_ms`.
    pub(super) fn new(number: u32, elapsed_ms: u64) -> Self {
        let clock = SimClock::default();
        clock.set(elapsed_ms);
        Self {
            clock,
            disk: SimDisk::new(),
            is_paused: false,
            port: PORT_FIRST,
            seeds: Vec::new(),
            too_fast: 0,
            span: tracing::info_span!("machine", number),
            micros: elapsed_ms * 1_000,
            life: None,
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.life.is_some()
    }

    /// Starts a program. All its tasks run in one single-threaded runtime, and end with it.
    pub(super) fn begin(&mut self, program: impl Future<Output = Result<H, ProgramError>> + Send + 'static) {
        let runtime = runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        let runtime = runtime.expect("a runtime without IO can always be created");
        let handle = Arc::new(OnceLock::new());
        let come_up = Arc::clone(&handle);
        let start = runtime.spawn(async move { drop(come_up.set(program.await)) });
        self.life = Some(RunningProgram { runtime, handle, tasks: RefCell::new(vec![start]) });
    }

    /// Ends the program abruptly. Its disk and its network must be stopped before, so that destructors of its
    /// tasks can't use them.
    pub(super) fn end(&mut self) {
        self.is_paused = false;
        if let Some(life) = self.life.take() {
            life.runtime.shutdown_background();
        }
    }

    /// Returns the result of the program, once it has started.
    pub(super) fn handle(&self) -> Option<Result<&H, &ProgramError>> {
        self.life.as_ref()?.handle.get().map(Result::as_ref)
    }

    /// Runs the future that `work` returns as a task of the program.
    pub(super) fn spawn<F: Future<Output = ()> + Send + 'static>(&self, work: impl FnOnce() -> F) {
        if let Some(life) = &self.life {
            let _context = life.runtime.enter();
            life.tasks.borrow_mut().push(life.runtime.spawn(work()));
        }
    }

    /// Advances the machine by one step of the cluster's time.
    pub(super) fn step(&mut self) {
        let rate = MILLION.saturating_add_signed(i64::from(self.too_fast));
        self.micros += STEP_MICROS * rate / MILLION;
        let due_ms = self.micros / 1_000;
        let Some(life) = &mut self.life else { return self.clock.set(due_ms) };
        if self.is_paused {
            return;
        }
        let _within = self.span.enter();
        while self.clock.elapsed_ms() < due_ms {
            // Sleeps in the runtime, which advances the runtime's virtual time.
            life.runtime.block_on(async { tokio::time::sleep(Duration::from_millis(1)).await });
            self.clock.set(self.clock.elapsed_ms() + 1);
        }
        life.pass_panics_on();
    }

    /// Resumes the program. The program sees that time has jumped, as after any pause of a process.
    pub(super) fn resume(&mut self) {
        let (shown, due_ms) = (self.clock.elapsed_ms(), self.micros / 1_000);
        if let Some(life) = self.life.as_ref().filter(|_| self.is_paused) {
            self.clock.set(due_ms);
            let missed = Duration::from_millis(due_ms - shown);
            life.runtime.block_on(async { tokio::time::advance(missed).await });
        }
        self.is_paused = false;
    }
}
