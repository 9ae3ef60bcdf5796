//! Queries that read keys and values, and their results.

use std::time::Duration;

use bytes::Bytes;
use clusterkit_core::replica::LogTime;
use serde::{Deserialize, Serialize};

use super::command::{check_key, check_prefix};
use super::limits::{KEY_BYTES_MAX, KEYS_MAX};
use super::{KvLimit, KvRefusal, Version};
use crate::codec;

/// A query of keys and values. Returns a [`KvQueryResult`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KvQuery {
    /// Reads the version, size and expiry of the entries of at most [`KEYS_MAX`] keys, without their values.
    Describe(#[serde(deserialize_with = "codec::bounded::<KEYS_MAX, _, _>")] Vec<Bytes>),
    /// Returns the time at which the next entry of the partition expires, in any namespace. The leader then proposes a
    /// [`Sweep`](super::KvCommand::Sweep).
    ExpiryDue,
    /// Reads the entry of a key.
    Read(Bytes),
    /// Reads the entries of at most [`KEYS_MAX`] keys at one point in time.
    ReadMany(#[serde(deserialize_with = "codec::bounded::<KEYS_MAX, _, _>")] Vec<Bytes>),
    /// Reads the entries whose keys begin with a prefix, in the order of keys, in pages.
    Scan(Scan),
    /// Returns the size of the namespace in this partition.
    Stats,
    /// Reads like [`ReadMany`](Self::ReadMany), but all entries or none. Refused with [`KvLimit::ValueBytes`] if the
    /// values are too large.
    ReadUpTo {
        /// At most [`KEYS_MAX`] keys.
        #[serde(deserialize_with = "codec::bounded::<KEYS_MAX, _, _>")]
        keys: Vec<Bytes>,
        /// Maximum size of all values, in bytes, at most [`READ_BYTES_MAX`](super::limits::READ_BYTES_MAX).
        bytes_max: u32,
    },
}

impl KvQuery {
    /// Checks everything that doesn't depend on the state.
    ///
    /// # Errors
    ///
    /// Returns the reason why the query is invalid.
    pub fn check(&self) -> Result<(), KvRefusal> {
        match self {
            Self::Describe(keys) | Self::ReadMany(keys) | Self::ReadUpTo { keys, .. } => check_keys(keys),
            Self::ExpiryDue | Self::Stats => Ok(()),
            Self::Read(key) => check_key(key),
            Self::Scan(scan) => scan.check(),
        }
    }
}

/// A page of a scan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scan {
    /// Start of the keys. An empty prefix matches every key.
    pub prefix: Bytes,
    /// Cursor of the previous page. `None` for the first page.
    pub cursor: Option<Bytes>,
    /// Maximum number of entries, from 1 to [`PAGE_ENTRIES_MAX`](super::limits::PAGE_ENTRIES_MAX). Other
    /// values are clamped.
    pub entries_max: u32,
    /// Maximum size of keys and values, in bytes, at most [`READ_BYTES_MAX`](super::limits::READ_BYTES_MAX).
    /// The first entry is returned even if it is larger.
    pub bytes_max: u32,
    /// True to return values, too.
    pub with_values: bool,
}

impl Scan {
    /// Creates a scan for the first page of a prefix, with values and the maximum page size.
    #[must_use]
    pub fn new(prefix: impl Into<Bytes>) -> Self {
        Self {
            prefix: prefix.into(),
            cursor: None,
            entries_max: u32::MAX,
            bytes_max: u32::MAX,
            with_values: true,
        }
    }

    fn check(&self) -> Result<(), KvRefusal> {
        check_prefix(&self.prefix)?;
        let is_own = |cursor: &Bytes| cursor.starts_with(&self.prefix) && cursor.len() <= KEY_BYTES_MAX;
        if self.cursor.as_ref().is_none_or(is_own) { Ok(()) } else { Err(KvRefusal::CursorInvalid) }
    }
}

fn check_keys(keys: &[Bytes]) -> Result<(), KvRefusal> {
    KvLimit::Keys.check(keys.len(), KEYS_MAX)?;
    keys.iter().try_for_each(|key| check_key(key))
}

/// The result of a [`KvQuery`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KvQueryResult {
    /// The metadata of each key, in the order of the request; `None` for missing keys.
    Described {
        /// Version, size and expiry of each entry.
        entries: Vec<Option<EntryInfo>>,
        /// The current time of the partition's log, to calculate the remaining time to live.
        now: LogTime,
    },
    /// The time at which the first entry that hasn't been swept expires; may be in the past. `None` if no entry
    /// expires.
    ExpiryDue(Option<LogTime>),
    /// A page of a scan.
    Page {
        /// The entries, in the order of keys. May be empty although there are more pages.
        entries: Vec<ScanEntry>,
        /// Cursor of the next page. `None` if the scan is complete.
        cursor: Option<Bytes>,
    },
    /// The entry. `None` if the key doesn't exist.
    Read(Option<StoredValue>),
    /// Several entries, in the order of the request; `None` for missing keys. The list may be shorter than the
    /// request, to limit its size, but has at least one element: send another request for the remaining keys.
    ReadMany(Vec<Option<StoredValue>>),
    /// The query was refused.
    Refused(KvRefusal),
    /// The size of the namespace in the partition.
    Stats(KvStats),
}

/// The metadata of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryInfo {
    /// Version of the entry.
    pub version: Version,
    /// Time at which the entry expires. `None` if it never does.
    pub expires_at: Option<LogTime>,
    /// Size of the value, in bytes.
    pub value_bytes: u32,
}

impl EntryInfo {
    /// Returns the remaining time to live. `None` if the entry never expires.
    #[must_use]
    pub fn ttl(&self, now: LogTime) -> Option<Duration> {
        self.expires_at.map(|at| Duration::from_millis(at.0.saturating_sub(now.0)))
    }
}

/// The value of an entry, with its version and expiry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredValue {
    /// The value.
    pub bytes: Bytes,
    /// Version of the entry.
    pub version: Version,
    /// Time at which the entry expires. `None` if it never does.
    pub expires_at: Option<LogTime>,
}

/// An entry of a scan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanEntry {
    /// The key.
    pub key: Bytes,
    /// Version, size and expiry.
    pub description: EntryInfo,
    /// The value, if the scan returns values.
    pub value: Option<Bytes>,
}

/// The size of a namespace in a partition. Expired entries count until they are swept.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KvStats {
    /// Number of keys.
    pub keys: u64,
    /// Total size of the values, in bytes.
    pub value_bytes: u64,
}
