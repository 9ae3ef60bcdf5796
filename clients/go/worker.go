package clusterkit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"sync"
	"time"
)

// Handler processes a job. If it returns an error or panics, the queue retries the job later; see also [RetryAfter].
// A job can be processed more than once after a failure, so a handler must be idempotent.
//
// If the lease is lost or runs out, ctx is cancelled with a [context.Cause] that matches [ErrLeaseLost]. The handler
// should then return, because another worker may have the job. Its result is ignored.
type Handler func(ctx context.Context, job Job) error

// WorkerOptions configures [Queue.Work].
type WorkerOptions struct {
	// Concurrency is the maximum number of running handlers; 0 means 1.
	Concurrency int
	// Visibility is the duration of a lease; 0 means 30 s. If the process fails, other workers get its jobs after this
	// time.
	Visibility time.Duration
	// OnError, if set, is called for errors that the worker survives: failed calls, lost leases and panics of handlers.
	// It can be called concurrently, and must not block.
	OnError func(error)
}

// RetryAfter wraps the error of a [Handler], so that the queue retries the job after this delay. err can be nil. The
// retry counts as a failure of the job. A delay of over 366 days counts as 366 days.
func RetryAfter(delay time.Duration, err error) error {
	return &retryAfterError{cmp.Or(err, errors.New("the handler asked for a retry")), min(delay, jobDelayMax)}
}

type retryAfterError struct {
	error
	delay time.Duration
}

func (e *retryAfterError) Unwrap() error { return e.error }

// Work leases jobs and calls the handler for each in its own goroutine. It extends the leases while handlers run, and
// reports their results to the queue. The queue doesn't have to exist yet.
//
// When ctx ends, Work leases no more jobs, waits for the running handlers without cancelling them, and returns nil. To
// cancel them, close the client. Work retries after temporary errors. After others, such as [ErrDenied], it waits for
// the running handlers and returns the error.
func (q Queue) Work(ctx context.Context, options WorkerOptions, handler Handler) error {
	if handler == nil {
		return invalid("the handler is nil; pass a function that processes a job")
	}
	w := &worker{
		queue:      q,
		handler:    handler,
		visibility: cmp.Or(options.Visibility, visibilityDefault),
		onError:    options.OnError,
		slots:      make(chan struct{}, max(options.Concurrency, 1)),
	}
	defer w.running.Wait()
	for mayBeReady := true; w.awaitSlot(ctx); {
		var err error
		if mayBeReady {
			// A cancelled request could lease jobs that nobody processes.
			mayBeReady, err = w.startJobs(context.WithoutCancel(ctx))
		} else {
			mayBeReady, err = q.Ready(ctx, readyWaitMax)
		}
		switch {
		case err == nil, contextError(ctx) != nil:
			continue
		case isRetryable(err):
			w.report(err)
			mayBeReady = true
		case !errors.Is(err, ErrNotFound):
			return err
		}
		sleep(ctx, workerPause)
	}
	return nil
}

type worker struct {
	queue      Queue
	handler    Handler
	visibility time.Duration
	onError    func(error)
	slots      chan struct{} // Has one element for each running job. Only the loop of Work adds elements.
	running    sync.WaitGroup
}

// awaitSlot waits until another job can run, and returns false if ctx ends first.
func (w *worker) awaitSlot(ctx context.Context) bool {
	select {
	case w.slots <- struct{}{}:
		<-w.slots
	case <-ctx.Done():
	}
	return contextError(ctx) == nil
}

// startJobs leases and starts as many jobs as can run, and reports whether there were any.
func (w *worker) startJobs(ctx context.Context) (bool, error) {
	expiry := time.Now().Add(w.visibility)
	jobs, err := w.queue.Lease(ctx, LeaseOptions{min(cap(w.slots)-len(w.slots), leaseJobsMax), w.visibility})
	for _, job := range jobs {
		w.slots <- struct{}{}
		w.running.Go(func() {
			defer func() { <-w.slots }()
			w.process(ctx, job, expiry)
		})
	}
	return len(jobs) > 0, err
}

func (w *worker) process(ctx context.Context, job Job, expiry time.Time) {
	leased, cancel := w.queue.scope.client.bind(ctx)
	result := make(chan error, 1)
	go func() {
		defer cancel(nil)
		w.handle(leased, job, result)
	}()
	cancel(w.keepLease(leased, job, expiry))
	failure := <-result
	if cause := context.Cause(leased); cause != context.Canceled {
		w.report(cause)
		return
	}
	w.finish(ctx, job, failure)
}

// handle calls the handler, and sends one result even if the handler panics or ends its goroutine.
func (w *worker) handle(ctx context.Context, job Job, result chan<- error) {
	err := errors.New("the handler ended its goroutine; return from the handler instead")
	defer func() {
		if value := recover(); value != nil {
			err = fmt.Errorf("the handler of job %s panicked: %v; fix the handler:\n%s", job.ID, value, debug.Stack())
			w.report(err)
		}
		result <- err
	}()
	err = copyFailure(w.handler(ctx, job))
}

// copyFailure copies the text and the retry delay of err. The methods of err can panic, for example if err is a nil
// pointer; those of the copy can't.
func copyFailure(err error) error {
	if err == nil {
		return nil
	}
	failure := errors.New(err.Error())
	if delayed, isDelayed := errors.AsType[*retryAfterError](err); isDelayed {
		return RetryAfter(delayed.delay, failure)
	}
	return failure
}

// keepLease extends a lease until ctx ends. It returns an error if the lease is lost or runs out before.
func (w *worker) keepLease(ctx context.Context, job Job, expiry time.Time) error {
	delay := time.Until(expiry) - w.visibility*2/3
	for sleep(ctx, min(delay, time.Until(expiry))) {
		asked := time.Now()
		if !asked.Before(expiry) {
			return newError(ErrLeaseLost, "", "the lease of job %s has run out; stop processing it", job.ID)
		}
		extending, cancel := context.WithDeadline(ctx, expiry)
		err := w.queue.Extend(extending, job, w.visibility)
		cancel()
		switch {
		case err == nil:
			expiry, delay = asked.Add(w.visibility), w.visibility/3-time.Since(asked)
		case errors.Is(err, ErrLeaseLost):
			return err
		case ctx.Err() == nil:
			w.report(err)
			delay = workerPause
		}
	}
	return nil
}

// finish reports the result of a handler. It retries for the duration of a lease.
func (w *worker) finish(ctx context.Context, job Job, failure error) {
	for until := time.Now().Add(w.visibility); ; sleep(ctx, workerPause) {
		var err error
		switch delayed, isDelayed := errors.AsType[*retryAfterError](failure); {
		case failure == nil:
			err = w.queue.Ack(ctx, job)
		case isDelayed:
			err = w.queue.NackAfter(ctx, job, failure.Error(), delayed.delay)
		default:
			err = w.queue.Nack(ctx, job, failure.Error())
		}
		if w.report(err); !isRetryable(err) || time.Now().After(until) {
			return
		}
	}
}

func (w *worker) report(err error) {
	if err != nil && w.onError != nil {
		w.onError(err)
	}
}
