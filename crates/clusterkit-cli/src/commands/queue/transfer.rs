//! `clusterkit queue export` and `clusterkit queue import`: one JSON object per line for each job.

use std::path::Path;
use std::time::SystemTime;

use clusterkit_api::queue::QueueName;
use clusterkit_api::queue::json::Queue;
use clusterkit_api::text::Query;
use clusterkit_bulk::transfer::queue::{self as jobs, Line};

use super::super::Target;
use super::super::failover::KnownNodes;
use super::super::transfer::{LineReader, export_lines, import_lines};
use super::path;
use crate::cli::{Freshness, KvRemote, value_name};
use crate::commands::status::warn_of_stale_export;
use crate::failure::Result;

/// Number of jobs per page of an export, and per batch of an import.
const JOBS_AT_ONCE: usize = 256;
/// Time in which the rate limit of a queue should admit a batch of an import, in seconds.
const REFILL_SECONDS_MAX: f64 = 2.0;

pub(super) async fn export(queue: &QueueName, dead: bool, freshness: Freshness, to: &KvRemote) -> Result {
    let target = Target::new(to)?;
    warn_of_stale_export(&target.admin, freshness.read).await;
    let mut nodes = KnownNodes::new(target.admin.clone());
    let query = Query::new().set("limit", JOBS_AT_ONCE).set("read", value_name(&freshness.read));
    export_lines("job", &[queue], async |queue, cursor| {
        let path = target.path(&query.clone().option("cursor", cursor).after(&path(queue, "/jobs")));
        nodes.request(async |admin| jobs::export(admin, &path, dead).await).await
    })
    .await
}

pub(super) async fn import(queue: &QueueName, file: &Path, to: &KvRemote) -> Result {
    let target = Target::new(to)?;
    let (input, _) = LineReader::open(file, "a job from an export").await?;
    // The queue may not exist yet. The import itself reports other errors.
    let settings = target.admin.get(&target.path(&path(queue, ""))).await;
    let jobs_max = settings.ok().and_then(|queue| jobs_within_rate(&queue)).unwrap_or(JOBS_AT_ONCE);
    let path = target.path(&path(queue, "/enqueue/batch"));
    let (mut nodes, begun) = (KnownNodes::new(target.admin), SystemTime::now());
    let enqueue = async |lines: Vec<Line>| {
        nodes.request(async |admin| jobs::enqueue(admin, &path, lines.clone(), begun).await).await
    };
    import_lines(input, jobs_max, Line::parse, enqueue, "job", "already imported", to.remote.output())
        .await
        .map_err(|failure| {
            failure.advise_if_unknown("run the import again; within 24 hours, no job is added twice")
        })
}

/// Returns the size of a batch that the rate limit of a queue soon admits, even if all jobs go to one lane.
fn jobs_within_rate(queue: &Queue) -> Option<usize> {
    let rate = queue.rate_limit?;
    let jobs = f64::from(rate.capacity).min(rate.refill_rate * REFILL_SECONDS_MAX) / f64::from(queue.lanes);
    Some((jobs as usize).clamp(1, JOBS_AT_ONCE))
}
