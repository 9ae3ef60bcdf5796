//! Limits of the gRPC services: sizes, counts and timeouts.

use std::time::Duration;

/// Timeout for opening a connection to another node.
pub const CHANNEL_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Flow-control window of a channel. h2 counts each unread frame as 256 bytes, and closes the connection at half of this
/// window. A stream of the smallest messages must fill its own window, 2 MiB, before that.
pub(super) const CHANNEL_WINDOW_BYTES: u32 = 256 << 20;
/// Interval of keep-alive pings on a connection with running calls.
pub const CHANNEL_KEEP_ALIVE: Duration = Duration::from_secs(5);
/// How long the response to a keep-alive ping may take before the running calls fail.
pub const CHANNEL_KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of a request, in bytes. Requests contain little more than a key.
pub const REQUEST_BYTES_MAX: usize = 64 << 10;
/// Maximum size of a health check, in bytes. It has only the name of a service.
pub(super) const HEALTH_REQUEST_BYTES_MAX: usize = 1_024;
/// Timeout for receiving the message of a health check. It is short, because the headers of waiting checks count against no budget.
pub(super) const HEALTH_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of streams that a node serves at the same time, including health watches. Each stream
/// holds the topology version that its client has; most of the data is shared between versions.
pub const STREAMS_MAX: usize = 1_024;
/// Interval at which a watched health status is checked, in addition to events. A client learns at most
/// this much later that its node has lost the controller.
pub const HEALTH_INTERVAL: Duration = Duration::from_secs(1);

pub use clusterkit_wire::grpc::TOPOLOGY_BYTES_MAX;

const _: () = assert!(REQUEST_BYTES_MAX < TOPOLOGY_BYTES_MAX);
