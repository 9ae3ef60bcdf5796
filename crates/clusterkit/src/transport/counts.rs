//! Counts open connections.

use std::collections::BTreeMap;
use std::sync::Arc;

use clusterkit_core::id::StoreId;
use parking_lot::Mutex;

/// Number of open connections, by the store that opened them.
///
/// Invariant: only contains stores with at least one connection.
#[derive(Default)]
pub(super) struct ConnectionCounts(Mutex<BTreeMap<StoreId, usize>>);

/// An open connection, until it is dropped.
pub(super) struct CountedConnection {
    counts: Arc<ConnectionCounts>,
    store: StoreId,
}

impl ConnectionCounts {
    /// Counts a new connection.
    pub(super) fn begin(self: &Arc<Self>, store: StoreId) -> CountedConnection {
        *self.0.lock().entry(store).or_default() += 1;
        CountedConnection { counts: Arc::clone(self), store }
    }

    /// Returns true if this store has an open connection.
    pub(super) fn contains(&self, store: StoreId) -> bool {
        self.0.lock().contains_key(&store)
    }
}

impl Drop for CountedConnection {
    fn drop(&mut self) {
        let mut counts = self.counts.0.lock();
        match counts.get_mut(&self.store) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(counts.remove(&self.store)),
        }
    }
}
