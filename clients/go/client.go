// Package clusterkit is the client of ClusterKit, a cluster with a key-value store, work queues and a graph store.
//
// Create one [Client] per process with [New]. It sends requests directly to the leader of a partition, and retries
// them so that each write takes effect once. The client and its handles [KV], [Queue] and [Graph] are safe for
// concurrent use.
//
// # Deadlines and cancellation
//
// A call ends, including its retries, with its context or after its timeout, whichever comes first. The timeout is
// 5 s unless [WithTimeout] or a handle sets another. If a write is cancelled after it may have been sent, its error
// matches both [ErrOutcomeUnknown] and the error of the context.
//
// # Errors
//
// Calls fail with an [*Error]. Test for its [ErrorKind] with [errors.Is], and get the details with [errors.As]. A
// missing key, node or edge is a result of a read, not an error.
package clusterkit

import (
	"context"
	"time"
)

const userAgent = "clusterkit-go/0.1.0"

// Client is a client of one cluster. It keeps connections and follows the topology until it is closed.
type Client struct {
	timeout   time.Duration
	transport *transport
	router    *router
	budget    *retryBudget

	lifetime context.Context // Ends when the client is closed.
	close    context.CancelFunc
	followed chan struct{} // Closed when the follower has stopped.
}

// New connects to a cluster and loads its topology. It tries the seeds in turn until its timeout, also while the
// cluster is forming. ctx only limits connecting.
//
// Without [WithSeeds], the client uses the environment: CK_URL has the seeds, separated by commas (default:
// http://127.0.0.1:8080), CK_TOKEN the token, and CK_CA the name of a file with the certificate authority.
func New(ctx context.Context, options ...Option) (*Client, error) {
	config, err := newConfig(options)
	if err != nil {
		return nil, err
	}
	seeds, scheme, err := config.addresses()
	if err != nil {
		return nil, err
	}
	transport, err := newTransport(scheme, config)
	if err != nil {
		return nil, err
	}
	c := &Client{
		timeout:   config.timeout,
		transport: transport,
		router:    newRouter(seeds, config.requestsPerNodeMax, transport.mayAsk),
		budget:    newRetryBudget(time.Now()),
		followed:  make(chan struct{}),
	}
	follower := &follower{router: c.router, transport: transport}
	if err := follower.connect(ctx, config.timeout, config.partitions); err != nil {
		transport.close()
		return nil, err
	}
	c.lifetime, c.close = context.WithCancel(context.Background())
	go func() {
		defer close(c.followed)
		follower.run(c.lifetime)
	}()
	return c, nil
}

// Close cancels all calls, watches and workers, and closes the connections. It can be called more than once, and
// always returns nil.
func (c *Client) Close() error {
	c.close()
	<-c.followed
	c.transport.close()
	return nil
}

// SetToken replaces the token for all requests from now on. Use a token of the same user.
func (c *Client) SetToken(token string) error { return c.transport.setToken(token) }

// Topology returns the topology that the client uses at the moment. It makes no request.
func (c *Client) Topology() *Topology { return c.router.topology.Load() }

// KV returns the key-value store of the default namespace.
func (c *Client) KV() KV { return KV{scope: c.scope()} }

// Graph returns the graph of the default namespace.
func (c *Client) Graph() Graph { return Graph{c.scope()} }

// Queue returns a work queue of the default namespace. The cluster creates the queue with its first job. The name has
// 1 to 128 letters, digits, '.', '_', '-' and ':'; otherwise calls fail with [ErrInvalidArgument].
func (c *Client) Queue(name string) Queue {
	return Queue{c.scope().checkName("queue", name, queueBytesMax, "._-:"), name}
}

func (c *Client) scope() scope { return scope{client: c, timeout: c.timeout} }

// bind returns a context that also ends when the client is closed.
func (c *Client) bind(ctx context.Context) (context.Context, context.CancelCauseFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(c.lifetime, func() { cancel(ErrClosed) })
	return ctx, func(cause error) {
		stop()
		cancel(cause)
	}
}

func (c *Client) checkOpen() error {
	if c.lifetime.Err() != nil {
		return invalid("%w", ErrClosed)
	}
	return nil
}
