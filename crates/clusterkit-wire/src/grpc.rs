//! The public gRPC interface: messages, clients and servers generated from `proto/`, and conversions from the
//! types of `clusterkit-core`.
//!
//! The files in `proto/` define the interface; this module follows from them. Only clients use these
//! messages: nodes communicate with each other by frames.

mod apply;
mod convert;
mod details;

use clusterkit_core::limits::{
    METADATA_ENTRIES_MAX, NODE_ID_BYTES_MAX, NODES_MAX, PARTITIONS_MAX, REPLICATION_FACTOR_MAX,
    TEXT_BYTES_MAX,
};

pub use self::apply::ApplyError;

/// The cluster service: topology, nodes, partitions, routes and status.
pub use self::generated::clusterkit::cluster;
/// The graph service.
pub use self::generated::clusterkit::graph;
/// The key-value service.
pub use self::generated::clusterkit::kv;
/// The queue service.
pub use self::generated::clusterkit::queue;

/// The generated code, with a module for each package. Its documentation comes from the comments in the
/// schema.
#[allow(
    clippy::all,
    clippy::implicit_clone,
    clippy::large_futures,
    clippy::needless_pass_by_value,
    clippy::semicolon_if_nothing_returned,
    clippy::uninlined_format_args,
    missing_debug_implementations,
    missing_docs,
    unreachable_pub
)]
mod generated {
    include!("../generated/packages.rs");
}

/// The migration service, which copies partitions between programs with their own storage.
pub mod migration {
    pub use super::generated::clusterkit::migration::v1;

    /// Returns the `checksum` of an entry. `before` is the checksum of the previous entry in the stream, or 0
    /// for the first entry.
    #[must_use]
    pub fn checksum(before: u32, entry: &v1::KeyValue) -> u32 {
        let length = |bytes: &[u8]| (bytes.len() as u64).to_le_bytes();
        let (key, value, timestamp) = (&entry.key, &entry.value, entry.timestamp.to_le_bytes());
        let parts: [&[u8]; 5] = [&length(key), key, &length(value), value, &timestamp];
        parts.into_iter().fold(before, crc32c::crc32c_append)
    }
}

/// The compiled schema without comments, for reflection services and generic clients.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!("../generated/clusterkit.bin");

/// Maximum size of a topology or a delta, in bytes. Clients of clusters with thousands of partitions should
/// raise their decoding limit to this value, because the usual limit of 4 MiB is too low for them.
pub const TOPOLOGY_BYTES_MAX: usize = 128 << 20;

/// Maximum overhead of a text field, in bytes: the field's key and the text's length.
const AROUND_TEXT: usize = 4;
/// Maximum size of all numbers in a record, in bytes, including their keys.
const NUMBERS_BYTES_MAX: usize = 96;
const NAME_BYTES_MAX: usize = NODE_ID_BYTES_MAX + AROUND_TEXT;
const TEXT_FIELD_BYTES_MAX: usize = TEXT_BYTES_MAX + AROUND_TEXT;
/// Maximum size of a node, in bytes: id, two addresses, zone, software version and metadata.
const NODE_BYTES_MAX: usize = NAME_BYTES_MAX
    + 4 * TEXT_FIELD_BYTES_MAX
    + METADATA_ENTRIES_MAX * (2 * TEXT_FIELD_BYTES_MAX + AROUND_TEXT)
    + NUMBERS_BYTES_MAX;
/// Maximum size of a partition, in bytes. Each replica has up to three node ids and two numbers; the
/// partition itself has five more node ids.
const PARTITION_BYTES_MAX: usize =
    REPLICATION_FACTOR_MAX as usize * (3 * NAME_BYTES_MAX + 28) + 5 * NAME_BYTES_MAX + NUMBERS_BYTES_MAX;

const _: () = assert!(
    NODES_MAX * NODE_BYTES_MAX + PARTITIONS_MAX as usize * PARTITION_BYTES_MAX + (1 << 20)
        <= TOPOLOGY_BYTES_MAX
);

#[cfg(test)]
mod tests;
