//! The applied state of all replicas of a node. Each replica is an ordered map from byte strings to byte
//! strings, with the offset of the last applied log entry.
//!
//! Only the log makes a write durable. A state store holds the result of applying the log, so that the log
//! need not be replayed from its beginning. There are two implementations: [`RedbStore`] on disk, and
//! [`MemoryStore`] for state that may be lost with the process. One suite tests both.
//!
//! # Guarantees
//!
//! - [`StateStore::apply`] makes a batch and its offset visible together, or neither. It needs no sync, except
//!   when a file has to grow or disk space is low.
//! - The next [`StateStore::checkpoint`] makes everything durable that was applied before. After a crash,
//!   each replica has the state and offset of the last checkpoint or of a later moment, never a mixture. So
//!   replay the log from [`StateStore::applied_offset`]; log entries up to the offsets that a checkpoint
//!   returned can be released. The same applies to [`Install::finish`] and [`StateStore::drop_replica`].
//! - An unfinished installation is never visible, not even after a crash. A finished installation never sets
//!   a replica back to an older offset, and never replaces another replica than the one that existed when the
//!   installation began.
//! - The store never returns a wrong value. It reports data that the disk changed or lost as [`Damage`], with
//!   its location. Damage affects at most one file, and [`StateStore::replace_damaged`] makes a damaged file usable
//!   again.
//! - A batch is refused before anything is written if the disk has no room for it and for everything that the
//!   next checkpoint has to write. When space is low, a checkpoint is made early.
//! - After a failed write or sync, all later calls are refused. Stop the node, and open the store in a new
//!   process.
//!
//! # Digests
//!
//! The digest of a replica is the sum, modulo 2^128, of one hash for each entry: the 128-bit XXH3 hash of the
//! value, seeded with the 64-bit XXH3 hash of the key. The sum doesn't depend on the order of the entries. A
//! change costs only the hashes of the old and the new entry. Two replicas that applied the same log entries
//! have equal digests at equal offsets, also in different kinds of stores. Digests detect accidental differences, not
//! entries that an attacker chose.

mod digest;
mod error;
mod memory;
mod redb;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;

use bytes::Bytes;

pub use self::digest::Digest;
pub use self::error::{Damage, DamageKind, OpenError, StateError, WriteError};
pub use self::memory::MemoryStore;
pub use self::redb::{Options, RedbStore};

use crate::limits::{
    STATE_BATCH_BYTES_MAX, STATE_CHANGES_MAX, STATE_ENTRIES_MAX, STATE_KEY_BYTES_MAX, STATE_VALUE_BYTES_MAX,
};

/// The state of all replicas of a node. All calls block and can be made from any thread. See the
/// [module](self) for the guarantees.
pub trait StateStore: Send + Sync + fmt::Debug + 'static {
    /// Returns true if checkpoints survive the end of the process. Otherwise, all replicas are missing after
    /// a restart, and have to be copied from other nodes.
    fn is_durable(&self) -> bool;

    /// Applies changes in order and stores the offset of their log entry, both atomically. Creates the replica
    /// if it doesn't exist. The offset must be higher than the last applied offset.
    fn apply(&self, replica: ReplicaKey, changes: &[Change], offset: u64) -> Result<(), WriteError>;

    /// Returns the value of a key, or `None` if the key or the replica doesn't exist.
    fn get(&self, replica: ReplicaKey, key: &[u8]) -> Result<Option<Bytes>, StateError>;

    /// Returns entries in key order from a consistent view. Returns no entries if the replica doesn't exist.
    fn range(&self, replica: ReplicaKey, query: &Query<'_>) -> Result<RangeResult, StateError>;

    /// Returns the offset of the last applied log entry, or `None` if the replica doesn't exist.
    fn applied_offset(&self, replica: ReplicaKey) -> Result<Option<u64>, StateError>;

    /// Returns the digest of a replica, with the number of entries and the applied offset, or `None` if the
    /// replica doesn't exist. Costs at most as much as writing the changes since the last checkpoint.
    fn digest(&self, replica: ReplicaKey) -> Result<Option<Digest>, StateError>;

    /// Returns all replicas with their applied offsets.
    fn replicas(&self) -> Result<Replicas, StateError>;

    /// Returns a consistent view of a replica for queries, while writes continue, or `None` if the replica doesn't
    /// exist. Entries that are replaced or removed meanwhile take up space until the view is dropped.
    fn view(&self, replica: ReplicaKey) -> Result<Option<Box<dyn StateView>>, StateError>;

    /// Calls `read` with a consistent view of the part of a replica that is in memory. Never waits for a disk or
    /// for other long work, and doesn't call `read` if it would have to, or if the replica doesn't exist. The view
    /// fails with [`StateError::NotInMemory`] for everything else. Writes to other replicas, too, may wait until
    /// `read` returns, so it has to be short.
    fn read_in_memory(&self, replica: ReplicaKey, read: &mut dyn FnMut(&dyn StateView));

    /// Applies the changes that `prepare` returns, like [`apply`](Self::apply), if that takes no more than
    /// memory. `prepare` gets a view like that of [`read_in_memory`](Self::read_in_memory), and has to be short. It
    /// isn't called if the store would have to wait or to write to a disk, or if the replica doesn't exist. Nothing
    /// else may change the replica meanwhile.
    fn apply_in_memory(
        &self,
        replica: ReplicaKey,
        prepare: &mut PrepareChanges<'_>,
    ) -> Result<(), WriteError>;

    /// Returns a snapshot of a replica that can be copied to another node while writes continue, or `None` if
    /// the replica doesn't exist. Costs as much as [`digest`](Self::digest), and takes up space like a
    /// [view](Self::view).
    fn snapshot(&self, replica: ReplicaKey) -> Result<Option<Snapshot>, StateError>;

    /// Starts to replace a replica with a copy from another node, or to create it. Until [`Install::finish`],
    /// the existing replica is unchanged and can be written.
    fn install(&self, replica: ReplicaKey) -> Result<Box<dyn Install>, WriteError>;

    /// Removes a replica at once; [`StateStore::reclaim`] frees its space later. Does nothing if the replica
    /// doesn't exist.
    fn drop_replica(&self, replica: ReplicaKey) -> Result<(), StateError>;

    /// Removes up to `entries_max` entries (at most
    /// [`STATE_RECLAIM_ENTRIES_MAX`](crate::limits::STATE_RECLAIM_ENTRIES_MAX)) of dropped or replaced
    /// replicas and of unfinished installations. Skips damaged files and reports them.
    fn reclaim(&self, entries_max: usize) -> Result<ReclaimResult, StateError>;

    /// Makes everything durable that was applied before this call. Returns the durable offset of each replica:
    /// log entries up to there are no longer needed. Skips damaged files and reports them; the result has no
    /// offsets for them.
    fn checkpoint(&self) -> Result<Replicas, StateError>;

    /// Returns the disk space that the store uses. All zeros for a store in memory.
    fn disk_use(&self) -> DiskUse;

    /// Compacts one file to return the space of removed entries to the disk. Without compaction, only new
    /// entries of the store reuse this space. Returns true if a file was compacted; then call again.
    ///
    /// Requests to the replicas of the file wait while it is compacted, as long as reading its entries
    /// several times takes. So `pressure` decides which files are worth it.
    /// The next [`StateStore::checkpoint`] shortens the file.
    fn compact(&self, pressure: DiskPressure) -> Result<bool, StateError>;

    /// Removes damaged data, so that other nodes can send it again. Afterwards, the damaged replica is
    /// missing; in a store on disk, all replicas in the same file are. Damage of a single entry or of a
    /// digest doesn't need this: drop the replica or install it again.
    ///
    /// First take the replicas out of all in-sync sets, and stop applying log entries to them: a later batch
    /// would create a replica that has only the entries of this batch. In a store on disk, the damaged file
    /// is kept as `<number>.damaged`, replacing an earlier one; you can delete it. Does nothing if the file
    /// or replica was already replaced, so retries are safe.
    fn replace_damaged(&self, damage: &Damage) -> Result<(), StateError>;

    /// Returns true if the damage names this replica, or if [`replace_damaged`](Self::replace_damaged) would
    /// remove it.
    fn is_affected(&self, replica: ReplicaKey, damage: &Damage) -> bool;

    /// Checks the next `units_max` pages and entries (at most
    /// [`STATE_SCRUB_UNITS_MAX`](crate::limits::STATE_SCRUB_UNITS_MAX)), continuing where the last call
    /// ended. The result reports any damage; the scrub continues after it.
    fn scrub(&self, units_max: usize) -> Result<ScrubResult, StateError>;
}

/// Computes changes from the state of a replica. Returns them with the offset of their log entry, or `None` to
/// change nothing.
pub type PrepareChanges<'a> = dyn FnMut(&dyn StateView) -> Option<(Vec<Change>, u64)> + 'a;

/// A consistent view of a replica.
pub trait StateView: Send + Sync + fmt::Debug {
    /// Returns the offset of the last log entry that was applied to this view.
    fn applied_offset(&self) -> u64;

    /// Returns the value of a key, or `None` if the key doesn't exist.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError>;

    /// Returns entries in key order.
    fn range(&self, query: &Query<'_>) -> Result<RangeResult, StateError>;
}

/// All entries of a replica at one moment, to be copied.
#[derive(Debug)]
pub struct Snapshot {
    view: Box<dyn StateView>,
    digest: Digest,
    /// The last key that was returned.
    after: Option<Bytes>,
    is_complete: bool,
}

impl Snapshot {
    /// Creates a snapshot of all entries of `view`, whose digest is `digest`.
    pub fn new(view: impl StateView + 'static, digest: Digest) -> Self {
        Self { view: Box::new(view), digest, after: None, is_complete: false }
    }

    /// Returns the applied offset, the number of entries and the digest, to verify the copy after installation.
    pub fn digest(&self) -> Digest {
        self.digest
    }

    /// Returns the next entries in key order: as many as fit into `bytes_max` bytes (at most
    /// [`STATE_BATCH_BYTES_MAX`]), but at least one. Returns `None` at the end.
    pub fn next_chunk(&mut self, bytes_max: usize) -> Result<Option<Vec<(Bytes, Bytes)>>, StateError> {
        if self.is_complete {
            return Ok(None);
        }
        let start = self.after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let mut found = self.view.range(&Query { start, bytes_max, ..Query::default() });
        if let Err(StateError::Damaged(damage)) = &mut found {
            damage.key = damage.key.take().or_else(|| self.after.clone());
        }
        let RangeResult { entries, is_complete } = found?;
        self.is_complete = is_complete;
        let Some((last, _)) = entries.last() else { return Ok(None) };
        self.after = Some(last.clone());
        Ok(Some(entries))
    }
}

/// An installation: the replacement of a replica by a copy. Dropping it leaves the replica unchanged.
pub trait Install: Send + fmt::Debug {
    /// Adds entries, in any order. Pushing an entry again replaces it.
    fn push(&mut self, entries: &[(Bytes, Bytes)]) -> Result<(), WriteError>;

    /// Replaces the replica with the pushed entries, if they match the `expected` digest. All reads that
    /// start later see the new state. The offset must not be lower than that of the existing replica. Fails if
    /// the replica was created, dropped or replaced since the installation began.
    fn finish(self: Box<Self>, expected: Digest) -> Result<(), WriteError>;
}

/// Id of a replica on this node, chosen by the caller. The id of a dropped replica can be reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplicaKey(pub u64);

/// A change of one entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Removes the entry, if it exists.
    Delete {
        /// Key of the entry.
        key: Bytes,
    },
    /// Creates the entry, or replaces its value.
    Put {
        /// Key of the entry: 0 to [`STATE_KEY_BYTES_MAX`] bytes.
        key: Bytes,
        /// New value: 0 to [`STATE_VALUE_BYTES_MAX`] bytes.
        value: Bytes,
    },
}

impl Change {
    /// Creates a change that sets the value of a key, or deletes the entry if `value` is `None`.
    pub fn new(key: Bytes, value: Option<Bytes>) -> Self {
        match value {
            Some(value) => Change::Put { key, value },
            None => Change::Delete { key },
        }
    }

    /// Returns the key of the changed entry, and its new value unless it is deleted.
    pub fn parts(&self) -> (&Bytes, Option<&Bytes>) {
        match self {
            Change::Delete { key } => (key, None),
            Change::Put { key, value } => (key, Some(value)),
        }
    }
}

/// Range of entries to read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Query<'a> {
    /// Lower bound of the keys.
    pub start: Bound<&'a [u8]>,
    /// Upper bound of the keys.
    pub end: Bound<&'a [u8]>,
    /// Order in which entries are read.
    pub order: Order,
    /// Maximum number of entries, up to [`STATE_ENTRIES_MAX`].
    pub entries_max: usize,
    /// Maximum size of all keys and values, in bytes, up to [`STATE_BATCH_BYTES_MAX`]. At least one entry is
    /// returned, whatever its size.
    pub bytes_max: usize,
}

impl Default for Query<'_> {
    fn default() -> Self {
        Query {
            start: Bound::Unbounded,
            end: Bound::Unbounded,
            order: Order::Ascending,
            entries_max: STATE_ENTRIES_MAX,
            bytes_max: STATE_BATCH_BYTES_MAX,
        }
    }
}

impl Query<'_> {
    /// Returns true if there can't be any key between the bounds.
    pub fn is_empty(&self) -> bool {
        match (self.start, self.end) {
            (Bound::Included(start), Bound::Included(end)) => start > end,
            (Bound::Included(start) | Bound::Excluded(start), Bound::Excluded(end))
            | (Bound::Excluded(start), Bound::Included(end)) => start >= end,
            _ => false,
        }
    }
}

/// Order of entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Smallest key first.
    Ascending,
    /// Largest key first.
    Descending,
}

/// Result of reading a range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeResult {
    /// Keys and values, in the requested order.
    pub entries: Vec<(Bytes, Bytes)>,
    /// True if these are all entries between the bounds. Otherwise, read on after the last key.
    pub is_complete: bool,
}

impl RangeResult {
    /// Returns the complete result of a range without entries.
    fn empty() -> Self {
        RangeResult { entries: Vec::new(), is_complete: true }
    }
}

/// Replicas of a store with their offsets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replicas {
    /// Offset of each undamaged replica in the files that could be read.
    pub offsets: BTreeMap<ReplicaKey, u64>,
    /// Damage that was found. Take the named replica, or all replicas of the damaged file if none is named,
    /// out of all in-sync sets. These replicas may be missing from `offsets`, which doesn't mean that they
    /// were dropped.
    pub damages: Vec<Damage>,
}

impl Replicas {
    fn append(&mut self, mut more: Replicas) {
        self.offsets.append(&mut more.offsets);
        self.damages.append(&mut more.damages);
    }
}

/// How urgently the disk needs the space of removed entries. See [`StateStore::compact`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskPressure {
    /// Like [`Moderate`](Self::Moderate), but only for files with at most
    /// [`STATE_COMPACT_LIVE_BYTES_MAX`](crate::limits::STATE_COMPACT_LIVE_BYTES_MAX) of entries.
    None,
    /// Files up to [`STATE_COMPACT_BYTES_MAX`](crate::limits::STATE_COMPACT_BYTES_MAX) are compacted, once their space
    /// has been free for several checkpoints: new entries might reuse it soon.
    Moderate,
    /// Files of any size are compacted without delay.
    High,
}

/// Disk usage of a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskUse {
    /// Size of the store's files, in bytes, including free pages.
    pub file_bytes: u64,
    /// Maximum number of bytes that the next checkpoint may write. If less disk space is free, the checkpoint
    /// fails and the store stops.
    pub unwritten_bytes: u64,
}

/// Result of [`StateStore::reclaim`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReclaimResult {
    /// Number of removed entries.
    pub entries: usize,
    /// Damage that was found and skipped.
    pub damages: Vec<Damage>,
    /// True if there is nothing left to reclaim.
    pub is_complete: bool,
}

/// Result of [`StateStore::scrub`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScrubResult {
    /// Number of checked pages. Pages that were not read or written since the store was opened are not
    /// included: the ones in use are read together with the entries, and counted in the next scrub.
    pub pages: u64,
    /// Number of checked entries.
    pub entries: u64,
    /// Damage that was found. Take the named replica, or all replicas of the damaged file if none is named,
    /// out of all in-sync sets.
    pub damages: Vec<Damage>,
    /// True if the scrub has checked everything. The next call starts over.
    pub is_complete: bool,
}

/// Collects the entries of one read up to its limits.
#[derive(Debug)]
struct EntryCollector {
    found: RangeResult,
    entries_max: usize,
    bytes_left: usize,
}

impl EntryCollector {
    fn new(query: &Query<'_>) -> Self {
        EntryCollector {
            found: RangeResult::empty(),
            entries_max: query.entries_max.min(STATE_ENTRIES_MAX),
            bytes_left: query.bytes_max.min(STATE_BATCH_BYTES_MAX),
        }
    }

    /// Adds an entry if it fits. Otherwise marks the result as incomplete, and returns false.
    fn push(&mut self, key: Bytes, value: Bytes) -> bool {
        let (count, bytes) = (self.found.entries.len(), key.len() + value.len());
        if count >= self.entries_max || (bytes > self.bytes_left && count > 0) {
            self.found.is_complete = false;
            return false;
        }
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
        self.found.entries.push((key, value));
        true
    }
}

/// Checks the sizes of entries before anything is written. Returns the size of all keys and values, in bytes.
fn check_sizes(
    mut sizes: impl ExactSizeIterator<Item = (usize, usize)> + Clone,
) -> Result<usize, WriteError> {
    let entries = sizes.len();
    let bytes = sizes.clone().map(|(key, value)| key + value).sum();
    if entries > STATE_CHANGES_MAX || bytes > STATE_BATCH_BYTES_MAX {
        return Err(WriteError::TooMany { entries, bytes });
    }
    match sizes.position(|(key, value)| key > STATE_KEY_BYTES_MAX || value > STATE_VALUE_BYTES_MAX) {
        Some(position) => Err(WriteError::TooLarge { position }),
        None => Ok(bytes),
    }
}

fn check_changes(changes: &[Change]) -> Result<usize, WriteError> {
    let parts = changes.iter().map(Change::parts);
    check_sizes(parts.map(|(key, value)| (key.len(), value.map_or(0, Bytes::len))))
}

/// Checks that `offset` is higher than the applied offset of a replica, if the replica exists.
fn check_offset(applied: Option<u64>, offset: u64) -> Result<(), WriteError> {
    match applied {
        Some(applied) if applied >= offset => Err(WriteError::NotNewer { offset, applied }),
        _ => Ok(()),
    }
}

fn check_entries(entries: &[(Bytes, Bytes)]) -> Result<usize, WriteError> {
    check_sizes(entries.iter().map(|(key, value)| (key.len(), value.len())))
}

/// Checks that an installation that ends at `offset` doesn't set a replica back, if the replica exists.
fn check_not_outdated(applied: Option<u64>, offset: u64) -> Result<(), WriteError> {
    match applied {
        Some(applied) if applied > offset => Err(WriteError::Outdated { offset, applied }),
        _ => Ok(()),
    }
}
