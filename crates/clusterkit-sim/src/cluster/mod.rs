//! A cluster of whole nodes that runs in one thread and in virtual time.

mod clock;
mod environment;
mod http;
mod machine;
mod task;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use clusterkit::net::{BoxFuture, MemNet};
use clusterkit_sim_disk::SimDisk;
use tokio::sync::watch;

pub use self::clock::SimClock;
pub use self::environment::NodeEnvironment;
use self::environment::name;
use self::machine::{Machine, PORT_FIRST, ProgramError};
pub use self::task::{Progress, Task};
use clusterkit_random::Random;

/// Number of nodes whose addresses a node with a new disk gets as seeds.
const SEEDS: u32 = 3;
/// Duration of a step of the simulation. In each step, all nodes run one after the other.
pub const STEP: Duration = Duration::from_millis(1);
/// Maximum virtual time that a test waits for anything.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum error of a clock's rate that nodes tolerate, in parts per million.
pub const SKEW_MAX: i32 = 50_000;

type Program<H> = Arc<dyn Fn(NodeEnvironment) -> BoxFuture<'static, Result<H, ProgramError>> + Send + Sync>;

/// Nodes `node-1`, `node-2`, ... that run your program, each on its own simulated machine with a disk, a
/// clock and a runtime. Nodes only run while a method of this type lets time pass.
///
/// `H` is the type that the program returns for tests, usually its handles.
pub struct Cluster<H> {
    program: Program<H>,
    random: Random,
    net: MemNet,
    machines: BTreeMap<u32, Machine<H>>,
    /// Duration of a sync, by node. It can be set before the node's machine exists.
    sync_times: BTreeMap<u32, watch::Sender<Duration>>,
    founders: u32,
    elapsed: Duration,
}

impl<H> fmt::Debug for Cluster<H> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").field("elapsed", &self.elapsed).finish_non_exhaustive()
    }
}

// Nodes and time.
impl<H: Clone + Send + Sync + 'static> Cluster<H> {
    /// Creates a cluster without nodes. Each node runs `program` whenever it is started. The seed determines
    /// which data survives a power cut.
    pub fn new<F, E>(seed: u64, program: impl Fn(NodeEnvironment) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<H, E>> + Send + 'static,
        E: Into<ProgramError>,
    {
        let program = move |seat| -> BoxFuture<'static, Result<H, ProgramError>> {
            let running = program(seat);
            Box::pin(async move { running.await.map_err(Into::into) })
        };
        Self {
            program: Arc::new(program),
            random: Random::new(seed),
            net: MemNet::stepped(),
            machines: BTreeMap::new(),
            sync_times: BTreeMap::new(),
            founders: 0,
            elapsed: Duration::ZERO,
        }
    }

    /// Starts nodes `1` to `count`, which form a cluster, and waits until all of them are up.
    ///
    /// # Panics
    ///
    /// If a node doesn't come up.
    pub fn form(&mut self, count: u32) {
        self.founders = count;
        (1..=count).for_each(|number| self.start(number));
        (1..=count).for_each(|number| self.wait_until_up(number));
    }

    /// Starts a node. A new node joins the cluster, and a node that was ended starts again with its disk. The
    /// node comes up while time passes. Does nothing if the node is already running.
    pub fn start(&mut self, number: u32) {
        let elapsed_ms = self.elapsed.as_millis() as u64;
        let seeds = (1..=SEEDS).map(|seed| self.node_addr(seed)).collect();
        let machine = self.machines.entry(number).or_insert_with(|| Machine::new(number, elapsed_ms));
        if machine.is_running() {
            return;
        }
        if machine.seeds.is_empty() {
            machine.seeds = seeds;
        }
        let seat = NodeEnvironment {
            number,
            founders: (number <= self.founders).then_some(self.founders),
            clock: machine.clock.clone(),
            net: self.net.host(&name(number)),
            disk: machine.disk.clone(),
            sync_time: self.sync_times.entry(number).or_default().subscribe(),
            port: machine.port,
            seeds: machine.seeds.clone(),
        };
        machine.begin((self.program)(seat));
    }

    fn node_addr(&self, number: u32) -> String {
        let port = self.machines.get(&number).map_or(PORT_FIRST, |machine| machine.port);
        format!("{}:{port}", name(number))
    }

    /// Waits until a node is up.
    ///
    /// # Panics
    ///
    /// If the node's program fails, or isn't up within [`WAIT_TIMEOUT`].
    pub fn wait_until_up(&mut self, number: u32) {
        self.wait_until(&format!("node {number} is up"), |cluster| {
            if let Some(error) = cluster.failure(number) {
                panic!("node {number} did not come up: {error:?}");
            }
            cluster.node(number).is_some()
        });
    }

    /// Returns what the program of a node has returned, or `None` while the node isn't up.
    #[must_use]
    pub fn node(&self, number: u32) -> Option<H> {
        self.machines.get(&number)?.handle()?.ok().cloned()
    }

    /// Returns the error of a node's program, if the program failed to start. Tasks that it had already
    /// started continue until the node is [killed](Self::kill).
    #[must_use]
    pub fn failure(&self, number: u32) -> Option<&(dyn std::error::Error + Send + Sync + 'static)> {
        self.machines.get(&number)?.handle()?.err().map(AsRef::as_ref)
    }

    /// Returns the nodes whose programs are running, whether the nodes are up or not.
    #[must_use]
    pub fn running(&self) -> Vec<u32> {
        let running = self.machines.iter().filter(|(_, machine)| machine.is_running());
        running.map(|(number, _)| *number).collect()
    }

    /// Returns the virtual time since the cluster was created.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.elapsed
    }

    /// Lets one [`STEP`] pass.
    ///
    /// # Panics
    ///
    /// If a program panicked while it started, or if work that a test runs on a node panicked, for example in
    /// an assertion. A panic in a task that the program itself has started only ends that task, as in
    /// production.
    pub fn step(&mut self) {
        self.elapsed += STEP;
        self.net.step(STEP);
        for machine in self.machines.values_mut() {
            machine.step();
        }
        let off = self.machines.iter().filter(|(_, machine)| machine.disk.is_off());
        for number in off.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.cut_power(number);
        }
    }

    /// Lets time pass.
    pub fn run_for(&mut self, time: Duration) {
        let end = self.elapsed + time;
        while self.elapsed < end {
            self.step();
        }
    }

    /// Lets time pass until a condition holds. `what` describes the condition if this takes too long.
    ///
    /// # Panics
    ///
    /// If the condition doesn't hold within [`WAIT_TIMEOUT`].
    pub fn wait_until(&mut self, what: &str, mut holds: impl FnMut(&mut Self) -> bool) {
        let end = self.elapsed + WAIT_TIMEOUT;
        while !holds(self) {
            assert!(self.elapsed < end, "timed out after {WAIT_TIMEOUT:?}: {what}");
            self.step();
        }
    }

    /// Starts work on a node, as one of the node's tasks. The work is lost when the node ends, or at once if
    /// the node isn't up.
    pub fn spawn_on<T, F>(&self, number: u32, work: impl FnOnce(H) -> F) -> Task<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let (done, task) = Task::new();
        if let Some(handle) = self.node(number) {
            self.machines[&number].spawn(|| {
                let work = work(handle);
                // The test may have dropped the task.
                async move { drop(done.send(work.await)) }
            });
        }
        task
    }

    /// Runs work on a node, and waits for its result. Returns `None` if the node ended first.
    ///
    /// # Panics
    ///
    /// If the work takes longer than [`WAIT_TIMEOUT`].
    pub fn run_on<T, F>(&mut self, number: u32, work: impl FnOnce(H) -> F) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let task = self.spawn_on(number, work);
        self.finish(number, task)
    }

    /// Waits for the result of a task on a node. Returns `None` if the node ended first.
    fn finish<T>(&mut self, number: u32, mut task: Task<T>) -> Option<T> {
        let mut outcome = None;
        self.wait_until(&format!("node {number} has done its work"), |_| match task.progress() {
            Progress::Done(done) => {
                outcome = Some(done);
                true
            }
            Progress::Lost => true,
            Progress::Running => false,
        });
        outcome
    }
}

// Faults.
impl<H: Clone + Send + Sync + 'static> Cluster<H> {
    /// Kills the process of a node. Its connections break and its tasks end, and its disk keeps all data that
    /// was written.
    pub fn kill(&mut self, number: u32) {
        self.end(number, SimDisk::kill);
    }

    /// Cuts the power of a machine. Of the data that was not synced, some pages survive and others don't.
    pub fn cut_power(&mut self, number: u32) {
        let seed = self.random.next_u64();
        self.end(number, |disk| disk.crash(seed));
    }

    /// Cuts the power of a machine while it writes to its disk, after `changes` further changes.
    pub fn cut_power_after(&mut self, number: u32, changes: u64) {
        if let Some(machine) = self.machines.get(&number).filter(|machine| machine.is_running()) {
            machine.disk.stop_after(changes);
        }
    }

    fn end(&mut self, number: u32, end_disk: impl FnOnce(&SimDisk)) {
        if let Some(machine) = self.machines.get_mut(&number) {
            self.net.kill(&name(number));
            end_disk(&machine.disk);
            machine.end();
        }
    }

    /// Pauses the process of a node, as a debugger or a busy machine does. Its connections stay open.
    pub fn pause(&mut self, number: u32) {
        if let Some(machine) = self.machines.get_mut(&number) {
            machine.is_paused = machine.is_running();
        }
    }

    /// Resumes a paused node.
    pub fn resume(&mut self, number: u32) {
        if let Some(machine) = self.machines.get_mut(&number) {
            machine.resume();
        }
    }

    /// Holds back all data between nodes of different groups, without notifying either side. Nodes that are
    /// in no group reach all others.
    pub fn partition(&mut self, groups: &[&[u32]]) {
        for (at, group) in groups.iter().enumerate() {
            let others = groups.iter().enumerate().filter(|(other, _)| *other != at);
            for (from, to) in others.flat_map(|(_, other)| pairs(group, other)) {
                self.block(from, to);
            }
        }
    }

    /// Holds back all data from one node to another. Data in the other direction still arrives.
    pub fn block(&mut self, from: u32, to: u32) {
        self.net.block(&name(from), &name(to));
    }

    /// Ends all partitions and blocks. Data that was held back arrives.
    pub fn heal(&mut self) {
        self.net.heal();
    }

    /// Delays all data from one node to another by `latency`.
    pub fn delay(&mut self, from: u32, to: u32, latency: Duration) {
        self.net.delay(&name(from), &name(to), latency);
    }

    /// Breaks all connections between two nodes. The nodes may connect again.
    pub fn reset(&mut self, one: u32, other: u32) {
        self.net.reset(&name(one), &name(other));
    }

    /// Sets how long each sync of a node's disk takes, also before the node's first start. Commands that aren't applied in memory wait that long, too.
    pub fn set_sync_time(&mut self, number: u32, sync_time: Duration) {
        self.sync_times.entry(number).or_default().send_replace(sync_time);
    }

    /// Makes the clock of a node run too fast by `too_fast` parts per million, or too slow if it is negative.
    /// The timers of the node use this clock as well.
    ///
    /// # Panics
    ///
    /// If the error is greater than [`SKEW_MAX`], which nodes don't tolerate.
    pub fn set_clock_error_ppm(&mut self, number: u32, too_fast: i32) {
        assert!(too_fast.abs() <= SKEW_MAX, "the error of a clock must not exceed {SKEW_MAX} ppm");
        if let Some(machine) = self.machines.get_mut(&number) {
            machine.too_fast = too_fast;
        }
    }

    /// Sets the wall clock of a machine forward or back. The monotonic clock doesn't change.
    pub fn shift_wall_clock(&mut self, number: u32, by_ms: i64) {
        if let Some(machine) = self.machines.get(&number) {
            machine.clock.jump(by_ms);
        }
    }

    /// Returns the disk of a node, to damage it, fill it up, or make it fail.
    ///
    /// # Panics
    ///
    /// If the node was never started.
    #[must_use]
    pub fn disk(&self, number: u32) -> &SimDisk {
        &self.machines.get(&number).unwrap_or_else(|| panic!("node {number} was never started")).disk
    }

    /// Makes a node listen at another address from its next start on. The other nodes are not informed, and
    /// the node's seeds stay the same.
    pub fn change_address(&mut self, number: u32) {
        if let Some(machine) = self.machines.get_mut(&number) {
            machine.port = if machine.port == u16::MAX { PORT_FIRST } else { machine.port + 1 };
        }
    }

    /// Gives an empty disk to a node that isn't running.
    pub fn erase_disk(&mut self, number: u32) {
        drop(self.exchange_disk(number, SimDisk::new()));
    }

    /// Replaces the disk of a node that isn't running, and returns the previous disk. Returns `disk` itself
    /// if the node is running, or was never started.
    pub fn exchange_disk(&mut self, number: u32, disk: SimDisk) -> SimDisk {
        match self.machines.get_mut(&number).filter(|machine| !machine.is_running()) {
            Some(machine) => {
                // An operator who replaces a disk configures the current addresses of the other nodes.
                machine.seeds.clear();
                std::mem::replace(&mut machine.disk, disk)
            }
            None => disk,
        }
    }
}

fn pairs(group: &[u32], other: &[u32]) -> impl Iterator<Item = (u32, u32)> {
    group.iter().flat_map(|from| other.iter().map(|to| (*from, *to)))
}

impl<H> Drop for Cluster<H> {
    /// Ends all nodes as if the power failed, so that they write and send nothing more.
    fn drop(&mut self) {
        for (number, machine) in &mut self.machines {
            self.net.kill(&name(*number));
            machine.disk.crash_clean();
        }
    }
}
