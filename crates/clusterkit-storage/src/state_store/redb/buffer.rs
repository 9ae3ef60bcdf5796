//! Changes that are applied, but not yet written to the database of a file.
//!
//! A transaction in redb costs far more than the change of one entry. So changes are collected in memory, as in
//! the memtable of an LSM tree (O'Neil et al. 1996), and a flush writes those of all replicas of a file in one
//! transaction. All reads see them. Until a checkpoint, only the log makes them durable.
//!
//! Values that were read from the database are kept in a [cache](ReadCache), which a flush updates. So reads of recent
//! changes and of entries that are often read need no disk.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::iter;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering as Memory};

use bytes::Bytes;
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::cache::ReadCache;
use super::space::cost_bytes;
use crate::state_store::{
    Change, Order, PrepareChanges, Query, RangeResult, ReplicaKey, StateError, StateView, WriteError,
    check_offset,
};

/// Memory that a changed entry takes in addition to its key and value, in bytes.
pub(super) const ENTRY_BYTES: usize = 160;
/// How often ranges may skip deleted entries of a replica before the buffer is flushed. Skipping this many costs about
/// as much as a flush. In a queue, deleted entries are at the start, where each lease begins to search.
const SKIPPED_ENTRIES_MAX: usize = 2_048;
/// Number of changes that a range copies at once.
const CHUNK_ENTRIES: usize = 32;

/// Returns the maximum number of bytes that a flush of a buffer writes.
pub(super) fn flush_cost_bytes(buffered_bytes: usize) -> u64 {
    if buffered_bytes == 0 { 0 } else { cost_bytes(buffered_bytes / ENTRY_BYTES, buffered_bytes) }
}

/// Buffers of the replicas of one file.
///
/// Invariants:
/// - The applied offset of a replica is that of its buffer. Only a replica without a buffer has it in its row.
/// - The changes of a flush stay readable until the database has them.
/// - Where the cache differs from the database, the buffer has a newer value.
#[derive(Debug)]
pub(super) struct WriteBuffer {
    /// Locked for writing while the tables of a replica are exchanged, and while a replica is replaced or dropped.
    replicas: RwLock<ReplicaBuffers>,
    bytes: AtomicUsize,
    cache: ReadCache,
    /// Number of changes of the database that have begun: flushes, and replaced and dropped replicas.
    change_count: AtomicU64,
}

/// A moment at which the buffer of a replica had no value for a key. The value in the database stays the same until
/// the next change of the database begins.
#[derive(Clone, Copy, Debug)]
pub(super) struct BufferMiss {
    buffer: u64,
    change_count: u64,
}

pub(super) type ReplicaBuffers = BTreeMap<ReplicaKey, ReplicaBuffer>;

/// A key with its value, or `None` if the entry was deleted.
pub(super) type BufferedEntry = (Bytes, Option<Bytes>);

/// Changes of one replica.
#[derive(Debug)]
pub(super) struct ReplicaBuffer {
    /// Number of this buffer, which no earlier buffer of the file had.
    number: u64,
    latest: Arc<ChangeTable>,
    /// Older changes, which a flush is writing.
    flushing: Option<Arc<ChangeTable>>,
}

/// Changed entries of a replica.
#[derive(Debug, Default)]
pub(super) struct ChangeTable {
    pub(super) changes: RwLock<Changes>,
    /// Number of views that may need earlier versions of the entries.
    view_count: AtomicUsize,
    /// Number of times that a range came across a deleted entry.
    skipped_count: AtomicUsize,
}

#[derive(Debug, Default)]
pub(super) struct Changes {
    /// Offset of the last applied log entry. `None` if the replica doesn't exist.
    pub(super) applied: Option<u64>,
    /// False if the row of the replica is up to date.
    is_changed: bool,
    entries: BTreeMap<Bytes, Versions>,
    bytes: usize,
}

/// Versions of an entry: the latest, and earlier ones that a view may need, oldest first.
#[derive(Debug)]
struct Versions {
    latest: Version,
    earlier: Vec<Version>,
}

#[derive(Debug)]
struct Version {
    /// Offset of the log entry that wrote this version.
    offset: u64,
    /// `None` if the entry was deleted.
    value: Option<Bytes>,
}

impl WriteBuffer {
    pub(super) fn new(cache: ReadCache) -> Self {
        Self {
            replicas: RwLock::default(),
            bytes: AtomicUsize::new(0),
            cache,
            change_count: AtomicU64::new(0),
        }
    }

    pub(super) fn now(&self, buffer: &ReplicaBuffer) -> BufferMiss {
        BufferMiss { buffer: buffer.number, change_count: self.change_count.load(Memory::Relaxed) }
    }

    /// Returns the value that the database had at a moment, or `None` if the cache doesn't have it. The caller has to
    /// look into the buffer first.
    pub(super) fn cached(&self, moment: BufferMiss, key: &[u8]) -> Option<Option<Bytes>> {
        let _unchanged = self.unchanged_since(moment)?;
        self.cache.get(moment.buffer, key)
    }

    /// Keeps a value in the cache that was read from the database as it was at a moment or later.
    pub(super) fn keep_read(&self, moment: BufferMiss, key: &[u8], value: Option<&Bytes>) {
        if let Some(_unchanged) = self.unchanged_since(moment) {
            self.cache.insert(moment.buffer, key, value.cloned());
        }
    }

    /// Returns a guard if no change of the database has begun since a moment. None begins while the guard exists.
    fn unchanged_since(&self, moment: BufferMiss) -> Option<RwLockReadGuard<'_, ReplicaBuffers>> {
        // A replica is replaced or dropped under this lock, which takes a transaction.
        let guard = self.replicas.try_read()?;
        (self.change_count.load(Memory::Relaxed) == moment.change_count).then_some(guard)
    }

    /// Calls `read` with the part of a replica that is in memory. Does nothing if a lock is held.
    pub(super) fn read_in_memory(&self, replica: ReplicaKey, read: &mut dyn FnMut(&dyn StateView)) {
        if let Some(buffer) = self.replicas.try_read().as_deref().and_then(|all| all.get(&replica)) {
            self.with_memory(buffer, read);
        }
    }

    /// Applies the changes that `prepare` computes from the part of a replica that is in memory. Does nothing if a
    /// lock is held, or if the replica needs a flush.
    pub(super) fn apply_in_memory(
        &self,
        replica: ReplicaKey,
        prepare: &mut PrepareChanges<'_>,
    ) -> Result<(), WriteError> {
        let Some(replicas) = self.replicas.try_read() else { return Ok(()) };
        let Some(buffer) = replicas.get(&replica).filter(|buffer| !buffer.slows_ranges()) else {
            return Ok(());
        };
        match self.with_memory(buffer, prepare).flatten() {
            Some((changes, offset)) => self.apply(buffer, &changes, offset),
            None => Ok(()),
        }
    }

    fn with_memory<T>(&self, buffer: &ReplicaBuffer, read: impl FnOnce(&dyn StateView) -> T) -> Option<T> {
        let latest = buffer.latest.changes.try_read()?;
        let flushing = match &buffer.flushing {
            Some(table) => Some(table.changes.try_read()?),
            None => None,
        };
        let (flushing, cache, buffer) = (flushing.as_deref(), &self.cache, buffer.number);
        Some(read(&MemoryView { latest: &latest, flushing, cache, buffer, applied: latest.applied? }))
    }

    pub(super) fn read(&self) -> RwLockReadGuard<'_, ReplicaBuffers> {
        self.replicas.read()
    }

    pub(super) fn write(&self) -> RwLockWriteGuard<'_, ReplicaBuffers> {
        self.replicas.write()
    }

    /// Returns the memory that the changes take, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Memory::Relaxed)
    }

    /// Applies a batch to a replica.
    pub(super) fn apply(
        &self,
        buffer: &ReplicaBuffer,
        changes: &[Change],
        offset: u64,
    ) -> Result<(), WriteError> {
        // Stable while the lock is held: a view increments the count while it reads the applied offset.
        let mut table = buffer.latest.changes.write();
        check_offset(table.applied, offset)?;
        let is_viewed = buffer.latest.view_count.load(Memory::Acquire) > 0;
        let before = table.bytes;
        changes.iter().for_each(|change| table.note(change, offset, is_viewed));
        table.applied = Some(offset);
        table.is_changed = true;
        self.bytes.fetch_add(table.bytes, Memory::Relaxed);
        self.bytes.fetch_sub(before, Memory::Relaxed);
        Ok(())
    }

    /// Begins a flush, and returns the changes to write.
    pub(super) fn begin_flush(&self) -> Vec<(ReplicaKey, Arc<ChangeTable>)> {
        let mut replicas = self.write();
        self.change_count.fetch_add(1, Memory::Relaxed);
        let flushed = replicas.iter_mut().filter_map(|(replica, buffer)| {
            // The changes of an earlier flush that failed come first.
            if buffer.flushing.is_none() && buffer.latest.changes.read().is_changed {
                let next = ChangeTable::new(buffer.applied());
                buffer.flushing = Some(std::mem::replace(&mut buffer.latest, Arc::new(next)));
            }
            Some((*replica, Arc::clone(buffer.flushing.as_ref()?)))
        });
        flushed.collect()
    }

    /// Removes changes that the database has now.
    pub(super) fn end_flush(&self, written: &[(ReplicaKey, Arc<ChangeTable>)]) {
        // The buffer still has these changes, so no read reaches their cached values meanwhile.
        for (replica, table) in written {
            let number = self.read().get(replica).map(|buffer| buffer.number);
            if let Some(number) = number {
                table.changes.read().latest().for_each(|(key, value)| self.cache.update(number, key, value));
            }
        }
        let mut replicas = self.write();
        for (replica, table) in written {
            if let Some(buffer) = replicas.get_mut(replica) {
                buffer.flushing = None;
            }
            self.bytes.fetch_sub(table.changes.read().bytes, Memory::Relaxed);
        }
    }

    /// Removes changes that can't be written from the limit of the buffer, because their replica is damaged. They
    /// stay readable until the replica is replaced or dropped.
    pub(super) fn keep_unwritten(&self, table: &ChangeTable) {
        self.bytes.fetch_sub(std::mem::take(&mut table.changes.write().bytes), Memory::Relaxed);
    }

    /// Drops the changes of a replica that was replaced or dropped. No flush may be in progress.
    pub(super) fn forget(&self, replicas: &mut ReplicaBuffers, replica: ReplicaKey) {
        self.change_count.fetch_add(1, Memory::Relaxed);
        let Some(buffer) = replicas.remove(&replica) else { return };
        for table in iter::once(buffer.latest).chain(buffer.flushing) {
            self.bytes.fetch_sub(table.changes.read().bytes, Memory::Relaxed);
        }
    }
}

impl ReplicaBuffer {
    /// Creates an empty buffer for a replica whose row has this applied offset.
    pub(super) fn new(number: u64, applied: Option<u64>) -> Self {
        Self { number, latest: Arc::new(ChangeTable::new(applied)), flushing: None }
    }

    pub(super) fn applied(&self) -> Option<u64> {
        self.latest.changes.read().applied
    }

    /// Returns true if ranges have skipped so many deleted entries that the buffer should be flushed.
    pub(super) fn slows_ranges(&self) -> bool {
        self.latest.skipped_count.load(Memory::Relaxed) > SKIPPED_ENTRIES_MAX
    }

    /// Returns the changed value of a key, or `None` if the key didn't change.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        self.latest.get(key, u64::MAX).or_else(|| self.flushing.as_ref()?.get(key, u64::MAX))
    }

    /// Returns a view of the changes up to now, or `None` if the replica doesn't exist.
    pub(super) fn view(&self) -> Option<BufferView> {
        let latest = self.latest.changes.read();
        let applied = latest.applied?;
        self.latest.view_count.fetch_add(1, Memory::AcqRel);
        Some(BufferView { latest: Arc::clone(&self.latest), flushing: self.flushing.clone(), applied })
    }
}

impl ChangeTable {
    fn new(applied: Option<u64>) -> Self {
        Self { changes: RwLock::new(Changes { applied, ..Changes::default() }), ..Self::default() }
    }

    fn get(&self, key: &[u8], offset: u64) -> Option<Option<Bytes>> {
        self.changes.read().entries.get(key)?.at(offset).cloned()
    }

    /// Returns the changes in a range, in its order, with the values that they had at an offset. Copies them in
    /// chunks, so that writes don't wait for the reader.
    fn range<'a>(&'a self, query: &Query<'_>, offset: u64) -> impl Iterator<Item = BufferedEntry> + use<'a> {
        let order = query.order;
        let own = |bound: Bound<&[u8]>| bound.map(Bytes::copy_from_slice);
        let (mut start, mut end) = (own(query.start), own(query.end));
        let mut is_complete = query.is_empty();
        let chunks = iter::from_fn(move || {
            if is_complete {
                return None;
            }
            let bounds = (start.as_ref().map(Bytes::as_ref), end.as_ref().map(Bytes::as_ref));
            let chunk = self.changes.read().chunk(bounds, order, offset);
            is_complete = chunk.len() < CHUNK_ENTRIES;
            if let Some((last, _)) = chunk.last() {
                let bound = match order {
                    Order::Ascending => &mut start,
                    Order::Descending => &mut end,
                };
                *bound = Bound::Excluded(last.clone());
            }
            Some(chunk)
        });
        // Entries that changed only after the offset have no value here.
        chunks.flatten().filter_map(|(key, value)| Some((key, value?))).inspect(|(_, value)| {
            if value.is_none() {
                self.skipped_count.fetch_add(1, Memory::Relaxed);
            }
        })
    }
}

impl Changes {
    fn note(&mut self, change: &Change, offset: u64, is_viewed: bool) {
        // Copies: the originals may be small parts of a large message, which would stay in memory.
        let (key, value) = change.parts();
        let value = value.map(|value| Bytes::copy_from_slice(value));
        self.bytes += ENTRY_BYTES + key.len() + value.as_ref().map_or(0, Bytes::len);
        let latest = Version { offset, value };
        let Some(versions) = self.entries.get_mut(key) else {
            self.entries.insert(Bytes::copy_from_slice(key), Versions { latest, earlier: Vec::new() });
            return;
        };
        let previous = std::mem::replace(&mut versions.latest, latest);
        if is_viewed {
            versions.earlier.push(previous);
            return;
        }
        let unused = versions.earlier.drain(..).chain([previous]);
        let sizes =
            unused.map(|version| ENTRY_BYTES + key.len() + version.value.map_or(0, |value| value.len()));
        self.bytes -= sizes.sum::<usize>();
    }

    /// Returns up to [`CHUNK_ENTRIES`] changed keys, with their values at an offset if they had changed by then.
    fn chunk(
        &self,
        bounds: (Bound<&[u8]>, Bound<&[u8]>),
        order: Order,
        offset: u64,
    ) -> Vec<(Bytes, Option<Option<Bytes>>)> {
        let range = self.entries.range::<[u8], _>(bounds);
        let copy = |(key, versions): (&Bytes, &Versions)| (key.clone(), versions.at(offset).cloned());
        match order {
            Order::Ascending => range.take(CHUNK_ENTRIES).map(copy).collect(),
            Order::Descending => range.rev().take(CHUNK_ENTRIES).map(copy).collect(),
        }
    }

    /// Returns the latest value of each changed entry, or `None` if it was deleted.
    pub(super) fn latest(&self) -> impl Iterator<Item = (&Bytes, Option<&Bytes>)> {
        self.entries.iter().map(|(key, versions)| (key, versions.latest.value.as_ref()))
    }
}

impl Versions {
    /// Returns the value at an offset, or `None` if the entry changed only later.
    fn at(&self, offset: u64) -> Option<&Option<Bytes>> {
        let mut versions = iter::once(&self.latest).chain(self.earlier.iter().rev());
        versions.find(|version| version.offset <= offset).map(|version| &version.value)
    }
}

/// The part of a replica that is in memory.
#[derive(Debug)]
struct MemoryView<'a> {
    latest: &'a Changes,
    flushing: Option<&'a Changes>,
    cache: &'a ReadCache,
    buffer: u64,
    applied: u64,
}

impl StateView for MemoryView<'_> {
    fn applied_offset(&self) -> u64 {
        self.applied
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        let changed = iter::once(self.latest).chain(self.flushing).find_map(|table| table.entries.get(key));
        match changed {
            Some(versions) => Ok(versions.latest.value.clone()),
            None => self.cache.get(self.buffer, key).ok_or(StateError::NotInMemory),
        }
    }

    fn range(&self, _query: &Query<'_>) -> Result<RangeResult, StateError> {
        Err(StateError::NotInMemory)
    }
}

/// The changes of a replica up to one offset, while others are applied.
#[derive(Debug)]
pub(super) struct BufferView {
    latest: Arc<ChangeTable>,
    flushing: Option<Arc<ChangeTable>>,
    pub(super) applied: u64,
}

impl BufferView {
    /// Returns the changed value of a key, or `None` if the key didn't change.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        self.latest.get(key, self.applied).or_else(|| self.flushing.as_ref()?.get(key, self.applied))
    }

    /// Returns the changes in a range, in its order.
    pub(super) fn range<E>(&self, query: &Query<'_>) -> impl Iterator<Item = Result<BufferedEntry, E>> {
        let latest = self.latest.range(query, self.applied);
        let flushing = self.flushing.as_ref().map(|table| table.range(query, self.applied));
        overlay(latest.map(Ok), flushing.into_iter().flatten().map(Ok), query.order)
    }
}

impl Drop for BufferView {
    fn drop(&mut self) {
        self.latest.view_count.fetch_sub(1, Memory::AcqRel);
    }
}

/// Merges two sequences of entries that are in this order. Of a key in both, only the newer entry is returned.
pub(super) fn overlay<E>(
    newer: impl Iterator<Item = Result<BufferedEntry, E>>,
    older: impl Iterator<Item = Result<BufferedEntry, E>>,
    order: Order,
) -> impl Iterator<Item = Result<BufferedEntry, E>> {
    let (mut newer, mut older) = (newer.peekable(), older.peekable());
    iter::from_fn(move || {
        let next = match (newer.peek(), older.peek()) {
            (Some(Ok((new, _))), Some(Ok((old, _)))) if order == Order::Ascending => new.cmp(old),
            (Some(Ok((new, _))), Some(Ok((old, _)))) => old.cmp(new),
            (Some(Err(_)), _) | (_, None) => Ordering::Less,
            (_, Some(_)) => Ordering::Greater,
        };
        if next.is_eq() {
            older.next();
        }
        if next.is_le() { newer.next() } else { older.next() }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: ReplicaKey = ReplicaKey(1);
    const OLD: Bytes = Bytes::from_static(b"old");
    const NEW: Bytes = Bytes::from_static(b"new");

    fn buffer() -> WriteBuffer {
        let buffer = WriteBuffer::new(ReadCache::new(1 << 20, 0));
        buffer.write().insert(ONE, ReplicaBuffer::new(0, Some(0)));
        buffer
    }

    fn now(buffer: &WriteBuffer) -> BufferMiss {
        buffer.now(&buffer.read()[&ONE])
    }

    fn put_new(buffer: &WriteBuffer) {
        let change = Change::Put { key: "k".into(), value: NEW };
        buffer.apply(&buffer.read()[&ONE], &[change], 1).expect("the offset is newer");
    }

    #[test]
    fn a_value_that_was_read_before_a_flush_does_not_replace_a_newer_one() {
        let buffer = buffer();
        let before = now(&buffer);
        put_new(&buffer);
        let flushed = buffer.begin_flush();
        buffer.keep_read(before, b"k", Some(&OLD));
        buffer.end_flush(&flushed);
        buffer.keep_read(before, b"k", Some(&OLD));
        assert_eq!(buffer.cached(now(&buffer), b"k"), None);
    }

    #[test]
    fn a_flush_updates_cached_values_before_the_buffer_loses_them() {
        let buffer = buffer();
        let before = now(&buffer);
        buffer.keep_read(before, b"k", Some(&OLD));
        assert_eq!(buffer.cached(before, b"k"), Some(Some(OLD)));
        put_new(&buffer);
        let flushed = buffer.begin_flush();
        assert_eq!(buffer.cached(before, b"k"), None, "a view of that moment reads the database");
        assert_eq!(buffer.read()[&ONE].get(b"k"), Some(Some(NEW)));
        buffer.end_flush(&flushed);
        assert_eq!(buffer.read()[&ONE].get(b"k"), None);
        assert_eq!(buffer.cached(now(&buffer), b"k"), Some(Some(NEW)));
    }

    #[test]
    fn the_values_of_a_dropped_replica_are_forgotten() {
        let buffer = buffer();
        let before = now(&buffer);
        buffer.forget(&mut buffer.write(), ONE);
        buffer.keep_read(before, b"k", Some(&OLD));
        buffer.write().insert(ONE, ReplicaBuffer::new(1, None));
        assert_eq!((buffer.cached(before, b"k"), buffer.cached(now(&buffer), b"k")), (None, None));
    }

    /// Without the flush, each lease of a queue would read all jobs that were finished since the last checkpoint.
    /// Sessions delete an entry with every write, but nothing reads those.
    #[test]
    fn deleted_entries_cause_a_flush_only_once_ranges_skip_them() {
        let buffer = buffer();
        let replicas = buffer.read();
        let deletes =
            (0..SKIPPED_ENTRIES_MAX).map(|number| Change::Delete { key: number.to_string().into() });
        buffer.apply(&replicas[&ONE], &deletes.collect::<Vec<_>>(), 1).expect("the offset is newer");
        let view = replicas[&ONE].view().expect("the replica exists");
        assert_eq!(view.range::<()>(&Query::default()).count(), SKIPPED_ENTRIES_MAX);
        assert!(!replicas[&ONE].slows_ranges());
        assert!(view.range::<()>(&Query::default()).next().is_some());
        assert!(replicas[&ONE].slows_ranges());
    }
}
