package main

import (
	"context"
	"errors"
	"fmt"
	"sync"

	clusterkit "github.com/clusterkit/clusterkit/clients/go"
)

// noticesMax is the number of started or cancelled handlers that can wait for the suite without blocking.
const noticesMax = 1024

func (d *driver) queueCommand(ctx context.Context, queue clusterkit.Queue, cmd *command) (any, error) {
	stored, _ := d.leased.Load(cmd.Job)
	job, _ := stored.(clusterkit.Job)
	switch cmd.Op {
	case "enqueue":
		return queue.Enqueue(ctx, clusterkit.JobSpec{
			Payload:        []byte(cmd.Payload),
			Headers:        cmd.Headers,
			Priority:       cmd.Priority,
			Delay:          cmd.Delay.duration(),
			IdempotencyKey: cmd.IdempotencyKey,
			Group:          cmd.Group,
		})
	case "lease":
		options := clusterkit.LeaseOptions{JobsMax: cmd.JobsMax, Visibility: cmd.Visibility.duration()}
		jobs, err := queue.Lease(ctx, options)
		for _, job := range jobs {
			d.leased.Store(job.ID, job)
		}
		return each(jobs, jobObject), err
	case "ack":
		return nil, queue.Ack(ctx, job)
	case "nack":
		if cmd.Delay != nil {
			return nil, queue.NackAfter(ctx, job, "", cmd.Delay.duration())
		}
		return nil, queue.Nack(ctx, job, "")
	case "extend":
		return nil, queue.Extend(ctx, job, cmd.Visibility.duration())
	case "stats":
		s, err := queue.Stats(ctx)
		return object{"ready": s.Ready, "inflight": s.Inflight, "delayed": s.Delayed, "dlq": s.Dead}, err
	case "worker_start":
		d.worker.Store(startWorker(ctx, queue, cmd))
		return nil, nil
	}
	return nil, fmt.Errorf("unknown op %q", cmd.Op)
}

func jobObject(job clusterkit.Job) object {
	return object{"id": job.ID, "payload": latin1(job.Payload), "headers": job.Headers, "tries": job.Tries}
}

type worker struct {
	started   chan clusterkit.Job
	cancelled chan string
	results   sync.Map // For each job id, the channel that its latest handler waits for.
	stop      context.CancelFunc
	ended     chan error
}

func startWorker(ctx context.Context, queue clusterkit.Queue, cmd *command) *worker {
	w := &worker{
		started:   make(chan clusterkit.Job, noticesMax),
		cancelled: make(chan string, noticesMax),
		ended:     make(chan error, 1),
	}
	ctx, w.stop = context.WithCancel(ctx)
	options := clusterkit.WorkerOptions{Concurrency: cmd.Concurrency, Visibility: cmd.Visibility.duration()}
	go func() {
		w.ended <- queue.Work(ctx, options, w.handle)
		close(w.ended)
	}()
	return w
}

func (w *worker) handle(ctx context.Context, job clusterkit.Job) error {
	result := make(chan error, 1)
	w.results.Store(job.ID, result)
	w.started <- job
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		w.cancelled <- job.ID
		return ctx.Err()
	}
}

func (w *worker) command(cmd *command) (any, error) {
	switch cmd.Op {
	case "worker_next":
		return jobObject(<-w.started), nil
	case "worker_cancelled":
		return <-w.cancelled, nil
	case "worker_finish":
		result, ok := w.results.LoadAndDelete(cmd.Job)
		if !ok {
			return nil, fmt.Errorf("no handler has job %q", cmd.Job)
		}
		var failure error
		if cmd.Error != nil {
			failure = errors.New(*cmd.Error)
		}
		result.(chan error) <- failure
		return nil, nil
	case "worker_stop":
		return nil, <-w.ended
	}
	return nil, fmt.Errorf("unknown op %q", cmd.Op)
}
