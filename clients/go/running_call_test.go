package clusterkit

import (
	"context"
	"net/http"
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
