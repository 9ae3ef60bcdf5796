//! Routes for the admin page and `clusterkit top` that combine what several nodes know.
//!
//! The node that gets the request asks the other nodes, because a browser may reach only that node.

mod calls;

use std::time::{Duration, SystemTime};

use axum::Json;
use axum::extract::{Path, State};
use bytes::Bytes;
use clusterkit::PartitionId;
use clusterkit::http::{Endpoint, Problem, Query};
use clusterkit_api::activity::{Activity, ActivitySecond, NodeActivity};
use clusterkit_api::code;
use clusterkit_data::Data;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

pub(crate) use self::calls::{CallMetrics, FinishedCall, is_failure_of_cluster};
use self::calls::{SECONDS_KEPT, SecondStats};
use crate::service::Server;

/// Maximum time to wait for another node.
const NODE_TIMEOUT: Duration = Duration::from_millis(500);
/// Default of `seconds`.
const SECONDS_DEFAULT: u64 = 60;

pub(crate) fn endpoints() -> Vec<Endpoint<Server>> {
    vec![
        Endpoint::get("/v1/activity", activity)
            .summary("Returns recent request rates and latencies of all live nodes, second by second.")
            .query::<ActivityQuery>()
            .json::<Activity>("Rates and latencies of the cluster.")
            .fails(&[code::INVALID_VALUE, code::UNKNOWN_FIELD]),
        Endpoint::get("/v1/partitions/{partition}/replicas", replicas)
            .summary("Returns how far each replica of a partition is in the partition's log.")
            .json::<ReplicaList>("The log offsets of the replicas that have responded.")
            .fails(&[code::UNKNOWN_PARTITION]),
    ]
}

/// Returns the seconds since 1970.
pub(crate) fn unix_seconds() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

/// Lets other nodes ask for the recent requests of this node. Each node counts back from its own clock, so the clocks
/// needn't agree.
pub(crate) fn report_calls(data: &Data, calls: CallMetrics) {
    data.set_reporter(move |request| {
        let count = request.try_into().map_or_default(u64::from_be_bytes);
        let seconds = calls.seconds_before(unix_seconds(), count);
        serde_json::to_vec(&seconds).expect("numbers make JSON").into()
    });
}

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
struct ActivityQuery {
    /// Number of past seconds, 1 to 300. Default: 60.
    #[param(minimum = 1, maximum = 300)]
    seconds: Option<u64>,
}

fn summary(at: u64, second: &SecondStats) -> ActivitySecond {
    let SecondStats { reads, writes, errors, .. } = *second;
    let (write_p50_us, write_p99_us) = (second.write_percentile(50), second.write_percentile(99));
    ActivitySecond { at, reads, writes, errors, write_p50_us, write_p99_us }
}

async fn activity(
    State(server): State<Server>,
    Query(query): Query<ActivityQuery>,
) -> Result<Json<Activity>, Problem> {
    let count = query.seconds.unwrap_or(SECONDS_DEFAULT);
    if !(1..=SECONDS_KEPT).contains(&count) {
        let detail = format!("invalid `seconds` {count}; use 1 to {SECONDS_KEPT}");
        return Err(Problem::new(code::INVALID_VALUE, detail));
    }
    let now = unix_seconds();
    let mut sums = vec![SecondStats::default(); count as usize];
    let mut nodes = Vec::new();
    for (node, report) in
        server.data.reports(Bytes::copy_from_slice(&count.to_be_bytes()), NODE_TIMEOUT).await
    {
        let seconds: Vec<SecondStats> = serde_json::from_slice(&report).unwrap_or_default();
        sums.iter_mut().zip(&seconds).for_each(|(sum, second)| sum.add(second));
        let latest = seconds.last().map(|second| summary(now.saturating_sub(1), second));
        nodes.extend(latest.map(|latest| NodeActivity { node: node.to_string(), latest }));
    }
    let seconds = (now.saturating_sub(count)..).zip(&sums).map(|(at, sum)| summary(at, sum));
    Ok(Json(Activity { seconds: seconds.collect(), nodes }))
}

/// The replicas of a partition that have responded.
#[derive(Debug, Serialize, ToSchema)]
struct ReplicaList {
    /// The replicas, by the ids of their nodes.
    items: Vec<ReplicaProgress>,
}

/// How far a replica is in the log of its partition.
#[derive(Debug, Serialize, ToSchema)]
struct ReplicaProgress {
    /// Node that holds the replica.
    node: String,
    /// Offset up to which the log is on the replica's disk.
    durable: u64,
    /// Offset up to which records are applied to the replica's state.
    applied: u64,
    /// Number of records that the most advanced replica has applied and this replica hasn't.
    lag: u64,
}

async fn replicas(
    State(server): State<Server>,
    Path(name): Path<String>,
) -> Result<Json<ReplicaList>, Problem> {
    let topology = server.ck.topology();
    let Some(partition) = name.parse::<PartitionId>().ok().filter(|id| topology.partition(*id).is_some())
    else {
        let detail = format!("there is no partition {name:?}; GET /v1/partitions lists all partitions");
        return Err(Problem::new(code::UNKNOWN_PARTITION, detail));
    };
    let offsets = server.data.replica_offsets(partition, NODE_TIMEOUT).await;
    let newest = offsets.values().map(|offsets| offsets.applied).max().unwrap_or_default();
    let items = offsets.into_iter().map(|(node, offsets)| ReplicaProgress {
        node: node.to_string(),
        durable: offsets.durable,
        applied: offsets.applied,
        lag: newest - offsets.applied,
    });
    Ok(Json(ReplicaList { items: items.collect() }))
}
