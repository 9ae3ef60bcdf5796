package clusterkit

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"time"
)

// eventStream is an open stream of server-sent events.
type eventStream struct {
	sseParser
	first     sseEvent
	requestID string
	abort     context.CancelCauseFunc // Closes the connection.
	closed    <-chan struct{}
	markDead  context.CancelFunc // Shortens the silence limit of the waiting read and of all later reads.
}

// openStream starts a stream at any node, and waits for its first event. The stream lasts until ctx ends.
func (c *call) openStream(ctx context.Context) (*eventStream, error) {
	if err := cmp.Or(c.err, c.client.checkOpen()); err != nil {
		return nil, err
	}
	opening, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	log := newAttemptLog()
	c.header["accept"], c.header["x-request-id"] = "text/event-stream", log.requestID
	var failed []string
	for {
		topology := c.client.Topology()
		addr, _ := c.client.router.choose("", nil, failed)
		// Half of the remaining time, so that a node that hangs leaves some for others.
		stream, err := c.tryStream(ctx, addr, min(remaining(opening)/2, streamOpenTimeout))
		if err == nil {
			go stream.supervise(c.client, topology, addr)
			return stream, nil
		}
		if _, final := err.(*Error); final {
			return nil, err
		}
		log.add(addr, err)
		if !pause(opening, backoff(len(failed), rand.Float64())) || c.client.lifetime.Err() != nil {
			return nil, cmp.Or[error](c.client.checkOpen(), log.failure(ErrUnavailable, contextError(opening)))
		}
		failed = append(failed, addr)
	}
}

// tryStream returns an *Error if a retry doesn't help.
func (c *call) tryStream(ctx context.Context, addr string, patience time.Duration) (_ *eventStream, err error) {
	streamCtx, abort := c.client.bind(ctx)
	timer := time.AfterFunc(patience, func() { abort(errTimedOut) })
	defer func() {
		if timer.Stop(); err != nil {
			abort(nil)
		}
	}()
	breaker, requestID := &c.client.router.node(addr).breaker, c.header["x-request-id"]
	breaker.sent(time.Now())
	head, err := c.client.transport.open(streamCtx, addr, c.request)
	if err == nil && isForeign404(head.StatusCode, head.Header) {
		head.Body.Close()
		err = errForeignServer
	}
	if err != nil {
		if ctx.Err() == nil {
			breaker.failed(time.Now())
		}
		return nil, err
	}
	breaker.answered()
	if head.StatusCode != http.StatusOK {
		r, err := readResponse(head, requestID)
		if err != nil {
			return nil, err
		}
		if _, retry := r.retryOutcome(); retry {
			return nil, r.problem
		}
		return nil, cmp.Or(r.err(), r.malformed())
	}
	context.AfterFunc(streamCtx, func() { head.Body.Close() })
	nodeAlive, markDead := context.WithCancel(context.Background())
	parser := newSSEParser(watchdogReader{head.Body, abort, nodeAlive})
	stream := &eventStream{sseParser: parser, requestID: requestID, abort: abort, closed: streamCtx.Done(), markDead: markDead}
	if stream.first, err = stream.next(); err != nil {
		return nil, fmt.Errorf("the response is incomplete: %w", err)
	}
	return stream, nil
}

// supervise calls markDead when a topology after seen shows that the node has died. A node that was already dead in
// seen was the last choice, so the watch would only connect to that node again.
func (s *eventStream) supervise(client *Client, seen *Topology, addr string) {
	for {
		select {
		case <-s.closed:
			return
		case <-seen.replaced:
			wasDead := seen.dead[addr]
			if seen = client.Topology(); seen.dead[addr] && !wasDead {
				s.markDead()
				return
			}
		}
	}
}

// watchdogReader aborts a stream whose node has been silent for too long.
type watchdogReader struct {
	body      io.Reader
	abort     context.CancelCauseFunc
	nodeAlive context.Context // Ends when the node is newly shown as dead.
}

func (r watchdogReader) Read(into []byte) (int, error) {
	defer time.AfterFunc(streamSilenceMax, func() { r.abort(errTimedOut) }).Stop()
	reading, cancel := context.WithCancel(context.Background())
	defer cancel()
	stop := context.AfterFunc(r.nodeAlive, func() {
		// In two steps, so that a pause of the process can't use up the limit before the read sees the buffered data.
		for range 2 {
			if !sleep(reading, deadStreamSilenceMax/2) {
				return
			}
		}
		r.abort(errReplaced)
	})
	defer stop()
	return r.body.Read(into)
}
