package clusterkit

import (
	"encoding/json"
	"time"
)

// JobSpec describes a job to add to a queue. Its strings must be UTF-8.
type JobSpec struct {
	// Payload has at most 1 MiB, together with the headers.
	Payload []byte
	// Headers has at most 64 names and values for the worker.
	Headers map[string]string
	// Priority is 0 to 9. Jobs with a higher priority are leased first.
	Priority int
	// Delay is the time until the job is ready, at most 366 days.
	Delay time.Duration
	// RetriesMax is the number of retries after failures. If it is nil, the queue's setting applies, 3 by default.
	RetriesMax *int
	// IdempotencyKey prevents duplicates: for 24 hours, adding a job with the same key returns the id of the first.
	IdempotencyKey string
	// Group names jobs that are leased one at a time, in the order in which they were added.
	Group string
}

// Job is a leased job. Its times are by the clocks of the nodes.
type Job struct {
	ID          string
	Payload     []byte
	Headers     map[string]string
	Priority    int
	Tries       int    // Number of leases of the job, including this one.
	Lease       uint64 // Fencing token: each further lease of the job has a higher one.
	LeasedUntil time.Time
	EnqueuedAt  time.Time
}

type wireJobSpec struct {
	Payload        []byte            `json:"payload_base64"` // As JSON, encoding/json would reformat it.
	Headers        map[string]string `json:"headers,omitempty"`
	Priority       int               `json:"priority"`
	DelayMS        int64             `json:"delay_ms"`
	RetriesMax     *int              `json:"max_retries,omitempty"`
	IdempotencyKey string            `json:"idempotency_key,omitempty"`
	Group          string            `json:"group,omitempty"`
}

func (j JobSpec) toWire() wireJobSpec {
	payload, delay := nonNil(j.Payload), millis(j.Delay)
	return wireJobSpec{payload, j.Headers, j.Priority, delay, j.RetriesMax, j.IdempotencyKey, j.Group}
}

type wireJob struct {
	ID            string
	PayloadJSON   json.RawMessage `json:"payload"`
	PayloadBytes  []byte          `json:"payload_base64"`
	Headers       map[string]string
	Priority      int
	Tries         int
	Lease         uint64 `json:"lease_id,string"`
	LeasedUntilMS int64  `json:"leased_until_ms"`
	EnqueuedAtMS  int64  `json:"enqueued_at_ms"`
}

func (j wireJob) toJob() Job {
	payload := j.PayloadBytes
	if payload == nil {
		payload = j.PayloadJSON
	}
	leasedUntil, enqueuedAt := time.UnixMilli(j.LeasedUntilMS), time.UnixMilli(j.EnqueuedAtMS)
	return Job{j.ID, payload, j.Headers, j.Priority, j.Tries, j.Lease, leasedUntil, enqueuedAt}
}
