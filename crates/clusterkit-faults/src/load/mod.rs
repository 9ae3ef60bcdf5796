//! Clients that send requests continuously, and record the responses.
//!
//! Operations on registers become histories for the linearizability checker. Keys that are written once,
//! and counters whose increments are repeated until they are acknowledged, become a ledger. In the end the
//! ledger is compared with the data in the cluster.

mod client;
mod counters;
mod direct;
mod gaps;
mod outcome;
mod puts;
mod registers;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use clusterkit_sim::linearizability::Timestamp;

use crate::failure::Failure;
use crate::limits::{AVOIDED, FINDINGS_MAX, HEAL_TIMEOUT, POLL_INTERVAL};
use client::Client;
use clusterkit_random::Random;
use counters::Counter;
use gaps::Gaps;
pub(crate) use gaps::WriteGap;
use puts::Puts;
pub(crate) use registers::Operation;
use registers::{Keys, Registers};

/// Settings of the load.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LoadConfig {
    /// Number of clients that use registers.
    pub(crate) processes: u32,
    /// Number of registers in use at the same time.
    pub(crate) registers: usize,
    /// Number of operations on a register until another register replaces it.
    pub(crate) operations_per_key: u64,
    /// Number of clients that write keys.
    pub(crate) writers: u32,
    /// Number of clients that increment counters. Each has its own counter.
    pub(crate) counters: u32,
    /// Number of clients per node that read registers only from that node, with a short timeout.
    pub(crate) direct: u32,
    /// Number of operations per second of all clients, except for those that read from a single node.
    pub(crate) rate: u32,
    /// Number of partitions.
    pub(crate) partitions: u32,
}

/// State shared by all clients.
#[derive(Debug)]
pub(crate) struct LoadState {
    nodes: Vec<Node>,
    origin: Instant,
    is_over: AtomicBool,
    /// Number of acknowledged writes.
    written: AtomicU64,
    /// Number of successful reads.
    read: AtomicU64,
    gaps: Gaps,
    findings: Mutex<Violations>,
}

#[derive(Debug)]
struct Node {
    addr: SocketAddr,
    /// Time of the last request without a response, in microseconds.
    silent: AtomicU64,
    /// Number of direct reads that the node has answered.
    direct: AtomicU64,
}

/// Violations found by the clients.
#[derive(Debug, Clone, Default)]
pub(crate) struct Violations {
    pub(crate) count: u64,
    /// Descriptions of the first violations.
    pub(crate) texts: Vec<String>,
}

impl Violations {
    pub(crate) fn add(&mut self, text: impl Into<String>) {
        self.count += 1;
        if self.texts.len() < FINDINGS_MAX {
            self.texts.push(text.into());
        }
    }

    pub(crate) fn extend(&mut self, other: Self) {
        self.count += other.count;
        let room = FINDINGS_MAX.saturating_sub(self.texts.len());
        self.texts.extend(other.texts.into_iter().take(room));
    }
}

impl LoadState {
    pub(crate) fn new(addrs: &[SocketAddr], partitions: u32) -> Self {
        let node =
            |addr: &SocketAddr| Node { addr: *addr, silent: AtomicU64::new(0), direct: AtomicU64::new(0) };
        Self {
            nodes: addrs.iter().map(node).collect(),
            origin: Instant::now(),
            is_over: AtomicBool::new(false),
            written: AtomicU64::new(0),
            read: AtomicU64::new(0),
            gaps: Gaps::new(partitions),
            findings: Mutex::default(),
        }
    }

    pub(crate) fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    /// Returns the start of the time used in histories.
    pub(crate) fn origin(&self) -> Instant {
        self.origin
    }

    /// Returns the time used in histories: monotonic, in nanoseconds.
    pub(crate) fn now(&self) -> Timestamp {
        Timestamp(u64::try_from(self.origin.elapsed().as_nanos()).expect("a run is short"))
    }

    fn micros(&self) -> u64 {
        self.now().0 / 1_000
    }

    fn avoid(&self, node: usize) {
        self.nodes[node].silent.store(self.micros(), Ordering::Relaxed);
    }

    fn is_avoided(&self, node: usize) -> bool {
        let silent = self.nodes[node].silent.load(Ordering::Relaxed);
        silent > 0
            && self.micros().saturating_sub(silent) < u64::try_from(AVOIDED.as_micros()).expect("short")
    }

    /// Notes a violation.
    pub(crate) fn find(&self, text: impl Into<String>) {
        self.findings.lock().unwrap_or_else(PoisonError::into_inner).add(text);
    }

    /// Removes and returns the violations that were noted so far.
    pub(crate) fn take_findings(&self) -> Violations {
        std::mem::take(&mut *self.findings.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns the number of acknowledged writes and of successful reads so far.
    pub(crate) fn answered(&self) -> (u64, u64) {
        (self.written.load(Ordering::Relaxed), self.read.load(Ordering::Relaxed))
    }

    /// Notes that a partition has acknowledged a write.
    pub(crate) fn end_gap(&self, partition: usize) {
        self.gaps.note(partition, self.micros());
    }

    /// Waits until each partition has acknowledged a write after `since`, or has had a gap of over `gap_max`.
    pub(crate) fn wait_for_writes(&self, since: Instant, gap_max: Duration) {
        while (since.elapsed()..=gap_max).contains(&self.gaps.open(self.micros())) {
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns the longest time without an acknowledged write in any partition since the last call.
    pub(crate) fn take_gap(&self) -> WriteGap {
        self.gaps.take(self.micros())
    }

    /// Returns the number of direct reads that all nodes have answered.
    pub(crate) fn all_answered_directly(&self) -> u64 {
        (0..self.nodes.len()).map(|node| self.answered_directly(node)).sum()
    }

    /// Returns the number of direct reads that a node has answered.
    pub(crate) fn answered_directly(&self, node: usize) -> u64 {
        self.nodes[node].direct.load(Ordering::Relaxed)
    }
}

/// Limits a client to a fixed rate, regardless of response times. After slow responses, a client does not
/// try to catch up.
struct Pace {
    every: Duration,
    due: Instant,
}

impl Pace {
    fn new(every: Duration) -> Self {
        Self { every, due: Instant::now() }
    }

    fn wait(&mut self) {
        let now = Instant::now();
        thread::sleep(self.due.saturating_duration_since(now));
        self.due = (self.due + self.every).max(now);
    }
}

/// The running clients.
pub(crate) struct Load {
    pub(crate) traffic: Arc<LoadState>,
    keys: Arc<Keys>,
    registers: Vec<JoinHandle<Vec<Operation>>>,
    puts: Vec<JoinHandle<Puts>>,
    counters: Vec<JoinHandle<Counter>>,
    probes: Vec<JoinHandle<()>>,
    random: Random,
}

/// The recorded responses.
pub(crate) struct RecordedResponses {
    traffic: Arc<LoadState>,
    pub(crate) operations: Vec<Operation>,
    keys: Arc<Keys>,
    puts: Vec<Puts>,
    counters: Vec<Counter>,
    random: Random,
}

/// The result of comparing the ledger with the data in the cluster.
#[derive(Debug, Clone, Default)]
pub(crate) struct LedgerResult {
    /// Number of acknowledged writes in the ledger, all of which were looked up.
    pub(crate) acknowledged: u64,
    pub(crate) unknown: u64,
    pub(crate) refused: u64,
    /// Number of acknowledged writes that are missing.
    pub(crate) lost: u64,
    /// Number of writes that took effect more than once.
    pub(crate) duplicated: u64,
    /// Number of writes that took effect although the client received an error which says that they had
    /// not.
    pub(crate) written_though_refused: u64,
    /// Number of keys with a value that no client has written.
    pub(crate) wrong: u64,
    /// Number of keys that were read correctly from a node's own replica.
    pub(crate) copies: u64,
    /// Number of sessions that expired while a client used them.
    pub(crate) expired_sessions: u64,
    pub(crate) findings: Violations,
}

impl Load {
    /// Starts the clients. All replicas of the cluster must be in sync.
    pub(crate) fn start(
        addrs: &[SocketAddr],
        shape: &LoadConfig,
        random: &mut Random,
    ) -> Result<Self, Failure> {
        let traffic = Arc::new(LoadState::new(addrs, shape.partitions));
        let keys = Arc::new(Keys::new(shape.registers, shape.operations_per_key));
        let probed = gaps::keys(&traffic)?;
        let mut load = Self {
            traffic,
            keys,
            registers: Vec::new(),
            puts: Vec::new(),
            counters: Vec::new(),
            probes: Vec::new(),
            random: random.fork(),
        };
        // Half of all operations are puts, which are sent in batches.
        let each = |clients: u32, per_request: u32, percent: u32| {
            Duration::from_secs(1) * clients * per_request * 100 / (shape.rate * percent).max(1)
        };
        for number in 0..shape.processes {
            load.add_registers(number, each(shape.processes, 1, 30));
        }
        for number in 0..shape.writers {
            let (client, pace) = (load.client(), Pace::new(each(shape.writers, puts::BATCH, 50)));
            load.puts.push(thread::spawn(move || puts::run(client, number, pace)));
        }
        for number in 0..shape.counters {
            let (client, pace) = (load.client(), Pace::new(each(shape.counters, 1, 20)));
            load.counters.push(thread::spawn(move || counters::run(client, number, pace)));
        }
        for number in 0..shape.direct * u32::try_from(addrs.len()).expect("there are few nodes") {
            load.add_direct(shape.processes + number, number as usize % addrs.len());
        }
        for (partition, key) in probed.into_iter().enumerate() {
            let traffic = load.traffic.clone();
            load.probes.push(thread::spawn(move || gaps::run(&traffic, partition, &key)));
        }
        Ok(load)
    }

    fn client(&mut self) -> Client {
        Client::new(self.traffic.clone(), self.random.fork())
    }

    fn add_registers(&mut self, process: u32, every: Duration) {
        let registers = Registers::new(self.client(), self.keys.clone(), process);
        self.registers.push(thread::spawn(move || registers.run(Pace::new(every))));
    }

    fn add_direct(&mut self, process: u32, node: usize) {
        let (traffic, keys, random) = (self.traffic.clone(), self.keys.clone(), self.random.fork());
        self.registers.push(thread::spawn(move || direct::run(&traffic, &keys, random, process, node)));
    }

    /// Stops all clients, and returns the responses that they have recorded.
    pub(crate) fn stop(self) -> RecordedResponses {
        self.traffic.is_over.store(true, Ordering::Relaxed);
        let joined = "a client never panics";
        self.probes.into_iter().for_each(|one| one.join().expect(joined));
        RecordedResponses {
            operations: self.registers.into_iter().flat_map(|one| one.join().expect(joined)).collect(),
            puts: self.puts.into_iter().map(|one| one.join().expect(joined)).collect(),
            counters: self.counters.into_iter().map(|one| one.join().expect(joined)).collect(),
            traffic: self.traffic,
            keys: self.keys,
            random: self.random,
        }
    }
}

impl RecordedResponses {
    /// Checks everything that was written, once the cluster has recovered. Registers are read once more for
    /// their histories, and all other keys are compared with the ledger. If `reads_from_replicas` is true, some
    /// keys are also read from each node's own replicas. After an error, `sum` has the results so far.
    pub(crate) fn check_ledger(
        &mut self,
        reads_from_replicas: bool,
        sum: &mut LedgerResult,
    ) -> Result<(), Failure> {
        let process = self.operations.iter().map(|one| one.process.0).max().map_or(0, |last| last + 1);
        let client = Client::new(self.traffic.clone(), self.random.fork());
        let reader = Registers::new(client, self.keys.clone(), process);
        self.operations.extend(reader.read_all());
        let mut client = Client::new(self.traffic.clone(), self.random.fork());
        puts::check(&mut client, &self.puts, sum)?;
        counters::check(&mut client, &self.counters, sum)?;
        if reads_from_replicas {
            puts::check_copies(&self.traffic, &self.puts, HEAL_TIMEOUT, sum)?;
        }
        Ok(())
    }

    /// Returns true if a client of the ledger has no acknowledged write, so that its checks prove nothing.
    pub(crate) fn has_idle_client(&self) -> bool {
        self.puts.iter().any(Puts::is_idle) || self.counters.iter().any(Counter::is_idle)
    }
}
