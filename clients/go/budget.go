package clusterkit

import (
	"context"
	"sync"
	"time"
)

// retryBudget is a token bucket that limits the load from retries. It counts in time: a retry costs budgetInterval.
type retryBudget struct {
	mu        sync.Mutex
	saved     time.Duration
	filledAt  time.Time
	givenBack signal
}

const budgetFull = budgetRetriesMax * budgetInterval

func newRetryBudget(now time.Time) *retryBudget {
	return &retryBudget{saved: budgetFull, filledAt: now}
}

// earn adds the share of a new call.
func (b *retryBudget) earn() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.save(budgetInterval / budgetCallsPerUnit)
}

// giveBack returns the retries of a call that got a final response.
func (b *retryBudget) giveBack(retries int) {
	if retries == 0 {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.save(time.Duration(retries) * budgetInterval)
	b.givenBack.broadcast()
}

func (b *retryBudget) save(amount time.Duration) { b.saved = min(b.saved+amount, budgetFull) }

// tryTake takes a retry and returns 0, or returns the time until there is one.
func (b *retryBudget) tryTake(now time.Time) (missing time.Duration, givenBack <-chan struct{}) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if now.After(b.filledAt) {
		b.save(now.Sub(b.filledAt))
		b.filledAt = now
	}
	if b.saved < budgetInterval {
		return budgetInterval - b.saved, b.givenBack.next()
	}
	b.saved -= budgetInterval
	return 0, nil
}

// take waits for a retry, and returns false if ctx ends first.
func (b *retryBudget) take(ctx context.Context) bool {
	for {
		missing, givenBack := b.tryTake(time.Now())
		if missing == 0 {
			return true
		}
		select {
		case <-time.After(missing):
		case <-givenBack:
		case <-ctx.Done():
			return false
		}
	}
}
