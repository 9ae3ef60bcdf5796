//! Pauses before a failed operation is tried again, which get longer each time.

use alloc::collections::BTreeMap;
use core::time::Duration;

use crate::time::Instant;

/// Length of the first pause. Each further pause is twice as long.
pub(super) const PAUSE_MIN: Duration = Duration::from_secs(2);
/// Maximum length of a pause.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Pauses by key. After its end, a pause is remembered for as long again as it lasted, so that the next one
/// is longer.
#[derive(Debug)]
pub(super) struct BackoffTable<Key> {
    pauses: BTreeMap<Key, Backoff>,
}

#[derive(Debug, Clone, Copy)]
struct Backoff {
    until: Instant,
    length: Duration,
}

impl<Key> Default for BackoffTable<Key> {
    fn default() -> Self {
        Self { pauses: BTreeMap::new() }
    }
}

impl<Key: Ord> BackoffTable<Key> {
    pub(super) fn begin(&mut self, now: Instant, key: Key) {
        let earlier = self.pauses.get(&key).filter(|pause| pause.is_remembered(now));
        let length = earlier.map_or(PAUSE_MIN, |pause| (pause.length * 2).min(PAUSE_MAX));
        self.pauses.insert(key, Backoff { until: now + length, length });
    }

    pub(super) fn holds(&self, now: Instant, key: &Key) -> bool {
        self.pauses.get(key).is_some_and(|pause| pause.until > now)
    }

    /// Returns the keys that are paused now.
    pub(super) fn held(&self, now: Instant) -> impl Iterator<Item = &Key> {
        self.pauses.iter().filter(move |(_, pause)| pause.until > now).map(|(key, _)| key)
    }

    /// Returns when the next pause ends.
    pub(super) fn poll_timeout(&self, now: Instant) -> Option<Instant> {
        self.pauses.values().map(|pause| pause.until).filter(|until| *until > now).min()
    }

    /// Forgets pauses that ended long ago. Returns true if a pause has ended since `earlier`.
    pub(super) fn handle_timeout(&mut self, earlier: Instant, now: Instant) -> bool {
        let ended = self.pauses.values().any(|pause| pause.until > earlier && pause.until <= now);
        self.pauses.retain(|_, pause| pause.is_remembered(now));
        ended
    }
}

impl Backoff {
    fn is_remembered(self, now: Instant) -> bool {
        self.until + self.length > now
    }
}
