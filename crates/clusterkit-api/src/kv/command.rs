//! Commands that change keys and values.

use std::time::Duration;

use bytes::Bytes;
use clusterkit_core::replica::LogTime;
use serde::{Deserialize, Serialize};

use super::limits::{BATCH_BYTES_MAX, BATCH_WRITES_MAX, KEY_BYTES_MAX, TTL_MAX, VALUE_BYTES_MAX};
use super::{KvLimit, KvRefusal, RefusedWrite, Version};
use crate::codec::{self, millis};

/// A change of keys and values. Returns a [`KvResponse`](super::KvResponse).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KvCommand {
    /// Carries out several writes, all or none. First all conditions are checked against the state before the
    /// batch. Then the writes are carried out in order, and each sees the changes of those before it.
    ///
    /// Limits: [`BATCH_WRITES_MAX`] writes, [`BATCH_BYTES_MAX`] bytes of keys and values in the request, and
    /// [`BATCH_WRITTEN_BYTES_MAX`](super::limits::BATCH_WRITTEN_BYTES_MAX) bytes of changed entries. A batch may
    /// be empty.
    Batch(#[serde(deserialize_with = "codec::bounded::<BATCH_WRITES_MAX, _, _>")] Vec<Write>),
    /// Removes entries whose keys begin with a prefix, in the order of keys. If the response says that there
    /// are more, repeat the command. Entries that are written in the meantime may be removed, too.
    DeletePrefix {
        /// Start of the keys. An empty prefix matches every key.
        prefix: Bytes,
        /// Maximum number of entries to remove, from 1 to
        /// [`REMOVED_ENTRIES_MAX`](super::limits::REMOVED_ENTRIES_MAX). Other values are clamped. Fewer are
        /// removed if the entries are large.
        entries_max: u32,
    },
    /// Removes expired entries of all namespaces of the partition, in the order in which they expired. Reads
    /// don't return expired entries, but they take up space until they are swept. If the response says that
    /// there are more, repeat the command.
    Sweep {
        /// Maximum number of entries to remove, as in [`DeletePrefix`](Self::DeletePrefix).
        entries_max: u32,
    },
    /// A single write.
    Write(Write),
}

impl KvCommand {
    /// Checks everything that doesn't depend on the state. Call this before sending the command: a refused
    /// command takes up space in the log, too.
    ///
    /// # Errors
    ///
    /// Returns the first invalid write and the reason.
    pub fn check(&self) -> Result<(), RefusedWrite> {
        match self {
            Self::Batch(writes) => check_batch(writes),
            Self::DeletePrefix { prefix, .. } => Ok(check_prefix(prefix)?),
            Self::Sweep { .. } => Ok(()),
            Self::Write(write) => Ok(write.check()?),
        }
    }

    /// Returns true if the command can add data. When the disk is nearly full, only other commands are
    /// accepted.
    pub fn may_grow(&self) -> bool {
        match self {
            Self::Batch(writes) => writes.iter().any(|write| write.change.may_grow()),
            Self::DeletePrefix { .. } | Self::Sweep { .. } => false,
            Self::Write(write) => write.change.may_grow(),
        }
    }
}

/// A conditional change of one entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[must_use]
pub struct Write {
    /// The key, 1 to [`KEY_BYTES_MAX`] bytes.
    pub key: Bytes,
    /// The condition. If it doesn't hold, nothing changes.
    pub condition: Condition,
    /// The change.
    pub change: Change,
}

impl Write {
    /// Creates a write without a condition.
    pub fn new(key: impl Into<Bytes>, change: Change) -> Self {
        Self { key: key.into(), condition: Condition::Any, change }
    }

    /// Sets a value that never expires.
    pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self::new(key, Change::Put { value: value.into(), expiry: Expiry::Never })
    }

    /// Removes an entry if it exists.
    pub fn delete(key: impl Into<Bytes>) -> Self {
        Self::new(key, Change::Delete)
    }

    /// Sets the condition of the write.
    pub fn only_if(self, condition: Condition) -> Self {
        Self { condition, ..self }
    }

    fn check(&self) -> Result<(), KvRefusal> {
        check_key(&self.key)?;
        KvLimit::ValueBytes.check(self.change.bytes(), VALUE_BYTES_MAX)?;
        match &self.change {
            Change::Expire(deadline)
            | Change::GetSet { expiry: Expiry::Set(deadline), .. }
            | Change::Put { expiry: Expiry::Set(deadline), .. } => deadline.check(),
            _ => Ok(()),
        }
    }
}

/// The change of an entry. An expired entry counts as missing. Every change gives the entry a new version, a
/// change of the expiry, too.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Appends these bytes to the value. A missing value counts as empty. The expiry stays.
    Append(Bytes),
    /// Changes nothing: only checks the condition.
    Check,
    /// Subtracts from a number. The value is read and written as for [`Increment`](Self::Increment).
    Decrement {
        /// The number to subtract; may be negative.
        by: i64,
    },
    /// Removes the entry. Succeeds if it is missing, too.
    Delete,
    /// Sets the time at which the entry expires. Refused if the entry is missing.
    Expire(Deadline),
    /// Adds to a number. The value must be the decimal text of an `i64`, without spaces, plus sign or leading
    /// zeros. A missing value counts as 0. The expiry stays.
    Increment {
        /// The number to add; may be negative.
        by: i64,
    },
    /// Removes the expiry of the entry. Refused if the entry is missing. Changes nothing if it has no expiry.
    Persist,
    /// Creates the entry or replaces its value.
    Put {
        /// The value, at most [`VALUE_BYTES_MAX`] bytes.
        value: Bytes,
        /// The expiry.
        expiry: Expiry,
    },
    /// Like [`Put`](Self::Put), and returns the replaced value. Refused if this value is larger than
    /// [`OLD_VALUE_BYTES_MAX`](super::limits::OLD_VALUE_BYTES_MAX).
    GetSet {
        /// The new value, at most [`VALUE_BYTES_MAX`] bytes.
        value: Bytes,
        /// The expiry.
        expiry: Expiry,
    },
}

impl Change {
    fn may_grow(&self) -> bool {
        match self {
            Self::Append(..)
            | Self::Decrement { .. }
            | Self::GetSet { .. }
            | Self::Increment { .. }
            | Self::Put { .. } => true,
            Self::Check | Self::Delete | Self::Expire(..) | Self::Persist => false,
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Append(value) | Self::GetSet { value, .. } | Self::Put { value, .. } => value.len(),
            _ => 0,
        }
    }
}

/// A condition for a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Condition {
    /// No condition.
    #[default]
    Any,
    /// The entry exists.
    MustExist,
    /// The entry doesn't exist.
    MustNotExist,
    /// The entry exists and has this version.
    VersionIs(Version),
}

/// The expiry of an entry that is put.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Expiry {
    /// Keeps the expiry of the replaced entry. A new entry never expires.
    Keep,
    /// The entry never expires.
    #[default]
    Never,
    /// The entry expires at this time.
    Set(Deadline),
}

/// The time at which an entry expires, by the clock of the partition's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Deadline {
    /// Time to live in milliseconds, rounded up, counted from the log time of the command: above 0, at most
    /// [`TTL_MAX`].
    After(#[serde(with = "millis")] Duration),
    /// Point in time. If it has passed, the entry expires immediately.
    At(LogTime),
}

impl Deadline {
    fn check(self) -> Result<(), KvRefusal> {
        let is_valid = match self {
            Self::After(ttl) => !ttl.is_zero() && ttl <= TTL_MAX,
            Self::At(time) => time < LogTime(u64::MAX),
        };
        if is_valid { Ok(()) } else { Err(KvRefusal::DeadlineInvalid) }
    }

    /// Returns the point in time. It is below `u64::MAX`, which stands for entries that never expire.
    pub fn time(self, now: LogTime) -> LogTime {
        match self {
            Self::After(ttl) => LogTime(now.0.saturating_add(millis::of(ttl)).min(u64::MAX - 1)),
            Self::At(time) => time,
        }
    }
}

fn check_batch(writes: &[Write]) -> Result<(), RefusedWrite> {
    KvLimit::BatchWrites.check(writes.len(), BATCH_WRITES_MAX)?;
    for (position, write) in writes.iter().enumerate() {
        write.check().map_err(|refusal| RefusedWrite::at(position, refusal))?;
    }
    let bytes = writes.iter().map(|write| write.key.len() + write.change.bytes()).sum();
    Ok(KvLimit::BatchBytes.check(bytes, BATCH_BYTES_MAX)?)
}

pub(super) fn check_key(key: &[u8]) -> Result<(), KvRefusal> {
    if key.is_empty() {
        return Err(KvRefusal::KeyEmpty);
    }
    KvLimit::KeyBytes.check(key.len(), KEY_BYTES_MAX)
}

pub(super) fn check_prefix(prefix: &[u8]) -> Result<(), KvRefusal> {
    KvLimit::KeyBytes.check(prefix.len(), KEY_BYTES_MAX)
}
