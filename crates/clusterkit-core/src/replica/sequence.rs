//! The sequence numbers that the sender of writes assigns in a session.

use alloc::collections::BTreeSet;

/// Maximum distance between the oldest and the newest sequence number in use in a session, both included. A partition keeps
/// the latest 64 responses of a session; the difference is for requests that were given up and may still arrive.
pub const SESSION_WINDOW: u64 = 48;

/// The sequence numbers of one session, at its sender.
///
/// Invariants:
/// - each number is assigned once;
/// - the numbers in use are within [`SESSION_WINDOW`], so the partition still has the response to each of them.
#[derive(Debug, Default)]
pub struct SequenceNumbers {
    last: u64,
    in_use: BTreeSet<u64>,
}

impl SequenceNumbers {
    /// Assigns the next number, starting at 1. Returns `None` until the oldest number is released, if the window is full.
    pub fn claim(&mut self) -> Option<u64> {
        let next = self.last + 1;
        if self.in_use.first().is_some_and(|oldest| next - oldest >= SESSION_WINDOW) {
            return None;
        }
        self.last = next;
        self.in_use.insert(next);
        Some(next)
    }

    /// Releases the number of a write that is never sent again.
    pub fn release(&mut self, sequence: u64) {
        self.in_use.remove(&sequence);
    }

    /// Returns true if no number is in use.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.in_use.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::SessionConfig;

    #[test]
    fn the_oldest_number_in_use_limits_the_newest() {
        assert!((SESSION_WINDOW as usize) < SessionConfig::RESPONSES_MAX_DEFAULT);
        let mut numbers = SequenceNumbers::default();
        (1..=SESSION_WINDOW).for_each(|expect| assert_eq!(numbers.claim(), Some(expect)));
        (2..=SESSION_WINDOW).for_each(|sequence| numbers.release(sequence));
        assert_eq!((numbers.claim(), numbers.is_idle()), (None, false));
        numbers.release(1);
        assert!(numbers.is_idle());
        assert_eq!(numbers.claim(), Some(SESSION_WINDOW + 1));
    }
}
