//! Assigns request numbers to the writes of one partition.

use std::sync::Arc;

use clusterkit_core::replica::{AcquireResult, SESSION_WINDOW, SessionPool};
use clusterkit_core::time::Instant;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

use crate::error::Error;
use crate::limits::SESSIONS_PER_PARTITION_MAX;
use crate::plan::{SessionId, SessionRequest};

/// Maximum number of request numbers in use in one partition.
const NUMBERS_MAX: usize = SESSIONS_PER_PARTITION_MAX * SESSION_WINDOW as usize;

/// The sessions with one partition, which all writes share.
#[derive(Debug)]
pub(super) struct PartitionSessions {
    state: Mutex<PoolState>,
    created_at: tokio::time::Instant,
    changed: Notify,
    /// Admits writes in the order of their arrival. Otherwise, new writes would take released numbers before waiting ones wake up.
    admission: Semaphore,
}

#[derive(Debug)]
struct PoolState {
    pool: SessionPool<SessionId>,
    /// True while a write opens a session. Other writes that need a session wait.
    is_opening: bool,
}

impl Default for PartitionSessions {
    fn default() -> Self {
        let pool = SessionPool::new(SESSIONS_PER_PARTITION_MAX);
        Self {
            state: Mutex::new(PoolState { pool, is_opening: false }),
            created_at: tokio::time::Instant::now(),
            changed: Notify::new(),
            admission: Semaphore::new(NUMBERS_MAX),
        }
    }
}

/// The request number of a write. It is released when this is dropped.
#[derive(Debug)]
pub(super) struct RequestNumber {
    sessions: Arc<PartitionSessions>,
    pub(super) request: SessionRequest,
}

impl PartitionSessions {
    /// Returns a request number. Calls `open` if a new session is needed, and waits while all numbers are in
    /// use.
    pub(super) async fn claim<F>(self: &Arc<Self>, open: impl Fn() -> F) -> Result<RequestNumber, Error>
    where
        F: Future<Output = Result<SessionId, Error>>,
    {
        let permit = self.admission.acquire().await.expect("the semaphore is never closed");
        loop {
            let mut changed = std::pin::pin!(self.changed.notified());
            changed.as_mut().enable();
            let must_open = {
                let mut state = self.state.lock();
                match state.pool.acquire(self.now()) {
                    AcquireResult::Acquired { session, sequence } => {
                        // The number returns the permit when it is dropped.
                        permit.forget();
                        let request = SessionRequest { session, sequence };
                        return Ok(RequestNumber { sessions: self.clone(), request });
                    }
                    AcquireResult::OpenAnother => !std::mem::replace(&mut state.is_opening, true),
                    AcquireResult::Exhausted => false,
                }
            };
            if must_open {
                let _opening = SessionOpening(self);
                let session = open().await?;
                self.state.lock().pool.add(self.now(), session);
            } else {
                changed.await;
            }
        }
    }

    fn now(&self) -> Instant {
        Instant::at(self.created_at.elapsed())
    }
}

impl RequestNumber {
    /// Removes the session, because the partition has reported that it expired.
    pub(super) fn end_session(&self) {
        self.sessions.state.lock().pool.remove(self.request.session);
    }
}

impl Drop for RequestNumber {
    fn drop(&mut self) {
        self.sessions.state.lock().pool.release(self.request.session, self.request.sequence);
        self.sessions.changed.notify_waiters();
        self.sessions.admission.add_permits(1);
    }
}

/// Wakes the waiting writes when an attempt to open a session has succeeded, has failed or was cancelled.
struct SessionOpening<'a>(&'a PartitionSessions);

impl Drop for SessionOpening<'_> {
    fn drop(&mut self) {
        self.0.state.lock().is_opening = false;
        self.0.changed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::plan::{parse_session, request_text};

    #[test]
    fn a_waiting_write_opens_the_session_if_the_first_write_is_cancelled() {
        let sessions = Arc::new(PartitionSessions::default());
        let mut first = Box::pin(sessions.claim(std::future::pending));
        let mut second = Box::pin(sessions.claim(async || Ok(parse_session("1.10").unwrap())));
        assert!(first.as_mut().now_or_never().is_none());
        assert!(second.as_mut().now_or_never().is_none(), "two sessions are opened at a time");
        drop(first);
        assert_eq!(request_text(second.now_or_never().unwrap().unwrap().request), "1.10.1");
    }

    #[test]
    fn a_failure_to_open_a_session_does_not_block_the_next_write() {
        let sessions = Arc::new(PartitionSessions::default());
        sessions.claim(async || Err(Error::invalid("refused"))).now_or_never().unwrap().unwrap_err();
        let next = sessions.claim(async || Ok(parse_session("1.10").unwrap()));
        assert_eq!(request_text(next.now_or_never().unwrap().unwrap().request), "1.10.1");
    }

    #[test]
    fn a_released_number_goes_to_the_write_that_has_waited() {
        let pool = Arc::new(PartitionSessions::default());
        let claim = |offset: usize| {
            pool.claim(move || async move { Ok(parse_session(&format!("1.{offset}")).unwrap()) })
        };
        let mut numbers: Vec<_> =
            (0..NUMBERS_MAX).map(|offset| claim(offset).now_or_never().unwrap()).collect();
        let mut waiting = std::pin::pin!(claim(0));
        assert!(waiting.as_mut().now_or_never().is_none());
        drop(numbers.remove(0));
        assert!(claim(0).now_or_never().is_none(), "a new write has overtaken the waiting one");
        assert!(waiting.now_or_never().is_some());
    }
}
