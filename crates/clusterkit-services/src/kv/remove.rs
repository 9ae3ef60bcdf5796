//! Commands that remove many entries, a limited number at a time.

use std::ops::Range;

use bytes::Bytes;
use clusterkit_storage::state_store::{Query, RangeResult, StateError};

use super::change::Changes;
use super::limits::{KEY_BYTES_MAX, REMOVED_BYTES_MAX, REMOVED_ENTRIES_MAX, ROW_OVERHEAD_BYTES};
use super::{Version, row};
use crate::rows::first;
use clusterkit_api::kv::{EntryInfo, KvEventKind, KvResponse};

// The rows of the largest sweep can be read at once.
const _: () = assert!(REMOVED_ENTRIES_MAX * (KEY_BYTES_MAX + 2 * ROW_OVERHEAD_BYTES) <= REMOVED_BYTES_MAX);

impl Changes<'_, '_> {
    pub(super) fn delete_prefix(
        &mut self,
        prefix: &[u8],
        entries_max: u32,
    ) -> Result<KvResponse, StateError> {
        let namespace = self.namespace;
        let found = self.first_rows(&row::entry_key(namespace, prefix).all(), entries_max)?;
        let (mut deleted, mut bytes) = (0, 0);
        for (at, row) in found.entries {
            let (entry, _) = row::read_entry(row);
            let is_first = bytes == 0;
            bytes += at.len() + entry.value_bytes as usize;
            if bytes > REMOVED_BYTES_MAX && !is_first {
                return Ok(KvResponse::PrefixDeleted { deleted, more: true });
            }
            let is_expired = row::has_expired(entry.expires_at, self.now);
            let kind = if is_expired { KvEventKind::Expired } else { KvEventKind::Deleted };
            deleted += u32::from(!is_expired);
            self.remove(namespace, &row::key_of(namespace, &at), &entry, kind);
        }
        Ok(KvResponse::PrefixDeleted { deleted, more: !found.is_complete })
    }

    pub(super) fn sweep(&mut self, entries_max: u32) -> Result<KvResponse, StateError> {
        let found = self.first_rows(&row::expiry_range(self.now), entries_max)?;
        let (mut expired, mut bytes) = (0, 0);
        for (at, row) in found.entries {
            let value_bytes = row::read_expiry(row);
            bytes += at.len() + value_bytes as usize;
            if bytes > REMOVED_BYTES_MAX && expired > 0 {
                return Ok(KvResponse::Swept { expired, more: true });
            }
            let (time, namespace, key) = row::read_expiry_key(&at);
            // The version of a removed entry isn't used.
            let entry = EntryInfo { version: Version(0), expires_at: Some(time), value_bytes };
            self.remove(&namespace, &key, &entry, KvEventKind::Expired);
            expired += 1;
        }
        Ok(KvResponse::Swept { expired, more: !found.is_complete })
    }

    fn first_rows(&self, range: &Range<Bytes>, entries_max: u32) -> Result<RangeResult, StateError> {
        let entries_max = (entries_max as usize).clamp(1, REMOVED_ENTRIES_MAX);
        self.state.range(&Query { bytes_max: REMOVED_BYTES_MAX, ..first(range, None, entries_max) })
    }
}
