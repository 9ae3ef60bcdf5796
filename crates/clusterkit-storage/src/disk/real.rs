//! The disk of the operating system.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::{Disk, DiskError, DiskFile, DiskLock, LockError, OpenMode, Operation, parent};

/// Free space from which a recent measurement is good enough, in bytes. Measuring takes longer than a small write.
const AMPLE_BYTES: u64 = 4 << 30;
/// Maximum age of such a measurement. A disk writes only a small part of [`AMPLE_BYTES`] in this time.
const MEASUREMENT_AGE_MAX: Duration = Duration::from_millis(10);

/// Permissions of new directories and files: only their owner has access.
const DIRECTORY_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;

/// The file system of the operating system. Other users can't read the directories and files that it creates.
#[derive(Debug, Default)]
pub struct RealDisk {
    /// The last measurement of the free space in each directory.
    measured: Mutex<BTreeMap<PathBuf, Measurement>>,
}

#[derive(Debug)]
struct Measurement {
    measured_at: Instant,
    free_bytes: u64,
}

impl Disk for RealDisk {
    fn create_dir_all(&self, dir: &Path) -> Result<(), DiskError> {
        create_durably(dir).map_err(failed(Operation::CreateDir, dir))
    }

    fn open(&self, path: &Path, mode: OpenMode) -> Result<Box<dyn DiskFile>, DiskError> {
        let file = options(mode).open(path).map_err(failed(mode.operation(), path))?;
        Ok(Box::new(RealFile { file, path: path.to_path_buf() }))
    }

    fn list(&self, dir: &Path) -> Result<Vec<OsString>, DiskError> {
        let entries = fs::read_dir(dir).map_err(failed(Operation::List, dir))?;
        let names: io::Result<Vec<OsString>> = entries.map(|entry| Ok(entry?.file_name())).collect();
        let mut names = names.map_err(failed(Operation::List, dir))?;
        names.sort();
        Ok(names)
    }

    fn remove(&self, path: &Path) -> Result<(), DiskError> {
        fs::remove_file(path).map_err(failed(Operation::Remove, path))
    }

    fn rename(&self, source: &Path, target: &Path) -> Result<(), DiskError> {
        fs::rename(source, target).map_err(failed(Operation::Rename, source))
    }

    fn exists(&self, path: &Path) -> Result<bool, DiskError> {
        path.try_exists().map_err(failed(Operation::Exists, path))
    }

    fn sync_dir(&self, dir: &Path) -> Result<(), DiskError> {
        sync_directory(dir).map_err(failed(Operation::SyncDir, dir))
    }

    fn lock(&self, path: &Path) -> Result<DiskLock, LockError> {
        let file = options(OpenMode::Create).open(path).map_err(failed(Operation::Lock, path))?;
        match file.try_lock() {
            Ok(()) => Ok(DiskLock::new(file)),
            Err(TryLockError::WouldBlock) => Err(LockError::Locked { path: path.to_path_buf() }),
            Err(TryLockError::Error(error)) => Err(DiskError::new(Operation::Lock, path, error).into()),
        }
    }

    fn free_bytes(&self, dir: &Path) -> Result<u64, DiskError> {
        // Not locked during the measurement, so that a slow file system doesn't make other threads wait.
        if let Some(last) = self.measured.lock().get(dir)
            && last.free_bytes >= AMPLE_BYTES
            && last.measured_at.elapsed() < MEASUREMENT_AGE_MAX
        {
            return Ok(last.free_bytes);
        }
        let stats = rustix::fs::statvfs(dir).map_err(failed(Operation::FreeBytes, dir))?;
        let free_bytes = stats.f_bavail.saturating_mul(stats.f_frsize);
        self.measured
            .lock()
            .insert(dir.to_path_buf(), Measurement { measured_at: Instant::now(), free_bytes });
        Ok(free_bytes)
    }
}

#[derive(Debug)]
struct RealFile {
    file: File,
    path: PathBuf,
}

impl DiskFile for RealFile {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError> {
        fill(&self.file, offset, buffer).map_err(failed(Operation::Read, &self.path))
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.file.write_all_at(bytes, offset).map_err(failed(Operation::Write, &self.path))
    }

    fn length(&self) -> Result<u64, DiskError> {
        Ok(self.file.metadata().map_err(failed(Operation::Length, &self.path))?.len())
    }

    fn set_length(&self, length: u64) -> Result<(), DiskError> {
        self.file.set_len(length).map_err(failed(Operation::SetLength, &self.path))
    }

    fn sync_data(&self) -> Result<(), DiskError> {
        self.file.sync_data().map_err(failed(Operation::Sync, &self.path))
    }

    fn sync_all(&self) -> Result<(), DiskError> {
        self.file.sync_all().map_err(failed(Operation::Sync, &self.path))
    }

    fn check_path(&self, path: &Path) -> Result<(), DiskError> {
        let identity = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
        let open = self.file.metadata().map(identity).map_err(failed(Operation::Exists, path))?;
        let source = match fs::metadata(path).map(identity) {
            Ok(named) if named == open => return Ok(()),
            Err(error) if error.kind() != io::ErrorKind::NotFound => error,
            _ => io::Error::other(
                "the file was removed or replaced while it was open; if the original still exists, move it back before the next start",
            ),
        };
        Err(DiskError::new(Operation::Exists, path, source))
    }
}

fn failed<E: Into<io::Error>>(operation: Operation, path: &Path) -> impl FnOnce(E) -> DiskError {
    move |source| DiskError::new(operation, path, source.into())
}

fn options(mode: OpenMode) -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).write(mode != OpenMode::Read).create(mode == OpenMode::Create).mode(FILE_MODE);
    options
}

/// Creates a directory and its missing parents. Syncs the parent even if the directory already existed, since
/// an earlier process may have ended between creating the directory and syncing its name.
fn create_durably(dir: &Path) -> io::Result<()> {
    let above = parent(dir);
    if dir.parent().is_some() && !above.try_exists()? {
        create_durably(above)?;
    }
    match DirBuilder::new().mode(DIRECTORY_MODE).create(dir) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && dir.is_dir() => {
            match sync_directory(above) {
                // An administrator may have created the directory in a parent that this user can't list.
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
                synced => synced,
            }
        }
        created => created.and_then(|()| sync_directory(above)),
    }
}

fn sync_directory(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

fn fill(file: &File, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match file.read_at(&mut buffer[filled..], offset + filled as u64) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}
