//! The interface to the file system.
//!
//! Calls block. The documentation of each call says what survives a crash; that is the least that all
//! supported platforms guarantee. The contents of a file survive once [`DiskFile::sync_data`] has returned, a
//! name survives once [`Disk::sync_dir`] has returned, and nothing else is guaranteed to survive.
//!
//! After a failed sync, the state of all bytes written since the last successful sync is unknown for good,
//! because the operating system may have marked the pages clean. Never sync again; stop the node.

mod real;

use std::any::Any;
use std::ffi::OsString;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

pub use real::RealDisk;

/// A file system. The crate `clusterkit-sim-disk` has a simulated one, for tests.
pub trait Disk: Send + Sync + fmt::Debug + 'static {
    /// Creates a directory and its missing parents. They survive a crash once this method has returned.
    fn create_dir_all(&self, dir: &Path) -> Result<(), DiskError>;

    /// Opens a file. If the file was created, its name survives a crash only after [`Disk::sync_dir`].
    fn open(&self, path: &Path, mode: OpenMode) -> Result<Box<dyn DiskFile>, DiskError>;

    /// Returns the names of the files and directories in a directory, sorted. Doesn't descend into
    /// subdirectories.
    fn list(&self, dir: &Path) -> Result<Vec<OsString>, DiskError>;

    /// Removes a file. The removal survives a crash only after [`Disk::sync_dir`].
    fn remove(&self, path: &Path) -> Result<(), DiskError>;

    /// Renames a file within its directory, atomically replacing an existing file at `target`; or renames a
    /// directory, for which `target` must not exist. The new name survives a crash only after
    /// [`Disk::sync_dir`].
    fn rename(&self, source: &Path, target: &Path) -> Result<(), DiskError>;

    /// Returns true if a file or directory exists at `path`.
    fn exists(&self, path: &Path) -> Result<bool, DiskError>;

    /// Makes all creations, renames and removals in a directory survive a crash.
    fn sync_dir(&self, dir: &Path) -> Result<(), DiskError>;

    /// Takes an exclusive lock on a file without waiting, and creates the file if it is missing. The lock
    /// ends when the returned guard is dropped or the process ends.
    fn lock(&self, path: &Path) -> Result<DiskLock, LockError>;

    /// Returns the free space for files below a directory, in bytes. This is an estimate, since other
    /// programs may write, too.
    fn free_bytes(&self, dir: &Path) -> Result<u64, DiskError>;
}

/// An open file. It stays usable after its name was removed or replaced.
pub trait DiskFile: Send + Sync + fmt::Debug {
    /// Reads bytes from `offset` into `buffer` and returns their number. The number is smaller than the
    /// buffer only at the end of the file.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError>;

    /// Writes all of `bytes` at `offset`. A gap between the end of the file and `offset` is filled with
    /// zeros. After an error, any part of `bytes` may have been written. A write of whole sectors, however,
    /// changes each sector completely or not at all, also in a crash.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<(), DiskError>;

    /// Returns the file's length, in bytes.
    fn length(&self) -> Result<u64, DiskError>;

    /// Truncates the file or extends it with zeros.
    fn set_length(&self, length: u64) -> Result<(), DiskError>;

    /// Makes the file's contents and length survive a crash.
    fn sync_data(&self) -> Result<(), DiskError>;

    /// Like [`DiskFile::sync_data`], but also syncs the file's other metadata.
    fn sync_all(&self) -> Result<(), DiskError>;

    /// Fails if `path` no longer names this file, because another program has removed or replaced the file or a
    /// directory above it. The default, for disks that no other program can change, never fails.
    fn check_path(&self, _path: &Path) -> Result<(), DiskError> {
        Ok(())
    }
}

/// Access mode for opening a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// Reads and writes. Creates the file if it is missing.
    Create,
    /// Only reads. The file must exist.
    Read,
    /// Reads and writes. The file must exist.
    Write,
}

impl OpenMode {
    /// Returns the operation that errors of opening a file in this mode name.
    pub fn operation(self) -> Operation {
        match self {
            OpenMode::Create => Operation::Create,
            OpenMode::Read | OpenMode::Write => Operation::Open,
        }
    }
}

/// A disk operation, as named in errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
#[derive(strum::Display)]
#[strum(serialize_all = "lowercase")]
pub enum Operation {
    /// Create a file by opening it.
    Create,
    /// Create a directory.
    #[strum(to_string = "create the directory")]
    CreateDir,
    /// Check whether a file or directory exists.
    #[strum(to_string = "look up")]
    Exists,
    /// Get the free space.
    #[strum(to_string = "get the free space of")]
    FreeBytes,
    /// Get the length of a file.
    #[strum(to_string = "get the length of")]
    Length,
    /// List a directory.
    List,
    /// Lock a file.
    Lock,
    /// Open an existing file.
    Open,
    /// Read from a file.
    Read,
    /// Remove a file.
    Remove,
    /// Rename a file or directory.
    Rename,
    /// Truncate or extend a file.
    #[strum(to_string = "set the length of")]
    SetLength,
    /// Sync a file.
    Sync,
    /// Sync a directory.
    #[strum(to_string = "sync the directory")]
    SyncDir,
    /// Write to a file.
    Write,
}

/// Error of a disk operation. A failed read changed nothing. After any other failure, the change may have
/// happened, wholly or in part, and a crash may still undo or complete it.
#[derive(Debug, thiserror::Error)]
#[error("cannot {operation} {}", path.display())]
#[non_exhaustive]
pub struct DiskError {
    /// The failed operation.
    pub operation: Operation,
    /// The file or directory.
    pub path: PathBuf,
    /// The error of the operating system.
    pub source: io::Error,
}

impl DiskError {
    /// Creates an error from the operation, its path and the error of the operating system.
    pub fn new(operation: Operation, path: &Path, source: io::Error) -> Self {
        DiskError { operation, path: path.to_path_buf(), source }
    }

    /// Returns the kind of the operating system's error.
    pub fn kind(&self) -> io::ErrorKind {
        self.source.kind()
    }
}

impl From<DiskError> for io::Error {
    fn from(error: DiskError) -> Self {
        io::Error::new(error.kind(), error)
    }
}

/// Error of taking a lock. Nothing changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LockError {
    /// The disk failed to open or lock the file.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// Another holder has the lock, usually another process. Retry after it has ended.
    #[error("{} is already locked; stop the process that uses it", path.display())]
    Locked {
        /// Path of the lock file.
        path: PathBuf,
    },
}

/// Guard that releases a file lock when dropped.
#[derive(Debug)]
pub struct DiskLock {
    _held: Box<dyn Any + Send + Sync>,
}

impl DiskLock {
    /// Creates a guard from a value that releases the lock when dropped.
    pub fn new(held: impl Any + Send + Sync) -> Self {
        DiskLock { _held: Box::new(held) }
    }
}

/// Returns the directory that contains `path`.
pub fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(dir) if !dir.as_os_str().is_empty() => dir,
        _ => Path::new("."),
    }
}
