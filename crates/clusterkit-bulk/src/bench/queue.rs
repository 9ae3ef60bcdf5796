//! The load of the queue benchmark: enqueues, leases and acknowledgements.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use clusterkit_client::{Error, Job, LeaseOptions, Queue};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use super::keys::mixed;
use super::{Part, Report, load};

/// Duration of leases: longer than the benchmark.
const VISIBILITY: Duration = Duration::from_hours(1);

/// Kind of requests.
#[derive(Debug, Clone, Copy)]
pub enum Op {
    /// Adds jobs.
    Enqueue,
    /// Leases jobs, until no queue has a ready job.
    Lease,
    /// Acknowledges the leased jobs.
    Ack,
}

/// The state that all clients share.
#[derive(Debug, Default)]
pub struct Load {
    queues: Vec<Queue>,
    /// Number of jobs per request.
    pub batch: u32,
    payload: Bytes,
    turn: AtomicUsize,
    /// Number of jobs that may still be enqueued.
    left: AtomicU64,
    /// Leased jobs that are not acknowledged yet, with the index of their queue.
    held: Mutex<Vec<(usize, Vec<Job>)>>,
}

impl Load {
    /// Creates a load that uses the queues in turn. `payload_bytes` must be at least 2.
    #[must_use]
    pub fn new(queues: &[Queue], batch: u32, payload_bytes: u32) -> Self {
        // The payload is a JSON string of random letters, so that it does not compress better than real data.
        let letters = (0..payload_bytes - 2).map(|place| char::from(b'a' + (mixed(place.into()) % 26) as u8));
        let payload = format!("\"{}\"", letters.collect::<String>()).into();
        Self { queues: queues.to_vec(), batch, payload, left: AtomicU64::new(u64::MAX), ..Self::default() }
    }

    /// Limits the number of jobs that are enqueued in batches.
    #[must_use]
    pub fn jobs_max(self, count: u64) -> Self {
        Self { left: AtomicU64::new(count), ..self }
    }

    /// Sends requests of one kind, and returns their report.
    pub fn run(self: &Arc<Self>, op: Op, part: Part) -> BoxFuture<'_, Vec<Report>> {
        let name = match op {
            Op::Enqueue => &["enqueue"],
            Op::Lease => &["lease"],
            Op::Ack => &["ack"],
        };
        Box::pin(load::run(self, part, name, |_| 0, move |load, _| async move { load.request(op).await }))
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
                let left = self.left.try_update(Ordering::Relaxed, Ordering::Relaxed, take).unwrap_or(0);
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
