//! Limits, timeouts and defaults of the client.

use std::time::Duration;

pub use clusterkit_api::NAMESPACE_BYTES_MAX;
pub use clusterkit_api::kv::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
pub use clusterkit_api::queue::limits::QUEUE_BYTES_MAX;

/// Default maximum duration of a call, including all retries.
pub const DEADLINE_DEFAULT: Duration = Duration::from_secs(5);

/// Longer deadlines are cut to this one, a year, so that adding them to the current time can't overflow.
pub(crate) const DEADLINE_MAX: Duration = Duration::from_hours(365 * 24);
/// Maximum duration of one call of [`Queue::ready`](crate::Queue::ready).
pub const QUEUE_WAIT: Duration = Duration::from_secs(20);
/// Default maximum number of concurrent requests to one node. Further requests wait, at most until their
/// deadline.
pub const REQUESTS_PER_NODE_DEFAULT: usize = 64;
/// Maximum size of the body of a response, in bytes. A batch reads up to 32 MiB, and a graph query up to 64 MiB, before encoding.
pub const RESPONSE_BYTES_MAX: usize = 128 << 20;
/// Maximum and default number of entries in a page of a [`Scan`](crate::Scan).
pub const PAGE_ENTRIES_MAX: usize = clusterkit_api::kv::limits::PAGE_LIMIT_MAX as usize;
/// Maximum number of keys in one request of [`Kv::get_many`](crate::Kv::get_many) and
/// [`Kv::put_many`](crate::Kv::put_many). More keys are split into several requests.
pub const BATCH_OPS_MAX: usize = 256;
/// Maximum size of the keys and values in one request of [`Kv::put_many`](crate::Kv::put_many), in bytes.
/// More data is split into several requests.
pub const BATCH_BYTES_MAX: usize = 4 << 20;
/// Maximum number of concurrent requests of one call of [`Kv::get_many`](crate::Kv::get_many) or
/// [`Kv::put_many`](crate::Kv::put_many).
pub const BATCH_REQUESTS_MAX: usize = 32;

/// Delay of a worker after a call has failed despite its retries.
pub(crate) const WORKER_PAUSE: Duration = Duration::from_millis(200);
/// Timeout for opening a connection.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for opening a connection to the only node that can respond.
pub(crate) const ADMIN_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for resolving a host name, 1.5 s. The rest of an attempt suffices to open the connection.
pub(crate) const DNS_TIMEOUT: Duration = ATTEMPT_TIMEOUT.saturating_sub(CONNECT_TIMEOUT);
/// Timeout for resolving the name of the only node that can respond, 7 s. Resolvers try their second server after 5 s.
pub(crate) const ADMIN_DNS_TIMEOUT: Duration = ADMIN_TIMEOUT.saturating_sub(ADMIN_CONNECT_TIMEOUT);
/// Maximum duration of an administrative request. Nodes wait less than this for the controller.
pub(crate) const ADMIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Time after which an unused connection is closed.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum time to wait for the response of one node. Longer than an election, during which the node holds
/// the request.
pub(crate) const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(2_500);
/// Maximum timeout that is sent to a node.
pub(crate) const NODE_TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// Time without a response after which the client refreshes the topology, to check that the node is still the
/// leader.
pub(crate) const SLOW_AFTER: Duration = Duration::from_millis(500);
/// Interval of further refreshes while the response is missing. Short, because it adds to the duration of a
/// failover.
pub(crate) const SLOW_CHECK_INTERVAL: Duration = Duration::from_millis(150);
/// Maximum delay before the first retry. The maximum doubles with each further retry.
pub(crate) const BACKOFF_FIRST: Duration = Duration::from_millis(25);
/// Maximum delay before a retry, unless a node asks for a longer one.
pub(crate) const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// Maximum delay that a node can ask for. Longer ones are shortened to this.
pub(crate) const RETRY_AFTER_MAX: Duration = Duration::from_secs(30);
/// Maximum number of immediate retries of a call after a node has named the leader.
pub(crate) const REDIRECTS_MAX: u32 = 1;
/// Maximum number of immediate retries of a call after a change of the leader.
pub(crate) const REPLACED_MAX: u32 = 4;
/// Maximum number of expired sessions that a call replaces without a delay.
pub(crate) const RENEWALS_MAX: u32 = 1;
/// Maximum number of failed attempts that an error lists.
pub(crate) const REASONS_MAX: usize = 8;

/// Retries added to the budget by each call, in thousandths: one retry for ten calls.
pub(crate) const BUDGET_EARNED_MILLIS: u64 = 100;
/// Retries added to the budget per second, independent of the number of calls.
pub(crate) const BUDGET_FLOOR_PER_SECOND: u64 = 10;
/// Maximum number of retries in the budget.
pub(crate) const BUDGET_RETRIES_MAX: u64 = 100;

/// Consecutive attempts without a response after which the circuit breaker of a node opens.
pub(crate) const BREAKER_FAILURES_MAX: u32 = 3;
/// Time for which an open circuit breaker blocks requests at first. It doubles with each failed probe.
pub(crate) const BREAKER_OPEN_FIRST: Duration = Duration::from_millis(250);
/// Maximum time for which an open circuit breaker blocks requests.
pub(crate) const BREAKER_OPEN_MAX: Duration = Duration::from_secs(5);

/// Maximum number of open sessions with one partition.
pub(crate) const SESSIONS_PER_PARTITION_MAX: usize = 4;

/// Maximum time for which a node holds a request for a newer topology.
pub(crate) const TOPOLOGY_WAIT: Duration = Duration::from_secs(30);
/// Additional time for the response to such a request.
pub(crate) const TOPOLOGY_GRACE: Duration = Duration::from_secs(5);
/// Timeout for a request for the current topology, which nodes answer at once.
pub(crate) const TOPOLOGY_TIMEOUT: Duration = Duration::from_secs(2);
/// Minimum time that a seed has to respond, even if no time is then left for the other seeds.
pub(crate) const SEED_TIMEOUT_MIN: Duration = Duration::from_millis(500);
/// Maximum time for which two nodes hold a request for a newer topology, when a call needs one.
pub(crate) const REFRESH_WAIT: Duration = Duration::from_secs(1);
/// Time that the second node has to return a newer topology after the first one had none.
pub(crate) const REFRESH_GRACE: Duration = Duration::from_millis(200);
/// Timeout for opening an event stream. The node may have to wait until each partition has a leader.
pub(crate) const STREAM_OPEN_TIMEOUT: Duration = Duration::from_secs(6);
/// Time without data after which an event stream is reopened. Nodes send something every 15 s.
pub(crate) const STREAM_SILENCE_MAX: Duration = Duration::from_secs(40);
/// The same time for a stream whose node is declared dead. Events that have already arrived are still read.
pub(crate) const DEAD_STREAM_SILENCE_MAX: Duration = Duration::from_secs(1);
/// Maximum size of an event, in bytes. The id of a watch event has up to 48 bytes for each partition.
pub(crate) const EVENT_BYTES_MAX: usize = 1 << 20;
/// Minimum interval between requests for the topology, however many calls need a newer one.
pub(crate) const TOPOLOGY_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Time after which the client switches to another cluster that responds at the same addresses, while no node
/// of its own cluster responds. A cluster that was recovered from a surviving node has a new id.
pub(crate) const CLUSTER_SWITCH_DELAY: Duration = Duration::from_secs(5);
/// Maximum number of partitions for which the client remembers a leader that is newer than the topology.
pub(crate) const LEARNED_MAX: usize = 16_384;

const _: () = assert!(ATTEMPT_TIMEOUT.as_millis() < DEADLINE_DEFAULT.as_millis());
const _: () = assert!(SLOW_AFTER.as_millis() < ATTEMPT_TIMEOUT.as_millis());
const _: () = assert!(REFRESH_WAIT.as_millis() < TOPOLOGY_TIMEOUT.as_millis());
const _: () = assert!(BACKOFF_FIRST.as_millis() < BACKOFF_MAX.as_millis());
const _: () = assert!(BREAKER_OPEN_FIRST.as_millis() < BREAKER_OPEN_MAX.as_millis());
const _: () = assert!(KEY_BYTES_MAX + VALUE_BYTES_MAX <= RESPONSE_BYTES_MAX);
