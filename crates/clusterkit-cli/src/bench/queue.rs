//! The benchmark of queues: enqueues, leases and acknowledges jobs.

use std::sync::Arc;
use std::time::Duration;

use clusterkit_api::queue::limits::{BATCH_BYTES_MAX, JOBS_MAX};
use clusterkit_bulk::bench::queue::{Load, Op};
use clusterkit_bulk::bench::{Bounds, Jobs, Report, run_id};
use clusterkit_client::{Client, Error, Queue};

use super::{NAMESPACE, WARM_UP, cluster, finish, part};
use crate::cli::BenchQueue;
use crate::failure::{Failure, Result};
use crate::local_cluster::{LocalCluster, unless_interrupted};

/// Maximum time to enqueue the backlog.
const BACKLOG_TIME_MAX: Duration = Duration::from_hours(1);

/// Runs the benchmark, and prints the results.
pub(super) async fn measure(options: &BenchQueue) -> Result {
    let (fleet, client) = unless_interrupted(cluster(&options.target, None)).await?;
    let queues = queues(&client, options.queues).map_err(Failure::Load)?;
    // Deleting needs a higher permission than the load. Without this check, the jobs could stay in the cluster.
    if let (None, Some(queue)) = (&fleet, queues.first()) {
        unless_interrupted(async { queue.delete().await.map_err(Failure::Load) }).await?;
    }
    let remove = async {
        for queue in &queues {
            queue.delete().await.map_err(Failure::Load)?;
        }
        Ok(())
    };
    finish(parts(options, fleet.as_ref(), &queues), options.format, fleet.is_none().then_some(remove)).await
}

/// Returns queues with new random names.
fn queues(client: &Client, count: u32) -> Result<Vec<Queue>, Error> {
    let run = run_id();
    (0..count).map(|number| client.queue(&format!("{run:016x}.{number}"))?.namespace(NAMESPACE)).collect()
}

async fn parts(options: &BenchQueue, fleet: Option<&LocalCluster>, queues: &[Queue]) -> Result<Vec<Report>> {
    let mut reports = Vec::new();
    let measure = async |load: &Arc<Load>, op: Op, time: Duration| {
        let cpu_before = fleet.and_then(LocalCluster::cpu_time);
        let mut reports = load.run(op, part(&options.target, Bounds::time(time, None))).await;
        let cpu_after = fleet.and_then(LocalCluster::cpu_time);
        let cpu = cpu_after.zip(cpu_before).map(|(after, before)| after - before);
        let jobs = Jobs { batch: load.batch, cpu, memory: fleet.and_then(LocalCluster::memory) };
        reports.iter_mut().for_each(|report| report.jobs = Some(jobs));
        reports
    };
    let batch_max = JOBS_MAX.min(BATCH_BYTES_MAX / options.payload_bytes as usize) as u32;
    if options.backlog > 0 {
        let load = Arc::new(Load::new(queues, batch_max, options.payload_bytes).jobs_max(options.backlog));
        reports.extend(measure(&load, Op::Enqueue, BACKLOG_TIME_MAX).await);
    }
    let batches = if options.batch == 1 { vec![1] } else { vec![options.batch.min(batch_max), 1] };
    for batch in batches {
        let load = Arc::new(Load::new(queues, batch, options.payload_bytes));
        measure(&load, Op::Enqueue, WARM_UP).await;
        for op in [Op::Enqueue, Op::Lease, Op::Ack] {
            reports.extend(measure(&load, op, Duration::from_secs(options.seconds)).await);
        }
    }
    Ok(reports)
}
