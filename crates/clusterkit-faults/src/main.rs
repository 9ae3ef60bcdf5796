//! Tests clusters of the built binary with faults, and checks the responses that clients received.
//!
//! A run starts several nodes as processes. [Clients](load) write and read continuously, while one kind of
//! [fault](mod@faults) is injected again and again. In the end the run checks that every response was
//! correct.

mod cluster;
mod disk;
mod failure;
mod fault_log;
mod faults;
mod http;
mod limits;
mod load;
mod namespaces;
mod proof;
mod report;
mod run;
mod system;
mod usage;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};

use disk::FileSystem;
use faults::FaultKind;
use limits::NODES_MAX;
use load::LoadConfig;
use proof::Case;
use report::{Report, Total, Verdict};
use run::Plan;

/// Maximum number of faults injected into one cluster.
const FAULTS_PER_ROUND: u32 = 200;
/// Exit code of a run that neither passed nor failed.
const EXIT_INVALID: u8 = 3;

/// Test clusters of the built binary with faults, and check the responses that clients received
#[derive(Debug, Parser)]
#[command(max_term_width = 100, disable_help_subcommand = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Inject faults into a cluster under load, one kind after the other
    #[command(after_help = "\
Exit code: 0 no violation was found, 1 a response was wrong or the cluster did not recover, 2 invalid
options, 3 a run was invalid or no fault could be tested.")]
    Faults(Faults),
    /// Test the test suite itself: the linearizability checker, and the clients that record histories
    #[command(after_help = "\
Exit code: 0 all planted mistakes were found and nothing else, 1 otherwise.")]
    Lin(Lin),
}

#[derive(Debug, Args)]
struct Lin {
    /// Check histories with known verdicts, and a store that makes mistakes on purpose
    #[arg(long, required = true)]
    self_test: bool,
    /// Seed of the random numbers
    #[arg(long, value_name = "N", default_value = "1")]
    seed: u64,
    /// Print one JSON object per case
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Clone, Args)]
struct Faults {
    /// Path of the `clusterkit` binary to test
    #[arg(long, value_name = "FILE", default_value = "target/release/clusterkit")]
    binary: PathBuf,
    /// Kill a random node with `kill -9`, about every two seconds; N is the number of kills
    #[arg(long, value_name = "N")]
    kills: Option<u32>,
    /// Kill all nodes at once; N is the number of times, as for all following faults
    #[arg(long, value_name = "N")]
    crashes: Option<u32>,
    /// Suspend the process of the node that leads the most partitions, usually for up to two seconds
    #[arg(long, value_name = "N")]
    pauses: Option<u32>,
    /// Cut network connections between nodes, in six different ways
    #[arg(long, value_name = "N")]
    splits: Option<u32>,
    /// Fill the disk of a node
    #[arg(long, value_name = "N")]
    full_disks: Option<u32>,
    /// Make syncs, writes or reads of a node's disk fail
    #[arg(long, value_name = "N")]
    broken_disks: Option<u32>,
    /// Cut the power of a node; its disk loses data that was not flushed
    #[arg(long, value_name = "N")]
    power_cuts: Option<u32>,
    /// Cut the power of all nodes at once
    #[arg(long, value_name = "N")]
    blackouts: Option<u32>,
    /// Make a node's disk report flushes that it has not done, and cut its power
    #[arg(long, value_name = "N")]
    lying_disks: Option<u32>,
    /// Flip bits in a file of a stopped node, or truncate the file
    #[arg(long, value_name = "N")]
    damages: Option<u32>,
    /// Change the clock rates of all nodes by up to 5 %, and their wall clocks by up to an hour
    #[arg(long, value_name = "N")]
    clocks: Option<u32>,
    /// Inject most kinds of faults in turn into one cluster
    #[arg(long, value_name = "N")]
    mixed: Option<u32>,
    /// Test every kind of fault; kinds without an option are injected a few times
    #[arg(long)]
    all: bool,
    /// Test most kinds of faults once, with three nodes and a light load. Takes less than a minute, also
    /// with a debug binary
    #[arg(long, conflicts_with = "all")]
    short: bool,
    /// Number of nodes
    #[arg(long, value_name = "N", default_value = "5", value_parser = clap::value_parser!(u32).range(1..=i64::from(NODES_MAX)))]
    nodes: u32,
    /// Number of partitions
    #[arg(long, value_name = "N", default_value = "16")]
    partitions: u32,
    /// File system of the disks that fill up, fail or lose power
    #[arg(long, value_name = "NAME", value_enum, default_value_t)]
    file_system: FileSystem,
    /// Number of client operations per second
    #[arg(long, value_name = "N", default_value = "4000", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rate: u32,
    /// Minimum number of acknowledged writes per second; with fewer, a run is invalid
    #[arg(long, value_name = "N", default_value = "500")]
    floor: f64,
    /// Number of operations on a register until another register replaces it
    #[arg(long, value_name = "N", default_value = "2000")]
    key_operations: u64,
    /// Seed of the random numbers [default: differs between runs]
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// Directory for the files of runs; only files of failed or invalid runs are kept [default: the
    /// temporary directory]
    #[arg(long, value_name = "DIR")]
    home: Option<PathBuf>,
    /// Print each fault when it happens
    #[arg(long)]
    trace: bool,
    /// Print one JSON object per kind of fault
    #[arg(long)]
    json: bool,
}

fn main() -> ExitCode {
    match Cli::parse().command {
        Command::Faults(options) => faults(&options),
        Command::Lin(options) => self_test(&options),
    }
}

fn self_test(options: &Lin) -> ExitCode {
    let record = |case: &Case| match options.json {
        true => println!("{}", serde_json::to_string(case).expect("a case is valid JSON")),
        false => println!("{case}"),
    };
    match proof::run(options.seed, record) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(EXIT_INVALID)
        }
    }
}

fn faults(options: &Faults) -> ExitCode {
    let options = &if options.short { options.shortened() } else { options.clone() };
    if let Err(error) = namespaces::enter() {
        eprintln!("error: {error}");
        return ExitCode::from(EXIT_INVALID);
    }
    let mut worst = Verdict::Skipped;
    for (kind, fault_count) in options.kinds() {
        worst = worst.max(inject(options, kind, fault_count));
    }
    match worst {
        Verdict::Passed => ExitCode::SUCCESS,
        Verdict::Failed => ExitCode::FAILURE,
        Verdict::Invalid | Verdict::Skipped => ExitCode::from(EXIT_INVALID),
    }
}

/// Injects a kind of fault the given number of times. Starts a new cluster for every [`FAULTS_PER_ROUND`]
/// faults, which limits the size of the histories and shows violations early.
fn inject(options: &Faults, kind: FaultKind, fault_count: u32) -> Verdict {
    let (mut worst, mut total) = (Verdict::Skipped, Total::default());
    for round in 0..fault_count.div_ceil(FAULTS_PER_ROUND) {
        let left = fault_count - round * FAULTS_PER_ROUND;
        let report = run::run(&options.plan(kind, left.min(FAULTS_PER_ROUND), round));
        worst = worst.max(report.verdict);
        show(&report, options.json);
        total.add(&report);
        if fault_count > FAULTS_PER_ROUND && !options.json {
            println!("{kind}: total so far: {total} of {fault_count}");
        }
    }
    worst
}

fn show(report: &Report, is_json: bool) {
    if is_json {
        println!("{}", serde_json::to_string(report).expect("a report is valid JSON"));
    } else {
        println!("{report}");
    }
}

impl Faults {
    fn shortened(&self) -> Self {
        let (mixed, broken_disks) = (self.mixed.or(Some(7)), self.broken_disks.or(Some(2)));
        Self { mixed, broken_disks, nodes: 3, rate: 400, floor: 20.0, ..self.clone() }
    }

    /// Returns the kinds of faults to test, and how often to inject each.
    fn kinds(&self) -> Vec<(FaultKind, u32)> {
        let kinds = [
            (FaultKind::Kill, self.kills, 20),
            (FaultKind::Crash, self.crashes, 5),
            (FaultKind::Pause, self.pauses, 20),
            (FaultKind::Partition, self.splits, 12),
            (FaultKind::FullDisk, self.full_disks, 6),
            (FaultKind::BrokenDisk, self.broken_disks, 9),
            (FaultKind::PowerCut, self.power_cuts, 10),
            (FaultKind::Blackout, self.blackouts, 5),
            (FaultKind::LyingDisk, self.lying_disks, 5),
            (FaultKind::Damage, self.damages, 20),
            (FaultKind::Clock, self.clocks, 10),
            (FaultKind::Mixture, self.mixed, 14),
        ];
        let wanted = |(kind, fault_count, few): (FaultKind, Option<u32>, u32)| {
            Some((kind, fault_count.or(self.all.then_some(few))?))
        };
        kinds.into_iter().filter_map(wanted).collect()
    }

    fn plan(&self, kind: FaultKind, fault_count: u32, round: u32) -> Plan {
        let load = LoadConfig {
            processes: 12,
            registers: 16,
            operations_per_key: self.key_operations,
            writers: 12,
            counters: 12,
            direct: if kind.reads_from_leaders() { 4 } else { 0 },
            rate: self.rate,
            partitions: self.partitions,
        };
        Plan {
            binary: self.binary.clone(),
            kind,
            fault_count,
            nodes: self.nodes,
            partitions: self.partitions,
            file_system: self.file_system,
            load,
            floor: self.floor,
            seed: self.seed.unwrap_or_else(|| u64::from(std::process::id())) + u64::from(round),
            home: self.home.clone().unwrap_or_else(std::env::temp_dir),
            prints_trace: self.trace,
        }
    }
}
