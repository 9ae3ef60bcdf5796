//! Errors of state stores.

use std::error::Error;
use std::fmt;
use std::path::PathBuf;

use bytes::Bytes;

use super::ReplicaKey;
use crate::checked::ReadFileError;
use crate::disk::DiskError;
use crate::limits::{
    STATE_BATCH_BYTES_MAX, STATE_CHANGES_MAX, STATE_FILES_MAX, STATE_KEY_BYTES_MAX, STATE_VALUE_BYTES_MAX,
};

/// Error of a state store that the caller didn't cause.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StateError {
    /// Stored data differs from the data that was written. Nothing was changed or returned. Don't retry: take
    /// the replica out of all in-sync sets and copy it from another node. A damaged page takes its whole file
    /// out of service, with all replicas in it, until [`StateStore::replace_damaged`](super::StateStore::replace_damaged).
    #[error(transparent)]
    Damaged(#[from] Damage),
    /// The disk failed. After a failed write or sync, only the state of the last checkpoint is certain, and
    /// the store refuses all later calls: stop the node. A failed read takes its file out of service, and
    /// later calls report the file as [`DamageKind::Unreadable`]. A full disk has the error kind
    /// [`StorageFull`](std::io::ErrorKind::StorageFull).
    #[error("the disk of the state store failed")]
    Disk(#[from] DiskError),
    /// redb returned an unexpected error. Nothing changed. This happens only if the store has a bug.
    #[error("the storage engine returned an unexpected error; report this as a bug")]
    Engine(#[source] Box<dyn Error + Send + Sync>),
    /// The entry isn't in memory. Only views of [`StateStore::read_in_memory`](super::StateStore::read_in_memory)
    /// return this.
    #[error("the entry is not in memory; use a view that reads from disk")]
    NotInMemory,
    /// An earlier call failed. Nothing changed. Stop the node.
    #[error(
        "the state store has stopped because an earlier operation failed; check the disk, then open the store again"
    )]
    Poisoned,
}

/// Error of applying a batch or installing a replica. No change of the batch is visible, and the existing
/// replica is unchanged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WriteError {
    /// The installed entries don't match the expected digest. Copy the replica again.
    #[error("the copy differs from its source: {pushed} entries received, {expected} expected; copy again")]
    Different {
        /// Number of pushed entries.
        pushed: u64,
        /// Expected number of entries.
        expected: u64,
    },
    /// The disk has too little free space, even after an early checkpoint. Retry when there is more.
    #[error("not enough disk space: {free_bytes} bytes free, {needed_bytes} needed; free disk space")]
    Full {
        /// Free disk space, in bytes.
        free_bytes: u64,
        /// Required free space, in bytes. Includes the headroom and the data that the next checkpoint may
        /// write.
        needed_bytes: u64,
    },
    /// The offset of the batch is not higher than the last applied offset.
    #[error("cannot apply entry {offset}: entries up to {applied} are already applied; skip it")]
    NotNewer {
        /// Offset of the refused batch.
        offset: u64,
        /// Last applied offset.
        applied: u64,
    },
    /// The installed copy is older than the state that was applied meanwhile. Log entries up to that state may
    /// already be released. Copy a newer state.
    #[error(
        "the copy is outdated: it ends at entry {offset}, but entries up to {applied} are already applied; \
         use a newer copy"
    )]
    Outdated {
        /// Applied offset of the copy.
        offset: u64,
        /// Applied offset of the existing replica.
        applied: u64,
    },
    /// The replica was created, dropped or replaced since the installation began. Start again if the copy is
    /// still needed.
    #[error("the replica was created, dropped or replaced since the installation began; start again")]
    Replaced,
    /// The store failed.
    #[error(transparent)]
    State(#[from] StateError),
    /// A key exceeds [`STATE_KEY_BYTES_MAX`] or a value exceeds [`STATE_VALUE_BYTES_MAX`]. A retry can't
    /// help.
    #[error(
        "entry {position} is too large \
         (limit {STATE_KEY_BYTES_MAX} bytes for keys, {STATE_VALUE_BYTES_MAX} for values); shorten it"
    )]
    TooLarge {
        /// Index of the entry among the given ones, starting at 0.
        position: usize,
    },
    /// More than [`STATE_CHANGES_MAX`] entries or [`STATE_BATCH_BYTES_MAX`] bytes were given at once. Split
    /// them.
    #[error(
        "{entries} entries with {bytes} bytes are too many at once \
         (limits {STATE_CHANGES_MAX} and {STATE_BATCH_BYTES_MAX}); split them"
    )]
    TooMany {
        /// Number of entries.
        entries: usize,
        /// Size of all keys and values, in bytes.
        bytes: usize,
    },
}

/// Error of opening a state store.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The number of files in the options is 0, exceeds [`STATE_FILES_MAX`], or differs from that of the
    /// existing store. Nothing changed.
    #[error(
        "invalid file count {asked}; use the existing count ({stored}), or 1 to {STATE_FILES_MAX} if new"
    )]
    FileCount {
        /// Number of files in the options.
        asked: u16,
        /// Number of files of the existing store, or 0 if there is none.
        stored: u16,
    },
    /// The files belong to another store. Nothing changed.
    #[error("the state store in {} belongs to another data directory (store id {found:032x})", dir.display())]
    Foreign {
        /// Path of the directory.
        dir: PathBuf,
        /// Id of the store that owns the files.
        found: u128,
    },
    /// The manifest is damaged or has an unsupported version. Nothing changed. For an unsupported version, use the release
    /// that wrote it. Otherwise set the directory aside and
    /// copy the replicas from other nodes.
    #[error("the manifest of the state store cannot be used")]
    Manifest(#[source] ReadFileError),
    /// The directory has files of a state store, but the manifest is missing. Nothing changed. Set the
    /// directory aside and copy the replicas from other nodes.
    #[error("{} has files of a state store, but the file `manifest` is missing", dir.display())]
    ManifestMissing {
        /// Path of the directory.
        dir: PathBuf,
    },
    /// A file is damaged, or the disk or the storage engine failed. If a file is damaged, set it aside with
    /// [`RedbStore::set_aside`](super::RedbStore::set_aside) and copy its replicas from other nodes.
    #[error(transparent)]
    State(#[from] StateError),
    /// The file was written by a newer version of the program. Nothing changed. Use that version.
    #[error(
        "{} has version {version}, which this program does not support; use a newer program",
        path.display()
    )]
    Unsupported {
        /// Path of the file.
        path: PathBuf,
        /// Version in the file's header.
        version: u16,
    },
}

impl From<DiskError> for OpenError {
    fn from(error: DiskError) -> Self {
        OpenError::State(error.into())
    }
}

impl From<Damage> for OpenError {
    fn from(damage: Damage) -> Self {
        OpenError::State(damage.into())
    }
}

/// Stored data that differs from the data that was written.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Damage {
    /// Kind of damage.
    pub kind: DamageKind,
    /// Path of the damaged file, or `None` for a store in memory.
    pub path: Option<PathBuf>,
    /// The damaged replica. If `None`, all replicas of the file may be damaged.
    pub replica: Option<ReplicaKey>,
    /// Key of the damaged entry, or the last key that was read before the damage.
    pub key: Option<Bytes>,
}

impl Damage {
    pub(super) fn new(kind: DamageKind) -> Self {
        Damage { kind, path: None, replica: None, key: None }
    }

    pub(super) fn in_file(kind: DamageKind, path: &std::path::Path) -> Self {
        Damage { path: Some(path.to_path_buf()), ..Damage::new(kind) }
    }

    /// Adds the replica and the key, unless they are already set.
    pub(super) fn at(mut self, replica: ReplicaKey, key: Option<&[u8]>) -> Self {
        self.replica.get_or_insert(replica);
        self.key = self.key.or_else(|| key.map(Bytes::copy_from_slice));
        self
    }
}

impl Error for Damage {}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.kind)?;
        if let Some(path) = &self.path {
            write!(f, ": {}", path.display())?;
        }
        if let Some(ReplicaKey(replica)) = self.replica {
            write!(f, ", replica {replica}")?;
        }
        match &self.key {
            Some(key) => write!(f, ", key {key:?}"),
            None => Ok(()),
        }
    }
}

/// Kind of damage to stored data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DamageKind {
    /// The checksums of the pages belong to another moment than the header: the disk lost or changed data that
    /// it had reported as durable.
    #[error("the checksums of the pages do not match the header")]
    Checksums,
    /// The entries of a replica don't match its digest: entries are missing or surplus.
    #[error("the entries of a replica do not match its digest")]
    Digest,
    /// The checksum of an entry doesn't match its replica, key and value.
    #[error("the checksum of an entry does not match")]
    Entry,
    /// The header of the file is damaged.
    #[error("the header is damaged")]
    Header,
    /// The file is missing or too short.
    #[error("the file is missing or too short")]
    Length,
    /// A page differs from the data that was written.
    #[error("page {page} is damaged")]
    Page {
        /// Number of the page, starting at 0.
        page: u64,
    },
    /// The file is older than the last checkpoint that included it.
    #[error("the file is older than its last checkpoint")]
    RolledBack,
    /// The row of a replica, which has its offset and digest, is damaged.
    #[error("the metadata of a replica is damaged")]
    Row,
    /// The storage engine found inconsistent pages.
    #[error("the pages are inconsistent")]
    Structure,
    /// The disk failed to read the file, and the file is out of service.
    #[error("the disk failed to read the file")]
    Unreadable,
}
