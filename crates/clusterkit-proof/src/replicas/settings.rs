//! Settings of a run: the cluster, its configuration, and the kinds and frequency of faults.

use std::time::Duration;

use clusterkit_core::replica::{Config, DisabledRules, Mistake, SessionConfig};

use super::faults::Kind;
use clusterkit_random::Random;

/// Options of a run.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// Simulated time.
    pub time: Duration,
    /// A rule of the protocol that the replicas leave out.
    pub mistake: Option<Mistake>,
    /// True to keep the lines of the trace.
    pub traces: bool,
    /// True for a run without faults.
    pub without_faults: bool,
    /// Number of nodes, partitions and replicas. Drawn from the seed by default.
    pub shape: Option<(usize, u32, u32)>,
}

/// Settings drawn from the seed at the start of a run.
#[derive(Debug, Clone)]
pub(super) struct Settings {
    pub(super) nodes: usize,
    pub(super) partitions: u32,
    pub(super) copies: u32,
    pub(super) config: Config,
    pub(super) sessions: SessionConfig,
    /// How much later the first shard of a node sees each topology than its other shards, while faults run.
    pub(super) shard_lag: Duration,
    pub(super) clients: usize,
    /// Average pause between two operations of a client.
    pub(super) pause: Duration,
    /// Percentage of operations that are reads.
    pub(super) reads_percent: u64,
    /// Maximum number of bytes added to a payload.
    pub(super) padding_max: u64,
    /// Number of records applied between two checkpoints of the state.
    pub(super) checkpoint_every: u64,
    /// Number of records kept in the log below a checkpoint.
    pub(super) log_kept: u64,
    pub(super) latency: Duration,
    pub(super) jitter: Duration,
    /// Enabled kinds of faults.
    pub(super) faults: Vec<Kind>,
    /// Average pause between two faults.
    pub(super) fault_pause: Duration,
    /// Messages that are lost, repeated and delayed, each in permille.
    pub(super) loss: u64,
    pub(super) repeats: u64,
    pub(super) late: u64,
    /// Commands and requests to the control plane that are lost, repeated or delayed, in permille.
    pub(super) control_loss: u64,
    /// Reads and applied batches that take a long time, in permille.
    pub(super) slow_work: u64,
    /// Interval of the controller, silence after which a node is declared dead, and silence after which it
    /// is replaced.
    pub(super) controller_interval: Duration,
    pub(super) dead_after: Duration,
    pub(super) gone_after: Duration,
    /// True if changes count as durable as soon as the operating system has them. A power failure then
    /// loses acknowledged writes, which the node reports when it registers.
    pub(super) acks_before_sync: bool,
    /// True if the nodes' clocks run at different rates.
    pub(super) rates: bool,
}

impl Settings {
    pub(super) fn draw(random: &mut Random, options: &Options) -> Self {
        let nodes = random.between(3, 7) as usize;
        let copies = if nodes >= 5 && random.permille(250) { 5 } else { random.between(2, 3) as u32 };
        let drawn = (nodes, random.between(1, 6) as u32, copies);
        let (nodes, partitions, copies) = options.shape.unwrap_or(drawn);
        let mut strength = |most: u64| if random.permille(500) { 0 } else { random.between(1, most) };
        let (loss, repeats, late) = (strength(60), strength(60), strength(200));
        let (control_loss, slow_work) = (strength(150), strength(200));
        let mut settings = Self {
            nodes,
            partitions,
            copies,
            config: config(random),
            sessions: SessionConfig { responses_max: 8, ..SessionConfig::default() },
            shard_lag: if random.permille(150) { random.millis(300, 2_000) } else { Duration::ZERO },
            clients: random.between(2, 4) as usize,
            pause: if random.permille(300) { random.millis(20, 100) } else { random.millis(100, 900) },
            reads_percent: random.between(20, 60),
            padding_max: random.pick(&[16, 16, 400]).unwrap_or(16),
            checkpoint_every: random.between(8, 80),
            log_kept: random.between(0, 40),
            latency: random.micros(100, 2_000),
            jitter: random.micros(200, 4_000),
            faults: Kind::draw(random),
            fault_pause: random.millis(300, 4_000),
            loss,
            repeats,
            late,
            control_loss,
            slow_work,
            controller_interval: random.millis(30, 120),
            dead_after: random.millis(300, 1_200),
            gone_after: random.millis(2_000, 12_000),
            acks_before_sync: random.permille(250),
            rates: random.permille(700),
        };
        settings.make(options);
        settings
    }

    fn make(&mut self, options: &Options) {
        if options.without_faults {
            self.faults.clear();
            (self.loss, self.repeats, self.late, self.control_loss, self.slow_work) = (0, 0, 0, 0, 0);
        }
        if let Some(mistake) = options.mistake {
            self.config.mistakes = DisabledRules::only(mistake);
            self.sessions.mistakes = DisabledRules::only(mistake);
        }
    }
}

fn config(random: &mut Random) -> Config {
    let small = random.permille(600);
    let bytes = |normal: usize, small_bytes: usize| if small { small_bytes } else { normal };
    Config {
        support: Duration::from_millis(random.pick(&[150, 150, 300, 500]).unwrap_or(150)),
        window_bytes: bytes(4 << 20, 2_000),
        node_window_bytes: bytes(16 << 20, 3_000),
        batch_bytes: bytes(256 << 10, 600),
        tail_bytes_max: bytes(4 << 20, 1_500),
        tails_bytes_max: bytes(128 << 20, 4_000),
        uncommitted_bytes_max: bytes(16 << 20, 20_000),
        // Removed members must be able to return within the time allowed for recovery.
        expand_after_max: Duration::from_secs(5),
        stall_pause_max: Duration::from_secs(5),
        removal_grace: Duration::from_secs(random.between(2, 20)),
        ..Config::default()
    }
}
