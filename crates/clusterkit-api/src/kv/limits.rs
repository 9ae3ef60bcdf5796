//! Limits of the key-value store that affect clients.

use std::time::Duration;

use clusterkit_core::replica::PAYLOAD_BYTES_MAX;

use crate::NAMESPACE_BYTES_MAX;

/// Maximum size of a key or prefix, in bytes. A key has at least one byte.
pub const KEY_BYTES_MAX: usize = 4 << 10;
/// Maximum size of a value, in bytes.
pub const VALUE_BYTES_MAX: usize = 4 << 20;
/// Maximum number of writes in a batch.
pub const BATCH_WRITES_MAX: usize = 1_024;
/// Maximum size of the keys and values in a batch, in bytes. Together with its encoding, a batch fits into
/// one log record.
pub const BATCH_BYTES_MAX: usize = PAYLOAD_BYTES_MAX - BATCH_OVERHEAD_BYTES;
/// Maximum size of all entries that a batch writes, in bytes. An entry counts for each of its writes. This
/// limit exists because a small append rewrites a large value.
pub const BATCH_WRITTEN_BYTES_MAX: usize = 16 << 20;
/// Maximum size of the replaced values that a command returns, in bytes. Sessions store the responses to
/// writes, so that a repeated request gets the same response. All sessions of a partition share 4 MiB for
/// them, so larger responses would end the sessions of other clients.
pub const OLD_VALUE_BYTES_MAX: usize = 16 << 10;
/// Maximum number of keys in a query.
pub const KEYS_MAX: usize = 1_024;
/// Maximum number of entries in a page of a scan.
pub const PAGE_ENTRIES_MAX: usize = 1_024;
/// Maximum number of entries in a page that a client requests over HTTP or gRPC.
pub const PAGE_LIMIT_MAX: u32 = 1_000;
/// Maximum size of the keys and values in a response, in bytes. A single entry always fits.
pub const READ_BYTES_MAX: usize = 8 << 20;
/// Maximum size of the values that a request reads from all partitions together, in bytes.
pub const GATHERED_BYTES_MAX: usize = 32 << 20;
/// Maximum number of entries that a query examines, including expired entries and entries whose value isn't
/// returned.
pub const EXAMINED_ENTRIES_MAX: usize = 4_096;
/// Maximum size of the entries that a query examines, in bytes. The first entry may exceed it.
pub const EXAMINED_BYTES_MAX: usize = 16 << 20;
/// Maximum number of entries that a command removes when it deletes a prefix or sweeps.
pub const REMOVED_ENTRIES_MAX: usize = 1_024;
/// Maximum size of the entries that a deletion by prefix or a sweep removes, in bytes. The first entry may exceed it.
pub const REMOVED_BYTES_MAX: usize = 16 << 20;
/// Maximum size of a value in an event, in bytes. Larger values have to be read by key.
pub const EVENT_VALUE_BYTES_MAX: usize = 64 << 10;
/// Maximum time to live.
pub const TTL_MAX: Duration = Duration::from_secs(1_000 * 366 * 24 * 60 * 60);
/// Space for the encoding of a batch, in bytes: the header and, for each write, lengths, condition and kind
/// of change.
const BATCH_OVERHEAD_BYTES: usize = 64 << 10;
/// Maximum size of the encoding of one write without key and value, in bytes: six numbers and tags of up to
/// 10 bytes.
const WRITE_OVERHEAD_BYTES: usize = 60;
const _: () =
    assert!(BATCH_WRITES_MAX * WRITE_OVERHEAD_BYTES + NAMESPACE_BYTES_MAX + 16 <= BATCH_OVERHEAD_BYTES);
const _: () = assert!(KEY_BYTES_MAX + VALUE_BYTES_MAX <= BATCH_BYTES_MAX);
const _: () = assert!(BATCH_BYTES_MAX <= BATCH_WRITTEN_BYTES_MAX);
const _: () = assert!(KEY_BYTES_MAX + VALUE_BYTES_MAX <= READ_BYTES_MAX);
const _: () = assert!(VALUE_BYTES_MAX <= GATHERED_BYTES_MAX);
const _: () =
    assert!(PAGE_LIMIT_MAX as usize <= PAGE_ENTRIES_MAX && PAGE_ENTRIES_MAX <= EXAMINED_ENTRIES_MAX);
