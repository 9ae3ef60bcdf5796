//! The benchmark of keys: writes and reads them.

use std::future::Ready;
use std::sync::Arc;
use std::time::Duration;

use clusterkit::security::JoinToken;
use clusterkit_bulk::bench::kv::{KINDS, Load};
use clusterkit_bulk::bench::{Bounds, KeyOptions, Report};
use clusterkit_client::{Ack, Client, Error, Read};

use super::{NAMESPACE, WARM_UP, cluster, finish, part};
use crate::cli::{AckMode, BenchKv, ReadMode, TlsMode};
use crate::failure::{Failure, Result};
use crate::local_cluster::unless_interrupted;
use crate::terminal::StderrProgress;

/// Default duration of each part, in seconds.
const SECONDS_DEFAULT: u64 = 5;
/// Default time limit of each part with `--requests`, in seconds.
const SECONDS_OF_REQUESTS: u64 = 600;
/// Maximum time to remove the keys from a running cluster.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);
/// Time between two attempts to remove the keys, after an error.
const REMOVAL_PAUSE: Duration = Duration::from_millis(200);
/// Number of turns into which each part is divided when two clusters are compared.
const TURNS: u32 = 10;

/// Runs the benchmark, and prints the results.
pub(super) async fn measure(options: &BenchKv) -> Result {
    if options.batch > 1 && options.ack == AckMode::Leader {
        return Err(Failure::UnconfirmedBatch);
    }
    if let Some(mode @ (TlsMode::On | TlsMode::Both)) = options.tls {
        return finish(Box::pin(with_tls(options, mode)), options.format, None::<Ready<Result>>).await;
    }
    let (fleet, client) = unless_interrupted(cluster(&options.target, None)).await?;
    let load = load(options, &client)?;
    let reports = async { parts(options, [&load]).await.map(|[reports]| reports) };
    Box::pin(finish(reports, options.format, fleet.is_none().then_some(remove(&load)))).await
}

/// Measures a cluster with TLS and tokens. To compare it with a plain one, the two take turns, so that a change in the
/// speed of the machine affects both.
async fn with_tls(options: &BenchKv, mode: TlsMode) -> Result<Vec<Report>> {
    let founding = JoinToken::founding().map_err(Failure::Founding)?;
    let (_secure_nodes, client) = cluster(&options.target, Some(founding)).await?;
    let secure = load(options, &client)?;
    if mode == TlsMode::On {
        return parts(options, [&secure]).await.map(|[reports]| reports);
    }
    let (_plain_nodes, client) = cluster(&options.target, None).await?;
    let plain = load(options, &client)?;
    let [without, mut with] = parts(options, [&plain, &secure]).await?;
    for (report, plain) in with.iter_mut().zip(&without) {
        report.compare_with_plain(plain);
    }
    Ok(without.into_iter().chain(with).collect())
}

fn load(options: &BenchKv, client: &Client) -> Result<Arc<Load>> {
    let ack = if options.ack == AckMode::All { Ack::All } else { Ack::InSync };
    let read = match options.read {
        ReadMode::Any => Read::Any,
        ReadMode::Leader => Read::Leader,
        ReadMode::Linearizable => Read::Linearizable,
    };
    let kv = client.kv().namespace(NAMESPACE).map_err(Failure::Load)?.ack(ack).read(read);
    let keys = KeyOptions { count: options.keys, batch: options.batch, value_bytes: options.value_bytes };
    Ok(Arc::new(Load::new(kv, keys, options.ack != AckMode::Leader)))
}

/// Returns the reports of each load. Several loads take turns.
async fn parts<const N: usize>(options: &BenchKv, loads: [&Arc<Load>; N]) -> Result<[Vec<Report>; N]> {
    let mut meter = StderrProgress::default();
    meter.show("writing the keys");
    for load in loads {
        load.put_keys().await.map_err(Failure::Load)?;
    }
    let turns = if N == 1 { 1 } else { TURNS };
    let default = if options.requests.is_some() { SECONDS_OF_REQUESTS } else { SECONDS_DEFAULT };
    let time = Duration::from_secs(options.seconds.unwrap_or(default)) / turns;
    let requests = options.requests.map_or(u64::MAX, |requests| requests.div_ceil(turns.into()));
    let measured = Bounds { requests, ..Bounds::time(time, options.rate) };
    let mut sums = loads.map(|_| Vec::from(KINDS.map(|kind| Report::new(kind, options.target.clients))));
    // Writes and then reads, or both together.
    for read_share in options.read_share.map_or_else(|| vec![0.0, 1.0], |share| vec![share]) {
        let warm_up = Bounds::time(WARM_UP, options.rate);
        for load in loads {
            load.run(read_share, part(&options.target, warm_up)).await;
        }
        for turn in 0..N * turns as usize {
            let reports = loads[turn % N].run(read_share, part(&options.target, measured)).await;
            let measured =
                sums[turn % N].iter_mut().zip(&reports).filter(|(_, report)| !report.latencies.is_empty());
            measured.for_each(|(sum, report)| sum.add(report));
        }
    }
    sums.iter_mut().for_each(|reports| reports.retain(|report| !report.latencies.is_empty()));
    Ok(sums)
}

/// Removes all keys of the benchmark, and repeats that until none is found. A single request can be too short
/// for many keys, and delayed writes of an interrupted load can create keys after the first request.
async fn remove(load: &Load) -> Result {
    let (mut meter, prefix) = (StderrProgress::default(), load.prefix());
    meter.show("removing the keys");
    let removed = async {
        loop {
            match load.kv.delete_prefix(&prefix).await {
                Ok(0) | Err(Error::Denied { .. }) => return,
                Ok(_) => {}
                Err(_) => tokio::time::sleep(REMOVAL_PAUSE).await,
            }
        }
    };
    tokio::time::timeout(REMOVAL_TIMEOUT, removed)
        .await
        .map_err(|_| Failure::KeysLeft { namespace: NAMESPACE, prefix: prefix.clone() })
}
