//! Writes the rows and events of a command.

use std::collections::BTreeMap;

use bytes::Bytes;
use clusterkit_core::replica::LogTime;
use clusterkit_data::{LogEntry, Transaction};
use clusterkit_storage::state_store::StateError;

use super::{Version, row};
use clusterkit_api::kv::{EntryInfo, EventValue, KvEvent, KvEventKind, KvStats};
use clusterkit_api::{Namespace, ServiceRequest};

/// The changes of one command.
///
/// Invariants after [`finish`](Self::finish):
/// - Each entry with an expiry has an expiry row with the same time and the size of its value. Other entries
///   have none.
/// - The stats of a namespace match its entries. A namespace without entries has no stats row.
#[derive(Debug)]
pub(super) struct Changes<'a, 's> {
    /// Namespace of the command.
    pub(super) namespace: &'a Namespace,
    pub(super) state: &'a mut Transaction<'s>,
    /// Version of all entries that the command writes.
    pub(super) version: Version,
    pub(super) now: LogTime,
    deltas: BTreeMap<Namespace, Delta>,
}

/// The change of a namespace's stats.
#[derive(Debug, Default, PartialEq, Eq)]
struct Delta {
    keys: i64,
    value_bytes: i64,
}

impl<'a, 's> Changes<'a, 's> {
    pub(super) fn new(
        namespace: &'a Namespace,
        state: &'a mut Transaction<'s>,
        entry: &LogEntry<'_>,
    ) -> Self {
        let (version, now) = (Version(entry.offset + 1), entry.time);
        Self { namespace, state, version, now, deltas: BTreeMap::new() }
    }

    /// Creates or replaces an entry.
    pub(super) fn put(
        &mut self,
        namespace: &Namespace,
        key: &Bytes,
        before: Option<&EntryInfo>,
        value: &Bytes,
        expires_at: Option<LogTime>,
    ) {
        if let Some(before) = before {
            self.clear(namespace, key, before);
        }
        let value_bytes = row::count(value);
        self.state.put(row::entry_key(namespace, key), row::entry(self.version, expires_at, value));
        if row::is_large(value_bytes) {
            self.state.put(row::value_key(namespace, key), value.clone());
        } else if before.is_some_and(|before| row::is_large(before.value_bytes)) {
            self.state.delete(row::value_key(namespace, key));
        }
        if let Some(at) = expires_at {
            self.state.put(row::expiry_key(at, namespace, key), row::expiry(value_bytes));
        }
        self.delta(namespace, 1, i64::from(value_bytes));
        self.emit(namespace, key, KvEventKind::Put { value: EventValue::of(value), expires_at });
    }

    /// Removes an existing entry.
    pub(super) fn remove(
        &mut self,
        namespace: &Namespace,
        key: &Bytes,
        before: &EntryInfo,
        kind: KvEventKind,
    ) {
        self.clear(namespace, key, before);
        self.state.delete(row::entry_key(namespace, key));
        if row::is_large(before.value_bytes) {
            self.state.delete(row::value_key(namespace, key));
        }
        self.emit(namespace, key, kind);
    }

    /// Updates the stats.
    pub(super) fn finish(self) -> Result<(), StateError> {
        for (namespace, delta) in self.deltas.iter().filter(|(_, delta)| **delta != Delta::default()) {
            let key = row::stats_key(namespace);
            let before = row::read_stats(self.state.get(&key)?);
            let add = |count: u64, delta| count.checked_add_signed(delta).expect("stats count every entry");
            let stats = KvStats {
                keys: add(before.keys, delta.keys),
                value_bytes: add(before.value_bytes, delta.value_bytes),
            };
            match stats.keys {
                0 => self.state.delete(key),
                _ => self.state.put(key, row::stats(stats)),
            }
        }
        Ok(())
    }

    /// Removes the expiry row of an entry and subtracts the entry from the stats.
    fn clear(&mut self, namespace: &Namespace, key: &Bytes, before: &EntryInfo) {
        if let Some(at) = before.expires_at {
            self.state.delete(row::expiry_key(at, namespace, key));
        }
        self.delta(namespace, -1, -i64::from(before.value_bytes));
    }

    fn delta(&mut self, namespace: &Namespace, keys: i64, value_bytes: i64) {
        if !self.deltas.contains_key(namespace) {
            self.deltas.insert(namespace.clone(), Delta::default());
        }
        let delta = self.deltas.get_mut(namespace).expect("the delta was inserted above");
        delta.keys += keys;
        delta.value_bytes += value_bytes;
    }

    pub(super) fn emit(&mut self, namespace: &Namespace, key: &Bytes, kind: KvEventKind) {
        let event = KvEvent { key: key.clone(), version: self.version, kind };
        self.state.emit(event.encode(namespace));
    }
}
