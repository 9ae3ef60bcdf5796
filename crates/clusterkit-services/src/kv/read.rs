//! Queries of keys and values.

use bytes::Bytes;
use clusterkit_core::replica::LogTime;
use clusterkit_data::{QueryRequest, View};
use clusterkit_storage::state_store::{Query, StateError};

use super::limits::{EXAMINED_BYTES_MAX, EXAMINED_ENTRIES_MAX, PAGE_ENTRIES_MAX, READ_BYTES_MAX};
use super::row;
use crate::rows::first;
use clusterkit_api::Namespace;
use clusterkit_api::kv::{EntryInfo, KvLimit, KvQuery, KvQueryResult, Scan, ScanEntry, StoredValue};

/// Answers a query.
pub(crate) fn query(
    namespace: &Namespace,
    query: &KvQuery,
    request: &QueryRequest<'_>,
    state: &View<'_>,
) -> Result<KvQueryResult, StateError> {
    if let Err(refusal) = query.check() {
        return Ok(KvQueryResult::Refused(refusal));
    }
    let reader = Reader { namespace, request, state };
    Ok(match query {
        KvQuery::Describe(keys) => {
            let entries = keys.iter().map(|key| Ok(reader.entry(key)?.map(|(entry, _)| entry)));
            KvQueryResult::Described {
                entries: entries.collect::<Result<_, StateError>>()?,
                now: request.now,
            }
        }
        KvQuery::ExpiryDue => {
            let found = state.range(&first(&row::expiry_range(LogTime(u64::MAX)), None, 1))?;
            let at = found.entries.first().map(|(key, _)| row::read_expiry_key(key).0);
            KvQueryResult::ExpiryDue(at)
        }
        KvQuery::Read(key) => KvQueryResult::Read(reader.with_value(key, reader.entry(key)?)?),
        KvQuery::ReadMany(keys) => KvQueryResult::ReadMany(reader.read_many(keys, READ_BYTES_MAX)?.0),
        KvQuery::ReadUpTo { keys, bytes_max } => {
            let limit = READ_BYTES_MAX.min(*bytes_max as usize);
            let (entries, size) = reader.read_many(keys, limit)?;
            KvLimit::ValueBytes
                .check(size, limit)
                .map_or_else(KvQueryResult::Refused, |()| KvQueryResult::ReadMany(entries))
        }
        KvQuery::Scan(scan) => reader.scan(scan)?,
        KvQuery::Stats => KvQueryResult::Stats(row::read_stats(state.get(&row::stats_key(namespace))?)),
    })
}

/// An entry, with its value unless that is large.
type InlineEntry = (EntryInfo, Option<Bytes>);

struct Reader<'a> {
    namespace: &'a Namespace,
    /// Has the current time.
    request: &'a QueryRequest<'a>,
    state: &'a View<'a>,
}

impl Reader<'_> {
    fn scan(&self, scan: &Scan) -> Result<KvQueryResult, StateError> {
        let range = row::entry_key(self.namespace, &scan.prefix).all();
        let entries_max = (scan.entries_max as usize).clamp(1, PAGE_ENTRIES_MAX);
        let mut bytes_left = (scan.bytes_max as usize).min(READ_BYTES_MAX);
        // Number and size of the rows that may still be examined.
        let (mut rows_left, mut examined_left) = (EXAMINED_ENTRIES_MAX, EXAMINED_BYTES_MAX);
        // The first step reads one row more than the page holds, to find out whether there is another page. Each
        // further step reads twice as many rows, because it is needed only if many rows have expired.
        let mut rows_next = entries_max + 1;
        let (mut entries, mut cursor) = (Vec::new(), scan.cursor.clone());
        let mut after: Option<Bytes> = cursor.as_ref().map(|key| row::entry_key(self.namespace, key).into());
        while rows_left > 0 && examined_left > 0 {
            // With values, no more is read than fits into the page.
            let bytes_max = if scan.with_values { bytes_left.min(examined_left) } else { examined_left };
            let query = first(&range, after.as_ref(), rows_next.min(rows_left));
            let found = self.state.range(&Query { bytes_max, ..query })?;
            rows_next = (rows_next * 2).min(EXAMINED_ENTRIES_MAX);
            for (at, row) in &found.entries {
                let key = row::key_of(self.namespace, at);
                let (description, inline) = row::read_entry(row.clone());
                if !has_expired(&description, self.request) {
                    let bytes =
                        key.len() + if scan.with_values { description.value_bytes as usize } else { 0 };
                    if entries.len() == entries_max || bytes > bytes_left && !entries.is_empty() {
                        return Ok(KvQueryResult::Page { entries, cursor });
                    }
                    bytes_left = bytes_left.saturating_sub(bytes);
                    let value = scan.with_values.then(|| self.value(&key, inline)).transpose()?;
                    entries.push(ScanEntry { key: key.clone(), description, value });
                }
                rows_left -= 1;
                examined_left = examined_left.saturating_sub(key.len() + row.len());
                cursor = Some(key);
            }
            if found.is_complete {
                return Ok(KvQueryResult::Page { entries, cursor: None });
            }
            after = found.entries.last().map(|(at, _)| at.clone());
        }
        Ok(KvQueryResult::Page { entries, cursor })
    }

    /// Reads entries while their values fit into `bytes_max`. Also returns the size of these values, including the one that
    /// didn't fit.
    fn read_many(
        &self,
        keys: &[Bytes],
        bytes_max: usize,
    ) -> Result<(Vec<Option<StoredValue>>, usize), StateError> {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for key in keys {
            let found = self.entry(key)?;
            bytes += found.as_ref().map_or(0, |(entry, _)| entry.value_bytes as usize);
            if bytes > bytes_max {
                break;
            }
            entries.push(self.with_value(key, found)?);
        }
        Ok((entries, bytes))
    }

    fn entry(&self, key: &[u8]) -> Result<Option<InlineEntry>, StateError> {
        let row = self.state.get(&row::entry_key(self.namespace, key))?;
        Ok(row.map(row::read_entry).filter(|(entry, _)| !has_expired(entry, self.request)))
    }

    fn with_value(&self, key: &[u8], entry: Option<InlineEntry>) -> Result<Option<StoredValue>, StateError> {
        let Some((EntryInfo { version, expires_at, .. }, inline)) = entry else { return Ok(None) };
        Ok(Some(StoredValue { bytes: self.value(key, inline)?, version, expires_at }))
    }

    fn value(&self, key: &[u8], inline: Option<Bytes>) -> Result<Bytes, StateError> {
        row::read_value(self.namespace, key, inline, |key| self.state.get(key))
    }
}

fn has_expired(entry: &EntryInfo, request: &QueryRequest<'_>) -> bool {
    entry.expires_at.is_some_and(|at| request.has_passed(at))
}
