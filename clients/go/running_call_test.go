package clusterkit

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"
)

func TestLongPollsThatTheCallerEndsEarlyLeaveTheBreakerClosed(t *testing.T) {
	ctx, client := connectToFakeNode(t, func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
	for range 5 {
		short, cancel := context.WithTimeout(ctx, 20*time.Millisecond)
		if _, err := client.Queue("q").Ready(short, time.Minute); err == nil {
			t.Error("the poll has succeeded without a response")
		}
		cancel()
	}
	if !client.router.node(client.router.seeds[0]).breaker.admits(time.Now()) {
		t.Error("the breaker is open")
	}
}

// An errgroup cancels its other calls with the first error as the cause.
func TestCancelledWriteIsNotClassifiedByTheErrorOfAnotherCall(t *testing.T) {
	log := newAttemptLog()
	log.add("127.0.0.1:1", notSentError{errors.New("connection refused")})
	other := log.failure(ErrUnavailable, nil)

	arrived, ended := make(chan struct{}), make(chan struct{})
	ctx, client := connectToFakeNode(t, func(http.ResponseWriter, *http.Request) {
		close(arrived)
		<-ended
	})
	defer close(ended)
	group, cancel := context.WithCancelCause(ctx)
	go func() {
		<-arrived
		cancel(other)
	}()

	_, err := client.Queue("q").Lease(group, LeaseOptions{})
	if failure, ok := errors.AsType[*Error](err); !ok || !failure.MaybeApplied {
		t.Errorf("the write counts as not executed: %v", err)
	}
	if errors.Is(err, ErrUnavailable) {
		t.Errorf("the error has the kind of the other call: %v", err)
	}
	if !errors.Is(err, context.Canceled) || !errors.Is(err, other) {
		t.Errorf("the error doesn't wrap the error and the cause of its context: %v", err)
	}
}

func TestCancelledConnectIsNotClassifiedByTheErrorOfAnotherCall(t *testing.T) {
	ctx, cancel := context.WithCancelCause(t.Context())
	seed := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		cancel(newError(ErrDenied, "", "another call"))
		<-r.Context().Done()
	}))
	defer seed.Close()
	_, err := New(ctx, WithSeeds(seed.URL), WithTimeout(patience))
	if !errors.Is(err, ErrUnavailable) || errors.Is(err, ErrDenied) {
		t.Errorf("the error has the wrong kind: %v", err)
	}
}

func TestCancelledWatchDoesNotReturnTheErrorOfAnotherCall(t *testing.T) {
	begun := make(chan struct{})
	ctx, client := connectToFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		w.(http.Flusher).Flush()
		select {
		case begun <- struct{}{}:
		case <-r.Context().Done():
		}
		<-r.Context().Done()
	})
	// Only some reads of a cancelled body return the cause.
	for range 1000 {
		group, cancel := context.WithCancelCause(ctx)
		go func() {
			<-begun
			cancel(newError(ErrOutcomeUnknown, "", "another call"))
		}()
		if _, err := client.KV().Watch(group, ""); !errors.Is(err, ErrUnavailable) {
			t.Fatalf("the error has the wrong kind: %v", err)
		}
	}
}
