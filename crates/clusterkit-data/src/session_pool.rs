//! Sessions of the node itself, so that it can repeat a client's write after a leader has failed.
//!
//! If a leader fails after a write was sent to it, the write may or may not be in the log. With a session
//! request, the write can be sent again to the next leader and takes effect only once. Clients may use
//! sessions of their own. For writes without a session, the node that received the write uses one of its own
//! sessions.

use std::collections::BTreeMap;
use std::sync::Arc;

use clusterkit_core::id::PartitionId;
use clusterkit_core::replica::{SequenceNumbers, SessionId, SessionRequest};
use clusterkit_core::time::Instant;
use tokio::sync::Mutex as AsyncMutex;

use crate::limits::{POOL_SESSIONS_MAX, SESSION_IDLE_MAX};
use crate::shards::Striped;

/// The sessions that this node has open, by partition.
#[derive(Debug, Default)]
pub(crate) struct SessionPool {
    partitions: Striped<BTreeMap<PartitionId, Vec<Session>>>,
    turns: Striped<BTreeMap<PartitionId, Arc<AsyncMutex<()>>>>,
}

#[derive(Debug)]
struct Session {
    id: SessionId,
    numbers: SequenceNumbers,
    used_at: Instant,
}

/// Result of [`SessionPool::acquire`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum AcquireResult {
    /// The session request for the write. Return it with [`SessionPool::release`] once the result of the write
    /// is final.
    Acquired(SessionRequest),
    /// No open session has a free sequence number. Open another session first.
    OpenAnother,
    /// Too many writes are in progress.
    Exhausted,
}

impl SessionPool {
    /// Assigns a session request to a write. Sessions that were idle for long are no longer used, because the
    /// partition may have expired them.
    pub(crate) fn acquire(&self, now: Instant, partition: PartitionId) -> AcquireResult {
        let mut partitions = self.partitions.lock(partition);
        let sessions = partitions.entry(partition).or_default();
        sessions
            .retain(|session| !session.numbers.is_idle() || now.since(session.used_at) < SESSION_IDLE_MAX);
        for session in sessions.iter_mut() {
            if let Some(sequence) = session.numbers.claim() {
                session.used_at = now;
                return AcquireResult::Acquired(SessionRequest { session: session.id, sequence });
            }
        }
        if sessions.len() < POOL_SESSIONS_MAX { AcquireResult::OpenAnother } else { AcquireResult::Exhausted }
    }

    /// Returns the lock for opening a session with a partition: one task opens it, and the others wait.
    pub(crate) fn turn(&self, partition: PartitionId) -> Arc<AsyncMutex<()>> {
        self.turns.lock(partition).entry(partition).or_default().clone()
    }

    /// Adds a session that was opened for this node.
    pub(crate) fn opened(&self, now: Instant, partition: PartitionId, id: SessionId) {
        let session = Session { id, numbers: SequenceNumbers::default(), used_at: now };
        self.partitions.lock(partition).entry(partition).or_default().push(session);
    }

    /// Releases the sequence number of a write whose result is final.
    pub(crate) fn release(&self, partition: PartitionId, request: SessionRequest) {
        let mut partitions = self.partitions.lock(partition);
        let mut sessions = partitions.get_mut(&partition).into_iter().flatten();
        if let Some(session) = sessions.find(|session| session.id == request.session) {
            session.numbers.release(request.sequence);
        }
    }

    /// Removes a session that has ended, for whatever reason.
    pub(crate) fn ended(&self, partition: PartitionId, id: SessionId) {
        if let Some(sessions) = self.partitions.lock(partition).get_mut(&partition) {
            sessions.retain(|session| session.id != id);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clusterkit_core::id::Epoch;
    use clusterkit_core::replica::SESSION_WINDOW;

    use super::*;

    const P: PartitionId = PartitionId(1);

    fn id(offset: u64) -> SessionId {
        SessionId { epoch: Epoch(1), offset }
    }

    fn lend(pool: &SessionPool) -> SessionRequest {
        match pool.acquire(Instant::ORIGIN, P) {
            AcquireResult::Acquired(request) => request,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn sequence_numbers_in_use_stay_within_the_window() {
        let pool = SessionPool::default();
        assert_eq!(pool.acquire(Instant::ORIGIN, P), AcquireResult::OpenAnother);
        pool.opened(Instant::ORIGIN, P, id(5));
        let first = lend(&pool);
        for _ in 1..SESSION_WINDOW {
            pool.release(P, lend(&pool));
        }
        assert_eq!(
            pool.acquire(Instant::ORIGIN, P),
            AcquireResult::OpenAnother,
            "the first sequence number is still in use"
        );
        pool.release(P, first);
        assert_eq!(lend(&pool).sequence, SESSION_WINDOW + 1);
    }

    #[test]
    fn the_number_of_sessions_is_limited() {
        let pool = SessionPool::default();
        for offset in 0..POOL_SESSIONS_MAX as u64 {
            pool.opened(Instant::ORIGIN, P, id(offset));
        }
        let window = SESSION_WINDOW as usize * POOL_SESSIONS_MAX;
        let in_use: BTreeSet<_> = (0..window).map(|_| lend(&pool)).collect();
        assert_eq!((in_use.len(), pool.acquire(Instant::ORIGIN, P)), (window, AcquireResult::Exhausted));
        pool.ended(P, id(0));
        assert_eq!(pool.acquire(Instant::ORIGIN, P), AcquireResult::OpenAnother);
    }

    #[test]
    fn an_idle_session_is_no_longer_used() {
        let pool = SessionPool::default();
        pool.opened(Instant::ORIGIN, P, id(1));
        let request = lend(&pool);
        let later = Instant::ORIGIN + SESSION_IDLE_MAX;
        assert!(
            matches!(pool.acquire(later, P), AcquireResult::Acquired(_)),
            "the session has a write in progress"
        );
        pool.release(P, request);
        let second = SessionRequest { sequence: 2, ..request };
        pool.release(P, second);
        assert_eq!(pool.acquire(later + SESSION_IDLE_MAX, P), AcquireResult::OpenAnother);
    }
}
