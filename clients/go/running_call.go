package clusterkit

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"time"
)

var errReplaced = errors.New("the node is no longer the leader, or is dead")

// runningCall is a call with its state across all attempts.
type runningCall struct {
	*call
	router    *router
	partition int
	waitEnd   time.Time // When the wait for an event ends.
	policy    retryPolicy
	log       attemptLog
	sessions  *sessionPool
	number    *requestNumber
	backoffs  int
	failed    []string // Addresses at which an attempt has failed.

	// The latest attempt sets these for the next one, or for the error of the call.
	namedLeader string
	ahead       bool // True if the node had an older topology than this client.
	overloaded  bool
	retryAfter  time.Duration
}

// run makes attempts until there is a final response, which can have any status.
func (c *call) run(ctx context.Context) (*response, error) {
	if err := cmp.Or(c.err, c.client.checkOpen()); err != nil {
		return nil, err
	}
	ctx, unbind := c.client.bind(ctx)
	defer unbind(nil)
	ctx, cancel := context.WithDeadline(ctx, time.Now().Add(c.timeout).Add(c.wait))
	defer cancel()

	rc := &runningCall{call: c, router: c.client.router, partition: noPartition, log: newAttemptLog()}
	rc.waitEnd = time.Now().Add(c.wait)
	if c.key != "" {
		rc.partition, _ = c.client.Topology().Partition(c.key)
	}
	if c.kind == writeCall && rc.partition == noPartition {
		c.kind = unnumberedCall
	}
	rc.policy.repeatable = c.kind != unnumberedCall
	defer rc.releaseNumber(false)
	c.client.budget.earn()
	return rc.retry(ctx)
}

func (rc *runningCall) retry(ctx context.Context) (*response, error) {
	for contextError(ctx) == nil {
		if rc.kind == writeCall && rc.number == nil {
			if err := rc.claimNumber(ctx); err != nil {
				return nil, err
			}
		}
		final, result := rc.attempt(ctx)
		if final != nil {
			rc.client.budget.giveBack(rc.backoffs)
			return final, nil
		}
		if result == sessionExpired {
			if rc.number == nil {
				break
			}
			rc.releaseNumber(true)
		}
		// The attempt may still be under way, and would delete keys that are written after a retry has succeeded.
		if rc.kind == sweepCall && (result == maybeExecuted || result == leaderReplaced) {
			rc.policy.repeatable = false
		}
		step := rc.policy.next(result)
		if step == giveUp || step == retryAfterBackoff && !rc.backOff(ctx) {
			break
		}
	}
	return nil, rc.failure(ctx)
}

// backOff waits before a retry, and returns false if the call ends first.
func (rc *runningCall) backOff(ctx context.Context) bool {
	delay := min(rc.retryAfter, retryAfterMax) + backoff(rc.backoffs, rand.Float64())
	rc.backoffs++
	return pause(ctx, delay) && rc.client.budget.take(ctx)
}

// failure returns the error of a call that ends without a final response.
func (rc *runningCall) failure(ctx context.Context) error {
	switch {
	case rc.policy.uncertain && rc.kind != readCall && rc.kind != openCall:
		return rc.log.outcomeUnknown(rc.kind, contextError(ctx))
	case rc.overloaded:
		err := rc.log.failure(ErrOverloaded, contextError(ctx))
		err.RetryAfter = rc.retryAfter
		return err
	}
	return rc.log.failure(ErrUnavailable, contextError(ctx))
}

func (rc *runningCall) claimNumber(ctx context.Context) (err error) {
	if rc.sessions == nil { // Only once: the key may belong to another partition after a switch of clusters.
		rc.router.update(rc.partition, func(state *partitionState) { rc.sessions = &state.sessions })
	}
	rc.number, err = rc.sessions.claim(ctx, func() (string, error) { return rc.openSession(ctx) })
	if err != nil && (err == ctx.Err() || rc.policy.uncertain) {
		return rc.failure(ctx)
	}
	return err
}

func (rc *runningCall) openSession(ctx context.Context) (string, error) {
	open := scope{client: rc.client, timeout: rc.timeout}.newCall(openCall, http.MethodPost, "/v1/kv/sessions", rc.key)
	open.query["key"] = rc.key
	r, err := open.run(ctx)
	name, err := field[string](r, err, "session")
	if err == nil && !isHeaderWord(name) {
		return "", r.malformed()
	}
	return name, err
}

func (rc *runningCall) releaseNumber(expired bool) {
	if rc.number != nil {
		rc.number.release(expired)
		rc.number = nil
	}
}

// attempt sends one request to one node. It returns a final response, or else the outcome of the attempt.
func (rc *runningCall) attempt(ctx context.Context) (*response, outcome) {
	topology := rc.client.Topology()
	addr, isLeader := rc.choose(topology)
	direct := isLeader && !rc.ahead && rc.policy.wantsRedirects()
	rc.namedLeader, rc.ahead, rc.overloaded, rc.retryAfter = "", false, false, 0
	node := rc.router.node(addr)
	if rc.wait == 0 { // A request that waits for an event causes no load, and would block others.
		admitted := node.breaker.admits(time.Now())
		select {
		case node.permits <- struct{}{}:
			defer func() { <-node.permits }()
		case <-ctx.Done():
			rc.overloaded = len(node.permits) == cap(node.permits)
			return nil, notExecuted
		}
		blocked := admitted && !node.breaker.admits(time.Now())
		if blocked || topology != rc.client.Topology() && rc.isSuperseded(addr, isLeader) {
			return nil, leaderNamed
		}
	}

	patience := rc.patience(remaining(ctx), rc.remainingWait(), len(rc.failed))
	attemptCtx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	defer time.AfterFunc(patience, func() { abort(errTimedOut) }).Stop()
	if rc.policy.repeatable {
		go rc.supervise(attemptCtx, abort, topology, addr, isLeader)
	}
	node.breaker.sent(time.Now())
	r, err := rc.client.transport.send(attemptCtx, addr, rc.newRequest(direct, patience))
	if err == nil && isForeign404(r.status, r.header) {
		err = errForeignServer
	}
	if err == nil {
		node.breaker.answered()
		return rc.handleResponse(addr, r)
	}

	replaced := context.Cause(attemptCtx) == errReplaced
	late := rc.wait == 0 && !errors.Is(ctx.Err(), context.Canceled)
	if !replaced && (late || contextError(ctx) == nil) { // Otherwise the failure says nothing about the node.
		node.breaker.failed(time.Now())
	}
	rc.router.wantTopology()
	rc.log.add(addr, err)
	rc.avoid(addr)
	// Not errors.As: err wraps the cause of a cancelled context, which can be the error of another call.
	switch _, isUnsent := err.(notSentError); {
	case isUnsent:
		return nil, notExecuted
	case replaced:
		return nil, leaderReplaced
	}
	return nil, maybeExecuted
}

func (rc *runningCall) choose(topology *Topology) (addr string, isLeader bool) {
	leader, replicas := rc.namedLeader, addressesOf(topology.Replicas(rc.partition))
	if leader == "" && rc.needsLeader() {
		leader, _ = rc.router.leader(rc.partition)
	}
	if rc.node != "" {
		replicas = []string{rc.node}
	}
	return rc.router.choose(leader, replicas, rc.failed)
}

// supervise refreshes the topology while an attempt is slow, and aborts the attempt if a newer topology shows that its
// node is dead or no longer the leader. It runs beside the attempt, and only reads fields that never change.
func (rc *runningCall) supervise(ctx context.Context, abort func(error), seen *Topology, addr string, isLeader bool) {
	slow := time.NewTimer(slowAfter + rc.remainingWait())
	defer slow.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-slow.C:
			rc.router.wantTopology()
			slow.Reset(slowCheckInterval)
		case <-seen.replaced:
			seen = rc.client.Topology()
			if rc.isSuperseded(addr, isLeader) {
				abort(errReplaced)
			}
		}
	}
}

// isSuperseded reports whether the node at addr is dead, or was chosen as the leader and no longer leads.
func (rc *runningCall) isSuperseded(addr string, isLeader bool) bool {
	leader, _ := rc.router.leader(rc.partition)
	return rc.client.Topology().dead[addr] || isLeader && leader != "" && leader != addr
}

func (rc *runningCall) remainingWait() time.Duration {
	return max(time.Until(rc.waitEnd), 0)
}

func (rc *runningCall) newRequest(direct bool, patience time.Duration) request {
	req := rc.request
	req.query, req.header = maps.Clone(req.query), maps.Clone(req.header)
	req.header["x-request-id"] = rc.log.requestID
	if direct {
		req.header["ck-route"] = "direct"
	}
	if rc.number != nil {
		req.header["ck-request"] = rc.number.String()
	}
	if rc.kind != openCall {
		// The node gives up a little earlier than this client, so that it can report the reason.
		timeout := min(max(patience-patience/8, time.Millisecond), nodeTimeoutMax)
		req.query["timeout"] = strconv.FormatInt(timeout.Milliseconds(), 10) + "ms"
	}
	if wait := rc.remainingWait(); wait > 0 {
		req.query["wait"] = formatDuration(wait)
	}
	switch {
	case rc.read == ReadSession && rc.partition != noPartition: // Without a partition, the read is linearizable.
		req.query["read"] = string(rc.read)
		rc.router.update(rc.partition, func(state *partitionState) {
			req.query["min_index"] = strconv.FormatUint(state.index, 10)
		})
	case rc.read != ReadSession && rc.read != ReadLinearizable:
		req.query["read"] = string(rc.read)
	}
	return req
}

func (rc *runningCall) handleResponse(addr string, r *response) (*response, outcome) {
	partition, err := strconv.Atoi(r.header.Get("ck-partition"))
	if err != nil {
		partition = rc.partition
	}
	t := rc.client.Topology()
	if r.number("ck-topology") > t.version || t.has(partition) && r.number("ck-epoch") > t.route(partition).Epoch {
		rc.router.wantTopology()
	}
	result, retry := r.retryOutcome()
	if !retry && !rc.isInconclusive(r) {
		rc.router.notePlaces(place{partition, r.number("ck-index")})
		return r, 0
	}

	rc.log.add(addr, r.problem)
	rc.overloaded = r.status == http.StatusTooManyRequests
	// The partition would repeat these responses for the same number. After an attempt with an unknown outcome, only
	// that number keeps the write from taking effect twice.
	if (r.problem.Code == "rate_limited" || r.problem.Code == "too_busy") && !rc.policy.uncertain {
		rc.releaseNumber(false)
	}
	switch {
	case !retry:
		return nil, maybeExecuted
	case result == leaderUnknown:
		return nil, rc.followRedirect(addr, r.problem)
	case result != notExecuted:
		return nil, result
	}
	// Unless the cluster is overloaded, the delay that a node asks for only applies to that node.
	if delay := r.retryAfter(); delay > 0 && (rc.overloaded || !rc.hasOtherNode(addr)) {
		rc.retryAfter = delay
	}
	if rc.kind == sweepCall { // Some keys may be deleted already, but the attempt has ended.
		rc.policy.uncertain = true
	}
	return nil, notExecuted
}

// isInconclusive reports whether a refusal says nothing about an earlier attempt, or an earlier step of a sweep.
func (rc *runningCall) isInconclusive(r *response) bool {
	if r.problem == nil {
		return false
	}
	kind := r.problem.kind(r.status)
	if rc.policy.uncertain {
		isForeign := r.status >= 400 && (r.problem.Code == noCode || r.problem.Code == "unknown_host")
		return kind == ErrNoSpace || kind == ErrDenied || isForeign && rc.kind != readCall
	}
	return kind == ErrNoSpace && rc.kind == sweepCall
}

func (rc *runningCall) followRedirect(addr string, p *problem) outcome {
	rc.router.wantTopology()
	partition := *cmp.Or(p.Partition, &rc.partition)
	if _, known := rc.router.leader(partition); p.Epoch != nil && *p.Epoch < known {
		rc.ahead = true
		return leaderNamed
	}
	rc.avoid(addr)
	if p.Leader == "" || p.Leader == addr {
		return leaderUnknown
	}
	rc.namedLeader = p.Leader
	if p.Epoch != nil {
		rc.router.learnLeader(partition, p.Leader, *p.Epoch)
	}
	return leaderNamed
}

// hasOtherNode avoids addr from now on, and reports whether another node may be able to respond.
func (rc *runningCall) hasOtherNode(addr string) bool {
	rc.avoid(addr)
	usable := func(other string) bool { return rc.router.usable(other, rc.failed) }
	return slices.ContainsFunc(rc.router.addresses(), usable)
}

func (rc *runningCall) avoid(addr string) {
	if !slices.Contains(rc.failed, addr) {
		rc.failed = append(rc.failed, addr)
	}
}
