package clusterkit

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"
)

func TestWorkRefusesANilHandler(t *testing.T) {
	ctx, client := connectToFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		t.Errorf("unexpected request for %s", r.URL.Path)
	})
	err := client.Queue("q").Work(ctx, WorkerOptions{}, nil)
	expect(t, "invalid argument", errors.Is(err, ErrInvalidArgument), true)
}

func TestAFailedJobIsReportedWithItsReasonAndDelay(t *testing.T) {
	for _, test := range []struct {
		reason  string
		delayMs int64
		handle  func() error
	}{
		{"no luck", 0, func() error { return errors.New("no luck") }},
		{"wrapped: busy", 7000, func() error {
			return fmt.Errorf("wrapped: %w", RetryAfter(7*time.Second, errors.New("busy")))
		}},
		{"asked for a retry", 366 * 24 * 3_600_000, func() error { return RetryAfter(math.MaxInt64, nil) }},
		{"panicked: oops", 0, func() error { panic("oops") }},
		{"nil pointer", 0, func() error { return (*os.PathError)(nil) }},
	} {
		var nack struct {
			Reason  string
			DelayMs int64 `json:"delay_ms"`
		}
		ctx, client := connectToFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/v1/nack" {
				json.NewDecoder(r.Body).Decode(&nack)
			}
			// A job in another lane than that of the queue's name needs no session.
			io.WriteString(w, `{"success": true, "jobs": [{"id": "1-1-2-0", "queue": "q", "payload": 1, "lease_id": "7"}]}`)
		})
		ctx, stop := context.WithCancel(ctx)
		err := client.Queue("q").Work(ctx, WorkerOptions{Visibility: patience}, func(context.Context, Job) error {
			stop()
			return test.handle()
		})
		expect(t, "error", err, nil)
		expect(t, "reason "+nack.Reason, strings.Contains(nack.Reason, test.reason), true)
		expect(t, "delay", nack.DelayMs, test.delayMs)
	}
}
