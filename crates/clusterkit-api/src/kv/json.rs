//! The JSON bodies of the routes below `/v1/kv`. The server and the clients share these types.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{BatchOutcome, EventValue, KvEvent, KvEventKind, ScanEntry, StoredValue, WriteOutcome};
use crate::text::{text_or_base64, to_base64};
use crate::time::rfc3339;
use crate::{LogPosition, OperationError};

#[cfg(feature = "openapi")]
use utoipa::ToSchema;

/// Result of a write. Fields that don't apply to the kind of write are left out.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct KvWritten {
    /// The new version of the entry, which is also its `ETag`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// For a put or getset: true if a value was replaced.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replaced: Option<bool>,
    /// For a getset: the replaced value, in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub old_value_base64: Option<String>,
    /// For a delete: true if the key existed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub existed: Option<bool>,
    /// For an increment or decrement: the new number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub number: Option<i64>,
    /// For an append: the new size of the value, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_bytes: Option<u32>,
    /// For an expire: the time at which the key expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
    /// For a persist: true if the key would have expired.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub changed: Option<bool>,
}

impl From<WriteOutcome> for KvWritten {
    fn from(outcome: WriteOutcome) -> Self {
        let mut written = Self { version: outcome.version().map(|version| version.0), ..Self::default() };
        match outcome {
            WriteOutcome::Appended { value_bytes, .. } => written.value_bytes = Some(value_bytes),
            WriteOutcome::Checked => {}
            WriteOutcome::Deleted { existed } => written.existed = Some(existed),
            WriteOutcome::Expires { expires_at, .. } => written.expires_at = Some(rfc3339(expires_at)),
            WriteOutcome::GetSet { old_value, .. } => {
                written.replaced = Some(old_value.is_some());
                written.old_value_base64 = old_value.as_deref().map(to_base64);
            }
            WriteOutcome::Number { value, .. } => written.number = Some(value),
            WriteOutcome::Persisted { changed, .. } => written.changed = Some(changed),
            WriteOutcome::Put { replaced, .. } => written.replaced = Some(replaced),
        }
        written
    }
}

/// The remaining time to live of a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct KvTtl {
    /// The remaining time to live, as in `29500ms` or `30s`; null if the key doesn't expire.
    pub ttl: Option<String>,
    /// The time at which the key expires; null if it doesn't.
    pub expires_at: Option<String>,
    /// The version of the entry.
    pub version: u64,
    /// The size of the value, in bytes.
    pub value_bytes: u32,
}

/// Several operations in one request.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
#[serde(deny_unknown_fields)]
pub struct KvBatch {
    /// True to carry out all operations or none. All keys must then be in one partition, and no operation may read. Otherwise
    /// the operations of each partition are carried out separately.
    #[serde(default)]
    pub atomic: bool,
    /// The operations. Writes are carried out before reads.
    pub operations: Vec<KvOperation>,
}

/// The kind of an operation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "the routes of the same names describe them")]
pub enum KvOperationKind {
    Append,
    Check,
    Decr,
    Delete,
    Expire,
    #[default]
    Get,
    Getset,
    Incr,
    Persist,
    Put,
}

/// One operation. Fields that don't apply to its kind are refused.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
#[serde(deny_unknown_fields)]
#[must_use]
pub struct KvOperation {
    /// The kind of the operation.
    pub op: KvOperationKind,
    /// The key, if it is text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The key in base64, if it is not text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_base64: Option<String>,
    /// For `put`, `getset` and `append`: the value, if it is text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// For `put`, `getset` and `append`: the value in base64, if it is not text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
    /// For `incr` and `decr`: the amount, 1 by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<i64>,
    /// For `put`, `getset` and `expire`: the time to live, as in `30s`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl: Option<String>,
    /// For `put`, `getset` and `expire`: the time at which the key expires, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at_ms: Option<u64>,
    /// For `put` and `getset`: true to keep the expiry of the value that is replaced.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_ttl: Option<bool>,
    /// For writes: write only if the key has this version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_version: Option<u64>,
    /// For writes: write only if the key doesn't exist.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_absent: Option<bool>,
    /// For writes: write only if the key exists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_exists: Option<bool>,
}

impl KvOperation {
    /// An operation on a key.
    pub fn new(op: KvOperationKind, key: &[u8]) -> Self {
        let (key, key_base64) = text_or_base64(key);
        Self { op, key, key_base64, ..Self::default() }
    }

    /// Sets the value, in base64: as text, one byte could take six in JSON.
    pub fn value(self, value: &[u8]) -> Self {
        Self { value: None, value_base64: Some(to_base64(value)), ..self }
    }
}

/// The results of a batch, in the order of its operations.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct KvResults {
    /// One result for each operation.
    pub results: Vec<KvResult>,
    /// Log position of each partition in which an operation has succeeded.
    #[serde(default)]
    pub places: Vec<LogPosition>,
}

/// The result of one operation.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct KvResult {
    /// For a write: its result.
    #[serde(flatten)]
    pub written: KvWritten,
    /// For a `get`: the entry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub entry: Option<KvFound>,
    /// The error, if the operation failed. Operations of other partitions may have succeeded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<OperationError>,
}

/// The result of a `get`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct KvFound {
    /// True if the key exists.
    pub found: bool,
    /// The value, in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
    /// The version of the entry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// The time at which the key expires; left out if it doesn't.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
}

impl From<BatchOutcome> for KvResult {
    fn from(outcome: BatchOutcome) -> Self {
        match outcome {
            BatchOutcome::Read(value) => Self { entry: Some(value.into()), ..Self::default() },
            BatchOutcome::Written(outcome) => Self { written: outcome.into(), ..Self::default() },
        }
    }
}

impl From<Option<StoredValue>> for KvFound {
    fn from(value: Option<StoredValue>) -> Self {
        let Some(value) = value else { return Self::default() };
        Self {
            found: true,
            value_base64: Some(to_base64(&value.bytes)),
            version: Some(value.version.0),
            expires_at: value.expires_at.map(rfc3339),
        }
    }
}

/// A page of keys.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct KvPage {
    /// The keys, in the order of their partitions, then of their bytes.
    pub items: Vec<KvEntry>,
    /// The start of the next page; null after the last page.
    pub next_cursor: Option<String>,
    /// Log position of each partition that was read for this page.
    #[serde(default)]
    pub places: Vec<LogPosition>,
}

/// A key, with its value if values were requested.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct KvEntry {
    /// The key, if it is text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The key in base64, if it is not text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_base64: Option<String>,
    /// The version of the entry.
    pub version: u64,
    /// The size of the value, in bytes.
    pub value_bytes: u32,
    /// The time at which the key expires; left out if it doesn't.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
    /// The time at which the key expires, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at_ms: Option<u64>,
    /// The value in base64, if values were requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
}

impl From<ScanEntry> for KvEntry {
    fn from(entry: ScanEntry) -> Self {
        let (key, key_base64) = text_or_base64(&entry.key);
        let info = entry.description;
        Self {
            key,
            key_base64,
            version: info.version.0,
            value_bytes: info.value_bytes,
            expires_at: info.expires_at.map(rfc3339),
            expires_at_ms: info.expires_at.map(|at| at.0),
            value_base64: entry.value.map(|value| to_base64(&value)),
        }
    }
}

/// The number of keys that were deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct KvDeleted {
    /// The number of keys.
    pub deleted: u64,
    /// Log position of each partition after the deletion, even if it had no such key.
    #[serde(default)]
    pub places: Vec<LogPosition>,
}

/// A session: its requests take effect once, however often they are sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct KvSession {
    /// The name of the session. The header `ck-request` of its requests is this name, a dot, and the number of the request.
    pub session: String,
}

/// A change of a watched key. Fields that don't apply to its kind are left out.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[must_use]
pub struct KvChange {
    /// `put`, `deleted`, `expired`, or `lost` if changes before this one were missed.
    pub kind: String,
    /// The partition of the key.
    pub partition: u32,
    /// The key, if it is text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The key in base64, if it is not text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_base64: Option<String>,
    /// The version of the entry, or of the command that removed it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// The new value in base64; left out if it is larger than 64 KiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
    /// The size of the new value, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_bytes: Option<u32>,
    /// The time at which the key expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<String>,
    /// The position of the watch in this partition, as in `5:17:3`; left out if more changes of the same batch follow.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub position: Option<String>,
}

impl KvChange {
    /// Changes of a partition were missed.
    pub fn lost(partition: u32) -> Self {
        Self { kind: "lost".to_owned(), partition, ..Self::default() }
    }

    /// A change of a key.
    pub fn new(partition: u32, event: &KvEvent) -> Self {
        let (key, key_base64) = text_or_base64(&event.key);
        let change = Self { key, key_base64, version: Some(event.version.0), ..Self::lost(partition) };
        match &event.kind {
            KvEventKind::Deleted => Self { kind: "deleted".to_owned(), ..change },
            KvEventKind::Expired => Self { kind: "expired".to_owned(), ..change },
            KvEventKind::Put { value, expires_at } => {
                let (value_base64, value_bytes) = match value {
                    EventValue::Whole(value) => (Some(to_base64(value)), u32::try_from(value.len()).ok()),
                    EventValue::Omitted { value_bytes } => (None, Some(*value_bytes)),
                };
                let expires_at = expires_at.map(rfc3339);
                Self { kind: "put".to_owned(), value_base64, value_bytes, expires_at, ..change }
            }
        }
    }
}

/// The latest position of a watch in each partition. Displayed like the id of an event, for a request that continues the watch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WatchPositions(BTreeMap<String, String>);

impl WatchPositions {
    /// Updates the partitions that `text` names: the id of an event, or the `position` of a change.
    pub fn update(&mut self, text: &str) {
        let positions = text.split(',').filter(|position| !position.is_empty());
        let partition = |position: &str| position.split(':').next().unwrap_or_default().to_owned();
        self.0.extend(positions.map(|position| (partition(position), position.to_owned())));
    }
}

impl fmt::Display for WatchPositions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.values().map(String::as_str).collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use clusterkit_core::replica::LogTime;

    use super::super::{EntryInfo, Version};
    use super::*;

    #[test]
    fn each_outcome_has_its_own_fields() {
        let check = |outcome: WriteOutcome, expect: &str| {
            assert_eq!(serde_json::to_string(&KvWritten::from(outcome)).expect("JSON"), expect);
        };
        let version = Version(9);
        check(WriteOutcome::Put { replaced: false, version }, r#"{"version":9,"replaced":false}"#);
        check(WriteOutcome::Deleted { existed: true }, r#"{"existed":true}"#);
        check(WriteOutcome::Number { value: -1, version }, r#"{"version":9,"number":-1}"#);
        check(WriteOutcome::Appended { value_bytes: 3, version }, r#"{"version":9,"value_bytes":3}"#);
        let expires_at = LogTime(0);
        let expect = r#"{"version":9,"expires_at":"1970-01-01T00:00:00.000Z"}"#;
        check(WriteOutcome::Expires { expires_at, version }, expect);
        check(WriteOutcome::Persisted { changed: true, version }, r#"{"version":9,"changed":true}"#);
        let expect = r#"{"version":9,"replaced":true,"old_value_base64":"aGk="}"#;
        check(WriteOutcome::GetSet { old_value: Some("hi".into()), version }, expect);
        check(WriteOutcome::Checked, "{}");
    }

    #[test]
    fn keys_are_text_where_possible() {
        let entry = |key: &'static [u8], expires_at| ScanEntry {
            key: Bytes::from_static(key),
            description: EntryInfo { version: Version(7), expires_at, value_bytes: 2 },
            value: Some(Bytes::from_static(b"hi")),
        };
        let check = |entry: ScanEntry, expect: serde_json::Value| {
            assert_eq!(serde_json::to_value(KvEntry::from(entry)).expect("JSON"), expect);
        };
        let expect = serde_json::json!({"key": "a", "version": 7, "value_bytes": 2, "value_base64": "aGk="});
        check(entry(b"a", None), expect);
        let expect = serde_json::json!({
            "key_base64": "/w==", "version": 7, "value_bytes": 2, "value_base64": "aGk=",
            "expires_at": "1970-01-01T00:00:01.000Z", "expires_at_ms": 1000,
        });
        check(entry(&[0xff], Some(LogTime(1_000))), expect);
    }

    #[test]
    fn watch_positions_keep_the_latest_of_each_partition() {
        let mut positions = WatchPositions::default();
        for text in ["", "lost", "1:5:2,2:9:2", "2:10:2", "3:0"] {
            positions.update(text);
        }
        assert_eq!(positions.to_string(), "1:5:2,2:10:2,3:0,lost");
    }

    #[test]
    fn an_operation_has_only_the_fields_that_are_set() {
        let check = |operation: KvOperation, expect: &str| {
            assert_eq!(serde_json::to_string(&operation).expect("JSON"), expect);
        };
        check(KvOperation::new(KvOperationKind::Get, b"a"), r#"{"op":"get","key":"a"}"#);
        let put = KvOperation::new(KvOperationKind::Put, b"\xff").value(b"\xfe");
        check(put, r#"{"op":"put","key_base64":"/w==","value_base64":"/g=="}"#);
    }
}
