//! `clusterkit demo`: injects a fault into a cluster of child processes under load, and checks every
//! acknowledged write.

mod graph;
mod jobs;
mod ledger;
mod load;
mod raw;
mod report;
mod scenario;
mod shell;

use std::time::{Duration, Instant};

use clusterkit::security::JoinToken;
use clusterkit_client::Client;

use self::jobs::Workers;
use self::report::{Report, Trial};
pub(crate) use self::scenario::Scenario;
use crate::cli::{self, Output, Service};
use crate::dev::child::ClusterOptions;
use crate::failure::{Failure, Result};
use crate::local_cluster::{LocalCluster, unless_interrupted};
use crate::terminal;

/// Maximum load, in writes or jobs per second.
pub(crate) const RATE_MAX: u32 = 100_000;
/// Number of partitions of the cluster, low enough that each partition gets many writes.
const PARTITIONS: u32 = 16;
/// Maximum duration of a request: longer than any fault.
const REQUEST_DEADLINE: Duration = Duration::from_secs(20);

/// Runs all trials of a scenario and prints the report, or runs the interactive shell.
///
/// Fails if acknowledged writes were lost or applied twice, or if clients saw errors during a planned change.
pub(crate) async fn run(options: &cli::Demo) -> Result {
    let Some(scenario) = options.scenario else { return shell::run(options).await };
    let nodes = scenario.nodes(options.nodes)?;
    if options.raw_clients && (options.service != Service::Kv || scenario == Scenario::RotateCredentials) {
        return Err(Failure::RawClientsOfKeys);
    }
    unless_interrupted(trials(options, scenario, nodes)).await
}

async fn trials(options: &cli::Demo, scenario: Scenario, nodes: u32) -> Result {
    let begun = Instant::now();
    let output = options.format.output();
    let mut trials = Vec::new();
    for number in 1..=options.trials {
        let trial = trial(options, scenario, nodes, number).await?;
        if output == Output::Table {
            terminal::print(&format!("trial {number} of {}: {trial}", options.trials))?;
        }
        trials.push(trial);
    }
    let total = trials.into_iter().reduce(Trial::with).expect("there is at least one trial");
    let (trials, duration) = (options.trials, begun.elapsed());
    let report = Report { scenario, nodes, trials, total, duration };
    terminal::print(&match output {
        Output::Json => report.json(),
        Output::Table => report.to_string(),
    })?;
    report.check()
}

async fn trial(options: &cli::Demo, scenario: Scenario, nodes: u32, number: u32) -> Result<Trial> {
    let founding = (scenario == Scenario::RotateCredentials).then(JoinToken::founding);
    let cluster = ClusterOptions {
        founding: founding.transpose().map_err(Failure::Founding)?,
        count: nodes,
        partitions: Some(PARTITIONS),
        obeys_faults: scenario.cuts(),
        shutdown_delay: if options.raw_clients { raw::SHUTDOWN_DELAY } else { Duration::ZERO },
        ..ClusterOptions::default()
    };
    let mut fleet = LocalCluster::start(&cluster).await?;
    let (seeds, settings) = fleet.client_settings().await?;
    let client = Client::connect(seeds, settings.deadline(REQUEST_DEADLINE)).await.map_err(Failure::Demo)?;
    let partitions = if scenario == Scenario::MoveHot { 1 } else { PARTITIONS };
    let after = Duration::from_secs(options.seconds);
    let (service, rate) = (options.service, options.rate);
    let mut workers = Workers::default();
    let load = match service {
        Service::Kv if options.raw_clients => {
            raw::write_keys(&client, fleet.urls.subscribe(), rate, partitions)
        }
        Service::Kv => load::write_keys(&client, client.kv(), rate, partitions),
        Service::Graph => graph::create_nodes(&client, rate, partitions),
        Service::Queue => workers.start(&client, rate, partitions)?,
    };
    let fault = scenario::run(scenario, number, &mut fleet, &client, after).await?;
    let ledger = load.stop().await;
    let verdict = match service {
        Service::Kv => ledger.check_keys(&client.kv()).await?,
        Service::Graph => graph::check(&ledger, &client).await?,
        Service::Queue => workers.check(&ledger).await,
    };
    fleet.check_running().await?;
    let waits = ledger.waits(fault.partitions, fault.at);
    if (waits.is_empty() || verdict.acked == 0) && !verdict.is_violation() {
        return Err(Failure::TrialWithoutWrites);
    }
    Ok(Trial { service, verdict, waits, errors: ledger.errors })
}
