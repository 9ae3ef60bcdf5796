package clusterkit

import (
	"context"
	"slices"
	"strconv"
	"sync"
)

// sessionPool assigns request numbers to the writes of one partition. Invariants:
//   - each number is assigned once;
//   - the numbers in use in one session are less than sessionWindow apart;
//   - there are at most sessionsPerPartitionMax sessions, including a session that is being opened.
type sessionPool struct {
	mu       sync.Mutex
	sessions []*session
	opening  bool
	changed  signal
	// admitted has an element for each write that holds or claims a number. Further writes wait in the order of their
	// arrival; otherwise, new writes would take released numbers before waiting ones wake up.
	admitted chan struct{}
	once     sync.Once
}

type session struct {
	name  string
	last  uint64
	inUse []uint64 // Sorted.
}

// requestNumber identifies a write in all its attempts.
type requestNumber struct {
	pool     *sessionPool
	session  *session
	sequence uint64
}

// claim returns a number. It calls open if it needs a new session, and waits while all numbers are in use.
func (p *sessionPool) claim(ctx context.Context, open func() (string, error)) (*requestNumber, error) {
	p.once.Do(func() { p.admitted = make(chan struct{}, sessionsPerPartitionMax*sessionWindow) })
	select {
	case p.admitted <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	number, err := p.claimAdmitted(ctx, open)
	if err != nil {
		<-p.admitted
	}
	return number, err
}

func (p *sessionPool) claimAdmitted(ctx context.Context, open func() (string, error)) (*requestNumber, error) {
	for {
		number, wait := p.tryClaim()
		switch {
		case number != nil:
			return number, nil
		case wait != nil:
			select {
			case <-wait:
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		default:
			name, err := open()
			p.opened(name)
			if err != nil {
				return nil, err
			}
		}
	}
}

// tryClaim returns a number, or a channel to wait for. If both are nil, the caller must open a session.
func (p *sessionPool) tryClaim() (*requestNumber, <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range p.sessions {
		if len(s.inUse) == 0 || s.last+1 < s.inUse[0]+sessionWindow {
			s.last++
			s.inUse = append(s.inUse, s.last)
			return &requestNumber{p, s, s.last}, nil
		}
	}
	if p.opening || len(p.sessions) >= sessionsPerPartitionMax {
		return nil, p.changed.next()
	}
	p.opening = true
	return nil, nil
}

// opened adds a session. The name is empty if opening has failed.
func (p *sessionPool) opened(name string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.opening = false
	if name != "" {
		p.sessions = append(p.sessions, &session{name: name})
	}
	p.changed.broadcast()
}

// release frees a number that is never sent again, and removes its session if that has expired.
func (n *requestNumber) release(expired bool) {
	n.pool.mu.Lock()
	defer n.pool.mu.Unlock()
	n.session.inUse = slices.DeleteFunc(n.session.inUse, func(sequence uint64) bool { return sequence == n.sequence })
	if expired {
		n.pool.sessions = slices.DeleteFunc(n.pool.sessions, func(s *session) bool { return s == n.session })
	}
	n.pool.changed.broadcast()
	<-n.pool.admitted
}

func (n *requestNumber) String() string {
	return n.session.name + "." + strconv.FormatUint(n.sequence, 10)
}
