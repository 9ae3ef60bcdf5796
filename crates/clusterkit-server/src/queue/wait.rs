//! Waiting for jobs.
//!
//! Thousands of clients may wait for the same queue. When a job becomes ready, only a few of them at a time look for it.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use clusterkit_api::Namespace;
use clusterkit_api::queue::{QueueName, QueueRefusal};
use clusterkit_data::{QueryError, ReadConsistency};
use clusterkit_services::queue::{Readiness, ReadyWatch};
use clusterkit_services::{RequestOptions, ServiceError};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

use super::limits::{LEASE_PERMITS_MAX, RECHECK_DELAY, WAIT_MAX, WATCH_TIMEOUT};
use crate::code;
use crate::service::{Call, CallError, Result, Server};

const UNAVAILABLE: ServiceError = ServiceError::Query(QueryError::Unavailable);

/// Permit to look for a job and lease it.
pub(super) type LeasePermit = OwnedSemaphorePermit;

/// The permits of each queue that clients wait for.
#[derive(Debug, Default)]
pub(crate) struct LeasePermits(Mutex<HashMap<(Namespace, QueueName), Weak<Semaphore>>>);

impl LeasePermits {
    fn of(&self, namespace: &Namespace, queue: &QueueName) -> Arc<Semaphore> {
        let mut known = self.0.lock();
        let name = (namespace.clone(), queue.clone());
        if let Some(permits) = known.get(&name).and_then(Weak::upgrade) {
            return permits;
        }
        known.retain(|_, permits| permits.strong_count() > 0);
        let permits = Arc::new(Semaphore::new(LEASE_PERMITS_MAX));
        known.insert(name, Arc::downgrade(&permits));
        permits
    }
}

/// Waits until a job is ready, and returns the permit to lease it. Returns none if the time is up before, or the port closes.
pub(super) async fn wait_for_job(
    call: Call<'_>,
    queue: &QueueName,
    until: Instant,
) -> Result<Option<LeasePermit>> {
    let busy =
        || CallError::new(code::TOO_BUSY, "too many requests wait for jobs at this node; use another node");
    let _permit = call.server.waits.take(call.client, 1).ok_or_else(busy)?;
    // The watch reports a job once, when a replica applies it. The leader may apply it later, so a weaker read
    // could miss the job.
    let reads = RequestOptions { read: ReadConsistency::Linearizable, ..call.options.clone() };
    let waiting = until_ready(call.server, queue, &reads, until);
    Ok(call.closing.run_until_cancelled(waiting).await.unwrap_or(Ok(None))?)
}

/// Waits until a job is ready or the time is up. Also waits if the queue doesn't exist yet.
async fn until_ready(
    server: &Server,
    queue: &QueueName,
    reads: &RequestOptions,
    until: Instant,
) -> Result<Option<LeasePermit>, ServiceError> {
    let permits = server.lease_permits.of(&reads.namespace, queue);
    let mut watch: Option<ReadyWatch> = None;
    let (mut found, mut fail_at) = (Ok(Readiness::Empty), until);
    while let Ok(permit) = timeout_at(until, permits.clone().acquire_owned()).await {
        // Lanes have a short timeout, so they are asked again until the timeout of the request.
        if found != Err(UNAVAILABLE) {
            fail_at = Instant::now() + reads.deadline.min(WAIT_MAX);
        }
        found = server.queue.readiness(queue, reads).await;
        let recheck_at = Instant::now() + RECHECK_DELAY;
        let wake_at = match found {
            Ok(Readiness::Ready) => return Ok(Some(permit.expect("the semaphore is never closed"))),
            Ok(Readiness::Empty) | Err(ServiceError::Queue(QueueRefusal::QueueUnknown)) => until,
            Ok(Readiness::Uncertain) => until.min(recheck_at),
            Err(ref error) if *error == UNAVAILABLE && recheck_at < fail_at => until.min(recheck_at),
            Err(_) => break,
        };
        drop(permit);
        let is_stopping = match watch.as_mut().filter(|watch| !watch.is_outdated()) {
            Some(watch) => timeout_at(wake_at, watch.ready()).await == Ok(false),
            // Watch first, then look again: a job that becomes ready in between is not missed.
            None => {
                let watch = watch.insert(server.queue.watch(&reads.namespace, queue)?);
                // A lane without a leader reports later.
                timeout_at(until.min(Instant::now() + WATCH_TIMEOUT), watch.begin()).await.ok();
                false
            }
        };
        if is_stopping || until <= Instant::now() {
            break;
        }
    }
    found.map(|_| None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_has_permits_while_clients_wait_for_it() {
        let (permits, namespace) = (LeasePermits::default(), Namespace::default());
        let of = |queue: &str| permits.of(&namespace, &QueueName::new(queue).expect("a name"));
        let first = of("a");
        let held: Vec<LeasePermit> =
            (0..LEASE_PERMITS_MAX).map(|_| of("a").try_acquire_owned().expect("a permit")).collect();
        assert!(of("a").try_acquire_owned().is_err());
        assert!(of("b").try_acquire_owned().is_ok());
        drop((held, first));
        drop(of("c"));
        assert_eq!(permits.0.lock().len(), 1, "unused permits are dropped");
    }
}
