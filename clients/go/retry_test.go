package clusterkit

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"
)

func expect[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s = %v, want %v", what, got, want)
	}
}

func drain(budget *retryBudget, now time.Time) (retries int) {
	for ; ; retries++ {
		if missing, _ := budget.tryTake(now); missing > 0 {
			return retries
		}
	}
}

func TestBudgetIsFilledByCallsTimeAndFinalResponses(t *testing.T) {
	now := time.Now()
	budget := newRetryBudget(now)
	expect(t, "at first", drain(budget, now), 100)
	for range 25 {
		budget.earn()
	}
	expect(t, "after 25 calls", drain(budget, now), 2)
	budget.giveBack(3)
	expect(t, "given back", drain(budget, now), 3)
	expect(t, "after a second", drain(budget, now.Add(time.Second)), 10)
	expect(t, "after an hour", drain(budget, now.Add(time.Hour)), 100)
}

func TestBreakerOpensAfterThreeFailuresAndDoublesItsTime(t *testing.T) {
	var b breaker
	now := time.Now()
	b.failed(now)
	b.failed(now)
	expect(t, "admits after two failures", b.admits(now), true)
	for _, ms := range []time.Duration{250, 500, 1000, 2000, 4000, 5000, 5000} {
		b.failed(now)
		now = now.Add(ms * time.Millisecond)
		expect(t, "admits early", b.admits(now.Add(-1)), false)
		expect(t, "admits a probe", b.admits(now), true)
		b.sent(now)
		expect(t, "admits a second probe", b.admits(now), false)
	}
	b.answered()
	b.failed(now)
	expect(t, "admits after a response", b.admits(now), true)
}

func TestSessionNumbersStayWithinTheWindow(t *testing.T) {
	var pool sessionPool
	var numbers []*requestNumber
	name := "1"
	for range sessionWindow * sessionsPerPartitionMax {
		number, _ := pool.claim(t.Context(), func() (string, error) { name += "0"; return name, nil })
		numbers = append(numbers, number)
	}
	expect(t, "last of the first session", numbers[47].String(), "10.48")
	expect(t, "first of the second session", numbers[48].String(), "100.1")

	numbers[1].release(false)
	if number, wait := pool.tryClaim(); number != nil || wait == nil {
		t.Fatalf("got number %v, want to wait for the oldest one", number)
	}
	numbers[0].release(false)
	number, _ := pool.tryClaim()
	expect(t, "after the oldest has ended", number.String(), "10.49")
}

func TestCancelledWriteMatchesItsKindAndTheContext(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	rc := runningCall{call: &call{kind: writeCall}, policy: retryPolicy{uncertain: true}}
	err := rc.failure(ctx)
	expect(t, "is ErrOutcomeUnknown", errors.Is(err, ErrOutcomeUnknown), true)
	expect(t, "is context.Canceled", errors.Is(err, context.Canceled), true)
	expect(t, "is ErrUnavailable", errors.Is(err, ErrUnavailable), false)
}

func TestUnknownOutcomeDoesNotAdviseARetry(t *testing.T) {
	log := newAttemptLog()
	log.add("a:1", errors.New("no leader; try again"))
	for call, advice := range map[callKind]string{writeCall: "read the data", sweepCall: "the deletion may be"} {
		message := log.outcomeUnknown(call, nil).Error()
		expect(t, message, strings.Contains(message, "(a:1: no leader); "+advice), true)
	}
}
