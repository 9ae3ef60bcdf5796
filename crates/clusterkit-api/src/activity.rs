//! The JSON body of `GET /v1/activity`: rates and latencies of the cluster.

use serde::{Deserialize, Serialize};
#[cfg(feature = "openapi")]
use utoipa::ToSchema;

/// Recent requests of clients to keys, queues and graphs.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct Activity {
    /// The last complete seconds, oldest first. Each is the sum over `nodes`.
    pub seconds: Vec<ActivitySecond>,
    /// The nodes that have responded.
    pub nodes: Vec<NodeActivity>,
}

/// The requests that one node has received.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct NodeActivity {
    /// Id of the node.
    pub node: String,
    /// The requests of the last complete second.
    pub latest: ActivitySecond,
}

/// The requests that ended in one second. Latencies are rounded up by at most an eighth, and leave out leases of jobs.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(ToSchema))]
pub struct ActivitySecond {
    /// Start of the second, in seconds since 1970.
    pub at: u64,
    /// Number of reads.
    pub reads: u64,
    /// Number of writes. A batch counts once.
    pub writes: u64,
    /// Number of requests that failed because of the cluster. A missing key or an invalid request doesn't count.
    pub errors: u64,
    /// Median latency of writes, in microseconds. Null without writes.
    pub write_p50_us: Option<u64>,
    /// 99th percentile of the latency of writes, in microseconds. Null without writes.
    pub write_p99_us: Option<u64>,
}
