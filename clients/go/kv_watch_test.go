package clusterkit

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"iter"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"
)

// patience is below streamSilenceMax, so that the silence of a stream can't make a test pass.
const patience = streamSilenceMax / 2

const changeFormat = `data: {"kind": "put", "key": %q, "version": 1}` + "\n"

func topologyBody(version int, addr, status string) []byte {
	return fmt.Appendf(nil, `{"cluster": {"id": "c"}, "route_version": %d, "hash_config": {"partition_count": 1},
		"nodes": [{"id": "n", "public_addr": %q, "status": %q}]}`, version, addr, status)
}

// connectToFakeNode returns a client of one node, which passes all requests except those for the topology to serve.
func connectToFakeNode(t *testing.T, serve http.HandlerFunc) (context.Context, *Client) {
	node := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/v1/topology" {
			serve(w, r)
			return
		}
		w.Write(topologyBody(1, r.Host, "alive"))
	}))
	t.Cleanup(node.Close)
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	t.Cleanup(cancel)
	client, err := New(ctx, WithSeeds(node.URL), WithTimeout(patience))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	return ctx, client
}

func showAsDead(client *Client, version int) {
	topology, _ := parseTopology(topologyBody(version, client.router.seeds[0], "dead"))
	client.router.adopt(topology)
}

func TestWatchResumesWhenItsNodeIsNewlyShownAsDead(t *testing.T) {
	resumedAt, isStillDead := make(chan string, 8), make(chan struct{})
	ctx, client := connectToFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		if position, _ := io.ReadAll(r.Body); len(position) == 0 {
			fmt.Fprintf(w, "id: 0:1\n\n"+changeFormat+"\n", "a") // The command is incomplete.
		} else {
			resumedAt <- string(position)
			fmt.Fprintf(w, "id: 0:1\n\n"+changeFormat+"id: 0:2\n\n", "a")
			w.(http.Flusher).Flush()
			select {
			case <-isStillDead:
				fmt.Fprintf(w, changeFormat+"id: 0:3\n\n", "b")
			case <-r.Context().Done():
			}
		}
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	})
	events, err := client.KV().Watch(ctx, "")
	if err != nil {
		t.Fatal(err)
	}
	showAsDead(client, 2)
	keys := ""
	for event, err := range events {
		if err != nil {
			t.Fatal(err)
		}
		if keys += event.Key; keys != "a" {
			break
		}
		showAsDead(client, 3)
		// A node that was already dead keeps the long silence limit.
		time.AfterFunc(deadStreamSilenceMax*3/2, func() { close(isStillDead) })
	}
	expect(t, "keys", keys, "ab")
	expect(t, "position", <-resumedAt, "0:1")
	expect(t, "further streams", len(resumedAt), 0)
}

func TestUnreadChangesSurviveTheDeathOfTheNode(t *testing.T) {
	isOpen := make(chan struct{})
	ctx, client := connectToFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		position, _ := io.ReadAll(r.Body)
		fmt.Fprint(w, "id: 0:1\n\n")
		w.(http.Flusher).Flush()
		if len(position) > 0 {
			fmt.Fprintf(w, changeFormat+"id: 0:2\n\n", "resumed")
		} else if r.URL.Query().Get("prefix") == "unread" {
			<-isOpen
			fmt.Fprintf(w, changeFormat+"id: 0:2\n\n", "unread")
		}
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	})
	other, otherErr := client.KV().Watch(ctx, "")
	events, err := client.KV().Watch(ctx, "unread")
	close(isOpen)
	if err := cmp.Or(otherErr, err); err != nil {
		t.Fatal(err)
	}
	showAsDead(client, 2)
	firstKey := func(events iter.Seq2[Event, error]) string {
		for event := range events {
			return event.Key
		}
		return ""
	}
	expect(t, "key of the other watch", firstKey(other), "resumed") // Resumes only after the silence limit.
	expect(t, "key", firstKey(events), "unread")
}
