package clusterkit

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"time"
)

var errOtherCluster = errors.New("the node belongs to another cluster")

// follower keeps the topology of a router up to date. One goroutine owns it.
type follower struct {
	router    *router
	transport *transport
	addr      string // The node for the next long poll; empty for any.
	failures  int

	foreign      *Topology // Set while only nodes of another cluster respond.
	foreignSince time.Time
}

// poll is the result of a request for the topology. An err of type *Error means that a retry doesn't help.
type poll struct {
	addr     string
	topology *Topology // nil if the node has no other version than the client.
	err      error
}

// connect asks the seeds in turn until one returns a topology. It fails at once if no seed is a ClusterKit node.
func (f *follower) connect(ctx context.Context, timeout time.Duration, partitions int) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	log := newAttemptLog()
	for {
		foreignCount := 0
		for i, seed := range f.router.seeds {
			patience := remaining(ctx)
			if i+1 < len(f.router.seeds) {
				patience = max(patience/2, seedTimeoutMin) // A seed that hangs leaves half of the time for the others.
			}
			seedCtx, cancelSeed := context.WithTimeoutCause(ctx, patience, errTimedOut)
			p := f.fetch(seedCtx, seed, 0)
			cancelSeed()
			// Not errors.As: other errors can wrap the error of another call, as the cause of a cancelled context.
			final, isFinal := p.err.(*Error)
			switch {
			case p.topology != nil && partitions != 0 && partitions != p.topology.count:
				return invalid("the cluster has %d partitions, not %d; correct the option, or leave it out",
					p.topology.count, partitions)
			case p.topology != nil:
				f.addr, f.failures = seed, 0
				f.router.adopt(p.topology)
				return nil
			case isFinal && final.Kind == ErrDenied:
				return p.err
			case isFinal && final.Kind == ErrProtocol:
				if foreignCount++; foreignCount == len(f.router.seeds) {
					return p.err
				}
			case p.err == nil:
				p.err = errNotFormed
			}
			log.add(seed, p.err)
		}
		if f.failures++; !pause(ctx, f.interval()) {
			return log.failure(ErrUnavailable, contextError(ctx))
		}
	}
}

func (f *follower) run(ctx context.Context) {
	for {
		if wanted := f.longPoll(ctx); wanted {
			f.refresh(ctx)
		}
		f.switchCluster(ctx)
		if !sleep(ctx, f.interval()) {
			return
		}
	}
}

// interval returns the delay before the next request, with jitter so that clients don't ask in lockstep.
func (f *follower) interval() time.Duration {
	if f.failures == 0 {
		return topologyIntervalMin + rand.N(topologyIntervalMin)
	}
	return topologyIntervalMin + backoff(f.failures, rand.Float64())
}

// longPoll waits at one node for the next topology. It gives up and returns true if a call needs a newer one.
func (f *follower) longPoll(ctx context.Context) (wanted bool) {
	if len(f.router.wanted) > 0 {
		<-f.router.wanted
		return true
	}
	if f.addr == "" {
		f.addr, _ = f.router.choose("", nil, nil)
	}
	polls, cancel := f.start(ctx, topologyWait, f.addr)
	defer cancel()
	select {
	case <-f.router.wanted:
		return true
	case p := <-polls:
		if _, err := f.apply(p); err != nil {
			f.addr = ""
			f.failures++
		}
		return false
	}
}

// refresh asks two nodes at once, because one may be cut off from the cluster. The first newer topology counts.
func (f *follower) refresh(ctx context.Context) {
	one, _ := f.router.choose("", nil, nil)
	other, _ := f.router.choose("", nil, []string{one})
	polls, cancel := f.start(ctx, refreshWait, one, other)
	defer cancel()
	f.addr = ""
	f.failures++
	patience := time.After(topologyTimeout)
	for range cap(polls) {
		select {
		case <-patience:
			return
		case p := <-polls:
			if newer, err := f.apply(p); newer {
				f.addr = p.addr
				return
			} else if err == nil {
				patience = time.After(refreshGrace)
			}
		}
	}
}

// switchCluster adopts the topology of another cluster, if no node of the known one has responded for a while.
func (f *follower) switchCluster(ctx context.Context) {
	if f.foreign == nil || time.Since(f.foreignSince) < clusterSwitchDelay {
		return
	}
	for _, addr := range f.router.addresses() {
		if _, err := f.apply(f.fetch(ctx, addr, 0)); err == nil {
			return
		}
	}
	f.router.adopt(f.foreign)
	f.foreign = nil
}

// apply uses the result of a poll. It returns an error unless a node of the known cluster has responded.
func (f *follower) apply(p poll) (newer bool, err error) {
	if p.err != nil {
		return false, p.err
	}
	if p.topology != nil && p.topology.cluster != f.router.topology.Load().cluster {
		if f.foreign == nil {
			f.foreignSince = time.Now()
		}
		f.foreign = p.topology
		return false, errOtherCluster
	}
	f.foreign, f.failures = nil, 0
	return p.topology != nil && f.router.adopt(p.topology), nil
}

// start polls nodes in the background.
func (f *follower) start(ctx context.Context, wait time.Duration, addrs ...string) (<-chan poll, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	polls := make(chan poll, len(addrs))
	for _, addr := range addrs {
		go func() { polls <- f.fetch(ctx, addr, wait) }()
	}
	return polls, cancel
}

// fetch requests the topology, and lets the node wait for a newer one. It doesn't change the follower.
func (f *follower) fetch(ctx context.Context, addr string, wait time.Duration) poll {
	known := f.router.topology.Load()
	header := map[string]string{"if-none-match": etag(known.version), "ck-cluster": known.cluster}
	header["x-request-id"] = randomHex(8)
	req, patience := request{method: http.MethodGet, path: "/v1/topology", header: header}, topologyTimeout
	if wait > 0 {
		req.query, patience = map[string]string{"wait": formatDuration(wait)}, wait+topologyGrace
	}
	ctx, cancel := context.WithTimeoutCause(ctx, patience, errTimedOut)
	defer cancel()
	r, err := f.transport.send(ctx, addr, req)
	p := poll{addr: addr, err: err}
	switch {
	case err != nil, r.status == http.StatusNotModified:
	case r.status == http.StatusOK:
		if p.topology, p.err = parseTopology(r.body); p.err != nil && p.err != errNotFormed {
			p.err = protocolError(r.requestID, p.err)
		}
	case r.status == http.StatusUnauthorized, r.status == http.StatusForbidden:
		p.err = r.errOfKind(ErrDenied)
	case r.status >= 500, r.status == http.StatusRequestTimeout, r.status == http.StatusTooManyRequests:
		p.err = r.problem
	case r.problem != nil:
		p.err = protocolError(r.requestID, fmt.Errorf("%s: %w", addr, r.problem))
	default:
		p.err = r.malformed()
	}
	return p
}
