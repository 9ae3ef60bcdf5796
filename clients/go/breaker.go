package clusterkit

import (
	"sync"
	"time"
)

// breaker is the circuit breaker of a node. The zero value is closed.
type breaker struct {
	mu       sync.Mutex
	failures int
	openFor  time.Duration // 0 while the breaker is closed.
	until    time.Time     // Time of the next probe.
	probing  bool          // True from the start of a probe until the next failure.
}

func (b *breaker) admits(now time.Time) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.openFor == 0 || !now.Before(b.until)
}

// sent notes a request. If the request is a probe, it blocks others until it ends or the next probe is due.
func (b *breaker) sent(now time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.openFor > 0 && !now.Before(b.until) {
		b.until, b.probing = now.Add(b.openFor), true
	}
}

func (b *breaker) answered() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.failures, b.openFor = 0, 0
}

func (b *breaker) failed(now time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.failures = min(b.failures+1, breakerFailuresMax); b.failures == breakerFailuresMax {
		if b.probing || b.openFor == 0 { // Requests that fail together count once.
			b.openFor = min(max(2*b.openFor, breakerOpenFirst), breakerOpenMax)
		}
		b.until, b.probing = now.Add(b.openFor), false
	}
}
