package clusterkit

import "time"

// Limits of the cluster, which the client checks before it sends a request.
const (
	KeyBytesMax   = 4 << 10 // Maximum size of a key or prefix.
	ValueBytesMax = 4 << 20 // Maximum size of a value.

	namespaceBytesMax = 64
	queueBytesMax     = 128
)

// Calls and connections.
const (
	timeoutDefault         = 5 * time.Second
	simpleTimeoutDefault   = 10 * time.Second
	requestsPerNodeDefault = 64
	responseBytesMax       = 128 << 20 // A batch reads up to 32 MiB, and a graph query up to 64 MiB, before encoding.
	connectTimeout         = time.Second
	idleTimeout            = 30 * time.Second
	attemptTimeout         = 2500 * time.Millisecond // Longer than an election, during which a node holds requests.
	nodeTimeoutMax         = time.Minute             // Highest value of the parameter `timeout`.
	slowAfter              = 500 * time.Millisecond  // Time without a response until the topology is refreshed.
	slowCheckInterval      = 150 * time.Millisecond  // Interval of further refreshes.
)

// Retries.
const (
	backoffFirst       = 25 * time.Millisecond
	backoffMax         = time.Second
	doublingsMax       = 16 // Keeps doubled durations from overflowing.
	retryAfterMax      = 30 * time.Second
	redirectsMax       = 1 // Immediate retries after a node has named the leader.
	replacementsMax    = 4 // Immediate retries after a change of the leader.
	renewalsMax        = 1 // Immediate retries after a session has expired.
	reasonsMax         = 8 // Failed attempts that an error lists.
	budgetRetriesMax   = 100
	budgetCallsPerUnit = 10                     // Calls that earn one retry.
	budgetInterval     = 100 * time.Millisecond // Time that earns one retry.
	breakerFailuresMax = 3
	breakerOpenFirst   = 250 * time.Millisecond
	breakerOpenMax     = 5 * time.Second
)

// Sessions.
const (
	sessionWindow           = 48 // A partition keeps 64 responses; the rest is for abandoned requests that arrive late.
	sessionsPerPartitionMax = 4
)

// Topology.
const (
	topologyWait        = 30 * time.Second       // Duration of a long poll.
	topologyGrace       = 5 * time.Second        // Additional time for its response.
	seedTimeoutMin      = 500 * time.Millisecond // Time that a seed gets, even if none is left for the others.
	topologyTimeout     = 2 * time.Second        // Time for a request that nodes answer at once.
	topologyIntervalMin = 100 * time.Millisecond
	refreshWait         = time.Second            // Duration of a long poll when a call needs a newer topology.
	refreshGrace        = 200 * time.Millisecond // Time for the second node, after the first had no newer topology.
	clusterSwitchDelay  = 5 * time.Second
)

// Batches, scans and watches.
const (
	batchKeysMax         = 256
	batchBytesMax        = 4 << 20
	batchRequestsMax     = 32
	pageEntriesMax       = 1000
	streamOpenTimeout    = 6 * time.Second  // The node may have to wait until each partition has a leader.
	streamSilenceMax     = 40 * time.Second // Nodes send something every 15 s.
	deadStreamSilenceMax = time.Second      // After the node of the stream is newly shown as dead or stopped.
	eventBytesMax        = 1 << 20
	watchPendingMax      = 1 << 16 // Changes that wait for the position at the end of their batch.
)

// Queues.
const (
	leaseJobsMax      = 1024
	reasonBytesMax    = 1024
	jobDelayMax       = 366 * 24 * time.Hour
	readyWaitMax      = 20 * time.Second
	visibilityDefault = 30 * time.Second
	workerPause       = 200 * time.Millisecond // Delay after a call has failed despite its retries.
)
