//! `clusterkit bench`: measures the throughput and latency of a cluster.

mod graph;
mod kv;
mod queue;
mod report;

use std::time::Duration;

use clusterkit::security::JoinToken;
use clusterkit_bulk::bench::{Bounds, Part, Report};
use clusterkit_client::{Admin, Client};

use crate::cli::{Bench, BenchAll, BenchGraph, BenchKv, BenchQueue, BenchTarget, Format, default_options};
use crate::commands::context;
use crate::dev::child::ClusterOptions;
use crate::failure::{Failure, Result};
use crate::local_cluster::LocalCluster;
use crate::terminal::{Signals, StderrProgress};

/// Namespace of the data of all benchmarks.
const NAMESPACE: &str = "bench";
/// Duration of the load before the measurement starts.
const WARM_UP: Duration = Duration::from_secs(1);
/// Timeout of a request. It is long, so that slow requests are measured instead of cancelled.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs a benchmark, and prints the results.
pub(crate) async fn run(command: &Bench) -> Result {
    let (target, outcome) = match command {
        Bench::All(options) => (&options.target, measure_all(options).await),
        Bench::Kv(options) => (&options.target, kv::measure(options).await),
        Bench::Graph(options) => (&options.target, graph::measure(options).await),
        Bench::Queue(options) => (&options.target, queue::measure(options).await),
    };
    if target.nodes.is_some() { outcome.map_err(Failure::in_local_cluster) } else { outcome }
}

async fn measure_all(&BenchAll { ref target, seconds, format }: &BenchAll) -> Result {
    let kv = BenchKv { target: target.clone(), seconds: Some(seconds), format, ..default_options() };
    kv::measure(&kv).await?;
    queue::measure(&BenchQueue { target: target.clone(), seconds, format, ..default_options() }).await?;
    graph::measure(&BenchGraph { target: target.clone(), seconds, format, ..default_options() }).await
}

/// Returns a part of a benchmark that shows its progress.
fn part(target: &BenchTarget, bounds: Bounds) -> Part {
    let mut meter = StderrProgress::default();
    Part { clients: target.clients, bounds, show: Box::new(move |line| meter.show(line)) }
}

/// Prints the results of a benchmark, unless it is interrupted. Then removes its data, so that an error during the removal
/// cannot lose the results.
async fn finish(
    parts: impl Future<Output = Result<Vec<Report>>>,
    format: Format,
    removal: Option<impl Future<Output = Result>>,
) -> Result {
    let mut signals = Signals::listen_for_stop().map_err(Failure::Runtime)?;
    let outcome = signals.unless_received(Box::pin(parts)).await.unwrap_or(Err(Failure::Interrupted));
    let outcome = outcome.and_then(|reports| report::print(&reports, format.output()));
    let Some(removal) = removal else { return outcome };
    let mut removal = Box::pin(removal);
    // Only a second signal aborts the removal.
    if !matches!(outcome, Err(Failure::Interrupted))
        && let Some(removed) = signals.unless_received(&mut removal).await
    {
        return removed.and(outcome);
    }
    signals.clean_up(removal).await.unwrap_or(Ok(())).and(Err(Failure::Interrupted))
}

/// Returns a client for the measured cluster. Starts a temporary cluster first if `nodes` is set.
///
/// With a founding token, the temporary cluster uses TLS on all connections, and authorizes every request.
async fn cluster(
    target: &BenchTarget,
    founding: Option<JoinToken>,
) -> Result<(Option<LocalCluster>, Client)> {
    let (fleet, seeds, credentials) = match target.nodes {
        Some(count) => {
            let mut meter = StderrProgress::default();
            meter.show("starting the cluster");
            let partitions = target.partitions;
            let options = ClusterOptions { count, partitions, founding, ..ClusterOptions::default() };
            let fleet = LocalCluster::start(&options).await?;
            let (seeds, credentials) = fleet.client_settings().await?;
            (Some(fleet), seeds, credentials)
        }
        None => {
            context::resolve(&target.endpoint).map(|(url, credentials)| (None, vec![url], credentials))?
        }
    };
    let settings = credentials.requests_per_node_max(target.clients as usize).deadline(REQUEST_TIMEOUT);
    let connect = async { Client::connect(seeds.clone(), settings.clone()).await.map_err(Failure::Load) };
    // The client alone would retry a wrong address until its long deadline.
    let probe = async { Ok(Admin::with_options(&seeds[0], &settings)?.topology().await?) };
    let (client, _) = tokio::try_join!(biased; connect, probe)?;
    Ok((fleet, client))
}
