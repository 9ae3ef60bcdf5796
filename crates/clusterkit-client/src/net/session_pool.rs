//! Assigns request numbers to the writes of one partition.

use std::sync::Arc;

use clusterkit_core::replica::SESSION_WINDOW;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

use crate::error::Error;
use crate::limits::SESSIONS_PER_PARTITION_MAX;
use crate::plan::{Claim, SessionId, SessionNumbers, SessionRequest};

/// Maximum number of request numbers in use in one partition.
const NUMBERS_MAX: usize = SESSIONS_PER_PARTITION_MAX * SESSION_WINDOW as usize;

/// The sessions with one partition, which all writes share.
#[derive(Debug)]
pub(super) struct SessionPool {
    sessions: Mutex<SessionNumbers>,
    changed: Notify,
    /// Admits writes in the order of their arrival. Otherwise, new writes would take released numbers before waiting ones wake up.
    admission: Semaphore,
}

impl Default for SessionPool {
    fn default() -> Self {
        Self { sessions: Mutex::default(), changed: Notify::new(), admission: Semaphore::new(NUMBERS_MAX) }
    }
}

/// The request number of a write. It is released when this is dropped.
#[derive(Debug)]
pub(super) struct RequestNumber {
    pool: Arc<SessionPool>,
    pub(super) request: SessionRequest,
}

impl SessionPool {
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
            let claim = self.sessions.lock().claim();
            match claim {
                Claim::Open => {
                    let mut opening = SessionOpening { pool: self, opened: None };
                    opening.opened = Some(open().await?);
                }
                Claim::Ready(request) => {
                    // The number returns the permit when it is dropped.
                    permit.forget();
                    return Ok(RequestNumber { pool: self.clone(), request });
                }
                Claim::Wait => changed.await,
            }
        }
    }
}

impl RequestNumber {
    /// Removes the session, because the partition has reported that it expired.
    pub(super) fn end_session(&self) {
        self.pool.sessions.lock().end(self.request.session);
    }
}

impl Drop for RequestNumber {
    fn drop(&mut self) {
        self.pool.sessions.lock().release(self.request);
        self.pool.changed.notify_waiters();
        self.pool.admission.add_permits(1);
    }
}

/// A session that is being opened. If the future is dropped before the session is open, this lets another
/// write open one.
struct SessionOpening<'a> {
    pool: &'a SessionPool,
    opened: Option<SessionId>,
}

impl Drop for SessionOpening<'_> {
    fn drop(&mut self) {
        self.pool.sessions.lock().opened(self.opened);
        self.pool.changed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::plan::parse_session;

    #[test]
    fn a_released_number_goes_to_the_write_that_has_waited() {
        let pool = Arc::new(SessionPool::default());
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
