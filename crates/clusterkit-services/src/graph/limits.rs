//! Internal limits of the graph store, in addition to the [limits](clusterkit_api::graph::limits) that affect
//! clients.

pub(super) use clusterkit_api::graph::limits::*;
use clusterkit_data::{COMMAND_CHANGES_MAX, RESPONSE_BYTES_MAX};

/// Maximum size of the messages that one command delivers, in bytes. The messages that are read from one
/// partition at once always fit.
pub(super) const DELIVERED_BYTES_MAX: usize = 2 << 20;
/// Maximum size of the messages to one receiver that are read at once, in bytes. A delivery that times out is repeated with
/// the same size, so it has to be small enough for slow links.
pub(super) const RECEIVER_BYTES_MAX: usize = DELIVERED_BYTES_MAX / 4;
/// Maximum number of partitions whose messages are read at once.
pub(super) const RECEIVERS_MAX: usize = 64;
/// Maximum number of messages that are read at once, to all receivers. One command removes them all, and updates their count.
pub(super) const MESSAGES_AT_ONCE_MAX: usize = COMMAND_CHANGES_MAX - 1;
/// Maximum size of the messages that a node has read but not delivered, in bytes.
pub(super) const IN_FLIGHT_BYTES_MAX: usize = 32 << 20;
/// Maximum length of a text or of bytes in an index key, in bytes. Longer values are compared after the
/// lookup.
pub(super) const INDEXED_BYTES_MAX: usize = 128;
/// Maximum number of elements that a command adds to a new index, and of entries that it removes from a
/// deleted index.
pub(super) const INDEXED_AT_ONCE_MAX: usize = 1_024;
/// Maximum size of the nodes and edges that one query or index command examines, in bytes. The last one may
/// exceed it.
pub(super) const EXAMINED_BYTES_MAX: usize = 16 << 20;
/// Maximum number of rows that one query examines.
pub(super) const EXAMINED_AT_ONCE_MAX: u32 = 8_192;
/// Maximum size of the blocks in a response, in bytes. A single block always fits.
pub(super) const RETURNED_BYTES_MAX: usize = 4 << 20;
/// Maximum number of partitions that are queried concurrently. Each may return a response of the maximum
/// size.
pub(super) const PARTITIONS_AT_ONCE_MAX: usize = 8;
const _: () = assert!(BLOCK_BYTES_MAX <= RETURNED_BYTES_MAX && RETURNED_BYTES_MAX * 2 <= RESPONSE_BYTES_MAX);
/// Maximum number of rows that an operation changes, without index entries.
const CHANGED_ROWS: usize = 8;
/// Maximum number of rows that are removed with an edge, without index entries: the edge, both ends, and each
/// of its blocks with its owner.
const REMOVED_ROWS: usize = 3 + 3 * (HISTORY_MAX + 1);
const _: () = assert!(
    OPERATIONS_MAX * (CHANGED_ROWS + 2 * INDEXES_MAX) + EDGES_REMOVED_MAX * (REMOVED_ROWS + INDEXES_MAX)
        < COMMAND_CHANGES_MAX
);
const _: () = assert!(DELIVERED_MAX * 2 < COMMAND_CHANGES_MAX);
