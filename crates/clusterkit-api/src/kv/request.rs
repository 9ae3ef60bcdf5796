//! The requests of clients. Each becomes one or more [`KvCommand`](super::KvCommand)s or [`KvQuery`](super::KvQuery)s.
//!
//! A single write is a [`Write`].

use bytes::Bytes;

use super::{ScanCursor, StoredValue, Write, WriteOutcome};

/// Reads the entry of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Get(pub Bytes);

/// Reads the version, size and expiry of the entry of a key, without its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GetInfo(pub Bytes);

/// Carries out several writes of one partition in their order, all or none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteAtomic(pub Vec<Write>);

/// Carries out several operations on any partitions: all writes, then all reads. The writes of one partition are carried out all or
/// none. Each partition succeeds or fails separately, and the reads are not a consistent snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch(pub Vec<BatchOperation>);

/// One operation of a [`Batch`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BatchOperation {
    /// Reads the entry of a key.
    Get(Bytes),
    /// Changes an entry.
    Write(Write),
}

impl BatchOperation {
    /// Returns the key.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        match self {
            Self::Get(key) => key,
            Self::Write(write) => &write.key,
        }
    }
}

/// The result of one operation of a [`Batch`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BatchOutcome {
    /// The entry; `None` if the key doesn't exist.
    Read(Option<StoredValue>),
    /// The result of the write.
    Written(WriteOutcome),
}

/// Lists the keys that begin with a prefix, in pages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListKeys {
    /// The start of the keys. An empty prefix lists all keys of the namespace.
    pub prefix: Bytes,
    /// The position after the previous page; `None` for the first page.
    pub cursor: Option<ScanCursor>,
    /// Maximum number of keys of the page.
    pub limit: u32,
    /// True to return values, too.
    pub with_values: bool,
}

/// Deletes all keys that begin with a prefix. Returns their number.
///
/// The deletion isn't atomic: after an error, some keys may be deleted, and the same request deletes the rest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeletePrefix {
    /// The start of the keys.
    pub prefix: Bytes,
    /// True to confirm that an empty prefix deletes every key of the namespace.
    pub all: bool,
}

/// Counts the keys of a namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CountKeys;

/// Opens a session with the partition of a key, for requests that take effect once, however often they are sent. Any key of the
/// partition can be used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenSession(pub Bytes);
