package clusterkit

import (
	"context"
	"fmt"
	"time"
)

// signal wakes the goroutines that wait for a change. The mutex of the changed state guards it.
type signal struct{ waiting chan struct{} }

// next returns a channel that the next broadcast closes.
func (s *signal) next() <-chan struct{} {
	if s.waiting == nil {
		s.waiting = make(chan struct{})
	}
	return s.waiting
}

func (s *signal) broadcast() {
	if s.waiting != nil {
		close(s.waiting)
		s.waiting = nil
	}
}

// sleep waits for a delay, and returns false if ctx ends first.
func sleep(ctx context.Context, delay time.Duration) bool {
	select {
	case <-time.After(delay):
		return ctx.Err() == nil
	case <-ctx.Done():
		return false
	}
}

// pause is like sleep, but returns false at once if the delay would pass the deadline.
func pause(ctx context.Context, delay time.Duration) bool {
	return delay < remaining(ctx) && sleep(ctx, delay)
}

// remaining returns the time until the deadline of ctx, which must have one.
func remaining(ctx context.Context) time.Duration {
	deadline, _ := ctx.Deadline()
	return time.Until(deadline)
}

// contextError returns nil while ctx is running, and afterwards an error that matches its error and its cause.
func contextError(ctx context.Context) error {
	err := ctx.Err()
	if err == nil {
		// The timer of the context can be a little late.
		if deadline, ok := ctx.Deadline(); ok && !time.Now().Before(deadline) {
			return context.DeadlineExceeded
		}
		return nil
	}
	if cause := context.Cause(ctx); cause != err {
		return fmt.Errorf("%w: %w", err, cause)
	}
	return err
}
