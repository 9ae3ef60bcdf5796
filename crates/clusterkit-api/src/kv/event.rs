//! Events for clients that watch keys.

use bytes::Bytes;
use clusterkit_core::replica::LogTime;
use serde::{Deserialize, Serialize};

use super::Version;
use super::limits::EVENT_VALUE_BYTES_MAX;

/// A change of an entry.
///
/// Events come in the order of the log. All events of one command have the same version. They are in the
/// order of keys, and those of a sweep in the order in which the entries expired. If a batch changes a key
/// several times, there is one event with the final result.
///
/// An expired entry has exactly one [`Expired`](KvEventKind::Expired) event: when it is swept, when its
/// prefix is deleted, or immediately before a new entry of the same key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KvEvent {
    /// The key.
    pub key: Bytes,
    /// Version of the change. It never decreases from one event of a partition to the next.
    pub version: Version,
    /// The change.
    pub kind: KvEventKind,
}

/// The kind of a change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KvEventKind {
    /// The entry was deleted.
    Deleted,
    /// The entry expired and was removed. The expiry may have been earlier than the event.
    Expired,
    /// The entry was created, or its value or expiry changed.
    Put {
        /// The current value.
        value: EventValue,
        /// Time at which the entry expires. `None` if it never does.
        expires_at: Option<LogTime>,
    },
}

/// The value of a changed entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventValue {
    /// The value is larger than [`EVENT_VALUE_BYTES_MAX`]. Read it by its key.
    Omitted {
        /// Size of the value, in bytes.
        value_bytes: u32,
    },
    /// The complete value.
    Whole(Bytes),
}

impl EventValue {
    /// Creates the value of an event. Values above [`EVENT_VALUE_BYTES_MAX`] are omitted.
    #[must_use]
    pub fn of(value: &Bytes) -> Self {
        if value.len() <= EVENT_VALUE_BYTES_MAX {
            Self::Whole(value.clone())
        } else {
            Self::Omitted { value_bytes: u32::try_from(value.len()).expect("a value is far below 4 GiB") }
        }
    }
}
