//! Limits of the routes of the key-value store, beside those of the store itself.

use std::time::Duration;

use clusterkit_api::kv::limits::{BATCH_BYTES_MAX, GATHERED_BYTES_MAX, PAGE_LIMIT_MAX};

/// Smallest limit of the first attempt to read values, in bytes. Larger values take a second round trip to their node.
pub(super) const FIRST_READ_BYTES_MIN: usize = 32 << 10;
/// Largest limit of the first attempt, in bytes.
pub(super) const FIRST_READ_BYTES_MAX: usize = 1 << 20;
/// Limit of the first attempt for each key of a batch, in bytes.
pub(super) const FIRST_READ_BYTES_PER_KEY: usize = 1 << 10;
/// The second attempt may read this many times as much as the first.
pub(super) const SECOND_READ_FACTOR: usize = 16;
/// Maximum size of the JSON body of a batch, and of a gRPC request.
pub(super) const BATCH_BODY_BYTES_MAX: usize = 16 << 20;
/// Maximum number of operations of a batch that is not atomic.
pub(super) const OPERATIONS_MAX: usize = 4_096;
/// Maximum size of a gRPC response.
pub(super) const GRPC_RESPONSE_BYTES_MAX: usize = 64 << 20;
/// Default number of keys of a page.
pub(super) const PAGE_LIMIT_DEFAULT: u32 = 100;

/// Maximum number of watches of a node.
pub(crate) const WATCHES_MAX: usize = 1_024;
/// Maximum number of partitions of a small watch. Its complete position fits into a header, with up to 30 bytes for each partition.
/// A larger watch counts as several towards [`WATCHES_MAX`].
pub(super) const SMALL_WATCH_PARTITIONS_MAX: usize = 512;
/// Number of partitions for each change after which a client gets the complete position again. With each change, it adds about as
/// many bytes as the change itself.
pub(super) const WATCH_PARTITIONS_PER_CHANGE: usize = 8;
/// Maximum size of the position in the body of a request: up to 48 bytes for each of at most 16,384 partitions.
pub(super) const WATCH_BODY_BYTES_MAX: usize = 1 << 20;
/// Pause after which an idle watch sends a comment, so that proxies keep the connection open.
pub(super) const WATCH_KEEP_ALIVE: Duration = Duration::from_secs(15);
/// Interval at which a watch reports its complete position, if it has changed.
pub(super) const WATCH_POSITION_INTERVAL: Duration = Duration::from_secs(10);
/// Pause after which clients reconnect a broken watch.
pub(super) const WATCH_RETRY: Duration = Duration::from_secs(1);
/// Interval at which a watch checks that its node reaches the controller. The watch ends when two checks in a row fail.
pub(super) const WATCH_CONTACT_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout for finding the first position of a watch in each partition.
pub(super) const WATCH_OPEN_TIMEOUT: Duration = Duration::from_secs(5);

const _: () = assert!(PAGE_LIMIT_DEFAULT <= PAGE_LIMIT_MAX);
const _: () = assert!(BATCH_BYTES_MAX / 3 * 4 < BATCH_BODY_BYTES_MAX, "an atomic batch fits in base64");
const _: () =
    assert!(2 * GATHERED_BYTES_MAX <= GRPC_RESPONSE_BYTES_MAX, "with room for the fields around values");
