//! The benchmark of queues: enqueues, leases and acknowledges jobs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use clap::ValueEnum;
use clusterkit_api::queue::limits::JOBS_MAX;
use clusterkit_client::{Client, Error, Job, LeaseOptions, Queue};
use parking_lot::Mutex;

use super::keys::{mixed, run_id};
use super::load;
use super::pace::Bounds;
use super::report::{Jobs, Report};
use super::{NAMESPACE, WARM_UP, cluster, finish};
use crate::cli::{BenchQueue, value_name};
use crate::failure::{Failure, Result};
use crate::local_cluster::{LocalCluster, unless_interrupted};

/// Duration of leases: longer than the benchmark.
const VISIBILITY: Duration = Duration::from_hours(1);

/// Maximum time to enqueue the backlog.
const BACKLOG_TIME_MAX: Duration = Duration::from_hours(1);

/// Kind of requests.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum Op {
    Enqueue,
    Lease,
    Ack,
}

/// Runs the benchmark, and prints the results.
pub(super) async fn measure(options: &BenchQueue) -> Result {
    let (fleet, client) = unless_interrupted(cluster(&options.target, None)).await?;
    let queues = queues(&client, options.queues).map_err(Failure::Load)?;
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
    let (clients, mut reports) = (options.target.clients, Vec::new());
    let measure = async |load: &Arc<Load>, op: Op, time: Duration| {
        let request = move |load: Arc<Load>, _| async move { load.request(op).await };
        let cpu_before = fleet.and_then(LocalCluster::cpu_time);
        let mut reports =
            load::run(load, clients, Bounds::time(time, None), &[&value_name(&op)], |_| 0, request).await;
        let cpu_after = fleet.and_then(LocalCluster::cpu_time);
        let cpu = cpu_after.zip(cpu_before).map(|(after, before)| after - before);
        let jobs = Jobs { batch: load.batch, cpu, memory: fleet.and_then(LocalCluster::memory) };
        reports.iter_mut().for_each(|report| report.jobs = Some(jobs));
        reports
    };
    if options.backlog > 0 {
        let batch = u32::try_from(JOBS_MAX).expect("the limit fits into 32 bits");
        let load = Arc::new(Load::new(options, queues, batch));
        load.left.store(options.backlog, Ordering::Relaxed);
        reports.extend(measure(&load, Op::Enqueue, BACKLOG_TIME_MAX).await);
    }
    let batches = if options.batch == 1 { vec![1] } else { vec![options.batch, 1] };
    for batch in batches {
        let load = Arc::new(Load::new(options, queues, batch));
        measure(&load, Op::Enqueue, WARM_UP).await;
        for op in [Op::Enqueue, Op::Lease, Op::Ack] {
            reports.extend(measure(&load, op, Duration::from_secs(options.seconds)).await);
        }
    }
    Ok(reports)
}

/// The state that all clients share.
#[derive(Default)]
struct Load {
    queues: Vec<Queue>,
    batch: u32,
    payload: Bytes,
    turn: AtomicUsize,
    /// Number of jobs that may still be enqueued.
    left: AtomicU64,
    /// Leased jobs that are not acknowledged yet, with the index of their queue.
    held: Mutex<Vec<(usize, Vec<Job>)>>,
}

impl Load {
    fn new(options: &BenchQueue, queues: &[Queue], batch: u32) -> Self {
        // The payload is a JSON string of random letters, so that it does not compress better than real data.
        let letters =
            (0..options.payload_bytes - 2).map(|place| char::from(b'a' + (mixed(place.into()) % 26) as u8));
        let payload = format!("\"{}\"", letters.collect::<String>()).into();
        Self { queues: queues.to_vec(), batch, payload, left: AtomicU64::new(u64::MAX), ..Self::default() }
    }

    /// Sends a request, and returns its number of jobs. Returns `None` if no work is left.
    async fn request(&self, op: Op) -> Option<Result<u32, Error>> {
        match op {
            Op::Enqueue if self.batch == 1 => {
                let (_, queue) = self.next();
                Some(queue.enqueue(self.payload.clone()).await.map(|_| 1))
            }
            Op::Enqueue => {
                let take = |left: u64| Some(left.saturating_sub(self.batch.into()));
                let left = self.left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take).unwrap_or(0);
                let count = usize::try_from(left).unwrap_or(usize::MAX).min(self.batch as usize);
                if count == 0 {
                    return None;
                }
                let jobs = vec![self.payload.clone(); count];
                let (_, queue) = self.next();
                Some(queue.enqueue_many(jobs).await.map(|jobs| jobs.len() as u32))
            }
            Op::Lease => self.lease().await,
            Op::Ack => {
                let (at, jobs) = self.held.lock().pop()?;
                if let [job] = jobs.as_slice() {
                    return Some(self.queues[at].ack(job).await.map(|()| 1));
                }
                let acked = self.queues[at].ack_many(&jobs).await;
                Some(acked.into_iter().collect::<Result<Vec<()>, _>>().map(|acked| acked.len() as u32))
            }
        }
    }

    async fn lease(&self) -> Option<Result<u32, Error>> {
        let options = LeaseOptions::default().jobs_max(self.batch).visibility(VISIBILITY);
        for _ in 0..self.queues.len() {
            let (at, queue) = self.next();
            match queue.lease(&options).await {
                Ok(jobs) if jobs.is_empty() => {}
                Ok(jobs) => {
                    let count = jobs.len() as u32;
                    self.held.lock().push((at, jobs));
                    return Some(Ok(count));
                }
                Err(error) => return Some(Err(error)),
            }
        }
        None
    }

    /// Returns the next queue, in turn.
    fn next(&self) -> (usize, &Queue) {
        let at = self.turn.fetch_add(1, Ordering::Relaxed) % self.queues.len();
        (at, &self.queues[at])
    }
}
