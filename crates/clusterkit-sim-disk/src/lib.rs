//! A disk in memory that fails like a real disk, for tests of programs that use [`Disk`]. The same seed always
//! gives the same failure.

mod image;
mod inode;
mod state;

use std::ffi::OsString;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use clusterkit_storage::disk::{Disk, DiskError, DiskFile, DiskLock, LockError, OpenMode, Operation};
use clusterkit_storage::limits::{PAGE_BYTES, SECTOR_BYTES};

use self::state::{InodeId, OperationOutcome, State};
use clusterkit_random::Random;

/// A disk in memory, for tests. Clones share the same disk; [`SimDisk::fork`] makes a copy.
///
/// A new disk has only the empty directories `/` and `.`. The seed of a crash selects which unsynced changes
/// survive:
///
/// - Each page of a file has any of the states that it had since the last sync, sometimes torn at a sector
///   boundary. The same applies to the file's length.
/// - Each change of a directory survives or not, independently of the others.
/// - A truncation is never lost if a later write to the file survives.
/// - A rename happens as a whole or not at all. Unlike on a real disk, that of a directory is durable at once.
///
/// Operations that change the disk are counted, so that a test can stop the disk after each of them:
///
/// ```
/// use std::path::Path;
/// use clusterkit_sim_disk::SimDisk;
/// use clusterkit_storage::disk::{Disk, OpenMode};
///
/// let disk = SimDisk::new();
/// disk.create_dir_all(Path::new("/d"))?;
/// let file = disk.open(Path::new("/d/f"), OpenMode::Create)?;
/// file.write_at(0, b"lost")?;
/// disk.crash_clean();
/// assert!(!disk.exists(Path::new("/d/f"))?);
/// # Ok::<(), clusterkit_storage::disk::DiskError>(())
/// ```
#[derive(Clone)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
}

impl Default for SimDisk {
    fn default() -> Self {
        Self::new()
    }
}

impl SimDisk {
    /// Creates an empty disk without faults and without a size limit.
    pub fn new() -> Self {
        SimDisk { state: Arc::new(Mutex::new(State::new())) }
    }

    /// Copies the disk with all its contents, including unsynced changes. Open files stay with the original.
    #[must_use]
    pub fn fork(&self) -> Self {
        let mut state = self.state().clone();
        state.handles.clear();
        SimDisk { state: Arc::new(Mutex::new(state)) }
    }

    /// Cuts the power and restarts the disk. The seed selects which unsynced changes survive. Open files
    /// become unusable, locks are released and pending faults are cleared.
    pub fn crash(&self, seed: u64) {
        let mut state = self.state();
        state.crash(seed);
        state.boot();
    }

    /// Like [`SimDisk::crash`], but loses all unsynced changes.
    pub fn crash_clean(&self) {
        let mut state = self.state();
        state.crash_clean();
        state.boot();
    }

    /// Simulates the end of the process without a crash of the machine: open files become unusable and locks
    /// are released. All writes are kept, and unsynced changes stay unsynced.
    pub fn kill(&self) {
        self.state().boot();
    }

    /// Cuts the power during the operation that follows `count` more changes of the disk. The changes of that
    /// operation count as unsynced. All later operations fail until a crash is simulated.
    pub fn stop_after(&self, count: u64) {
        let mut state = self.state();
        state.stop_at = Some(state.operations + count);
    }

    /// Returns true if [`SimDisk::stop_after`] has cut the power.
    pub fn is_off(&self) -> bool {
        self.state().is_off()
    }

    /// Returns the number of operations that changed the disk.
    pub fn operation_count(&self) -> u64 {
        self.state().operations
    }

    /// Makes one operation fail with an input/output error, after `before` more operations of this kind. A
    /// failed write is done in part. A failed sync keeps some pages and loses the others, although readers
    /// still see them; a later sync doesn't recover them.
    pub fn fail(&self, operation: Operation, before: u64) {
        self.state().faults.insert(operation, before);
    }

    /// Returns true if a [failure](Self::fail) of this operation is still pending.
    #[must_use]
    pub fn will_fail(&self, operation: Operation) -> bool {
        self.state().faults.contains_key(&operation)
    }

    /// Cancels a pending [failure](Self::fail) of this operation.
    pub fn cancel_failure(&self, operation: Operation) {
        self.state().faults.remove(&operation);
    }

    /// Sets the seed that selects which part of a failing write or sync is still done.
    pub fn set_fault_seed(&self, seed: u64) {
        self.state().random = Random::new(seed);
    }

    /// Limits the total size of all files, in bytes; `None` removes the limit. Pages that were never written
    /// take no space.
    pub fn set_capacity_bytes(&self, capacity_bytes: Option<u64>) {
        self.state().capacity_bytes = capacity_bytes;
    }

    /// Limits the number of files, like the inodes of a file system; `None` removes the limit. At the limit,
    /// creating a file fails with [`io::ErrorKind::StorageFull`]. Directories don't count.
    pub fn set_file_count_max(&self, file_count_max: Option<usize>) {
        self.state().file_count_max = file_count_max;
    }

    /// Makes syncs of files succeed without any effect, like a disk that ignores flushes. Syncs of directories
    /// still work. The setting survives a crash.
    pub fn set_ignores_syncs(&self, ignores_syncs: bool) {
        self.state().ignores_syncs = ignores_syncs;
    }

    /// Flips a bit of a file, on the disk and in the cache. Does nothing if `byte` is beyond the end of the
    /// file.
    pub fn flip_bit(&self, path: &Path, byte: u64, bit: u32) -> Result<(), DiskError> {
        self.damage(path, byte as usize..byte as usize + 1, |byte| *byte ^= 1 << (bit % 8))
    }

    /// Overwrites a page of a file with zeros, on the disk and in the cache, as if the disk had lost a write.
    pub fn lose_page(&self, path: &Path, page: u64) -> Result<(), DiskError> {
        let start = page as usize * PAGE_BYTES;
        self.damage(path, start..start + PAGE_BYTES, |byte| *byte = 0)
    }

    fn damage(
        &self,
        path: &Path,
        range: std::ops::Range<usize>,
        change: impl Fn(&mut u8) + Copy,
    ) -> Result<(), DiskError> {
        let mut state = self.state();
        let id = state.inode_of(path).map_err(|error| DiskError::new(Operation::Open, path, error))?;
        range.for_each(|offset| state.inode(id).damage(offset, change));
        Ok(())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn run<T>(
        &self,
        operation: Operation,
        path: &Path,
        step: impl FnOnce(&mut State) -> io::Result<T>,
    ) -> Result<T, DiskError> {
        step(&mut self.state()).map_err(|error| DiskError::new(operation, path, error))
    }
}

impl fmt::Debug for SimDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimDisk").field("operations", &self.operation_count()).finish_non_exhaustive()
    }
}

impl Disk for SimDisk {
    fn create_dir_all(&self, dir: &Path) -> Result<(), DiskError> {
        self.run(Operation::CreateDir, dir, |state| state.create_dir_all(dir))
    }

    fn open(&self, path: &Path, mode: OpenMode) -> Result<Box<dyn DiskFile>, DiskError> {
        let (inode, boot) = self.run(mode.operation(), path, |state| {
            let inode = state.open(path, mode)?;
            *state.handles.entry(inode).or_default() += 1;
            Ok((inode, state.boot))
        })?;
        let writable = mode != OpenMode::Read;
        Ok(Box::new(SimFile { disk: self.clone(), inode, boot, writable, path: path.to_path_buf() }))
    }

    fn list(&self, dir: &Path) -> Result<Vec<OsString>, DiskError> {
        let paths = self.run(Operation::List, dir, |state| state.list(dir))?;
        Ok(paths.iter().filter_map(|path| path.file_name()).map(OsString::from).collect())
    }

    fn remove(&self, path: &Path) -> Result<(), DiskError> {
        self.run(Operation::Remove, path, |state| state.remove(path))
    }

    fn rename(&self, source: &Path, target: &Path) -> Result<(), DiskError> {
        self.run(Operation::Rename, source, |state| state.rename(source, target))
    }

    fn exists(&self, path: &Path) -> Result<bool, DiskError> {
        self.run(Operation::Exists, path, |state| state.exists(path))
    }

    fn sync_dir(&self, dir: &Path) -> Result<(), DiskError> {
        self.run(Operation::SyncDir, dir, |state| state.sync_dir(dir))
    }

    fn lock(&self, path: &Path) -> Result<DiskLock, LockError> {
        let boot = self.run(Operation::Lock, path, |state| {
            state.observe(Operation::Lock)?;
            state.open(path, OpenMode::Create).map(|_| state.boot)
        })?;
        if !self.state().locks.insert(path.to_path_buf()) {
            return Err(LockError::Locked { path: path.to_path_buf() });
        }
        Ok(DiskLock::new(SimLock { disk: self.clone(), boot, path: path.to_path_buf() }))
    }

    fn free_bytes(&self, dir: &Path) -> Result<u64, DiskError> {
        self.run(Operation::FreeBytes, dir, |state| {
            state.observe(Operation::FreeBytes)?;
            state.check_dir(dir).map(|()| state.free_bytes())
        })
    }
}

/// Simulated fault, as the source of an [`io::Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SimFault {
    /// Input/output error requested with [`SimDisk::fail`].
    #[error("simulated input/output error")]
    Injected,
    /// [`SimDisk::stop_after`] has cut the power.
    #[error("simulated power cut")]
    PowerOff,
    /// The file was opened before the last crash or end of the process.
    #[error("the simulated process that opened this file has ended")]
    Stale,
}

impl From<SimFault> for io::Error {
    fn from(fault: SimFault) -> Self {
        io::Error::other(fault)
    }
}

#[derive(Debug)]
struct SimFile {
    disk: SimDisk,
    inode: InodeId,
    boot: u64,
    writable: bool,
    path: PathBuf,
}

impl Drop for SimFile {
    fn drop(&mut self) {
        let mut state = self.disk.state();
        if state.boot == self.boot {
            state.handles.entry(self.inode).and_modify(|count| *count -= 1);
            state.handles.retain(|_, count| *count > 0);
        }
    }
}

impl SimFile {
    fn run<T>(
        &self,
        operation: Operation,
        step: impl FnOnce(&mut State) -> io::Result<T>,
    ) -> Result<T, DiskError> {
        self.disk.run(operation, &self.path, |state| {
            if state.boot != self.boot {
                return Err(SimFault::Stale.into());
            }
            step(state)
        })
    }

    /// Like [`SimFile::run`], but fails unless the file was opened for writing.
    fn alter<T>(
        &self,
        operation: Operation,
        step: impl FnOnce(&mut State, OperationOutcome) -> io::Result<T>,
    ) -> Result<T, DiskError> {
        self.run(operation, |state| {
            if !self.writable {
                return Err(io::ErrorKind::PermissionDenied.into());
            }
            let fate = state.change(operation)?;
            step(state, fate)
        })
    }

    fn sync(&self) -> Result<(), DiskError> {
        self.run(Operation::Sync, |state| {
            let fate = state.change(Operation::Sync)?;
            let mut random = state.random.clone();
            match fate {
                OperationOutcome::Done if state.ignores_syncs => {}
                OperationOutcome::Done => state.inode(self.inode).sync(),
                OperationOutcome::Fails => state.inode(self.inode).sync_fails(&mut random),
                OperationOutcome::PowerGoes => {}
            }
            state.random = random;
            fate.answer()
        })
    }
}

impl DiskFile for SimFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError> {
        self.run(Operation::Read, |state| {
            state.observe(Operation::Read)?;
            Ok(state.inode(self.inode).read(offset as usize, buffer))
        })
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.alter(Operation::Write, |state, fate| {
            let offset = offset as usize;
            let growth = state.inode(self.inode).growth(offset, bytes.len()) as u64;
            let missing = growth.saturating_sub(state.free_bytes()) as usize;
            let fits = bytes.len().saturating_sub(missing);
            let mut count = if fate == OperationOutcome::Fails { state.random.index(fits + 1) } else { fits };
            if offset.is_multiple_of(SECTOR_BYTES) && bytes.len().is_multiple_of(SECTOR_BYTES) {
                count -= count % SECTOR_BYTES;
            }
            state.inode(self.inode).write(offset, &bytes[..count]);
            fate.answer()?;
            if missing > 0 { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
        })
    }

    fn length(&self) -> Result<u64, DiskError> {
        self.run(Operation::Length, |state| {
            state.observe(Operation::Length)?;
            Ok(state.inode(self.inode).length() as u64)
        })
    }

    fn set_length(&self, length: u64) -> Result<(), DiskError> {
        self.alter(Operation::SetLength, |state, fate| {
            if fate != OperationOutcome::Fails {
                state.inode(self.inode).set_length(length as usize);
            }
            fate.answer()
        })
    }

    fn sync_data(&self) -> Result<(), DiskError> {
        self.sync()
    }

    fn sync_all(&self) -> Result<(), DiskError> {
        self.sync()
    }
}

#[derive(Debug)]
struct SimLock {
    disk: SimDisk,
    boot: u64,
    path: PathBuf,
}

impl Drop for SimLock {
    fn drop(&mut self) {
        let mut state = self.disk.state();
        if state.boot == self.boot {
            state.locks.remove(&self.path);
        }
    }
}
