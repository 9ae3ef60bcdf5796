//! Keys and values of rows, as all services store them.

use std::ops::{Bound, Range};

use bytes::Bytes;
use clusterkit_api::{Namespace, codec};
use clusterkit_core::replica::LogTime;
use clusterkit_storage::state_store::Query;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The key of a row, or the start of the keys of several rows. It begins with the id of the service and the kind
/// of the row. Numbers are big-endian.
#[derive(Debug, Clone)]
pub(crate) struct RowKey(Vec<u8>);

impl RowKey {
    pub(crate) fn new(service: u8, kind: u8) -> Self {
        let mut key = Vec::with_capacity(128);
        key.extend_from_slice(&[service, kind]);
        Self(key)
    }

    pub(crate) fn bytes(mut self, bytes: impl AsRef<[u8]>) -> Self {
        self.0.extend_from_slice(bytes.as_ref());
        self
    }

    /// Appends the length in one byte, then the bytes.
    pub(crate) fn short(mut self, bytes: impl AsRef<[u8]>) -> Self {
        let bytes = bytes.as_ref();
        self.0.push(u8::try_from(bytes.len()).expect("names, ids and labels have at most 255 bytes"));
        self.bytes(bytes)
    }

    pub(crate) fn namespace(self, namespace: &Namespace) -> Self {
        self.short(namespace.as_str())
    }

    pub(crate) fn u32(self, number: u32) -> Self {
        self.bytes(number.to_be_bytes())
    }

    pub(crate) fn u64(self, number: u64) -> Self {
        self.bytes(number.to_be_bytes())
    }

    /// Returns the range of all keys that start with this one.
    pub(crate) fn all(self) -> Range<Bytes> {
        let Range { start, end } = prefix_range(self.0);
        start.into()..end.into()
    }

    /// Returns the range of all keys that start with this one and a time up to and including `until`.
    pub(crate) fn up_to(self, until: LogTime) -> Range<Bytes> {
        let mut range = self.clone().all();
        if let Some(after) = until.0.checked_add(1) {
            range.end = self.u64(after).into();
        }
        range
    }
}

impl AsRef<[u8]> for RowKey {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl From<RowKey> for Bytes {
    fn from(key: RowKey) -> Self {
        key.0.into()
    }
}

/// Returns the range of all keys that begin with `start`. Its first byte is below 255.
pub(crate) fn prefix_range(start: Vec<u8>) -> Range<Vec<u8>> {
    let mut end = start.clone();
    // Bytes of 255 at the end can't be incremented, so they are removed.
    while end.pop_if(|byte| *byte == u8::MAX).is_some() {}
    *end.last_mut().expect("the first byte is below 255") += 1;
    start..end
}

/// Encodes the value of a row.
pub(crate) fn write<T: Serialize>(row: &T) -> Bytes {
    codec::write(row, Vec::new()).into()
}

/// Decodes the value of a row.
pub(crate) fn read<T: DeserializeOwned>(row: impl AsRef<[u8]>) -> T {
    codec::read(row.as_ref()).expect("rows are as they were written")
}

/// Returns the query for the first rows of a range, or for those that follow `after`.
pub(crate) fn first<'a>(range: &'a Range<Bytes>, after: Option<&'a Bytes>, entries_max: usize) -> Query<'a> {
    Query {
        start: after.map_or(Bound::Included(&range.start[..]), |after| Bound::Excluded(&after[..])),
        end: Bound::Excluded(&range.end),
        entries_max,
        ..Query::default()
    }
}
