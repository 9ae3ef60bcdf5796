//! Waiting for jobs.
//!
//! Thousands of clients may wait for the same queue. Only the few that have waited longest watch the queue, and only a few at a time
//! look for a job.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use clusterkit_api::queue::{JobHandle, LeasedJob, QueueName, QueueRefusal};
use clusterkit_api::{Namespace, code};
use clusterkit_data::{QueryError, ReadConsistency};
use clusterkit_services::queue::{LeaseRequest, Readiness, ReadyWatch};
use clusterkit_services::{RequestOptions, ServiceError};
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::limits::{
    CHECK_TIMEOUT, CUT_OFF_INTERVAL, CUT_OFF_TIMEOUT, LEASE_PERMITS_MAX, RECHECK_DELAY, WAIT_MAX,
    WATCH_TIMEOUT,
};
use crate::service::{Call, CallError, Result, Server};

const UNAVAILABLE: ServiceError = ServiceError::Query(QueryError::Unavailable);
/// Pause before a lease reads the lanes again, if none has responded.
const LANES_PAUSE: Duration = Duration::from_millis(50);

/// Permit to look for a job and lease it.
pub(super) struct LeasePermit {
    _permit: OwnedSemaphorePermit,
    _queue: Arc<QueuePermits>,
}

/// The permits of one queue.
#[derive(Debug)]
struct QueuePermits {
    permits: Arc<Semaphore>,
    /// Permits to watch the queue. A request that stops waiting passes its permit on, and the next request reads the queue.
    watchers: Semaphore,
    /// Notified when a read finds the queue unavailable.
    unavailable: Notify,
    /// When a read of the queue last got a response.
    responded_at: Mutex<Instant>,
}

impl QueuePermits {
    /// Returns when a request that has tried to read since `since` fails, unless the queue responds to any request.
    fn fail_at(&self, since: Instant, timeout: Duration) -> Instant {
        since.max(*self.responded_at.lock()) + timeout
    }

    /// Notes the result of a read. Returns true if the queue has responded.
    fn note_read(&self, found: &Result<Readiness, ServiceError>) -> bool {
        let has_responded = matches!(found, Ok(_) | Err(ServiceError::Queue(_)));
        if has_responded {
            *self.responded_at.lock() = Instant::now();
        } else if *found == Err(UNAVAILABLE) {
            self.unavailable.notify_waiters();
        }
        has_responded
    }

    /// Waits for a permit to watch the queue. Returns `None` if the queue becomes unavailable first. All requests then have to
    /// read it, or they would fail only a few at a time.
    async fn acquire_watcher(&self) -> Option<SemaphorePermit<'_>> {
        tokio::select! {
            biased;
            permit = self.watchers.acquire() => permit.ok(),
            () = self.unavailable.notified() => None,
        }
    }

    /// Waits for a permit until [`Self::fail_at`]. Without this limit, a request at an isolated node would wait
    /// for the timeouts of all requests before it. While all permits are used for slow leases, nobody reads the
    /// queue, so the request reads the queue itself shortly before it would fail. `check` gets the timeout of that read.
    async fn acquire<F: Future<Output = Result<Readiness, ServiceError>>>(
        self: &Arc<Self>,
        since: Instant,
        timeout: Duration,
        check: impl Fn(Duration) -> F,
    ) -> Result<LeasePermit, ServiceError> {
        let unavailable = async {
            let check_timeout = CHECK_TIMEOUT.min(timeout / 2);
            loop {
                let fail_at = self.fail_at(since, timeout);
                let is_silent = || self.fail_at(since, timeout) == fail_at;
                sleep_until(fail_at - check_timeout).await;
                if is_silent() && !self.note_read(&check(check_timeout).await) {
                    sleep_until(fail_at).await;
                }
                if is_silent() {
                    return UNAVAILABLE;
                }
            }
        };
        let permit = tokio::select! {
            biased;
            permit = self.permits.clone().acquire_owned() => permit,
            error = unavailable => return Err(error),
        };
        Ok(LeasePermit { _permit: permit.expect("the semaphore is never closed"), _queue: self.clone() })
    }
}

/// The permits of each queue that clients wait for.
#[derive(Debug, Default)]
pub(crate) struct LeasePermits(Mutex<HashMap<(Namespace, QueueName), Weak<QueuePermits>>>);

impl LeasePermits {
    fn of(&self, namespace: &Namespace, queue: &QueueName) -> Arc<QueuePermits> {
        let mut known = self.0.lock();
        let name = (namespace.clone(), queue.clone());
        if let Some(permits) = known.get(&name).and_then(Weak::upgrade) {
            return permits;
        }
        // Unused entries are removed only when the map is full, since that takes a pass over all of them.
        if known.len() == known.capacity() {
            known.retain(|_, permits| permits.strong_count() > 0);
            let count = known.len();
            known.reserve(count);
        }
        let permits = Arc::new(Semaphore::new(LEASE_PERMITS_MAX));
        let permits = Arc::new(QueuePermits {
            permits,
            watchers: Semaphore::new(LEASE_PERMITS_MAX),
            unavailable: Notify::new(),
            responded_at: Mutex::new(Instant::now()),
        });
        known.insert(name, Arc::downgrade(&permits));
        permits
    }
}

/// Waits until a job is ready, and returns the permit to lease it. Returns `None` if the time is up before, or the port closes.
pub(super) async fn wait_for_job(
    call: Call<'_>,
    queue: &QueueName,
    until: Instant,
) -> Result<Option<LeasePermit>> {
    let _permit = call.server.waits.take(call.client, 1).ok_or_else(|| {
        CallError::new(code::TOO_BUSY, "too many requests wait for jobs at this node; use another node")
    })?;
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
    let (mut watcher, mut watch, mut must_end_on_time) = (None, None::<ReadyWatch>, false);
    let check = |deadline| async move {
        server.queue.readiness(queue, &RequestOptions { deadline, ..reads.clone() }).await
    };
    let (mut found, mut since) = (Ok(Readiness::Empty), Instant::now());
    loop {
        // Reads of several lanes have a short timeout, so they are repeated until the timeout of the request.
        if found != Err(UNAVAILABLE) {
            since = Instant::now();
        }
        let timeout = reads.deadline.min(if has_controller(server) { WAIT_MAX } else { CUT_OFF_TIMEOUT });
        let Ok(permit) = timeout_at(until, permits.acquire(since, timeout, check)).await else { break };
        let permit = permit?;
        found = tokio::select! {
            biased;
            found = check(timeout) => found,
            // A request often gets its turn to watch just before its time is up.
            () = sleep_until(until), if must_end_on_time => break,
        };
        permits.note_read(&found);
        let fail_at = permits.fail_at(since, timeout);
        let recheck_at = Instant::now() + RECHECK_DELAY;
        let wake_at = match found {
            Ok(Readiness::Ready) => return Ok(Some(permit)),
            Ok(Readiness::Empty) | Err(ServiceError::Queue(QueueRefusal::QueueUnknown)) => until,
            Ok(Readiness::Uncertain) => until.min(recheck_at),
            Err(ref error) if *error == UNAVAILABLE && Instant::now() < fail_at => {
                until.min(recheck_at).min(fail_at)
            }
            Err(_) => break,
        };
        drop(permit);
        // A request whose read has failed has to read again, so that it fails in time.
        if watcher.is_none() && found != Err(UNAVAILABLE) {
            watcher = permits.watchers.try_acquire().ok();
            if watcher.is_none() {
                let Ok(acquired) = timeout_at(until, permits.acquire_watcher()).await else { break };
                (watcher, must_end_on_time) = (acquired, true);
                continue;
            }
        }
        let is_stopping = match watch.as_mut().filter(|watch| !watch.is_outdated()) {
            Some(watch) => tokio::select! {
                biased;
                is_ready = timeout_at(wake_at, watch.ready()) => is_ready == Ok(false),
                () = until_cut_off(server) => {
                    must_end_on_time = true;
                    false
                }
            },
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

/// Waits for one interval, and then until the node has no controller. Such a node may reach no in-sync replica, so
/// that its watches miss jobs.
async fn until_cut_off(server: &Server) {
    sleep(CUT_OFF_INTERVAL).await;
    while has_controller(server) {
        sleep(CUT_OFF_INTERVAL).await;
    }
}

/// Leases jobs that are ready. Reads of several lanes have a short timeout, which a handover can exceed, so they are repeated
/// for half the timeout of the request. A node without a controller fails early, so that the client tries another node.
pub(super) async fn lease_ready(
    call: Call<'_>,
    queue: &QueueName,
    request: &LeaseRequest,
) -> Result<Vec<(JobHandle, LeasedJob)>, ServiceError> {
    let (since, mut options) = (Instant::now(), call.options.clone());
    loop {
        let leased = call.server.queue.lease(queue, request, &options).await;
        options.deadline = call.options.deadline.saturating_sub(since.elapsed() + LANES_PAUSE);
        // A lease with too little time would have an unknown outcome.
        let has_time = options.deadline > call.options.deadline / 2 && !call.closing.is_cancelled();
        if leased.as_ref().err() != Some(&UNAVAILABLE) || !has_time || !has_controller(call.server) {
            return leased;
        }
        tokio::time::sleep(LANES_PAUSE).await;
    }
}

fn has_controller(server: &Server) -> bool {
    server.data.node().is_some_and(|node| node.protocol().has_controller())
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(2);

    async fn no_response(timeout: Duration) -> Result<Readiness, ServiceError> {
        tokio::time::timeout(timeout, std::future::pending()).await.map_err(|_| UNAVAILABLE)
    }

    #[tokio::test(start_paused = true)]
    async fn a_queue_has_permits_while_clients_wait_for_it() {
        let (permits, namespace) = (LeasePermits::default(), Namespace::default());
        let try_acquire = |queue: &str| {
            let permits = permits.of(&namespace, &QueueName::new(queue).expect("a name"));
            permits
                .acquire(Instant::now(), TIMEOUT, no_response)
                .now_or_never()
                .transpose()
                .expect("an available queue")
        };
        let held: Vec<_> = (0..LEASE_PERMITS_MAX).map(|_| try_acquire("a").expect("a permit")).collect();
        assert!(try_acquire("a").is_none());
        assert!(try_acquire("b").is_some());
        drop(held);
        (0..1_000).for_each(|number| drop(try_acquire(&format!("q{number}"))));
        assert!(permits.0.lock().len() < 10, "unused permits are dropped");
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_waits_for_a_permit_as_long_as_the_queue_responds() {
        let queue = LeasePermits::default().of(&Namespace::default(), &QueueName::new("a").expect("a name"));
        queue.permits.forget_permits(LEASE_PERMITS_MAX);
        let mut acquiring = pin!(queue.acquire(Instant::now(), TIMEOUT, no_response));
        for _ in 0..10 {
            assert!(timeout_at(Instant::now() + TIMEOUT / 2, &mut acquiring).await.is_err());
            *queue.responded_at.lock() = Instant::now();
        }
        assert_eq!(acquiring.await.err(), Some(UNAVAILABLE));
        assert_eq!(queue.responded_at.lock().elapsed(), TIMEOUT);
    }
}
