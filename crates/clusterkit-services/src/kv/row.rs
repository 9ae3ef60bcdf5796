//! Keys and values of the rows that the [module](super) lists.

use std::ops::Range;

use bytes::{Buf, Bytes};
use clusterkit_core::replica::LogTime;
use clusterkit_storage::state_store::StateError;

use super::{Version, limits};
use crate::rows::RowKey;
use clusterkit_api::kv::{EntryInfo, KvStats};
use clusterkit_api::{Namespace, SERVICE_KV};

/// Sorts before the other kinds, so that the search for a missing row doesn't end at the page of a large value.
const VALUE: u8 = b'b';
const ENTRY: u8 = b'e';
const EXPIRY: u8 = b'x';
const STATS: u8 = b's';

/// Expiry of entries that never expire.
const NEVER: u64 = u64::MAX;
/// Set in the stored version of an entry whose value has a row of its own.
const HAS_VALUE_ROW: u64 = 1 << 63;
/// Size of version and expiry before the value in the row of an entry, in bytes.
const ENTRY_HEADER_BYTES: usize = 16;
/// Size of service and kind at the start of a row's key, in bytes.
const KIND_BYTES: usize = 2;

const _: () = assert!(limits::VALUE_BYTES_MAX <= u32::MAX as usize);

/// Returns true if an entry with this expiry has expired.
pub(super) fn has_expired(expires_at: Option<LogTime>, now: LogTime) -> bool {
    expires_at.is_some_and(|at| at <= now)
}

/// Returns the size of a value, in bytes.
pub(super) fn count(value: &[u8]) -> u32 {
    u32::try_from(value.len()).expect("a value is far below 4 GiB")
}

/// Returns the key of an entry's row, or the start of the keys of the entries with a prefix.
pub(super) fn entry_key(namespace: &Namespace, key: &[u8]) -> RowKey {
    RowKey::new(SERVICE_KV, ENTRY).namespace(namespace).bytes(key)
}

/// Returns the key of an entry from the key of its row.
pub(super) fn key_of(namespace: &Namespace, row: &Bytes) -> Bytes {
    row.slice(KIND_BYTES + 1 + namespace.as_str().len()..)
}

/// Returns true if a value of this size is written to a row of its own.
pub(super) fn is_large(value_bytes: u32) -> bool {
    value_bytes as usize > limits::INLINE_BYTES_MAX
}

/// Returns the key of the row of a large value.
pub(super) fn value_key(namespace: &Namespace, key: &[u8]) -> RowKey {
    RowKey::new(SERVICE_KV, VALUE).namespace(namespace).bytes(key)
}

/// Encodes the row of an entry.
pub(super) fn entry(version: Version, expires_at: Option<LogTime>, value: &[u8]) -> Bytes {
    let size = count(value).to_be_bytes();
    let (flag, rest) = if is_large(count(value)) { (HAS_VALUE_ROW, &size[..]) } else { (0, value) };
    let mut row = Vec::with_capacity(ENTRY_HEADER_BYTES + rest.len());
    row.extend_from_slice(&(version.0 | flag).to_be_bytes());
    row.extend_from_slice(&expires_at.map_or(NEVER, |at| at.0).to_be_bytes());
    row.extend_from_slice(rest);
    row.into()
}

/// Decodes the row of an entry. The value is `None` if it has a row of its own.
pub(super) fn read_entry(mut row: Bytes) -> (EntryInfo, Option<Bytes>) {
    let (stored, at) = (row.get_u64(), row.get_u64());
    let version = Version(stored & !HAS_VALUE_ROW);
    let expires_at = (at != NEVER).then_some(LogTime(at));
    let (value_bytes, value) =
        if stored & HAS_VALUE_ROW == 0 { (count(&row), Some(row)) } else { (row.get_u32(), None) };
    (EntryInfo { version, expires_at, value_bytes }, value)
}

/// Returns the value of an entry: `inline`, or else the row that `get` returns.
pub(super) fn read_value(
    namespace: &Namespace,
    key: &[u8],
    inline: Option<Bytes>,
    get: impl FnOnce(&RowKey) -> Result<Option<Bytes>, StateError>,
) -> Result<Bytes, StateError> {
    match inline {
        Some(value) => Ok(value),
        None => Ok(get(&value_key(namespace, key))?.expect("a large value has a row")),
    }
}

/// Returns the key of an expiry row.
pub(super) fn expiry_key(at: LogTime, namespace: &Namespace, key: &[u8]) -> Bytes {
    RowKey::new(SERVICE_KV, EXPIRY).u64(at.0).namespace(namespace).bytes(key).into()
}

/// Decodes the key of an expiry row: time, namespace and key of the entry.
pub(super) fn read_expiry_key(row: &Bytes) -> (LogTime, Namespace, Bytes) {
    let mut rest = row.slice(KIND_BYTES..);
    let at = LogTime(rest.get_u64());
    let name_bytes = usize::from(rest.get_u8());
    let name = rest.split_to(name_bytes);
    (at, Namespace::read(&name).expect("stored names are valid"), rest)
}

/// Encodes an expiry row. It has the size of the value, so that a sweep doesn't have to read the value.
pub(super) fn expiry(value_bytes: u32) -> Bytes {
    value_bytes.to_be_bytes().to_vec().into()
}

/// Decodes an expiry row: the size of the value.
pub(super) fn read_expiry(mut row: Bytes) -> u32 {
    row.get_u32()
}

/// Returns the range of the expiry rows up to and including a time.
pub(super) fn expiry_range(until: LogTime) -> Range<Bytes> {
    RowKey::new(SERVICE_KV, EXPIRY).up_to(until)
}

/// Returns the key of a stats row.
pub(super) fn stats_key(namespace: &Namespace) -> Bytes {
    RowKey::new(SERVICE_KV, STATS).namespace(namespace).into()
}

/// Encodes a stats row.
pub(super) fn stats(stats: KvStats) -> Bytes {
    [stats.keys.to_be_bytes(), stats.value_bytes.to_be_bytes()].concat().into()
}

/// Decodes a stats row. Without a row, the namespace is empty.
pub(super) fn read_stats(row: Option<Bytes>) -> KvStats {
    row.map_or_default(|mut row| KvStats { keys: row.get_u64(), value_bytes: row.get_u64() })
}
