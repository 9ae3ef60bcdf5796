//! The command line of `bench`.

use clap::{Args, Command, Subcommand, ValueEnum};
use clusterkit::core::limits::PARTITIONS_MAX;

use super::{AckMode, Endpoint, Format, ReadMode, values};

/// Maximum number of nodes of a temporary cluster.
const NODES_MAX: i64 = 16;

#[derive(Debug, Subcommand)]
pub(crate) enum Bench {
    /// Run the benchmarks of keys, queues and graphs one after the other, with their default options
    #[command(after_help = "\
With --nodes, each benchmark gets a new cluster.

Exit code: 0 if requests succeeded, 1 if every request of a benchmark failed.

Example:
  clusterkit bench all --nodes 3 --json")]
    All(BenchAll),
    /// Measure writes and reads of keys, at full speed or at a fixed rate
    #[command(after_help = values::<AckMode>("--ack") + "\n\n" + &values::<ReadMode>("--read") + "

The benchmark writes keys, then reads them; with --read-share it does both at the same time. Each part starts with a warm-up \
of one second that is not measured. Latencies are per request. With --rate, the latency of a request counts from its scheduled \
time, so that the result includes the requests that were delayed while the cluster stalled.

Exit code: 0 if requests succeeded, 1 if every request failed.

Examples:
  clusterkit bench kv --nodes 3 --clients 64 --value-bytes 256 --ack quorum --json
  clusterkit bench kv --url 10.0.0.1:8080 --read-share 0.9 --seconds 30
  clusterkit bench kv --nodes 3 --rate 5000 --read-share 0")]
    Kv(BenchKv),
    /// Measure how fast jobs are enqueued, leased and acknowledged
    #[command(after_help = "\
The benchmark enqueues jobs, leases them and acknowledges them: first with --batch jobs per request, then with one job per \
request. Latencies are per request; all other numbers count jobs. With --nodes, the result also has the CPU time per job of all \
nodes together, and the memory of the node that uses the most.

Exit code: 0 if requests succeeded, 1 if every request failed.

Examples:
  clusterkit bench queue --nodes 3 --json
  clusterkit bench queue --nodes 3 --queues 1 --backlog 10000000 --payload-bytes 32
  clusterkit bench queue --url 10.0.0.1:8080 --batch 100 --seconds 30")]
    Queue(BenchQueue),
    /// Measure how fast graph nodes and edges are created, read and traversed
    #[command(after_help = "\
The benchmark creates nodes, then edges between random nodes, with --batch elements per request. Then it reads single nodes, \
and traverses paths of two edges from random nodes; traversals count the nodes that they reach. Latencies are per request.

Exit code: 0 if requests succeeded, 1 if every request failed.

Examples:
  clusterkit bench graph --nodes 3 --json
  clusterkit bench graph --url 10.0.0.1:8080 --batch 1 --seconds 30")]
    Graph(BenchGraph),
}

/// The cluster that a benchmark measures, and the number of its clients.
#[derive(Debug, Clone, Args)]
pub(crate) struct BenchTarget {
    /// Start a temporary cluster with this number of nodes, 1 to 16 [default: use the namespace `bench` of the
    /// cluster at --url]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=NODES_MAX))]
    pub(crate) nodes: Option<u32>,
    /// Number of partitions of the temporary cluster [default: 64]
    #[arg(long, value_name = "N", requires = "nodes")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(PARTITIONS_MAX)))]
    pub(crate) partitions: Option<u32>,
    #[command(flatten)]
    pub(crate) endpoint: Endpoint,
    /// Number of concurrent requests
    #[arg(long, value_name = "N", default_value = "64", value_parser = clap::value_parser!(u32).range(1..=4096))]
    pub(crate) clients: u32,
}

#[derive(Debug, Args)]
pub(crate) struct BenchAll {
    #[command(flatten)]
    pub(crate) target: BenchTarget,
    /// Maximum duration of each part, in seconds
    #[arg(long, value_name = "N", default_value = "5", value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub(crate) seconds: u64,
    #[command(flatten)]
    pub(crate) format: Format,
}

#[derive(Debug, Args)]
pub(crate) struct BenchKv {
    #[command(flatten)]
    pub(crate) target: BenchTarget,
    /// Whether the temporary cluster uses TLS and tokens: off, on, or both in turn, with their ratio [default: off]
    #[arg(long, value_name = "MODE", requires = "nodes", hide_possible_values = true)]
    pub(crate) tls: Option<TlsMode>,
    /// Number of keys [default: 10000, or fewer if the values would exceed 256 MiB]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    pub(crate) keys: Option<u32>,
    /// Size of each value, in bytes
    #[arg(long, value_name = "N", default_value = "256", value_parser = clap::value_parser!(u32).range(0..=4 << 20))]
    pub(crate) value_bytes: u32,
    /// Keys per request; all keys of a request belong to the same partition
    #[arg(long, value_name = "N", default_value = "1", value_parser = clap::value_parser!(u32).range(1..=256))]
    pub(crate) batch: u32,
    /// When a write is acknowledged; the values are listed below
    #[arg(long, default_value = "quorum", value_name = "MODE", hide_possible_values = true)]
    pub(crate) ack: AckMode,
    /// Consistency of reads; the values are listed below
    #[arg(long, default_value = "linearizable", value_name = "MODE", hide_possible_values = true)]
    pub(crate) read: ReadMode,
    /// Read and write at the same time, with this share of reads, 0 to 1 [default: write first, then read]
    #[arg(long, value_name = "SHARE", value_parser = share)]
    pub(crate) read_share: Option<f64>,
    /// Maximum duration of each part, in seconds [default: 5, or 600 with --requests]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub(crate) seconds: Option<u64>,
    /// Maximum number of requests of each part [default: no limit]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) requests: Option<u64>,
    /// Requests per second, sent on schedule even if earlier ones are still open [default: full speed]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(crate) rate: Option<u32>,
    #[command(flatten)]
    pub(crate) format: Format,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum TlsMode {
    Off,
    On,
    Both,
}

#[derive(Debug, Args)]
pub(crate) struct BenchQueue {
    #[command(flatten)]
    pub(crate) target: BenchTarget,
    /// Number of queues
    #[arg(long, value_name = "N", default_value = "16", value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub(crate) queues: u32,
    /// Jobs per request
    #[arg(long, value_name = "N", default_value = "16", value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub(crate) batch: u32,
    /// Size of each payload, in bytes
    #[arg(long, value_name = "N", default_value = "128", value_parser = clap::value_parser!(u32).range(2..=64 << 10))]
    pub(crate) payload_bytes: u32,
    /// Number of jobs to enqueue before the measurement starts
    #[arg(long, value_name = "N", default_value = "0")]
    pub(crate) backlog: u64,
    /// Maximum duration of each part, in seconds
    #[arg(long, value_name = "N", default_value = "5", value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub(crate) seconds: u64,
    #[command(flatten)]
    pub(crate) format: Format,
}

#[derive(Debug, Args)]
pub(crate) struct BenchGraph {
    #[command(flatten)]
    pub(crate) target: BenchTarget,
    /// Nodes or edges per request; all elements of a request belong to the same partition
    #[arg(long, value_name = "N", default_value = "16", value_parser = clap::value_parser!(u32).range(1..=512))]
    pub(crate) batch: u32,
    /// Duration of each part, in seconds
    #[arg(long, value_name = "N", default_value = "5", value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub(crate) seconds: u64,
    #[command(flatten)]
    pub(crate) format: Format,
}

/// Returns the options of a benchmark whose command line is empty.
pub(crate) fn default_options<T: Args>() -> T {
    // The variable of `--url` may be invalid if the real command line overrides it.
    let command = T::augment_args(Command::new("bench")).mut_arg("url", |url| url.env(None));
    T::from_arg_matches(&command.get_matches_from(["bench"])).expect("all options have defaults")
}

fn share(text: &str) -> Result<f64, &'static str> {
    let share = text.parse().ok().filter(|share| (0.0..=1.0).contains(share));
    share.ok_or("expected a number from 0 to 1")
}
