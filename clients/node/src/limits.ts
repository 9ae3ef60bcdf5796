// Limits, timeouts and defaults of the client.

/** Default duration of a call, including all retries. */
export const DEADLINE_DEFAULT_MS = 5_000;
/** Longest deadline or lease that the client accepts. Timers of Node.js overflow after 24 days. */
export const TIMER_MAX_MS = 7 * 24 * 3_600_000;
/** Default number of concurrent requests to one node. Further calls wait until their deadline. */
export const REQUESTS_PER_NODE_DEFAULT = 64;
/** Maximum size of a key or prefix. */
export const KEY_BYTES_MAX = 4 << 10;
/** Maximum size of a value. */
export const VALUE_BYTES_MAX = 4 << 20;
/** Maximum size of a response. A batch reads up to 32 MiB, and a graph query up to 64 MiB, before encoding. */
export const RESPONSE_BYTES_MAX = 128 << 20;
/** Maximum and default number of entries in a page of a scan. */
export const PAGE_ENTRIES_MAX = 1_000;
/** Maximum number of keys in one request of a batch. */
export const BATCH_KEYS_MAX = 256;
/** Maximum size of the keys and values in one request of a batch. */
export const BATCH_BYTES_MAX = 4 << 20;
/** Maximum number of concurrent requests of one batch. */
export const BATCH_REQUESTS_MAX = 32;

/** Timeout for opening a connection, including the TLS handshake. */
export const CONNECT_TIMEOUT_MS = 1_000;
/** Maximum number of concurrent lookups of one host name. With only one, a lost packet would delay all connections. */
export const LOOKUPS_PER_HOST_MAX = 2;
/** Time after which an unused connection is closed. */
export const IDLE_TIMEOUT_MS = 30_000;
/** Time for the response of one node. Longer than an election, during which the node holds the request. */
export const ATTEMPT_TIMEOUT_MS = 2_500;
/** Maximum timeout that is sent to a node. */
export const NODE_TIMEOUT_MAX_MS = 60_000;
/** Time without a response after which the client refreshes the topology. */
export const SLOW_AFTER_MS = 500;
/** Interval of further refreshes while the response is missing. */
export const SLOW_CHECK_INTERVAL_MS = 150;

/** Maximum delay before the first retry. It doubles with each further retry. */
export const BACKOFF_FIRST_MS = 25;
/** Maximum delay before a retry, unless a node asks for a longer one. */
export const BACKOFF_MAX_MS = 1_000;
/** Maximum delay that a node can ask for. */
export const RETRY_AFTER_MAX_MS = 30_000;
/** Maximum number of immediate retries after a node has named the leader. */
export const REDIRECTS_MAX = 1;
/** Maximum number of immediate retries after a change of the leader. */
export const LEADER_CHANGES_MAX = 4;
/** Maximum number of expired sessions that a call replaces without a delay. */
export const RENEWALS_MAX = 1;
/** Maximum number of failed attempts that an error lists. */
export const REASONS_MAX = 8;

/** Maximum number of retries in the retry budget. */
export const BUDGET_RETRIES_MAX = 100;
/** Number of calls that add one retry to the budget. */
export const BUDGET_CALLS_PER_RETRY = 10;
/** Time that adds one retry to the budget. */
export const BUDGET_MS_PER_RETRY = 100;

/** Consecutive attempts without a response that open the circuit breaker of a node. */
export const BREAKER_FAILURES_MAX = 3;
/** Time for which an open circuit breaker blocks requests at first. It doubles with each failed probe. */
export const BREAKER_OPEN_FIRST_MS = 250;
/** Maximum time for which an open circuit breaker blocks requests. */
export const BREAKER_OPEN_MAX_MS = 5_000;

/** The numbers in use in a session are less than this far apart. A partition keeps the latest 64 responses. */
export const SESSION_WINDOW = 48;
/** Maximum number of sessions with one partition. */
export const SESSIONS_PER_PARTITION_MAX = 4;

/** Time for which a node holds the long poll for a newer topology. */
export const TOPOLOGY_WAIT_MS = 30_000;
/** Additional time for the response to the long poll. */
export const TOPOLOGY_GRACE_MS = 5_000;
/** Timeout of other requests for the topology. */
export const TOPOLOGY_TIMEOUT_MS = 2_000;
/** Time that a seed gets, even if none is left for the others. */
export const SEED_TIMEOUT_MIN_MS = 500;
/** Minimum interval between requests for the topology. */
export const TOPOLOGY_INTERVAL_MIN_MS = 100;
/** Time for which two nodes hold a request for a newer topology, when a call needs one. */
export const REFRESH_WAIT_MS = 1_000;
/** Time that the second node has to return a newer topology after the first had none. */
export const REFRESH_GRACE_MS = 200;
/** Time without a response of the known cluster after which the client accepts another at the same addresses. */
export const CLUSTER_SWITCH_DELAY_MS = 5_000;

/** Timeout for opening an event stream. The node may have to wait until each partition has a leader. */
export const STREAM_OPEN_TIMEOUT_MS = 6_000;
/** Time without data after which an event stream is reopened. Nodes send something every 15 s. */
export const STREAM_SILENCE_MAX_MS = 40_000;
/** Replaces `STREAM_SILENCE_MAX_MS` after the node of the stream is newly shown as dead or stopped. */
export const DEAD_STREAM_SILENCE_MAX_MS = 1_000;
/** Maximum size of an event, in characters. */
export const EVENT_LENGTH_MAX = 1 << 20;
/** Maximum number of changes that a watch holds back while it waits for their position. */
export const WATCH_PENDING_MAX = 65_536;

/** Maximum time for which a node holds a request for a ready job. */
export const QUEUE_WAIT_MS = 20_000;
/** Maximum number of jobs in one lease request. */
export const LEASE_JOBS_MAX = 1_024;
/** Maximum size of the reason that is stored with a failed job. */
export const REASON_BYTES_MAX = 1_024;
/** Maximum number of nested causes in that reason. */
export const REASON_CAUSES_MAX = 4;
/** Maximum delay of a job. */
export const JOB_DELAY_MAX_MS = 366 * 24 * 3_600_000;
/** Default duration of a worker's leases. */
export const VISIBILITY_DEFAULT_MS = 30_000;
/** Delay of a worker after a call has failed despite its retries. */
export const WORKER_PAUSE_MS = 200;
