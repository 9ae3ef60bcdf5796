//! Responses of the key-value service to commands.

use bytes::Bytes;
use clusterkit_core::replica::LogTime;
use serde::{Deserialize, Serialize};

use super::Version;
use crate::Refused;

/// The result of a [`KvCommand`](super::KvCommand).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KvResponse {
    /// The batch was carried out. Has the result of each write, in the order of the request.
    BatchWritten(Vec<WriteOutcome>),
    /// Entries with the prefix were removed.
    PrefixDeleted {
        /// Number of removed entries, without those that had already expired.
        deleted: u32,
        /// True if there may be more entries. Repeat the command to remove them.
        more: bool,
    },
    /// The command was refused. Nothing changed.
    Refused(RefusedWrite),
    /// Expired entries were removed.
    Swept {
        /// Number of removed entries.
        expired: u32,
        /// True if there are more expired entries. Repeat the command to remove them.
        more: bool,
    },
    /// The write was carried out.
    Written(WriteOutcome),
}

/// The result of one write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriteOutcome {
    /// Bytes were appended to the value.
    Appended {
        /// Size of the new value, in bytes.
        value_bytes: u32,
        /// New version of the entry.
        version: Version,
    },
    /// The condition holds. Nothing changed.
    Checked,
    /// The entry doesn't exist any more.
    Deleted {
        /// True if the entry existed before.
        existed: bool,
    },
    /// The expiry of the entry was set.
    Expires {
        /// Time at which the entry expires.
        expires_at: LogTime,
        /// New version of the entry.
        version: Version,
    },
    /// The entry never expires.
    Persisted {
        /// True if the entry had an expiry before. Otherwise it wasn't changed.
        changed: bool,
        /// Current version of the entry.
        version: Version,
    },
    /// The number was changed.
    Number {
        /// The new number.
        value: i64,
        /// New version of the entry.
        version: Version,
    },
    /// The value was set.
    Put {
        /// True if the entry existed before.
        replaced: bool,
        /// New version of the entry.
        version: Version,
    },
    /// The value was set, and the old value is returned.
    GetSet {
        /// The replaced value. `None` if the entry didn't exist.
        old_value: Option<Bytes>,
        /// New version of the entry.
        version: Version,
    },
}

impl WriteOutcome {
    /// Returns the version of the entry after the write. `None` if the write deleted the entry or only checked
    /// a condition.
    #[must_use]
    pub fn version(&self) -> Option<Version> {
        match self {
            Self::Appended { version, .. }
            | Self::Expires { version, .. }
            | Self::GetSet { version, .. }
            | Self::Number { version, .. }
            | Self::Persisted { version, .. }
            | Self::Put { version, .. } => Some(*version),
            Self::Checked | Self::Deleted { .. } => None,
        }
    }
}

/// A write, or a command as a whole, was refused. Nothing changed.
pub type RefusedWrite = Refused<KvRefusal>;

impl RefusedWrite {
    /// Converts the position in this command to the position in a larger request. `positions` has, for each
    /// write of the command, its position in the request.
    #[must_use]
    pub fn among(self, positions: &[usize]) -> Self {
        match positions.get(self.position as usize) {
            Some(position) if !self.refusal.is_of_all() => Self::at(*position, self.refusal),
            _ => self,
        }
    }
}

/// Reason why a command or query was refused. Nothing changed. A retry helps only if the state has changed
/// since.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum KvRefusal {
    /// The cursor doesn't belong to a scan with this prefix. Start the scan again.
    #[error("the cursor doesn't belong to this scan; start again without a cursor")]
    CursorInvalid,
    /// The time to live is 0 or above [`TTL_MAX`](super::limits::TTL_MAX), or the point in time is
    /// `u64::MAX`. A retry doesn't help.
    #[error("invalid time to live; use a duration above 0 and of at most 1000 years")]
    DeadlineInvalid,
    /// The entry should be missing, but exists. Read the entry and decide again.
    #[error("the key already exists, at version {}; use another key, or omit the condition", version.0)]
    Exists {
        /// Current version of the entry.
        version: Version,
    },
    /// The key is empty. A retry doesn't help.
    #[error("the key is empty; use at least one byte")]
    KeyEmpty,
    /// The value isn't the decimal text of an `i64`. A retry helps after the value was replaced.
    #[error(
        "the value isn't a 64-bit integer such as 42, without spaces, line breaks or leading zeros; replace it first"
    )]
    NotANumber,
    /// The entry doesn't exist. A retry helps after it was created.
    #[error("there is no such key; check the key and the namespace")]
    NotFound,
    /// The result is out of the range of an `i64`.
    #[error("the result doesn't fit into a signed 64-bit number; use a smaller amount")]
    NumberOverflow,
    /// A limit is exceeded. A retry doesn't help, except for an append after the value became smaller.
    #[error("{} ({size}, limit {limit}); {}", what.problem(), what.advice())]
    TooLarge {
        /// The limit that is exceeded.
        what: KvLimit,
        /// The actual size.
        size: u64,
        /// The maximum size.
        limit: u64,
    },
    /// The entry doesn't have the expected version. Read the entry and decide again.
    #[error("{}", mismatch(*current))]
    VersionMismatch {
        /// Current version of the entry. `None` if it doesn't exist.
        current: Option<Version>,
    },
}

fn mismatch(current: Option<Version>) -> String {
    match current {
        Some(Version(version)) => {
            format!("the key has version {version}, not the expected version; read the key again")
        }
        None => {
            "there is no such key, so it doesn't have the expected version; read the key again".to_owned()
        }
    }
}

/// A limit of the key-value store. The values are constants in [`limits`](super::limits).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum KvLimit {
    /// Size of the keys and values in a batch, in bytes.
    BatchBytes,
    /// Number of writes in a batch.
    BatchWrites,
    /// Size of all entries that a batch writes, in bytes.
    BatchWrittenBytes,
    /// Length of a key or prefix, in bytes.
    KeyBytes,
    /// Number of keys in a query.
    Keys,
    /// Size of a value, in bytes.
    ValueBytes,
    /// Size of the replaced values that a command returns, in bytes.
    OldValueBytes,
}

impl KvRefusal {
    /// Returns true if the reason is about a batch as a whole, not about one of its writes.
    #[must_use]
    pub fn is_of_all(&self) -> bool {
        matches!(self, Self::TooLarge { what: KvLimit::BatchBytes | KvLimit::BatchWrites, .. })
    }
}

impl KvLimit {
    /// Checks a size.
    ///
    /// # Errors
    ///
    /// Returns [`KvRefusal::TooLarge`] if the size is above the limit.
    pub fn check(self, size: usize, limit: usize) -> Result<(), KvRefusal> {
        let (size, limit) = (size as u64, limit as u64);
        if size <= limit { Ok(()) } else { Err(KvRefusal::TooLarge { what: self, size, limit }) }
    }

    fn advice(self) -> &'static str {
        match self {
            Self::BatchBytes | Self::BatchWrites | Self::BatchWrittenBytes | Self::Keys => {
                "split the request"
            }
            Self::KeyBytes => "use a shorter key",
            Self::ValueBytes => "split the value across several keys",
            Self::OldValueBytes => "read the value, then write with its version as the condition",
        }
    }

    fn problem(self) -> &'static str {
        match self {
            Self::BatchBytes => "the keys and values of the batch have too many bytes",
            Self::BatchWrites => "the batch has too many writes",
            Self::BatchWrittenBytes => "the batch writes too many bytes",
            Self::KeyBytes => "the key has too many bytes",
            Self::Keys => "the query has too many keys",
            Self::ValueBytes => "the value has too many bytes",
            Self::OldValueBytes => "the replaced values have too many bytes to return",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_limit_and_the_actual_value() {
        let check = |refusal: KvRefusal, expect: &str| assert_eq!(refusal.to_string(), expect);
        let too_large = KvRefusal::TooLarge { what: KvLimit::KeyBytes, size: 5_000, limit: 4_096 };
        check(too_large, "the key has too many bytes (5000, limit 4096); use a shorter key");
        let current = Some(Version(17));
        check(
            KvRefusal::VersionMismatch { current },
            "the key has version 17, not the expected version; read the key again",
        );
    }

    #[test]
    fn among_converts_positions_to_those_of_the_request() {
        let check = |position, refusal, expect| {
            assert_eq!(
                RefusedWrite { position, refusal }.among(&[2, 5]),
                RefusedWrite { position: expect, refusal }
            );
        };
        check(0, KvRefusal::NotANumber, 2);
        check(1, KvRefusal::NotANumber, 5);
        check(0, KvRefusal::TooLarge { what: KvLimit::BatchWrites, size: 9, limit: 8 }, 0);
    }
}
