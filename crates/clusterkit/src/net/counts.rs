//! Counts open connections.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Number of open connections by key, such as the address of the other end.
///
/// Invariant: only contains keys with at least one connection.
#[derive(Debug)]
pub(crate) struct ConnectionCounts<K: Ord>(Mutex<BTreeMap<K, usize>>);

/// An open connection, until it is dropped.
#[derive(Debug)]
pub(crate) struct CountedConnection<K: Ord> {
    counts: Arc<ConnectionCounts<K>>,
    key: K,
}

impl<K: Ord + Clone> ConnectionCounts<K> {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self(Mutex::new(BTreeMap::new())))
    }

    /// Counts a new connection.
    pub(crate) fn begin(self: &Arc<Self>, key: K) -> CountedConnection<K> {
        *self.counts().entry(key.clone()).or_default() += 1;
        CountedConnection { counts: Arc::clone(self), key }
    }
}

impl<K: Ord> ConnectionCounts<K> {
    /// Returns true if there is an open connection with this key.
    pub(crate) fn contains(&self, key: &K) -> bool {
        self.counts().contains_key(key)
    }

    fn counts(&self) -> MutexGuard<'_, BTreeMap<K, usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<K: Ord> Drop for CountedConnection<K> {
    fn drop(&mut self) {
        let mut counts = self.counts.counts();
        match counts.get_mut(&self.key) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(counts.remove(&self.key)),
        }
    }
}
