//! Conversions of headers and JSON bodies to the types of this client.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clusterkit_api::kv::json::{KvEntry, KvFound};
use clusterkit_api::text::{bytes_of, from_base64};
use clusterkit_api::time::parse_rfc3339;
use clusterkit_core::id::PartitionId;
use serde::Deserialize;

use crate::kv::{Entry, ScanEntry, Version};

/// Parses a time as in `2026-01-31T12:00:00.250Z`.
pub(crate) fn time(text: &str) -> Option<SystemTime> {
    time_of(parse_rfc3339(text)?.0)
}

/// Parses a field that can be missing. Returns `None` if it is present but invalid.
pub(crate) fn optional<T>(text: Option<String>, parse: fn(&str) -> Option<T>) -> Option<Option<T>> {
    text.map_or(Some(None), |text| parse(&text).map(Some))
}

/// Returns the time that is so many milliseconds after 1970.
pub(crate) fn time_of(millis: u64) -> Option<SystemTime> {
    UNIX_EPOCH.checked_add(Duration::from_millis(millis))
}

/// Parses the version in an `ETag`.
pub(crate) fn etag(text: &str) -> Option<u64> {
    text.strip_prefix('"')?.strip_suffix('"')?.parse().ok()
}

/// Converts an entry of a page; `None` if a field is malformed.
pub(crate) fn scan_entry(entry: KvEntry) -> Option<ScanEntry> {
    Some(ScanEntry {
        key: bytes_of("key", entry.key, entry.key_base64.as_deref()).ok()??,
        value: optional(entry.value_base64, from_base64)?,
        value_bytes: entry.value_bytes.into(),
        version: Version(entry.version),
        expires_at: entry.expires_at_ms.and_then(time_of),
    })
}

/// Converts the result of a `get`; the outer option is `None` if a field is malformed.
pub(crate) fn found_entry(found: KvFound) -> Option<Option<Entry>> {
    if !found.found {
        return Some(None);
    }
    Some(Some(Entry {
        value: from_base64(&found.value_base64?)?,
        version: Version(found.version?),
        expires_at: optional(found.expires_at, time)?,
    }))
}

/// An error response (RFC 9457) with the fields that the cluster adds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(crate) struct ProblemBody {
    pub(crate) code: String,
    pub(crate) detail: String,
    pub(crate) request_id: Option<String>,
    pub(crate) retryable: bool,
    pub(crate) partition: Option<PartitionId>,
    pub(crate) reasons: Vec<String>,
    /// The public address of the partition's leader, if another node leads.
    pub(crate) leader: Option<String>,
    /// The epoch of that leader.
    pub(crate) epoch: Option<u64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_quoted_number_is_a_version() {
        assert_eq!((etag("\"17\""), etag("17")), (Some(17), None));
    }
}
