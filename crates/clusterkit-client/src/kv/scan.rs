//! Scans and deletions of all keys with a prefix.

use std::time::SystemTime;

use bytes::Bytes;
use clusterkit_api::kv::json::{KvDeleted, KvPage};
use hyper::Method;

use super::{Kv, Version};
use crate::error::Error;
use crate::limits::{KEY_BYTES_MAX, PAGE_ENTRIES_MAX};
use crate::net::{CallKind, CallTarget};
use crate::wire::scan_entry;

/// An entry of a [`Scan`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScanEntry {
    /// The key.
    pub key: Bytes,
    /// The value. `None` if the scan returns [only keys](Scan::keys_only).
    pub value: Option<Bytes>,
    /// Size of the value, in bytes.
    pub value_bytes: u64,
    /// The version of the entry.
    pub version: Version,
    /// When the entry expires, by the clocks of the nodes. `None` if it doesn't expire.
    pub expires_at: Option<SystemTime>,
}

/// A scan of all keys with a prefix, page by page. Returned by [`Kv::scan`]. Keys are sorted within each
/// partition, and partitions follow one another.
///
/// A scan isn't a snapshot: each page shows the state at the time of its request. A key that exists during
/// the whole scan is returned once; a key that is created or deleted meanwhile may or may not be returned.
/// Each page reflects all writes that were acknowledged before its request, unless the [`Kv`] reads with
/// [`Read::Any`](crate::Read::Any) or [`Read::Leader`](crate::Read::Leader).
#[derive(Debug)]
pub struct Scan {
    kv: Kv,
    prefix: Bytes,
    limit: usize,
    with_values: bool,
    /// The start of the next page. `None` before the first page and after the last one.
    cursor: Option<String>,
    is_done: bool,
}

impl Scan {
    /// Sets the maximum number of entries in a page, from 1 to 1,000. Default: 1,000. Pages with large
    /// entries have fewer.
    #[must_use]
    pub fn page_entries(mut self, entries: usize) -> Self {
        self.limit = entries.clamp(1, PAGE_ENTRIES_MAX);
        self
    }

    /// Returns only keys, without their values.
    #[must_use]
    pub fn keys_only(mut self) -> Self {
        self.with_values = false;
        self
    }

    /// Returns the next page. `None` after the last page. A page can be empty even if more pages follow.
    ///
    /// # Errors
    ///
    /// See [`Kv`]. After an error, call `next_page` again to continue at the same position.
    pub async fn next_page(&mut self) -> Result<Option<Vec<ScanEntry>>, Error> {
        if self.is_done {
            return Ok(None);
        }
        let query = self.kv.scope.query().bytes("prefix", &self.prefix).set("limit", self.limit);
        let query = query.option("cursor", self.cursor.as_ref()).flag("values", self.with_values);
        let kind = CallKind::Read(self.kv.read.clone());
        let call = self.kv.scope.call(Method::GET, query.after("/v1/kv"), kind, CallTarget::Any);
        let reply = self.kv.scope.run(&call).await?.done()?;
        let page: KvPage = reply.json()?;
        self.kv.scope.client.shared.note_places(&page.places);
        let entries = page.items.into_iter().map(|item| scan_entry(item).ok_or_else(|| reply.malformed()));
        let entries = entries.collect::<Result<_, _>>()?;
        self.cursor = page.next_cursor;
        self.is_done = self.cursor.is_none();
        Ok(Some(entries))
    }
}

impl Kv {
    /// Starts a scan of all keys that begin with `prefix`. An empty prefix selects all keys of the namespace.
    ///
    /// # Errors
    ///
    /// [`Error::TooLarge`] if the prefix is longer than the maximum length of a key.
    pub fn scan(&self, prefix: impl AsRef<[u8]>) -> Result<Scan, Error> {
        let prefix = checked_prefix(prefix.as_ref())?;
        let limit = PAGE_ENTRIES_MAX;
        Ok(Scan { kv: self.clone(), prefix, limit, with_values: true, cursor: None, is_done: false })
    }

    /// Deletes all keys that begin with `prefix`, and returns their number. An empty prefix selects all keys
    /// of the namespace. If the request was retried, the number lacks the keys that earlier attempts have deleted.
    ///
    /// The deletion isn't atomic. Keys that are created meanwhile may be deleted, too. After an error, some
    /// keys may be left; call the function again to delete them. After [`Error::OutcomeUnknown`], the deletion
    /// may also still be under way, so use a new prefix for new keys.
    ///
    /// # Errors
    ///
    /// See [`Kv`]. After [`Error::OutcomeUnknown`], some keys may have been deleted.
    pub async fn delete_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<u64, Error> {
        let prefix = checked_prefix(prefix.as_ref())?;
        let query = self.write_query(None).bytes("prefix", &prefix).flag("all", prefix.is_empty());
        let call = self.scope.call(Method::DELETE, query.after("/v1/kv"), CallKind::Sweep, CallTarget::Any);
        let KvDeleted { deleted, places } = self.scope.run(&call).await?.done()?.json()?;
        self.scope.client.shared.note_places(&places);
        Ok(deleted)
    }
}

pub(super) fn checked_prefix(prefix: &[u8]) -> Result<Bytes, Error> {
    if prefix.len() > KEY_BYTES_MAX {
        return Err(Error::too_large("the prefix exceeds 4 KiB; use a shorter prefix"));
    }
    Ok(Bytes::copy_from_slice(prefix))
}
