//! A state store in memory.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};

use super::{
    Change, Damage, DamageKind, Digest, DiskPressure, DiskUse, EntryCollector, Install, Order,
    PrepareChanges, Query, RangeResult, ReclaimResult, ReplicaKey, Replicas, ScrubResult, Snapshot,
    StateError, StateStore, StateView, WriteError, check_changes, check_entries, check_not_outdated,
    check_offset,
};
use crate::limits::STATE_SCRUB_UNITS_MAX;

/// State that is lost with the process, for caches and tests. See the [module](super) for the guarantees.
///
/// A checkpoint costs nothing, and its result is valid only within the process. While a snapshot of a replica
/// exists, the first write to the replica copies its map, but not the keys and values.
#[derive(Debug, Default)]
pub struct MemoryStore {
    replicas: Arc<RwLock<BTreeMap<ReplicaKey, Replica>>>,
    generation_next: AtomicU64,
    /// Last replica that the scrub has checked.
    scrub: Mutex<Option<ReplicaKey>>,
}

#[derive(Clone, Debug)]
struct Replica {
    /// Distinguishes the replica from earlier ones with the same key.
    generation: u64,
    digest: Digest,
    entries: Arc<BTreeMap<Bytes, Bytes>>,
}

impl MemoryStore {
    /// Creates a store without replicas.
    pub fn new() -> Self {
        Self::default()
    }

    fn read<T>(&self, replica: ReplicaKey, step: impl FnOnce(&Replica) -> T) -> Option<T> {
        self.replicas.read().get(&replica).map(step)
    }

    fn new_replica(&self) -> Replica {
        let generation = self.generation_next.fetch_add(1, Ordering::Relaxed);
        Replica { generation, digest: Digest::default(), entries: Arc::default() }
    }
}

impl Replica {
    fn apply(&mut self, changes: &[Change], offset: u64) {
        changes.iter().map(Change::parts).for_each(|(key, value)| self.change(key, value));
        self.digest.applied_offset = offset;
    }

    /// Sets the value of a key, or deletes the entry.
    fn change(&mut self, key: &Bytes, value: Option<&Bytes>) {
        let entries = Arc::make_mut(&mut self.entries);
        let old = match value {
            Some(value) => {
                self.digest.add(key, value);
                // Copies: the originals may be small parts of a large message, which would stay in memory.
                entries.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))
            }
            None => entries.remove(key),
        };
        if let Some(old) = old {
            self.digest.subtract(key, &old);
        }
    }

    fn read_range(&self, query: &Query<'_>) -> RangeResult {
        if query.is_empty() {
            return RangeResult::empty();
        }
        let range = self.entries.range::<[u8], _>((query.start, query.end));
        match query.order {
            Order::Ascending => read_range(range, query),
            Order::Descending => read_range(range.rev(), query),
        }
    }

    /// Returns true if the digest matches the entries.
    fn is_intact(&self) -> bool {
        let mut digest = Digest::empty(self.digest.applied_offset);
        self.entries.iter().for_each(|(key, value)| digest.add(key, value));
        digest == self.digest
    }
}

fn read_range<'a>(range: impl Iterator<Item = (&'a Bytes, &'a Bytes)>, query: &Query<'_>) -> RangeResult {
    let mut collector = EntryCollector::new(query);
    for (key, value) in range {
        if !collector.push(key.clone(), value.clone()) {
            break;
        }
    }
    collector.found
}

impl StateStore for MemoryStore {
    fn is_durable(&self) -> bool {
        false
    }

    fn apply(&self, replica: ReplicaKey, changes: &[Change], offset: u64) -> Result<(), WriteError> {
        check_changes(changes)?;
        let mut replicas = self.replicas.write();
        let applied = replicas.get(&replica).map(|held| held.digest.applied_offset);
        check_offset(applied, offset)?;
        let held = replicas.entry(replica).or_insert_with(|| self.new_replica());
        held.apply(changes, offset);
        Ok(())
    }

    fn apply_in_memory(
        &self,
        replica: ReplicaKey,
        prepare: &mut PrepareChanges<'_>,
    ) -> Result<(), WriteError> {
        let Some(mut replicas) = self.replicas.try_write() else { return Ok(()) };
        // While a view shares the entries, a change would copy all of them.
        let held = replicas.get_mut(&replica).filter(|held| Arc::strong_count(&held.entries) == 1);
        let Some(held) = held else { return Ok(()) };
        let Some((changes, offset)) = prepare(held) else { return Ok(()) };
        check_changes(&changes)?;
        check_offset(Some(held.digest.applied_offset), offset)?;
        held.apply(&changes, offset);
        Ok(())
    }

    fn get(&self, replica: ReplicaKey, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        Ok(self.read(replica, |held| held.entries.get(key).cloned()).flatten())
    }

    fn range(&self, replica: ReplicaKey, query: &Query<'_>) -> Result<RangeResult, StateError> {
        Ok(self.read(replica, |held| held.read_range(query)).unwrap_or_else(RangeResult::empty))
    }

    fn applied_offset(&self, replica: ReplicaKey) -> Result<Option<u64>, StateError> {
        Ok(self.read(replica, |held| held.digest.applied_offset))
    }

    fn digest(&self, replica: ReplicaKey) -> Result<Option<Digest>, StateError> {
        Ok(self.read(replica, |held| held.digest))
    }

    fn replicas(&self) -> Result<Replicas, StateError> {
        let replicas = self.replicas.read();
        let offsets = replicas.iter().map(|(replica, held)| (*replica, held.digest.applied_offset)).collect();
        Ok(Replicas { offsets, damages: Vec::new() })
    }

    fn view(&self, replica: ReplicaKey) -> Result<Option<Box<dyn StateView>>, StateError> {
        Ok(self.read(replica, |held| Box::new(held.clone()) as Box<dyn StateView>))
    }

    fn read_in_memory(&self, replica: ReplicaKey, read: &mut dyn FnMut(&dyn StateView)) {
        let replicas = self.replicas.try_read();
        if let Some(held) = replicas.as_deref().and_then(|replicas| replicas.get(&replica)) {
            read(held);
        }
    }

    fn snapshot(&self, replica: ReplicaKey) -> Result<Option<Snapshot>, StateError> {
        Ok(self.read(replica, |held| Snapshot::new(held.clone(), held.digest)))
    }

    fn install(&self, replica: ReplicaKey) -> Result<Box<dyn Install>, WriteError> {
        let replicas = Arc::clone(&self.replicas);
        let replaced = self.read(replica, |held| held.generation);
        let pushed = self.new_replica();
        Ok(Box::new(MemoryInstall { replicas, replica, replaced, pushed }))
    }

    fn drop_replica(&self, replica: ReplicaKey) -> Result<(), StateError> {
        self.replicas.write().remove(&replica);
        Ok(())
    }

    fn reclaim(&self, _entries_max: usize) -> Result<ReclaimResult, StateError> {
        Ok(ReclaimResult { is_complete: true, ..ReclaimResult::default() })
    }

    fn checkpoint(&self) -> Result<Replicas, StateError> {
        self.replicas()
    }

    fn disk_use(&self) -> DiskUse {
        DiskUse::default()
    }

    fn compact(&self, _pressure: DiskPressure) -> Result<bool, StateError> {
        Ok(false)
    }

    fn replace_damaged(&self, damage: &Damage) -> Result<(), StateError> {
        let mut replicas = self.replicas.write();
        if let Some(replica) = damage.replica
            && replicas.get(&replica).is_some_and(|held| !held.is_intact())
        {
            replicas.remove(&replica);
        }
        Ok(())
    }

    fn is_affected(&self, replica: ReplicaKey, damage: &Damage) -> bool {
        damage.replica == Some(replica)
    }

    /// Always checks whole replicas, even if they have more than `units_max` entries.
    fn scrub(&self, units_max: usize) -> Result<ScrubResult, StateError> {
        let mut last = self.scrub.lock();
        let units_max = units_max.clamp(1, STATE_SCRUB_UNITS_MAX) as u64;
        let mut scrubbed = ScrubResult::default();
        while scrubbed.entries < units_max {
            let start = last.map_or(Bound::Unbounded, Bound::Excluded);
            let replicas = self.replicas.read();
            let next = replicas.range((start, Bound::Unbounded)).next();
            let next = next.map(|(key, held)| (*key, held.clone()));
            drop(replicas);
            let Some((replica, held)) = next else {
                *last = None;
                scrubbed.is_complete = true;
                break;
            };
            if !held.is_intact() {
                scrubbed.damages.push(Damage::new(DamageKind::Digest).at(replica, None));
            }
            scrubbed.entries += 1 + held.entries.len() as u64;
            *last = Some(replica);
        }
        Ok(scrubbed)
    }
}

impl StateView for Replica {
    fn applied_offset(&self) -> u64 {
        self.digest.applied_offset
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        Ok(self.entries.get(key).cloned())
    }

    fn range(&self, query: &Query<'_>) -> Result<RangeResult, StateError> {
        Ok(self.read_range(query))
    }
}

#[derive(Debug)]
struct MemoryInstall {
    replicas: Arc<RwLock<BTreeMap<ReplicaKey, Replica>>>,
    replica: ReplicaKey,
    /// `generation` of the replica that may be replaced, or `None` if there was no replica.
    replaced: Option<u64>,
    pushed: Replica,
}

impl Install for MemoryInstall {
    fn push(&mut self, entries: &[(Bytes, Bytes)]) -> Result<(), WriteError> {
        check_entries(entries)?;
        entries.iter().for_each(|(key, value)| self.pushed.change(key, Some(value)));
        Ok(())
    }

    fn finish(self: Box<Self>, expected: Digest) -> Result<(), WriteError> {
        let mut pushed = self.pushed;
        pushed.digest.applied_offset = expected.applied_offset;
        if pushed.digest != expected {
            return Err(WriteError::Different { pushed: pushed.digest.entries, expected: expected.entries });
        }
        let mut replicas = self.replicas.write();
        let old = replicas.get(&self.replica);
        if old.map(|old| old.generation) != self.replaced {
            return Err(WriteError::Replaced);
        }
        check_not_outdated(old.map(|old| old.digest.applied_offset), expected.applied_offset)?;
        replicas.insert(self.replica, pushed);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_entries_are_copies() {
        let store = MemoryStore::new();
        let message = Bytes::from(vec![7; 1 << 10]);
        let change = Change::Put { key: message.slice(..1), value: message.slice(1..3) };
        store.apply(ReplicaKey(1), &[change], 1).expect("a batch is applied");
        let kept = store.get(ReplicaKey(1), &[7]).expect("a value is read").expect("the key exists");
        assert_eq!(kept, message.slice(1..3));
        assert!(!message.as_ptr_range().contains(&kept.as_ptr()));
    }
}
