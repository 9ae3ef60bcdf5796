package clusterkit

import (
	"errors"
	"net/http"
	"testing"
)

func TestWorkRefusesANilHandler(t *testing.T) {
	ctx, client := connectToFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		t.Errorf("unexpected request for %s", r.URL.Path)
	})
	err := client.Queue("q").Work(ctx, WorkerOptions{}, nil)
	expect(t, "invalid argument", errors.Is(err, ErrInvalidArgument), true)
}
