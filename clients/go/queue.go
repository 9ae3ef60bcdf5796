package clusterkit

import (
	"context"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// Queue is a work queue. Get it from [Client.Queue]. It is cheap to copy, and its With methods return a changed copy.
//
// Delivery is at least once: a job is leased to one worker at a time, until a worker acknowledges it. Adding a job
// creates the queue; before that, other calls fail with [ErrNotFound].
type Queue struct {
	scope scope
	name  string
}

// LeaseOptions configures [Queue.Lease].
type LeaseOptions struct {
	JobsMax    int           // Maximum number of jobs, at most 1,024; 0 means 1.
	Visibility time.Duration // Duration of the leases, at most 12 h; 0 means the queue's setting, 30 s by default.
}

// QueueStats has the number of jobs in each state.
type QueueStats struct {
	Ready    int64 // Can be leased.
	Blocked  int64 // Wait for earlier jobs of their groups.
	Inflight int64 // Are leased.
	Delayed  int64 // Wait for their time.
	Dead     int64 `json:"dlq"` // Have failed too often.
}

// Name returns the name of the queue.
func (q Queue) Name() string { return q.name }

// WithNamespace returns the queue with the same name in another namespace. See [KV.WithNamespace].
func (q Queue) WithNamespace(name string) Queue {
	q.scope = q.scope.withNamespace(name)
	return q
}

// WithTimeout returns the queue with another maximum duration of each call.
func (q Queue) WithTimeout(timeout time.Duration) Queue {
	q.scope.timeout = timeout
	return q
}

// Enqueue adds a job, and returns its id. It fails with [ErrOverloaded] if the rate limit of the queue is exceeded
// until the deadline.
func (q Queue) Enqueue(ctx context.Context, job JobSpec) (id string, err error) {
	r, err := q.newCall(writeCall, http.MethodPost, "/enqueue").withJSON(job.toWire()).run(ctx)
	return field[string](r, err, "job_id")
}

// EnqueueMany adds up to 1,024 jobs, all or none, and returns their ids in the same order. If the queue has lanes, the
// jobs of each lane are added all or none.
func (q Queue) EnqueueMany(ctx context.Context, jobs []JobSpec) (ids []string, err error) {
	if len(jobs) == 0 {
		return nil, nil
	}
	specs := make([]wireJobSpec, len(jobs))
	for i, job := range jobs {
		specs[i] = job.toWire()
	}
	r, err := q.newCall(writeCall, http.MethodPost, "/enqueue/batch").withJSON(map[string]any{"jobs": specs}).run(ctx)
	added, err := field[[]struct {
		ID string `json:"job_id"`
	}](r, err, "jobs")
	if err == nil && len(added) != len(jobs) {
		return nil, r.malformed()
	}
	for _, job := range added {
		ids = append(ids, job.ID)
	}
	return ids, err
}

// Lease leases jobs that are ready, without waiting. After [ErrOutcomeUnknown], jobs may have been leased; they are
// ready again when their leases expire.
func (q Queue) Lease(ctx context.Context, options LeaseOptions) (jobs []Job, err error) {
	body := map[string]any{"max_jobs": max(options.JobsMax, 1)}
	if options.Visibility != 0 {
		body["visibility_ms"] = millis(options.Visibility)
	}
	r, err := q.newCall(unnumberedCall, http.MethodPost, "/lease").withJSON(body).run(ctx)
	leased, err := field[[]wireJob](r, err, "jobs")
	for _, job := range leased {
		jobs = append(jobs, job.toJob())
	}
	return jobs, err
}

// Ready waits until a job is ready, at most for wait or 20 s, and reports whether one is. Another worker may lease the
// job first. The wait is added to the timeout.
func (q Queue) Ready(ctx context.Context, wait time.Duration) (bool, error) {
	c := q.newCall(readCall, http.MethodGet, "/ready")
	c.read, c.wait = ReadLeader, min(max(wait, 0), readyWaitMax)
	r, err := c.run(ctx)
	return field[bool](r, err, "ready")
}

// Ack removes a job that is done. It fails with [ErrLeaseLost] if another worker may have the job, or if the job no
// longer exists.
func (q Queue) Ack(ctx context.Context, job Job) error {
	return q.settle(ctx, "/v1/ack", job, map[string]any{})
}

// Nack reports that a job has failed. The queue retries it after a delay that doubles with each failure, until the job
// is dead. The first 1,024 bytes of the reason are stored with the job. Errors are as for [Queue.Ack].
func (q Queue) Nack(ctx context.Context, job Job, reason string) error {
	return q.settle(ctx, "/v1/nack", job, map[string]any{"reason": shorten(reason)})
}

// NackAfter is like [Queue.Nack], but sets the delay of the retry.
func (q Queue) NackAfter(ctx context.Context, job Job, reason string, delay time.Duration) error {
	return q.settle(ctx, "/v1/nack", job, map[string]any{"reason": shorten(reason), "delay_ms": millis(max(delay, 0))})
}

// Extend makes the lease of a job last for visibility from now, at most 12 h. Errors are as for [Queue.Ack].
func (q Queue) Extend(ctx context.Context, job Job, visibility time.Duration) error {
	return q.settle(ctx, "/v1/extend", job, map[string]any{"visibility_ms": millis(visibility)})
}

// Stats returns the number of jobs in each state.
func (q Queue) Stats(ctx context.Context) (stats QueueStats, err error) {
	err = q.newCall(readCall, http.MethodGet, "/stats").decode(ctx, &stats)
	return stats, err
}

func (q Queue) newCall(kind callKind, method, suffix string) *call {
	return q.scope.newCall(kind, method, "/v1/queues/"+q.name+suffix, q.name)
}

// settle sends a request about a leased job. The client has a session only with the partition of the queue's name, so
// requests for jobs in other lanes aren't numbered. The id of a job begins with its partition.
func (q Queue) settle(ctx context.Context, path string, job Job, body map[string]any) error {
	kind := unnumberedCall
	if home, _ := q.scope.client.Topology().Partition(q.name); strings.HasPrefix(job.ID, strconv.Itoa(home)+"-") {
		kind = writeCall
	}
	body["job_id"], body["lease_id"] = job.ID, strconv.FormatUint(job.Lease, 10)
	return q.scope.newCall(kind, http.MethodPost, path, q.name).withJSON(body).decode(ctx, &struct{}{})
}

// shorten cuts a reason to the size that a queue stores, between characters.
func shorten(reason string) string {
	return strings.ToValidUTF8(reason[:min(len(reason), reasonBytesMax)], "")
}
