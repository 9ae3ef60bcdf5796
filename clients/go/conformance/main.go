// Command conformance is the driver through which the conformance suite uses the client. docs/sdk.md defines its
// protocol.
package main

import (
	"encoding/json"
	"errors"
	"io"
	"log"
	"os"
	"sync"
	"time"

	clusterkit "github.com/clusterkit/clusterkit/clients/go"
)

type object = map[string]any

type command struct {
	ID                 json.RawMessage
	Op                 string
	NS                 *string
	Read               string
	Deadline           *millis `json:"deadline_ms"`
	Seeds              []string
	Token              string
	CA                 *string
	Partitions         int
	RequestsPerNodeMax *int `json:"requests_per_node_max"`

	Key, Value, Prefix latin1
	Keys               []latin1
	Pairs              [][2]latin1
	By                 int64
	TTL                *millis             `json:"ttl_ms"`
	IfVersion          *clusterkit.Version `json:"if_version"`
	IfAbsent           bool                `json:"if_absent"`
	IfExists           bool                `json:"if_exists"`
	PageEntries        *int                `json:"page_entries"`

	Queue, Job, Group string
	Payload           latin1
	Headers           map[string]string
	Priority          int
	Concurrency       int
	Delay             *millis `json:"delay_ms"`
	Visibility        *millis `json:"visibility_ms"`
	IdempotencyKey    string  `json:"idempotency_key"`
	JobsMax           int     `json:"jobs_max"`
	Error             *string

	Operations []map[string]graphFields
	Element    string
	Query      json.RawMessage
}

type millis int64

func (m *millis) duration() time.Duration {
	if m == nil {
		return 0
	}
	return time.Duration(*m) * time.Millisecond
}

// latin1 is bytes, which JSON has as one character for each.
type latin1 string

func (l latin1) MarshalText() ([]byte, error) {
	runes := make([]rune, len(l))
	for i := range runes {
		runes[i] = rune(l[i])
	}
	return []byte(string(runes)), nil
}

func (l *latin1) UnmarshalText(text []byte) error {
	var bytes []byte
	for _, r := range string(text) {
		bytes = append(bytes, byte(r))
	}
	*l = latin1(bytes)
	return nil
}

func main() {
	input, output := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	var writing sync.Mutex
	d := &driver{}
	for {
		var cmd command
		if err := input.Decode(&cmd); err == io.EOF {
			return
		} else if err != nil {
			log.Fatal(err)
		}
		if cmd.Op == "worker_stop" {
			d.worker.Load().stop() // Before later commands let handlers finish, which would make room for more jobs.
		}
		go func() {
			reply := result(d.execute(&cmd))
			reply["id"] = cmd.ID
			writing.Lock()
			defer writing.Unlock()
			if err := output.Encode(reply); err != nil {
				log.Fatal(err)
			}
		}()
	}
}

func result(value any, err error) object {
	if err == nil {
		return object{"ok": value}
	}
	e, ok := errors.AsType[*clusterkit.Error](err)
	if !ok {
		return object{"error": object{"kind": "driver", "message": err.Error()}}
	}
	return object{"error": object{
		"kind":           e.Kind,
		"code":           e.Code,
		"message":        e.Error(),
		"request_id":     when(e.RequestID != "", e.RequestID),
		"retryable":      e.Retryable,
		"maybe_applied":  e.MaybeApplied,
		"current":        when(e.Current != 0, e.Current),
		"retry_after_ms": when(e.RetryAfter != 0, e.RetryAfter.Milliseconds()),
	}}
}

func when(present bool, value any) any {
	if present {
		return value
	}
	return nil
}

// each converts a list. The result is never null in JSON.
func each[T, U any](items []T, convert func(T) U) []U {
	converted := make([]U, len(items))
	for i, item := range items {
		converted[i] = convert(item)
	}
	return converted
}
