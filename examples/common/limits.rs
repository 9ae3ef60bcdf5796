//! Limits and timeouts of the examples.

use std::time::Duration;

/// Pause before a replica is copied again, after a source could not serve the copy.
pub const COPY_PAUSE: Duration = Duration::from_millis(200);
/// Maximum total time a request waits while its node starts, or leadership of a partition moves to another node.
/// The time starts again if a forwarded request is refused.
pub const ROUTE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of attempts to carry out a request locally, and maximum number of attempts to forward it.
pub const ROUTE_ATTEMPTS_MAX: usize = 3;
/// Timeout of one request between two nodes.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
/// Timeout of one attempt to write to another replica. The write is sent again after that.
pub const SEND_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time a leader tries to replicate a write.
pub const REPLICATION_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of writes per node that were acknowledged and are not fully replicated yet.
pub const WRITES_BEHIND_MAX: usize = 256;
/// Maximum number of redirects a client follows for one request.
pub const REDIRECTS_MAX: usize = 5;
/// Pause before a client, or a node that forwards, repeats a request.
pub const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Longest `Retry-After` of a server that a client obeys.
pub const RETRY_AFTER_MAX: Duration = Duration::from_secs(2);
/// Total time a client keeps retrying one request.
pub const CLIENT_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of idle connections kept for each address.
pub const IDLE_CONNECTIONS_MAX: usize = 64;
/// Maximum number of attempts to start a cluster. An attempt fails if another process takes one of the
/// ports.
pub const STARTS_MAX: usize = 3;
/// Maximum time for nodes to form or join a cluster.
pub const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// Interval between two requests for the state of the cluster.
pub const LOOK_PAUSE: Duration = Duration::from_millis(100);
/// Maximum duration of a demonstration.
pub const STORY_TIMEOUT: Duration = Duration::from_secs(240);
/// Maximum time for a node to stop by itself before it is killed.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(10);

const _: () = assert!(SEND_TIMEOUT.as_millis() < REPLICATION_TIMEOUT.as_millis());
const _: () = assert!(
    ROUTE_TIMEOUT.as_millis() + REPLICATION_TIMEOUT.as_millis() < REQUEST_TIMEOUT.as_millis(),
    "a client must wait longer than the server needs to respond"
);
