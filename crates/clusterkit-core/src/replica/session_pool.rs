//! The sessions that a sender of writes, a node or a client, has open with one partition.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::time::Duration;

use crate::time::Instant;

/// Maximum distance between the oldest and the newest sequence number in use in a session, both included. A partition keeps
/// the latest 64 responses of a session; the difference is for requests that were given up and may still arrive.
pub const SESSION_WINDOW: u64 = 48;

/// Idle time after which a sender no longer uses a session and lets it expire: half of the default session timeout.
const SESSION_IDLE_MAX: Duration = Duration::from_mins(5);

/// Assigns a session and a sequence number to each write, so that the write can be repeated and takes effect once.
///
/// Invariants:
/// - each number of a session is assigned once;
/// - the numbers in use in a session are within [`SESSION_WINDOW`], so the partition still has the response to each of them;
/// - there are at most `sessions_max` sessions, if the caller opens one at a time.
#[derive(Debug)]
pub struct SessionPool<Id> {
    sessions: Vec<PooledSession<Id>>,
    sessions_max: usize,
}

#[derive(Debug)]
struct PooledSession<Id> {
    id: Id,
    next: u64,
    in_use: BTreeSet<u64>,
    used_at: Instant,
}

/// Result of [`SessionPool::acquire`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AcquireResult<Id> {
    /// The write may be sent. Call [`SessionPool::release`] once its result is final.
    Acquired {
        /// Session of the write.
        session: Id,
        /// Number of the write in the session, starting at 1.
        sequence: u64,
    },
    /// No session has a free number. Open another session, and [add](SessionPool::add) it.
    OpenAnother,
    /// No session has a free number, and the pool is full. A write has to end first.
    Exhausted,
}

impl<Id: Copy + Eq> SessionPool<Id> {
    /// Creates a pool without sessions.
    #[must_use]
    pub fn new(sessions_max: usize) -> Self {
        Self { sessions: Vec::new(), sessions_max }
    }

    /// Assigns the next free number to a write. Drops sessions that were idle for five minutes, because the
    /// partition may expire them before the write arrives.
    pub fn acquire(&mut self, now: Instant) -> AcquireResult<Id> {
        self.sessions
            .retain(|session| !session.in_use.is_empty() || now.since(session.used_at) < SESSION_IDLE_MAX);
        for session in &mut self.sessions {
            let sequence = session.next;
            if session.in_use.first().is_none_or(|oldest| sequence - oldest < SESSION_WINDOW) {
                session.next += 1;
                session.in_use.insert(sequence);
                session.used_at = now;
                return AcquireResult::Acquired { session: session.id, sequence };
            }
        }
        if self.sessions.len() < self.sessions_max {
            AcquireResult::OpenAnother
        } else {
            AcquireResult::Exhausted
        }
    }

    /// Releases the number of a write that is never sent again. Does nothing if the session was removed.
    pub fn release(&mut self, id: Id, sequence: u64) {
        if let Some(session) = self.sessions.iter_mut().find(|session| session.id == id) {
            session.in_use.remove(&sequence);
        }
    }

    /// Adds a session that was just opened.
    pub fn add(&mut self, now: Instant, id: Id) {
        self.sessions.push(PooledSession { id, next: 1, in_use: BTreeSet::new(), used_at: now });
    }

    /// Removes a session that the partition has ended.
    pub fn remove(&mut self, id: Id) {
        self.sessions.retain(|session| session.id != id);
    }
}

#[cfg(test)]
mod tests {
    use super::AcquireResult::{Acquired, Exhausted, OpenAnother};
    use super::*;
    use crate::replica::SessionConfig;

    const NOW: Instant = Instant::ORIGIN;

    /// Adds a session, and uses all numbers of its window.
    fn fill(pool: &mut SessionPool<char>, session: char) {
        assert_eq!(pool.acquire(NOW), OpenAnother);
        pool.add(NOW, session);
        for sequence in 1..=SESSION_WINDOW {
            assert_eq!(pool.acquire(NOW), Acquired { session, sequence });
        }
    }

    #[test]
    fn the_oldest_number_in_use_limits_the_newest() {
        assert!((SESSION_WINDOW as usize) < SessionConfig::RESPONSES_MAX_DEFAULT);
        let mut pool = SessionPool::new(1);
        fill(&mut pool, 'a');
        pool.release('a', 2);
        assert_eq!(pool.acquire(NOW), Exhausted);
        pool.release('a', 1);
        assert_eq!(pool.acquire(NOW), Acquired { session: 'a', sequence: SESSION_WINDOW + 1 });
        assert_eq!(pool.acquire(NOW), Acquired { session: 'a', sequence: SESSION_WINDOW + 2 });
        assert_eq!(pool.acquire(NOW), Exhausted);
    }

    #[test]
    fn a_full_pool_opens_a_session_only_after_another_has_ended() {
        let mut pool = SessionPool::new(2);
        fill(&mut pool, 'a');
        fill(&mut pool, 'b');
        assert_eq!(pool.acquire(NOW), Exhausted);
        pool.remove('a');
        pool.release('a', 1);
        assert_eq!(pool.acquire(NOW), OpenAnother);
    }

    #[test]
    fn an_idle_session_is_dropped_unless_a_write_is_in_progress() {
        let mut pool = SessionPool::new(1);
        pool.add(NOW, 'a');
        assert_eq!(pool.acquire(NOW), Acquired { session: 'a', sequence: 1 });
        let later = NOW + SESSION_IDLE_MAX;
        assert_eq!(pool.acquire(later), Acquired { session: 'a', sequence: 2 });
        pool.release('a', 1);
        pool.release('a', 2);
        assert_eq!(pool.acquire(later + SESSION_IDLE_MAX), OpenAnother);
    }
}
