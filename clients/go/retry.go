package clusterkit

import "time"

// outcome is the result of an attempt without a final response.
type outcome int

const (
	notExecuted    outcome = iota
	leaderNamed            // Not executed, and the client knows where to send the request.
	leaderUnknown          // Not executed, because the node isn't the leader.
	sessionExpired         // This attempt wasn't executed; earlier ones may have been.
	leaderReplaced         // Perhaps executed; cancelled because the topology changed.
	maybeExecuted
)

// retryStep is what a call does after a failed attempt.
type retryStep int

const (
	giveUp retryStep = iota
	retryNow
	retryAfterBackoff
)

// retryPolicy is the retry state of one call. A request that isn't repeatable is never sent again after an attempt
// that was perhaps executed.
type retryPolicy struct {
	repeatable bool
	uncertain  bool // True if an attempt was perhaps executed.
	redirects  int
	renewals   int
}

func (p *retryPolicy) next(result outcome) retryStep {
	atOnce := false
	switch result {
	case leaderNamed, leaderUnknown:
		p.redirects++
		atOnce = result == leaderNamed && p.redirects <= redirectsMax
	case sessionExpired:
		if p.uncertain {
			return giveUp
		}
		p.renewals++
		atOnce = p.renewals <= renewalsMax
	case leaderReplaced:
		p.redirects++
		p.uncertain, atOnce = true, p.redirects <= replacementsMax
	case maybeExecuted:
		p.uncertain = true
	}
	switch {
	case p.uncertain && !p.repeatable:
		return giveUp
	case atOnce:
		return retryNow
	}
	return retryAfterBackoff
}

// wantsRedirects reports whether a node that isn't the leader should name the leader instead of forwarding.
func (p *retryPolicy) wantsRedirects() bool { return p.redirects <= redirectsMax }

// backoff returns a delay with full jitter, from the number of earlier backoffs and a random number from 0 to 1.
func backoff(earlier int, random float64) time.Duration {
	return time.Duration(random * float64(min(backoffFirst<<min(earlier, doublingsMax), backoffMax)))
}
