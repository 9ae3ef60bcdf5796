package clusterkit

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"iter"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
)

// EventKind is the kind of an [Event].
type EventKind string

const (
	// EventPut means that the key has a new value.
	EventPut EventKind = "put"
	// EventDeleted means that the key was deleted.
	EventDeleted EventKind = "deleted"
	// EventExpired means that the key has expired.
	EventExpired EventKind = "expired"
	// EventLost means that changes of a partition were missed. Read the watched keys of this partition again.
	EventLost EventKind = "lost"
)

// Event is a change of a watched key.
type Event struct {
	Kind      EventKind
	Partition int
	// Entry is empty for EventLost. Only EventPut has a value; it is nil if it exceeds 64 KiB, so read the key then.
	Entry
}

// Watch reports the changes of all keys with a prefix, from the time at which it returns. Each change is reported
// once, and the changes of one key in order, also across failovers and broken connections.
//
// The watch keeps a connection until ctx or the loop over the events ends. A later loop continues at the same position.
// Don't run two loops over one watch at the same time.
//
// If no node accepts the watch within the timeout, the iterator yields [ErrUnavailable]; continue the loop to keep
// trying. Any other error, and an error after ctx has ended, is the last element.
func (kv KV) Watch(ctx context.Context, prefix string) (iter.Seq2[Event, error], error) {
	w := &watch{call: kv.prefixCall(readCall, http.MethodPost, "/v1/kv/watch", prefix), positions: map[string]string{}}
	if err := w.connect(ctx); err != nil {
		w.disconnect()
		return nil, err
	}
	return func(yield func(Event, error) bool) {
		defer w.disconnect()
		for {
			event, err := w.next(ctx)
			if !yield(event, err) || err != nil && (!isRetryable(err) || contextError(ctx) != nil) {
				return
			}
		}
	}, nil
}

type watch struct {
	call      *call
	stream    *eventStream
	positions map[string]string // Where the watch resumes, by partition.
	ready     []Event
	pending   []Event // Changes without a position yet. After a reconnect, the node sends them again.
}

func (w *watch) next(ctx context.Context) (Event, error) {
	for len(w.ready) == 0 {
		if err := w.advance(ctx); err != nil {
			return Event{}, err
		}
	}
	event := w.ready[0]
	w.ready = w.ready[1:]
	return event, nil
}

// advance reconnects, or receives one event.
func (w *watch) advance(ctx context.Context) error {
	if w.stream == nil {
		if !sleep(ctx, backoff(0, rand.Float64())) {
			return newError(ErrUnavailable, "", "the watch has ended (%w); start a new one", contextError(ctx))
		}
		return w.connect(ctx)
	}
	event, err := w.stream.next()
	switch {
	case err == nil:
		return w.receive(event)
	case errors.Is(err, bufio.ErrTooLong):
		return protocolError(w.stream.requestID, err)
	}
	w.disconnect()
	if ctx.Err() == nil { // The node may be cut off from the cluster.
		w.call.client.router.wantTopology()
	}
	return nil
}

func (w *watch) connect(ctx context.Context) (err error) {
	w.call.body = []byte(strings.Join(slices.Sorted(maps.Values(w.positions)), ","))
	if w.stream, err = w.call.openStream(ctx); err != nil {
		return err
	}
	return w.receive(w.stream.first)
}

func (w *watch) disconnect() {
	if w.stream != nil {
		w.stream.abort(nil)
	}
	w.stream, w.pending = nil, nil
}

func (w *watch) receive(event sseEvent) error {
	var change struct {
		Kind      EventKind
		Partition int
		Position  string
		wireEntry
	}
	if event.data != "" {
		if err := json.Unmarshal([]byte(event.data), &change); err != nil {
			return protocolError(w.stream.requestID, err)
		}
		if len(w.pending) == watchPendingMax {
			return protocolError(w.stream.requestID, errors.New("too many changes without a position"))
		}
		switch change.Kind {
		case EventPut, EventDeleted, EventExpired:
			w.pending = append(w.pending, Event{change.Kind, change.Partition, change.toEntry(change.key())})
		default: // A newer node may report other kinds. Reading the keys again shows their effect.
			w.pending = append(w.pending, Event{Kind: EventLost, Partition: change.Partition})
		}
	}
	positions := cmp.Or(event.id, change.Position)
	if positions == "" {
		return nil
	}
	for _, position := range strings.FieldsFunc(positions, func(r rune) bool { return r == ',' }) {
		partition, _, _ := strings.Cut(position, ":")
		w.positions[partition] = position
	}
	w.ready, w.pending = append(w.ready, w.pending...), nil
	return nil
}
