//! Internal limits of the key-value store, in addition to the [limits](clusterkit_api::kv::limits) that
//! affect clients.

use std::time::Duration;

use clusterkit_api::NAMESPACE_BYTES_MAX;
pub(super) use clusterkit_api::kv::limits::*;
use clusterkit_data::{COMMAND_BYTES_MAX, COMMAND_CHANGES_MAX};

/// Maximum number of concurrent queries of a request that reads many keys. Each response may have up to
/// [`READ_BYTES_MAX`].
pub(super) const QUERIES_AT_ONCE_MAX: usize = 8;
/// Maximum number of entries that the first command of a deletion by prefix removes from a partition.
pub(super) const REMOVED_ENTRIES_FIRST: u32 = 8;
/// Maximum number of partitions that get this first command concurrently.
pub(super) const REMOVALS_AT_ONCE_MAX: usize = 16;
/// Interval at which the leader checks for expired entries.
pub(super) const SWEEP_EVERY: Duration = Duration::from_secs(1);
/// Maximum size of a value that is stored in the row of its entry, in bytes.
pub(super) const INLINE_BYTES_MAX: usize = 16 << 10;
/// Maximum size of what the store adds to a key or value, in bytes.
pub(super) const ROW_OVERHEAD_BYTES: usize = 2 + 8 + 1 + NAMESPACE_BYTES_MAX;
const _: () = assert!(KEY_BYTES_MAX + ROW_OVERHEAD_BYTES <= clusterkit_data::KEY_BYTES_MAX);
const _: () = assert!(VALUE_BYTES_MAX + ROW_OVERHEAD_BYTES <= clusterkit_data::VALUE_BYTES_MAX);
// The largest command fits into a transaction. For each key, a batch changes the entry, which counts as written, and up to
// three other rows: the large value, the old expiry and the new expiry.
const _: () = assert!(
    BATCH_WRITTEN_BYTES_MAX + 3 * BATCH_WRITES_MAX * (KEY_BYTES_MAX + 2 * ROW_OVERHEAD_BYTES)
        <= COMMAND_BYTES_MAX
);
const _: () = assert!(4 * BATCH_WRITES_MAX < COMMAND_CHANGES_MAX && REMOVED_ENTRIES_MAX <= BATCH_WRITES_MAX);
