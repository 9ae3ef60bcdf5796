//! One file of a store: a redb database on checksummed pages, with the replicas in it.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::{iter, mem};

use ::redb::{
    Builder, Database, Durability, ReadTransaction, ReadableDatabase, ReadableTable, Table, TableDefinition,
    TableError, WriteTransaction,
};
use bytes::Bytes;
use parking_lot::{FairMutex, FairMutexGuard, Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::buffer::{
    BufferMiss, BufferedEntry, ChangeTable, ReplicaBuffer, ReplicaBuffers, WriteBuffer, overlay,
};
use super::cache::ReadCache;
use super::compact::{ReclaimableSpace, SnapshotGate};
use super::error::EngineError;
use super::pages::{Backend, Pages};
use super::record::{Generation, Row, key_of, seal, unseal};
use crate::state_store::{
    Change, Damage, DamageKind, Digest, EntryCollector, Order, Query, ReplicaKey, Replicas, ScrubResult,
    StateError, WriteError, check_not_outdated,
};

type RawBytes = &'static [u8];

/// All entries of all replicas. Maps generation and key to checksum and value.
const ENTRIES: TableDefinition<'static, RawBytes, RawBytes> = TableDefinition::new("entries");
/// Generations without a row: their entries are to be removed, or belong to an unfinished installation.
const GARBAGE: TableDefinition<'static, u64, ()> = TableDefinition::new("garbage");
/// One row for each replica.
const ROWS: TableDefinition<'static, u64, RawBytes> = TableDefinition::new("rows");
/// The estimate of reclaimable bytes, stored at each checkpoint and when the file is dropped. Older files lack the table.
const RECLAIMABLE: TableDefinition<'static, (), u64> = TableDefinition::new("reclaimable");

/// One file.
///
/// Invariants:
/// - Every generation in `ENTRIES` is either in `ROWS` or in `GARBAGE`, never in both.
/// - Generations from `generation_next` on are unused.
/// - If `changed` is false, the disk has everything that the database has, and `durable` has its offsets.
#[derive(Debug)]
pub(super) struct StateFile {
    pub(super) pages: Arc<Pages>,
    /// Present until the file is dropped. Only compaction takes the write lock.
    database: RwLock<Option<Database>>,
    /// Changes that the database doesn't have yet, and values that were read from it.
    pub(super) buffer: WriteBuffer,
    buffer_bytes_max: usize,
    /// Number of the next buffer of a replica.
    buffer_next: AtomicU64,
    /// Locked during each write transaction and compaction. Lock it before the buffer: a thread that waits for a
    /// transaction while it has locked the buffer would block all reads. The lock is fair, so that a flush waits for
    /// only one of the many transactions that reclaim garbage or install a snapshot.
    writing: FairMutex<()>,
    pub(super) gate: Arc<SnapshotGate>,
    pub(super) slack: ReclaimableSpace,
    generation_next: AtomicU64,
    /// Generations of installations that are still in progress.
    installing: Mutex<BTreeSet<Generation>>,
    changed: AtomicBool,
    /// Offsets that the last checkpoint made durable.
    pub(super) durable: Mutex<Replicas>,
}

/// Position of the scrub in the entries.
#[derive(Debug, Default)]
pub(super) struct ScanCursor {
    replica: Option<(ReplicaKey, Row)>,
    after: Option<Bytes>,
    previous: Option<ReplicaKey>,
    digest: Digest,
    is_damaged: bool,
}

impl StateFile {
    /// Opens the redb database on these pages, and creates its tables if the file is new.
    pub(super) fn open(pages: Pages, cache_bytes: usize) -> Result<Self, StateError> {
        let is_new = pages.synced() == 0;
        let pages = Arc::new(pages);
        let backend = Backend(Arc::clone(&pages));
        let buffer_bytes_max = cache_bytes / 4;
        let cache = ReadCache::new(cache_bytes / 4, pages.identity.store);
        let open = || Builder::new().set_cache_size(cache_bytes / 2).create_with_backend(backend);
        let database = run_engine(&pages, || Ok(open()?))?;
        let mut file = StateFile {
            pages,
            database: RwLock::new(Some(database)),
            buffer: WriteBuffer::new(cache),
            buffer_next: AtomicU64::new(0),
            buffer_bytes_max,
            writing: FairMutex::default(),
            gate: Arc::default(),
            slack: ReclaimableSpace::default(),
            generation_next: AtomicU64::new(0),
            installing: Mutex::default(),
            changed: AtomicBool::new(is_new),
            durable: Mutex::default(),
        };
        let created = if is_new { file.run(create_tables) } else { Ok(()) };
        match created.and_then(|()| file.run(|database| recover(database, &file.slack))) {
            Ok((next, durable)) => {
                *file.generation_next.get_mut() = next;
                *file.durable.lock() = durable;
                Ok(file)
            }
            Err(error) => {
                file.abandon();
                Err(error)
            }
        }
    }

    /// Applies a batch to the buffer. A full buffer is written to the database.
    pub(super) fn apply(
        &self,
        replica: ReplicaKey,
        changes: &[Change],
        offset: u64,
    ) -> Result<(), WriteError> {
        let buffers = self.buffers_with(replica, true)?;
        self.buffer.apply(&buffers[&replica], changes, offset)?;
        let slows_ranges = buffers[&replica].slows_ranges();
        drop(buffers);
        if slows_ranges {
            self.flush()?;
        } else if self.is_buffer_full() {
            let writing = self.writing.lock();
            // Another thread may have written the buffer meanwhile.
            if self.is_buffer_full() {
                // The next checkpoint reports damage of replicas.
                self.flush_locked(&writing)?;
            }
        }
        Ok(())
    }

    pub(super) fn is_buffer_full(&self) -> bool {
        self.buffer.bytes() > self.buffer_bytes_max
    }

    /// Returns the buffers, with one for this replica if the replica exists.
    pub(super) fn buffers(
        &self,
        replica: ReplicaKey,
    ) -> Result<RwLockReadGuard<'_, ReplicaBuffers>, StateError> {
        self.buffers_with(replica, false)
    }

    /// Returns the buffers, with one for this replica if the replica exists or `is_new_allowed`.
    fn buffers_with(
        &self,
        replica: ReplicaKey,
        is_new_allowed: bool,
    ) -> Result<RwLockReadGuard<'_, ReplicaBuffers>, StateError> {
        self.pages.check()?;
        let buffers = self.buffer.read();
        if buffers.contains_key(&replica) {
            return Ok(buffers);
        }
        drop(buffers);
        // Locked before the row is read, so that the replica isn't replaced in between.
        let mut buffers = self.buffer.write();
        let applied = self.stored_digest(replica)?.map(|digest| digest.applied_offset);
        if applied.is_some() || is_new_allowed {
            buffers.entry(replica).or_insert_with(|| self.new_buffer(applied));
        }
        Ok(RwLockWriteGuard::downgrade(buffers))
    }

    /// Creates an empty buffer for a replica whose row has this applied offset.
    pub(super) fn new_buffer(&self, applied: Option<u64>) -> ReplicaBuffer {
        ReplicaBuffer::new(self.buffer_next.fetch_add(1, Ordering::Relaxed), applied)
    }

    /// Writes all changes in the buffer to the database. Returns the damage of replicas whose changes can't be
    /// written.
    pub(super) fn flush(&self) -> Result<Vec<Damage>, StateError> {
        self.flush_locked(&self.writing.lock())
    }

    fn flush_locked(&self, writing: &FairMutexGuard<'_, ()>) -> Result<Vec<Damage>, StateError> {
        let tables = self.buffer.begin_flush();
        if tables.is_empty() {
            return Ok(Vec::new());
        }
        match self.write_locked(writing, |transaction| self.write_tables(transaction, &tables)) {
            Ok(()) => {
                self.buffer.end_flush(&tables);
                Ok(Vec::new())
            }
            Err(StateError::Damaged(_)) => self.flush_each(writing, &tables),
            Err(error) => Err(error),
        }
    }

    /// Writes the changes of each replica in a transaction of its own, because one of them is damaged.
    fn flush_each(
        &self,
        writing: &FairMutexGuard<'_, ()>,
        tables: &[(ReplicaKey, Arc<ChangeTable>)],
    ) -> Result<Vec<Damage>, StateError> {
        let mut damages = Vec::new();
        for table in tables.chunks(1) {
            match self.write_locked(writing, |transaction| self.write_tables(transaction, table)) {
                Ok(()) => self.buffer.end_flush(table),
                Err(StateError::Damaged(damage)) => {
                    self.buffer.keep_unwritten(&table[0].1);
                    damages.push(damage);
                }
                Err(error) => return Err(error),
            }
        }
        damages.dedup();
        Ok(damages)
    }

    fn write_tables(
        &self,
        transaction: &WriteTransaction,
        tables: &[(ReplicaKey, Arc<ChangeTable>)],
    ) -> Result<(), EngineError> {
        let mut rows = transaction.open_table(ROWS)?;
        let mut entries = transaction.open_table(ENTRIES)?;
        for (replica, table) in tables {
            let changes = table.changes.read();
            let Some(applied) = changes.applied else { continue };
            let row = row_of(&rows, *replica)?;
            let generation = row.map_or_else(|| self.next_generation(), |row| row.generation);
            let mut digest = row.map_or_default(|row| row.digest);
            digest.applied_offset = applied;
            let (replica, slack) = (*replica, &self.slack);
            let mut writer =
                Writer { entries: &mut entries, replica, generation, digest: &mut digest, slack };
            changes.latest().try_for_each(|(key, value)| writer.change(key, value))?;
            rows.insert(replica.0, &Row { generation, digest }.encode(replica)[..])?;
        }
        Ok(())
    }

    pub(super) fn get(&self, replica: ReplicaKey, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        let buffers = self.buffers(replica)?;
        let Some(buffer) = buffers.get(&replica) else { return Ok(None) };
        if let Some(value) = buffer.get(key) {
            return Ok(value);
        }
        let moment = self.buffer.now(buffer);
        drop(buffers);
        self.read_through(replica, moment, key, || {
            self.read(|view| {
                let Some(row) = view.row(replica)? else { return Ok(None) };
                view.get(replica, row.generation, key)
            })
        })
    }

    /// Returns the value that the database has, or had at `moment`, from the cache or with `read`.
    pub(super) fn read_through(
        &self,
        replica: ReplicaKey,
        moment: BufferMiss,
        key: &[u8],
        read: impl FnOnce() -> Result<Option<Bytes>, StateError>,
    ) -> Result<Option<Bytes>, StateError> {
        if let Some(value) = self.buffer.cached(moment, key) {
            return Ok(value);
        }
        let value = read().map_err(|error| with_location(error, replica, Some(key)))?;
        self.buffer.keep_read(moment, key, value.as_ref());
        Ok(value)
    }

    pub(super) fn applied(&self, replica: ReplicaKey) -> Result<Option<u64>, StateError> {
        Ok(self.buffers(replica)?.get(&replica).and_then(ReplicaBuffer::applied))
    }

    pub(super) fn digest(&self, replica: ReplicaKey) -> Result<Option<Digest>, StateError> {
        self.flush()?;
        self.stored_digest(replica)
    }

    /// Returns the digest in the row of a replica, which lacks the changes in the buffer.
    fn stored_digest(&self, replica: ReplicaKey) -> Result<Option<Digest>, StateError> {
        let row = self.read(|view| view.row(replica)).map_err(|error| with_location(error, replica, None))?;
        Ok(row.map(|row| row.digest))
    }

    pub(super) fn replicas(&self) -> Result<Replicas, StateError> {
        self.flush()?;
        Ok(self.with_path(self.read(|view| applied_of(&view.table(ROWS)?))?))
    }

    /// Adds the file's path to the damages.
    fn with_path(&self, mut replicas: Replicas) -> Replicas {
        replicas.damages =
            replicas.damages.into_iter().map(|damage| self.pages.record_damage(damage)).collect();
        replicas
    }

    /// Returns a consistent view of the database, and the replica's row in it. It needs a pass of the
    /// [gate](Self::gate) as long as it exists.
    pub(super) fn stored_view(&self, replica: ReplicaKey) -> Result<(FileView, Option<Row>), StateError> {
        let found = self.run(|database| {
            let view = FileView::begin(database)?;
            let row = view.row(replica)?;
            Ok((view, row))
        });
        found.map_err(|error| with_location(error, replica, None))
    }

    /// Creates a generation that is not visible to readers. Also returns the generation that it may replace.
    pub(super) fn begin_install(
        &self,
        replica: ReplicaKey,
    ) -> Result<(Generation, Option<Generation>), StateError> {
        self.flush()?;
        let generation = self.next_generation();
        self.installing.lock().insert(generation);
        let begun = self.write(|transaction| {
            let old = row_of(&transaction.open_table(ROWS)?, replica)?;
            transaction.open_table(GARBAGE)?.insert(generation.0, ())?;
            Ok((generation, old.map(|row| row.generation)))
        });
        begun
            .inspect_err(|_| self.end_install(generation))
            .map_err(|error| with_location(error, replica, None))
    }

    pub(super) fn push_installed(
        &self,
        replica: ReplicaKey,
        generation: Generation,
        pushed: &[(Bytes, Bytes)],
        mut digest: Digest,
    ) -> Result<Digest, StateError> {
        self.write(|transaction| {
            let mut entries = transaction.open_table(ENTRIES)?;
            let slack = &self.slack;
            let mut writer =
                Writer { entries: &mut entries, replica, generation, digest: &mut digest, slack };
            pushed.iter().try_for_each(|(key, value)| writer.change(key, Some(value)))?;
            Ok(digest)
        })
    }

    /// Makes a new generation visible instead of the old one. Fails if the old one was replaced or has a
    /// higher offset.
    pub(super) fn finish_install(
        &self,
        replica: ReplicaKey,
        replaced: Option<Generation>,
        row: Row,
    ) -> Result<(), WriteError> {
        let writing = self.writing.lock();
        self.flush_locked(&writing)?;
        // Changes that are applied after the flush wait.
        let mut buffers = self.buffer.write();
        let applied = buffers.get(&replica).and_then(ReplicaBuffer::applied);
        let offset = row.digest.applied_offset;
        check_not_outdated(applied, offset)?;
        let finished = self.write_locked(&writing, |transaction| {
            let mut rows = transaction.open_table(ROWS)?;
            let old = row_of(&rows, replica)?;
            let is_created_after_flush = old.is_none() && applied.is_some();
            if is_created_after_flush || old.map(|old| old.generation) != replaced {
                return Ok(Err(WriteError::Replaced));
            }
            if let Err(outdated) = check_not_outdated(old.map(|old| old.digest.applied_offset), offset) {
                return Ok(Err(outdated));
            }
            let mut garbage = transaction.open_table(GARBAGE)?;
            garbage.remove(row.generation.0)?;
            if let Some(old) = old {
                garbage.insert(old.generation.0, ())?;
            }
            rows.insert(replica.0, &row.encode(replica)[..])?;
            Ok(Ok(()))
        });
        finished.map_err(|error| with_location(error, replica, None))??;
        self.buffer.forget(&mut buffers, replica);
        Ok(())
    }

    /// Marks an installation as ended, whether it succeeded or not.
    pub(super) fn end_install(&self, generation: Generation) {
        self.installing.lock().remove(&generation);
    }

    pub(super) fn drop_replica(&self, replica: ReplicaKey) -> Result<(), StateError> {
        let writing = self.writing.lock();
        let mut buffers = self.buffer.write();
        self.write_locked(&writing, |transaction| {
            let mut rows = transaction.open_table(ROWS)?;
            let Some(row) = row_of(&rows, replica)? else { return Ok(()) };
            rows.remove(replica.0)?;
            transaction.open_table(GARBAGE)?.insert(row.generation.0, ())?;
            Ok(())
        })?;
        self.buffer.forget(&mut buffers, replica);
        Ok(())
    }

    /// Removes entries of one garbage generation and returns their number. Returns `None` if there is no
    /// garbage.
    pub(super) fn reclaim(&self, entries_max: usize) -> Result<Option<usize>, StateError> {
        // Otherwise an installation could finish during the search, and its generation would look abandoned.
        let writing = self.writing.lock();
        let Some(generation) = self.garbage()? else { return Ok(None) };
        self.write_locked(&writing, |transaction| {
            let removed = remove_some(transaction, generation, entries_max, &self.slack)?;
            if removed < entries_max {
                transaction.open_table(GARBAGE)?.remove(generation.0)?;
            }
            Ok(Some(removed))
        })
    }

    /// Returns a garbage generation that doesn't belong to an unfinished installation.
    fn garbage(&self) -> Result<Option<Generation>, StateError> {
        self.read(|view| {
            for entry in view.table(GARBAGE)?.iter()? {
                let generation = Generation(entry?.0.value());
                if !self.installing.lock().contains(&generation) {
                    return Ok(Some(generation));
                }
            }
            Ok(None)
        })
    }

    /// Returns true if the entries in the database, including garbage, have at most `bytes_max` bytes. Stops reading there.
    pub(super) fn entries_fit(&self, bytes_max: usize) -> Result<bool, StateError> {
        self.read(|view| {
            let mut bytes = 0;
            for entry in view.table(ENTRIES)?.iter()? {
                let (full_key, record) = entry?;
                bytes += full_key.value().len() + record.value().len();
                if bytes > bytes_max {
                    return Ok(false);
                }
            }
            Ok(true)
        })
    }

    /// Makes all changes durable. Returns false if there were none.
    pub(super) fn checkpoint(&self) -> Result<bool, StateError> {
        self.slack.note_checkpoint();
        let writing = self.writing.lock();
        let damages = self.flush_locked(&writing)?;
        if !self.changed.load(Ordering::Acquire) && damages.is_empty() {
            self.pages.check()?;
            return Ok(false);
        }
        let durable = self.run(|database| {
            let mut transaction = database.begin_write()?;
            transaction.set_durability(Durability::Immediate)?;
            // Makes reopening fast, because redb need not scan the file.
            transaction.set_quick_repair(true);
            let durable = applied_of(&transaction.open_table(ROWS)?)?;
            self.store_slack(&transaction)?;
            self.changed.store(false, Ordering::Release);
            transaction.commit()?;
            Ok(durable)
        });
        if durable.is_err() {
            self.changed.store(true, Ordering::Release);
        }
        let mut durable = self.with_path(durable?);
        durable.damages.extend(damages);
        durable.damages.dedup();
        *self.durable.lock() = durable;
        Ok(true)
    }

    fn store_slack(&self, transaction: &WriteTransaction) -> Result<(), EngineError> {
        transaction.open_table(RECLAIMABLE)?.insert((), self.slack.now())?;
        Ok(())
    }

    /// Checks entries replica by replica, starting at the cursor.
    pub(super) fn scan(&self, cursor: &mut ScanCursor, entries_max: u64) -> Result<ScrubResult, StateError> {
        let mut scanned = self.read(|view| view.scan(cursor, entries_max))?;
        scanned.damages =
            scanned.damages.into_iter().map(|damage| self.pages.record_damage(damage)).collect();
        Ok(scanned)
    }

    /// Overwrites the row of a replica with an invalid one.
    #[cfg(test)]
    pub(super) fn corrupt_row(&self, replica: ReplicaKey) -> Result<(), StateError> {
        self.flush()?;
        self.write(|transaction| {
            transaction.open_table(ROWS)?.insert(replica.0, &b"spoiled"[..])?;
            Ok(())
        })
    }

    /// Leaks the redb database, so that it writes nothing more.
    fn abandon(&mut self) {
        mem::forget(self.database.get_mut().take());
    }

    fn next_generation(&self) -> Generation {
        Generation(self.generation_next.fetch_add(1, Ordering::Relaxed))
    }

    /// Changes the database, without making the changes durable.
    fn write<T>(
        &self,
        step: impl FnOnce(&WriteTransaction) -> Result<T, EngineError>,
    ) -> Result<T, StateError> {
        self.write_locked(&self.writing.lock(), step)
    }

    fn write_locked<T>(
        &self,
        _writing: &FairMutexGuard<'_, ()>,
        step: impl FnOnce(&WriteTransaction) -> Result<T, EngineError>,
    ) -> Result<T, StateError> {
        self.run(|database| {
            let mut transaction = database.begin_write()?;
            transaction.set_durability(Durability::None)?;
            let result = step(&transaction)?;
            self.changed.store(true, Ordering::Release);
            transaction.commit()?;
            Ok(result)
        })
    }

    fn read<T>(&self, step: impl FnOnce(&FileView) -> Result<T, EngineError>) -> Result<T, StateError> {
        self.run(|database| step(&FileView::begin(database)?))
    }

    /// Runs a step in the database, or in an existing view of it.
    pub(super) fn run<T>(
        &self,
        step: impl FnOnce(&Database) -> Result<T, EngineError>,
    ) -> Result<T, StateError> {
        run_engine(&self.pages, || {
            step(self.database.read().as_ref().expect("the database exists until the file is dropped"))
        })
    }

    /// Runs a step with exclusive access to the database. The next checkpoint makes its changes durable.
    pub(super) fn run_exclusive<T>(
        &self,
        step: impl FnOnce(&mut Database) -> Result<T, EngineError>,
    ) -> Result<T, StateError> {
        let _writing = self.writing.lock();
        run_engine(&self.pages, || {
            let mut database = self.database.write();
            self.changed.store(true, Ordering::Release);
            step(database.as_mut().expect("the database exists until the file is dropped"))
        })
    }
}

/// Dropping a file makes its applied state durable, because closing a redb database does so. With inconsistent pages, this must not
/// happen, and redb has no way to prevent it, so the database is leaked until the process ends. After a
/// failed read or write, redb itself refuses to write.
impl Drop for StateFile {
    fn drop(&mut self) {
        if self.flush().is_ok() && *self.changed.get_mut() {
            drop(self.write(|transaction| self.store_slack(transaction)));
        }
        if self.pages.is_inconsistent() {
            self.abandon();
        }
        let database = self.database.get_mut().take();
        // There is no caller left to report an error to. The next opening reports the state of the file.
        catch_unwind(AssertUnwindSafe(|| drop(database))).unwrap_or_default();
    }
}

/// Runs a step in redb; all calls to redb go through this function. redb asserts the consistency of its
/// pages, so inconsistent pages can make it panic. Such a panic is reported as damage and takes the file out
/// of service, so that the state that the panic left behind is never read. redb keeps the visible state
/// separate from that of a running transaction, and discards a transaction that unwinds.
///
/// Only a bug in redb should lead here, because the checksums of pages detect changes by the disk before. During a
/// durable commit, redb can panic again while it unwinds, which ends the process.
fn run_engine<T>(pages: &Pages, step: impl FnOnce() -> Result<T, EngineError>) -> Result<T, StateError> {
    pages.check()?;
    match catch_unwind(AssertUnwindSafe(step)) {
        Ok(Ok(result)) => Ok(result),
        Ok(Err(EngineError::Damaged(damage))) => Err(pages.record_damage(damage).into()),
        Ok(Err(EngineError::Engine(error))) if !is_structural(&error) => {
            Err(pages.check().err().unwrap_or_else(|| StateError::Engine(error)))
        }
        Ok(Err(EngineError::Engine(_))) | Err(_) => Err(pages.take_out_of_service(DamageKind::Structure)),
    }
}

fn is_structural(error: &::redb::Error) -> bool {
    use ::redb::Error;
    matches!(
        error,
        Error::Corrupted(_)
            | Error::LockPoisoned(_)
            | Error::TableDoesNotExist(_)
            | Error::TableIsMultimap(_)
            | Error::TableTypeMismatch { .. }
            | Error::UpgradeRequired(_)
    )
}

pub(super) fn with_location(error: StateError, replica: ReplicaKey, key: Option<&[u8]>) -> StateError {
    match error {
        StateError::Damaged(damage) => damage.at(replica, key).into(),
        other => other,
    }
}

fn create_tables(database: &Database) -> Result<(), EngineError> {
    let mut transaction = database.begin_write()?;
    transaction.set_durability(Durability::None)?;
    transaction.open_table(ENTRIES)?;
    transaction.open_table(GARBAGE)?;
    transaction.open_table(ROWS)?;
    Ok(transaction.commit()?)
}

/// Returns the next unused generation and the applied offset of each replica, and restores `slack`.
fn recover(database: &Database, slack: &ReclaimableSpace) -> Result<(u64, Replicas), EngineError> {
    let view = database.begin_read()?;
    match view.open_table(RECLAIMABLE) {
        Err(TableError::TableDoesNotExist(_)) => {}
        table => slack.restore(table?.get(())?.map_or(0, |bytes| bytes.value())),
    }
    view.open_table(ENTRIES)?;
    let garbage = view.open_table(GARBAGE)?;
    let rows = view.open_table(ROWS)?;
    let mut next = garbage.last()?.map_or(0, |(generation, _)| generation.value() + 1);
    for entry in rows.iter()? {
        let (replica, row) = entry?;
        next = next.max(Row::decode(ReplicaKey(replica.value()), row.value())?.generation.0 + 1);
    }
    Ok((next, applied_of(&rows)?))
}

fn row_of(rows: &impl ReadableTable<u64, RawBytes>, replica: ReplicaKey) -> Result<Option<Row>, EngineError> {
    let row = rows.get(replica.0)?;
    Ok(row.map(|row| Row::decode(replica, row.value())).transpose()?)
}

fn applied_of(rows: &impl ReadableTable<u64, RawBytes>) -> Result<Replicas, EngineError> {
    check_rows(rows)?;
    let mut replicas = Replicas::default();
    for entry in rows.iter()? {
        let (replica, row) = entry?;
        let replica = ReplicaKey(replica.value());
        match Row::decode(replica, row.value()) {
            Ok(row) => drop(replicas.offsets.insert(replica, row.digest.applied_offset)),
            Err(damage) => replicas.damages.push(damage),
        }
    }
    Ok(replicas)
}

/// Checks that no row is missing: the table stores the number of its rows.
fn check_rows(rows: &impl ReadableTable<u64, RawBytes>) -> Result<(), EngineError> {
    // After a disk error, the iterator returns errors forever.
    let is_whole = rows.iter()?.try_fold(0, |count, row| row.map(|_| count + 1))? == rows.len()?;
    if is_whole { Ok(()) } else { Err(Damage::new(DamageKind::Structure).into()) }
}

fn remove_some(
    transaction: &WriteTransaction,
    generation: Generation,
    entries_max: usize,
    slack: &ReclaimableSpace,
) -> Result<usize, EngineError> {
    let mut entries = transaction.open_table(ENTRIES)?;
    let (start, end) = (generation.full_key(&[]), Generation(generation.0 + 1).full_key(&[]));
    let mut full_keys = Vec::new();
    for entry in entries.range(&start[..]..&end[..])?.take(entries_max) {
        full_keys.push(entry?.0.value().to_vec());
    }
    for full_key in &full_keys {
        let old = entries.remove(&full_key[..])?;
        slack.note_removed(full_key.len() + old.map_or(0, |old| old.value().len()));
    }
    Ok(full_keys.len())
}

/// Writes entries of one generation and updates their digest.
struct Writer<'a, 'transaction> {
    entries: &'a mut Table<'transaction, RawBytes, RawBytes>,
    replica: ReplicaKey,
    generation: Generation,
    digest: &'a mut Digest,
    slack: &'a ReclaimableSpace,
}

impl Writer<'_, '_> {
    /// Sets the value of a key, or deletes the entry.
    fn change(&mut self, key: &[u8], value: Option<&Bytes>) -> Result<(), EngineError> {
        let full_key = self.generation.full_key(key);
        let old = match value {
            Some(value) => {
                let record = seal(self.replica, key, value);
                self.slack.note_added(key.len() + record.len());
                self.digest.add(key, value);
                self.entries.insert(&full_key[..], &record[..])?
            }
            None => self.entries.remove(&full_key[..])?,
        };
        if let Some(old) = old {
            self.slack.note_removed(key.len() + old.value().len());
            self.digest.subtract(key, unseal(self.replica, key, old.value())?);
        }
        Ok(())
    }
}

/// A consistent view of everything in a file.
#[derive(Debug)]
pub(super) struct FileView(Option<ReadTransaction>);

impl Drop for FileView {
    fn drop(&mut self) {
        let transaction = self.0.take();
        // If dropping the transaction panics, the file is already out of service.
        catch_unwind(AssertUnwindSafe(|| drop(transaction))).unwrap_or_default();
    }
}

impl FileView {
    fn begin(database: &Database) -> Result<Self, EngineError> {
        Ok(FileView(Some(database.begin_read()?)))
    }

    fn table<K: ::redb::Key + 'static, V: ::redb::Value + 'static>(
        &self,
        definition: TableDefinition<'static, K, V>,
    ) -> Result<::redb::ReadOnlyTable<K, V>, EngineError> {
        Ok(self.0.as_ref().expect("a view has a transaction until dropped").open_table(definition)?)
    }

    fn row(&self, replica: ReplicaKey) -> Result<Option<Row>, EngineError> {
        row_of(&self.table(ROWS)?, replica)
    }

    /// Returns the value of a key.
    pub(super) fn get(
        &self,
        replica: ReplicaKey,
        generation: Generation,
        key: &[u8],
    ) -> Result<Option<Bytes>, EngineError> {
        let entries = self.table(ENTRIES)?;
        let record = entries.get(&generation.full_key(key)[..])?;
        let value = record.map(|record| Ok(Bytes::copy_from_slice(unseal(replica, key, record.value())?)));
        value.transpose()
    }

    /// Reads entries, with the changes on top of them, up to the end of the query's range or the limits of
    /// `collector`.
    pub(super) fn read_range(
        &self,
        replica: ReplicaKey,
        generation: Option<Generation>,
        changes: impl Iterator<Item = Result<BufferedEntry, EngineError>>,
        query: &Query<'_>,
        collector: &mut EntryCollector,
    ) -> Result<(), EngineError> {
        let stored = match generation {
            Some(generation) if !query.is_empty() => Some(self.stored(replica, generation, query)?),
            _ => None,
        };
        for entry in overlay(changes, stored.into_iter().flatten(), query.order) {
            let (key, Some(value)) = entry? else { continue };
            if !collector.push(key, value) {
                break;
            }
        }
        Ok(())
    }

    fn stored(
        &self,
        replica: ReplicaKey,
        generation: Generation,
        query: &Query<'_>,
    ) -> Result<impl Iterator<Item = Result<BufferedEntry, EngineError>> + use<>, EngineError> {
        let (start, end) = full_bounds(generation, query);
        let mut range = self.table(ENTRIES)?.range_owned((as_slices(&start), as_slices(&end)))?;
        let order = query.order;
        let ordered = iter::from_fn(move || match order {
            Order::Ascending => range.next(),
            Order::Descending => range.next_back(),
        });
        Ok(ordered.map(move |entry| {
            let (full_key, record) = entry?;
            let key = key_of(full_key.value());
            let value = unseal(replica, key, record.value())?;
            Ok((Bytes::copy_from_slice(key), Some(Bytes::copy_from_slice(value))))
        }))
    }

    fn scan(&self, cursor: &mut ScanCursor, entries_max: u64) -> Result<ScrubResult, EngineError> {
        let mut scanned = ScrubResult::default();
        while scanned.entries < entries_max {
            let Some((replica, row)) = self.resume(cursor, &mut scanned)? else {
                *cursor = ScanCursor::default();
                scanned.is_complete = true;
                return Ok(scanned);
            };
            if self.scan_replica(replica, row, cursor, entries_max, &mut scanned)? {
                let is_same = cursor.replica == Some((replica, row));
                if is_same && !cursor.is_damaged && cursor.digest != row.digest {
                    scanned.damages.push(Damage::new(DamageKind::Digest).at(replica, None));
                }
                *cursor = ScanCursor { previous: Some(replica), ..ScanCursor::default() };
            }
        }
        Ok(scanned)
    }

    /// Returns the replica to continue with. If the replica changed since the last step, the sum of its
    /// entries is meaningless, and its digest is checked in the next scrub.
    fn resume(
        &self,
        cursor: &mut ScanCursor,
        scanned: &mut ScrubResult,
    ) -> Result<Option<(ReplicaKey, Row)>, EngineError> {
        let rows = self.table(ROWS)?;
        if cursor.position().is_none() {
            check_rows(&rows)?;
        }
        if let Some((replica, _)) = cursor.replica
            && let Some(row) = row_of(&rows, replica)?
        {
            return Ok(Some((replica, row)));
        }
        let previous = cursor.replica.map(|(replica, _)| replica).or(cursor.previous);
        let start = previous.map_or(Bound::Unbounded, |replica| Bound::Excluded(replica.0));
        for entry in rows.range((start, Bound::Unbounded))? {
            let (replica, row) = entry?;
            let replica = ReplicaKey(replica.value());
            scanned.entries += 1;
            match Row::decode(replica, row.value()) {
                Err(damage) => scanned.damages.push(damage),
                Ok(row) => {
                    let digest = Digest::empty(row.digest.applied_offset);
                    *cursor = ScanCursor { replica: Some((replica, row)), digest, ..ScanCursor::default() };
                    return Ok(Some((replica, row)));
                }
            }
        }
        Ok(None)
    }

    /// Returns true if all entries of the replica were checked.
    fn scan_replica(
        &self,
        replica: ReplicaKey,
        row: Row,
        cursor: &mut ScanCursor,
        entries_max: u64,
        scanned: &mut ScrubResult,
    ) -> Result<bool, EngineError> {
        let table = self.table(ENTRIES)?;
        let after = cursor.after.clone();
        let start = after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let (start, end) = full_bounds(row.generation, &Query { start, ..Query::default() });
        for entry in table.range((as_slices(&start), as_slices(&end)))? {
            if scanned.entries >= entries_max {
                return Ok(false);
            }
            let (full_key, record) = entry?;
            let key = key_of(full_key.value());
            scanned.entries += 1;
            cursor.after = Some(Bytes::copy_from_slice(key));
            // Reading in order doesn't use the branch pages that a lookup uses, so look up the key as well.
            if table.get(full_key.value())?.is_none_or(|found| found.value() != record.value()) {
                scanned.damages.push(Damage::new(DamageKind::Structure).at(replica, Some(key)));
            }
            match unseal(replica, key, record.value()) {
                Ok(value) => cursor.digest.add(key, value),
                Err(damage) => {
                    cursor.is_damaged = true;
                    scanned.damages.push(damage);
                }
            }
        }
        Ok(true)
    }
}

impl ScanCursor {
    /// Returns the replica and key that were checked last.
    pub(super) fn position(&self) -> Option<(ReplicaKey, Option<&[u8]>)> {
        let replica = self.replica.map(|(replica, _)| replica).or(self.previous)?;
        Some((replica, self.after.as_deref()))
    }
}

/// Returns the bounds of a query in the table of all entries.
fn full_bounds(generation: Generation, query: &Query<'_>) -> (Bound<Vec<u8>>, Bound<Vec<u8>>) {
    let start = match query.start {
        Bound::Unbounded => Bound::Included(generation.full_key(&[])),
        start => start.map(|key| generation.full_key(key)),
    };
    let end = match query.end {
        Bound::Unbounded => Bound::Excluded(Generation(generation.0 + 1).full_key(&[])),
        end => end.map(|key| generation.full_key(key)),
    };
    (start, end)
}

fn as_slices(bound: &Bound<Vec<u8>>) -> Bound<&[u8]> {
    bound.as_ref().map(Vec::as_slice)
}
