//! Limits of the graph store that affect clients.

use clusterkit_core::replica::PAYLOAD_BYTES_MAX;

/// Maximum length of an id, in bytes. An id has at least one byte.
pub const ID_BYTES_MAX: usize = 255;
/// Maximum length of the tag of an id, in bytes. An id without a tag is its own tag. The limit leaves room
/// for an id in the same partition: the tag in braces and 20 random characters.
pub const TAG_BYTES_MAX: usize = ID_BYTES_MAX - 22;
/// Maximum length of a label, in bytes. A label has at least one byte.
pub const LABEL_BYTES_MAX: usize = 128;
/// Maximum length of the name of a property in an index or a filter, in bytes.
pub const PROPERTY_BYTES_MAX: usize = 128;
/// Maximum size of a node or an edge, in bytes: its encoded id, properties, and ends.
pub const BLOCK_BYTES_MAX: usize = 256 << 10;
/// Maximum nesting depth of lists and maps.
pub const VALUE_DEPTH_MAX: usize = 32;
/// Maximum number of operations in a request.
pub const OPERATIONS_MAX: usize = 512;
/// Maximum size of all operations in a request, in bytes.
pub const BATCH_BYTES_MAX: usize = PAYLOAD_BYTES_MAX - BATCH_OVERHEAD_BYTES;
/// Number of previous versions that are kept of a node or an edge.
pub const HISTORY_MAX: usize = 8;
/// Maximum number of edges that a request removes together with their nodes.
pub const EDGES_REMOVED_MAX: usize = 256;
/// Maximum number of undelivered messages to other partitions. A partition with more refuses operations.
pub const OUTBOX_MAX: u64 = 262_144;
/// Maximum number of messages in one delivery, and of partitions to which messages are read at once.
pub const DELIVERED_MAX: usize = 1_024;
/// Maximum number of indexes of a namespace.
pub const INDEXES_MAX: usize = 16;
/// Maximum number of labels in a query.
pub const LABELS_MAX: usize = 64;
/// Maximum number of nodes or edges in a page.
pub const PAGE_MAX: u32 = 1_024;
/// Default number of nodes or edges in a page.
pub const PAGE_DEFAULT: u32 = 100;
/// Maximum number of ids in a query.
pub const ASKED_MAX: usize = 1_024;
/// Maximum number of distinct values in a grouped count.
pub const GROUPS_MAX: usize = 4_096;
/// Maximum and default number of nodes that a walk returns.
pub const WALK_MAX: u32 = 10_000;
/// Maximum `depth` of a walk or path. A deeper walk would return more than [`WALK_MAX`] nodes.
pub const DEPTH_MAX: u32 = WALK_MAX;
/// Maximum number of nodes that the search for a path visits.
pub const PATH_NODES_MAX: usize = 100_000;
/// Default number of nodes and edges that a query may examine.
pub const BUDGET_DEFAULT: u64 = 1_000_000;
/// Maximum `budget` of a query.
pub const BUDGET_MAX: u64 = 10_000_000;
/// Maximum size of all nodes and edges that a query reads, in bytes.
pub const GATHERED_BYTES_MAX: usize = 64 << 20;
/// Maximum size of a query as JSON, in bytes.
pub const QUERY_BYTES_MAX: usize = 1 << 20;
/// Maximum nesting depth of filter conditions.
pub const FILTER_DEPTH_MAX: usize = 16;
/// Maximum number of conditions and values in a filter.
pub const FILTER_SIZE_MAX: usize = 1_024;
/// Space for the encoding of a batch, in bytes: the header, and a few lengths for each operation.
const BATCH_OVERHEAD_BYTES: usize = 64 << 10;
const _: () = assert!(BLOCK_BYTES_MAX + 4 * ID_BYTES_MAX <= BATCH_BYTES_MAX);
