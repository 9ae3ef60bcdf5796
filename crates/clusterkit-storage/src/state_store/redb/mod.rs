//! A state store on disk, based on redb.
//!
//! The store has a fixed number of files. Each file is a redb database with the replicas of many partitions;
//! one file for each partition would need a file descriptor, a cache and syncs for each. All entries of a
//! file are in one table, whose keys start with the generation of the replica. An installation writes a new
//! generation, which no row refers to yet, and takes effect by changing one row. Generations without a row
//! are garbage and are removed step by step.
//!
//! Applied changes are collected in memory, and written to redb in large transactions ([`buffer`]). redb makes
//! a commit visible without a sync, and without writing pages that fit into its cache. A checkpoint makes one
//! durable two-phase commit in each changed file, and then writes a manifest. redb
//! doesn't verify its checksums when it reads. So its pages have checksums of their own ([`pages`]), and so
//! has each value, together with its replica and key ([`record`]). Errors and panics of redb that
//! inconsistent pages cause nevertheless are caught in one place ([`file`]).

mod buffer;
mod cache;
mod checksums;
mod compact;
mod error;
mod file;
mod header;
mod install;
mod manifest;
mod pages;
mod record;
mod replace;
mod space;
#[cfg(test)]
mod tests;
mod view;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};

use self::file::{ScanCursor, StateFile};
use self::install::FileInstall;
use self::manifest::Manifest;
use self::pages::{Identity, PageCheck, Pages};
use self::space::{CheckpointBytes, cost_bytes};
use self::view::ReplicaView;
use super::{
    Change, Damage, DamageKind, Digest, DiskPressure, DiskUse, Install, OpenError, PrepareChanges, Query,
    RangeResult, ReclaimResult, ReplicaKey, Replicas, ScrubResult, Snapshot, StateError, StateStore,
    StateView, WriteError, check_changes,
};
use crate::disk::{Disk, DiskError};
use crate::limits::{
    STATE_CACHE_BYTES_DEFAULT, STATE_FILE_CACHE_BYTES_MIN, STATE_FILES_DEFAULT, STATE_FILES_MAX,
    STATE_HEADROOM_BYTES_DEFAULT, STATE_RECLAIM_ENTRIES_MAX, STATE_SCRUB_UNITS_MAX,
};

/// A state store in one directory, based on redb. See the [module](super) for the guarantees.
///
/// Only one store may have a directory open. The caller ensures that with a [lock](crate::disk::Disk::lock).
/// A write waits for other writes to the same file. A read never waits for a whole write, but may wait while
/// pages of its file are written, and while the file grows, which takes two syncs. In addition to the caches,
/// the store uses 8 bytes of memory for each 4 KiB page of its files. Dropping the store makes the applied
/// state durable, if the disk still works.
///
/// ```
/// use std::{path::Path, sync::Arc};
/// use bytes::Bytes;
/// use clusterkit_sim_disk::SimDisk;
/// use clusterkit_storage::state_store::{Change, Options, RedbStore, ReplicaKey, StateStore};
///
/// let disk = SimDisk::new();
/// let open = || RedbStore::open(Arc::new(disk.clone()), Path::new("/state"), &Options::default());
/// let store = open()?;
/// let put = |value: &'static str| [Change::Put { key: "k".into(), value: value.into() }];
/// store.apply(ReplicaKey(1), &put("old"), 7)?;
/// store.checkpoint()?;
/// store.apply(ReplicaKey(1), &put("new"), 8)?;
///
/// disk.crash_clean();
/// let store = open()?;
/// assert_eq!(store.applied_offset(ReplicaKey(1))?, Some(7));
/// assert_eq!(store.get(ReplicaKey(1), b"k")?, Some(Bytes::from("old")));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct RedbStore {
    inner: Arc<Inner>,
}

/// Options for opening a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Cache size of all files together, in bytes. Each file gets an equal share, but at least
    /// [`STATE_FILE_CACHE_BYTES_MIN`]. A quarter of the cache holds changes that no transaction contains yet,
    /// a quarter values that were read, and half pages. Half of the pages can be changed ones; if that is too
    /// small, some pages are written twice.
    /// Default: [`STATE_CACHE_BYTES_DEFAULT`]. May differ from one opening to the next.
    pub cache_bytes: usize,
    /// Number of files, 1 to [`STATE_FILES_MAX`]. Writes to different files don't wait for each other, but a
    /// checkpoint costs three syncs for each changed file. Default: [`STATE_FILES_DEFAULT`]. Can't be changed
    /// for an existing store.
    pub file_count: u16,
    /// Disk space to leave free, in bytes, in addition to the data that the next checkpoint may write. With
    /// less free space, batches are refused, so that checkpoints and drops remain possible. Other programs
    /// that write to the same disk must leave this space free as well, plus [`DiskUse::unwritten_bytes`]: a
    /// checkpoint that runs out of space stops the store. A file that grows takes 0.2 % of the added length from
    /// this space, usually at most 8 MiB. Default: [`STATE_HEADROOM_BYTES_DEFAULT`].
    pub headroom_bytes: u64,
    /// Id of the store, unique to its data directory. Files with another store id are refused. Default: 0.
    pub store: u128,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            cache_bytes: STATE_CACHE_BYTES_DEFAULT,
            file_count: STATE_FILES_DEFAULT,
            headroom_bytes: STATE_HEADROOM_BYTES_DEFAULT,
            store: 0,
        }
    }
}

/// Invariants:
/// - The manifest on disk equals `manifest`, except for its version, unless the store is poisoned.
/// - A replica is only in the file that its key selects.
#[derive(Debug)]
struct Inner {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    headroom_bytes: u64,
    file_cache_bytes: usize,
    /// A file is replaced only while `manifest` is locked.
    files: Vec<RwLock<Arc<StateFile>>>,
    health: Arc<Health>,
    unwritten: CheckpointBytes,
    manifest: Mutex<Manifest>,
    scrub: Mutex<ScrubCursor>,
}

/// Remembers whether a write to any file failed. After that, no file is trusted.
#[derive(Debug, Default)]
struct Health {
    poisoned: AtomicBool,
}

/// Position of the scrub.
#[derive(Debug, Default)]
struct ScrubCursor {
    file: usize,
    page: u64,
    scan: ScanCursor,
}

impl RedbStore {
    /// Opens the store in a directory, or creates it. Reads only the two header slots and the checksum pages
    /// of each file, even after a crash, and syncs each file.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path, options: &Options) -> Result<Self, OpenError> {
        disk.create_dir_all(dir)?;
        let manifest = manifest_of(&*disk, dir, options)?;
        let health = Arc::new(Health::default());
        let cache_bytes = options.cache_bytes / usize::from(options.file_count);
        let cache_bytes = cache_bytes.max(STATE_FILE_CACHE_BYTES_MIN);
        let open = |(file, synced): (u16, &u32)| {
            let pages = open_pages(&*disk, dir, Identity { store: options.store, file }, *synced, &health)?;
            Ok(RwLock::new(Arc::new(StateFile::open(pages, cache_bytes)?)))
        };
        let files = (0_u16..).zip(&manifest.synced).map(open).collect::<Result<_, OpenError>>()?;
        let is_new = manifest.synced.contains(&0);
        let inner = Inner {
            disk,
            dir: dir.to_path_buf(),
            headroom_bytes: options.headroom_bytes,
            file_cache_bytes: cache_bytes,
            files,
            health,
            unwritten: CheckpointBytes::default(),
            manifest: Mutex::new(manifest),
            scrub: Mutex::default(),
        };
        if is_new {
            inner.sync_dir()?;
            inner.checkpoint()?;
        }
        Ok(RedbStore { inner: Arc::new(inner) })
    }
}

impl StateStore for RedbStore {
    fn is_durable(&self) -> bool {
        true
    }

    fn apply(&self, replica: ReplicaKey, changes: &[Change], offset: u64) -> Result<(), WriteError> {
        let bytes = check_changes(changes)?;
        let admitted = self.inner.admit(cost_bytes(changes.len(), bytes))?;
        let file = self.inner.file_of(replica);
        file.apply(replica, changes, offset)?;
        if admitted.is_room_short {
            file.flush()?;
        }
        Ok(())
    }

    fn apply_in_memory(
        &self,
        replica: ReplicaKey,
        prepare: &mut PrepareChanges<'_>,
    ) -> Result<(), WriteError> {
        let file = self.inner.try_file_of(replica).filter(|_| self.inner.has_room_for_any_write());
        let Some(file) = file.filter(|file| file.pages.check().is_ok() && !file.is_buffer_full()) else {
            return Ok(());
        };
        let mut admitted = None;
        file.buffer.apply_in_memory(replica, &mut |state| {
            let (changes, offset) = prepare(state)?;
            let checked = check_changes(&changes);
            let admission = checked.map(|bytes| self.inner.unwritten.admit(cost_bytes(changes.len(), bytes)));
            admitted.insert(admission).is_ok().then_some((changes, offset))
        })?;
        admitted.transpose().map(drop)
    }

    fn get(&self, replica: ReplicaKey, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        self.inner.file_of(replica).get(replica, key)
    }

    fn range(&self, replica: ReplicaKey, query: &Query<'_>) -> Result<RangeResult, StateError> {
        self.view(replica)?.map_or_else(|| Ok(RangeResult::empty()), |view| view.range(query))
    }

    fn applied_offset(&self, replica: ReplicaKey) -> Result<Option<u64>, StateError> {
        self.inner.file_of(replica).applied(replica)
    }

    fn digest(&self, replica: ReplicaKey) -> Result<Option<Digest>, StateError> {
        self.inner.file_of(replica).digest(replica)
    }

    fn replicas(&self) -> Result<Replicas, StateError> {
        let mut replicas = Replicas::default();
        for file in self.inner.files() {
            match file.replicas() {
                Ok(found) => replicas.append(found),
                Err(error) => replicas.damages.push(self.inner.damage_of(&file, error)?),
            }
        }
        Ok(replicas)
    }

    fn view(&self, replica: ReplicaKey) -> Result<Option<Box<dyn StateView>>, StateError> {
        let view = ReplicaView::open(self.inner.file_of(replica), replica)?;
        Ok(view.map(|view| Box::new(view) as Box<dyn StateView>))
    }

    fn read_in_memory(&self, replica: ReplicaKey, read: &mut dyn FnMut(&dyn StateView)) {
        if let Some(file) = self.inner.try_file_of(replica).filter(|file| file.pages.check().is_ok()) {
            file.buffer.read_in_memory(replica, read);
        }
    }

    fn snapshot(&self, replica: ReplicaKey) -> Result<Option<Snapshot>, StateError> {
        ReplicaView::snapshot(self.inner.file_of(replica), replica)
    }

    fn install(&self, replica: ReplicaKey) -> Result<Box<dyn Install>, WriteError> {
        Ok(Box::new(FileInstall::begin(Arc::clone(&self.inner), replica)?))
    }

    fn drop_replica(&self, replica: ReplicaKey) -> Result<(), StateError> {
        let _admitted = self.inner.unwritten.admit(cost_bytes(0, 0));
        self.inner.file_of(replica).drop_replica(replica)
    }

    fn reclaim(&self, entries_max: usize) -> Result<ReclaimResult, StateError> {
        let mut left = entries_max.clamp(1, STATE_RECLAIM_ENTRIES_MAX);
        let mut reclaimed = ReclaimResult::default();
        for file in self.inner.files() {
            let before = reclaimed.entries;
            let outcome = reclaim_file(&file, &mut left, &mut reclaimed);
            drop(self.inner.unwritten.admit(cost_bytes(reclaimed.entries - before, 0)));
            if let Err(error) = outcome {
                reclaimed.damages.push(self.inner.damage_of(&file, error)?);
            }
        }
        reclaimed.is_complete = left > 0;
        Ok(reclaimed)
    }

    fn checkpoint(&self) -> Result<Replicas, StateError> {
        self.inner.checkpoint()
    }

    fn disk_use(&self) -> DiskUse {
        let file_bytes = self.inner.files().map(|file| file.pages.written_bytes()).sum();
        DiskUse { file_bytes, unwritten_bytes: self.inner.waiting_bytes() }
    }

    fn compact(&self, pressure: DiskPressure) -> Result<bool, StateError> {
        self.inner.compact(pressure)
    }

    fn replace_damaged(&self, damage: &Damage) -> Result<(), StateError> {
        self.inner.replace_damaged(damage)
    }

    fn is_affected(&self, replica: ReplicaKey, damage: &Damage) -> bool {
        damage.replica == Some(replica) || self.inner.file_of(replica).is_replaced_for(damage)
    }

    fn scrub(&self, units_max: usize) -> Result<ScrubResult, StateError> {
        self.inner.health.check()?;
        let mut cursor = self.inner.scrub.lock();
        let mut left = units_max.clamp(1, STATE_SCRUB_UNITS_MAX) as u64;
        let mut scrubbed = ScrubResult::default();
        while left > 0 {
            let Some(file) = self.inner.files().nth(cursor.file) else {
                *cursor = ScrubCursor::default();
                scrubbed.is_complete = true;
                break;
            };
            left -= cursor.step(&file, left, &mut scrubbed)?.min(left);
        }
        Ok(scrubbed)
    }
}

/// Maximum number of garbage entries that one transaction removes. A write that has to flush the buffer waits for it.
const RECLAIMED_AT_ONCE_MAX: usize = 1_024;

fn reclaim_file(file: &StateFile, left: &mut usize, reclaimed: &mut ReclaimResult) -> Result<(), StateError> {
    while *left > 0 {
        let Some(removed) = file.reclaim(RECLAIMED_AT_ONCE_MAX.min(*left))? else { break };
        reclaimed.entries += removed;
        // A generation without entries counts as one unit of work.
        *left -= removed.max(1);
    }
    Ok(())
}

impl Inner {
    fn file_of(&self, replica: ReplicaKey) -> Arc<StateFile> {
        Arc::clone(&self.slot_of(replica).read())
    }

    /// Returns the file of a replica without waiting, or `None` while the file is being replaced.
    fn try_file_of(&self, replica: ReplicaKey) -> Option<Arc<StateFile>> {
        self.slot_of(replica).try_read().map(|file| Arc::clone(&file))
    }

    fn slot_of(&self, replica: ReplicaKey) -> &RwLock<Arc<StateFile>> {
        &self.files[(replica.0 % self.files.len() as u64) as usize]
    }

    fn files(&self) -> impl Iterator<Item = Arc<StateFile>> {
        self.files.iter().map(|slot| Arc::clone(&slot.read()))
    }

    /// Converts an error that affects only one file into its damage. Returns other errors unchanged.
    fn damage_of(&self, file: &StateFile, error: StateError) -> Result<Damage, StateError> {
        match error {
            StateError::Damaged(damage) => Ok(damage),
            StateError::Disk(_) if !self.health.is_poisoned() => {
                Ok(Damage::in_file(DamageKind::Unreadable, &file.pages.path))
            }
            other => Err(other),
        }
    }

    fn sync_dir(&self) -> Result<(), StateError> {
        self.disk.sync_dir(&self.dir).map_err(|error| self.fail(error))
    }

    /// Makes all files durable. The manifest is locked meanwhile, so that checkpoints run one after the
    /// other. For a damaged file, it keeps the number of the last successful sync.
    fn checkpoint(&self) -> Result<Replicas, StateError> {
        self.health.check()?;
        let mut manifest = self.manifest.lock();
        let covered = self.unwritten.begin_checkpoint();
        let mut is_changed = false;
        let mut durable = Replicas::default();
        for (number, file) in self.files().enumerate() {
            match file.checkpoint() {
                Ok(is_synced) => {
                    is_changed |= is_synced;
                    manifest.synced[number] = file.pages.synced();
                    durable.append(file.durable.lock().clone());
                }
                Err(error) => durable.damages.push(self.damage_of(&file, error)?),
            }
        }
        if is_changed {
            self.write_manifest(&manifest)?;
        }
        self.unwritten.end_checkpoint(covered);
        Ok(durable)
    }

    fn write_manifest(&self, manifest: &Manifest) -> Result<(), StateError> {
        manifest.write(&*self.disk, &self.dir).map_err(|error| self.fail(error))
    }

    fn fail(&self, error: DiskError) -> StateError {
        self.health.poison();
        error.into()
    }
}

impl Health {
    fn is_poisoned(&self) -> bool {
        self.poisoned.load(Ordering::Acquire)
    }

    /// Fails if a write has failed before.
    fn check(&self) -> Result<(), StateError> {
        if self.is_poisoned() { Err(StateError::Poisoned) } else { Ok(()) }
    }

    fn poison(&self) {
        self.poisoned.store(true, Ordering::Release);
    }
}

impl ScrubCursor {
    /// Checks one page or some entries of a file. Returns the number of checked units.
    fn step(&mut self, file: &StateFile, left: u64, scrubbed: &mut ScrubResult) -> Result<u64, StateError> {
        let page = self.page;
        if page < file.pages.page_count() {
            self.page += 1;
            let check = file.pages.check_page(page)?;
            scrubbed.pages += u64::from(check != PageCheck::Unverified);
            if check == PageCheck::Damaged {
                scrubbed.damages.push(file.pages.record_damage(Damage::new(DamageKind::Page { page })));
            }
            return Ok(1);
        }
        match file.scan(&mut self.scan, left) {
            Ok(scanned) => {
                scrubbed.entries += scanned.entries;
                scrubbed.damages.extend(scanned.damages);
                if scanned.is_complete {
                    self.next_file();
                }
                Ok(scanned.entries.max(1))
            }
            Err(StateError::Damaged(damage)) => {
                let damage = match self.scan.position() {
                    Some((replica, key)) => damage.at(replica, key),
                    None => damage,
                };
                scrubbed.damages.push(damage);
                self.next_file();
                Ok(1)
            }
            Err(error) => Err(error),
        }
    }

    fn next_file(&mut self) {
        *self = ScrubCursor { file: self.file + 1, ..ScrubCursor::default() };
    }
}

/// Reads the manifest of a directory. For a new store, writes a manifest before any other file exists.
fn manifest_of(disk: &dyn Disk, dir: &Path, options: &Options) -> Result<Manifest, OpenError> {
    let asked = options.file_count;
    let found = Manifest::read(disk, dir).map_err(OpenError::Manifest)?;
    let stored = found.as_ref().map_or(0, |manifest| manifest.synced.len() as u16);
    if asked == 0 || asked > STATE_FILES_MAX || (stored != 0 && stored != asked) {
        return Err(OpenError::FileCount { asked, stored });
    }
    match found {
        Some(manifest) if manifest.store == options.store => {
            if manifest.version < manifest::VERSION {
                // Before any page is written, so that an earlier build refuses the store instead of discarding it as damaged.
                manifest.write(disk, dir)?;
            }
            // An earlier process may have ended before it synced the name of the manifest.
            disk.sync_dir(dir).map_err(StateError::from)?;
            Ok(manifest)
        }
        Some(manifest) => Err(OpenError::Foreign { dir: dir.to_path_buf(), found: manifest.store }),
        None => new_manifest(disk, dir, options),
    }
}

fn new_manifest(disk: &dyn Disk, dir: &Path, options: &Options) -> Result<Manifest, OpenError> {
    let names = disk.list(dir)?;
    if names.iter().any(|name| Path::new(name).extension().is_some_and(|extension| extension == EXTENSION)) {
        return Err(OpenError::ManifestMissing { dir: dir.to_path_buf() });
    }
    let manifest = Manifest {
        version: manifest::VERSION,
        store: options.store,
        synced: vec![0; usize::from(options.file_count)],
    };
    manifest.write(disk, dir)?;
    Ok(manifest)
}

const EXTENSION: &str = "pages";

/// Opens the pages of a file. Creates the file again if it was never part of a checkpoint, since it then has
/// no needed data.
fn open_pages(
    disk: &dyn Disk,
    dir: &Path,
    identity: Identity,
    synced: u32,
    health: &Arc<Health>,
) -> Result<Pages, OpenError> {
    let path = path_of(dir, identity.file);
    if synced == 0 {
        return Ok(Pages::create(disk, &path, identity, Arc::clone(health))?);
    }
    Pages::open(disk, &path, identity, synced, Arc::clone(health))
}

fn path_of(dir: &Path, file: u16) -> PathBuf {
    dir.join(format!("{file:03}.{EXTENSION}"))
}
