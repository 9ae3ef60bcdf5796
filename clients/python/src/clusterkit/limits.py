"""Limits, timeouts and defaults of the client. Times are in seconds."""

from typing import Final

# Defaults
URL_DEFAULT: Final = "http://127.0.0.1:8080"
TIMEOUT_DEFAULT: Final = 5.0  # of a call, with all its retries
REQUESTS_PER_NODE_DEFAULT: Final = 64
VISIBILITY_DEFAULT: Final = 30.0  # of the leases of a worker

# Sizes that the cluster accepts
KEY_BYTES_MAX: Final = 4 << 10
VALUE_BYTES_MAX: Final = 4 << 20
NAMESPACE_BYTES_MAX: Final = 64
QUEUE_BYTES_MAX: Final = 128
REASON_BYTES_MAX: Final = 1024  # of the reason why a job failed
JOBS_MAX: Final = 1024  # in one request
JOB_DELAY_MAX: Final = 366 * 24 * 3600.0
PAGE_ENTRIES_MAX: Final = 1000

# Many keys
BATCH_KEYS_MAX: Final = 256  # in one request
BATCH_BYTES_MAX: Final = 4 << 20  # of the keys and values in one request
BATCH_REQUESTS_MAX: Final = 32  # concurrent requests of one call

# Connections
CONNECT_TIMEOUT: Final = 1.0
IDLE_TIMEOUT: Final = 30.0  # after which an unused connection is closed
IDLE_SPARE_MAX: Final = 8  # unused connections to a node beyond its request limit, for requests that wait for events
RESPONSE_BYTES_MAX: Final = 128 << 20  # a graph query reads up to 64 MiB, before encoding
CANCEL_INTERVAL: Final = 0.25  # between cancellations of an abandoned request that is still running

# Attempts
ATTEMPT_TIMEOUT: Final = 2.5  # longer than an election, during which the node holds the request
NODE_TIMEOUT_MAX: Final = 60.0  # highest value of the parameter `timeout`
SLOW_AFTER: Final = 0.5  # without a response, after which the topology is refreshed
SLOW_CHECK_INTERVAL: Final = 0.15  # between further refreshes

# Retries
BACKOFF_FIRST: Final = 0.025
BACKOFF_MAX: Final = 1.0
DOUBLINGS_MAX: Final = 16  # of any delay or timeout
RETRY_AFTER_MAX: Final = 30.0
REDIRECTS_MAX: Final = 1  # immediate retries after a node has named the leader
REPLACED_MAX: Final = 4  # immediate retries after a change of the leader
RENEWALS_MAX: Final = 1  # immediate retries after a session has expired
REASONS_MAX: Final = 8  # failed attempts that an error lists
BUDGET_RETRIES_MAX: Final = 100
BUDGET_PER_CALL: Final = 0.1
BUDGET_PER_SECOND: Final = 10

# Circuit breaker
BREAKER_FAILURES_MAX: Final = 3
BREAKER_OPEN_FIRST: Final = 0.25
BREAKER_OPEN_MAX: Final = 5.0

# Sessions. A partition keeps 64 responses; the rest is for requests that were given up and may still arrive.
SESSION_WINDOW: Final = 48
SESSIONS_PER_PARTITION_MAX: Final = 4

# Topology
TOPOLOGY_WAIT: Final = 30.0  # of a long poll
TOPOLOGY_GRACE: Final = 5.0  # additional time for its response
SEED_TIMEOUT_MIN: Final = 0.5  # what a seed gets, even if no time is left for the others
TOPOLOGY_TIMEOUT: Final = 2.0  # of a request that doesn't wait
TOPOLOGY_INTERVAL_MIN: Final = 0.1
REFRESH_WAIT: Final = 1.0  # for which two nodes hold a request when a call needs a newer topology
REFRESH_GRACE: Final = 0.2  # for the second node, after the first one had no newer topology
CLUSTER_SWITCH_DELAY: Final = 5.0

# Watches
STREAM_OPEN_TIMEOUT: Final = 6.0
STREAM_SILENCE_MAX: Final = 40.0  # nodes send something every 15 s
DEAD_STREAM_SILENCE_MAX: Final = 1.0  # after the node of the stream is newly shown as dead or stopped
EVENT_BYTES_MAX: Final = 1 << 20
WATCH_PENDING_MAX: Final = 65_536  # changes of one command that wait for its last change

# Blocking calls
SIGNAL_CHECK_INTERVAL: Final = 0.1  # a signal doesn't always interrupt a waiting thread

# Workers
QUEUE_WAIT: Final = 20.0  # longest wait of one call of `ready`
WORKER_PAUSE: Final = 0.2  # after a call has failed despite its retries
