//! Assigns request numbers to the writes of one partition.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::error::Error;
use crate::plan::{Claim, SessionId, SessionNumbers, SessionRequest};

/// The sessions with one partition, which all writes share.
#[derive(Debug, Default)]
pub(super) struct SessionPool {
    sessions: Mutex<SessionNumbers>,
    changed: Notify,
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
        loop {
            let mut changed = std::pin::pin!(self.changed.notified());
            changed.as_mut().enable();
            let claim = self.sessions.lock().claim();
            match claim {
                Claim::Open => {
                    let mut opening = SessionOpening { pool: self, opened: None };
                    opening.opened = Some(open().await?);
                }
                Claim::Ready(request) => return Ok(RequestNumber { pool: self.clone(), request }),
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
