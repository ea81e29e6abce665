package onceward

// What a process knows and the cluster doesn't, such as a response or a cost, is retried until it is stored or the client
// shuts down.

import (
	"context"
	"errors"
	"fmt"
	"time"

	"onceward/internal/transport"
)

const (
	// A queue has up to retriesQueuedMax steps. They take turns, retriesRunningMax at once.
	retriesQueuedMax  = 10_000
	retriesRunningMax = 100
	// A turn lasts up to retryTurn, by when a shard that can have a leader has one. It ends with a pause of retryPause.
	retryTurn  = 10 * time.Second
	retryPause = time.Second
)

var (
	errTooManyRetries = fmt.Errorf("%w: %d other steps are being retried", ErrUnavailable, retriesQueuedMax)
	errShutDown       = fmt.Errorf("%w: the client has shut down", ErrUnavailable)
)

// A step makes calls that are safe to repeat, each with this deadline.
type step func(ctx context.Context, deadline time.Duration) error

// A retryQueue bounds the memory and the calls of a long outage.
type retryQueue struct {
	queued, running permits
}

func newRetryQueue() retryQueue {
	return retryQueue{make(permits, retriesQueuedMax), make(permits, retriesRunningMax)}
}

// retry repeats a step for as long as the cluster is unavailable. It fails if the queue is full, or when ctx ends.
func (q retryQueue) retry(ctx context.Context, step step) error {
	select {
	case q.queued <- struct{}{}:
		defer q.queued.giveBack()
	default:
		return errTooManyRetries
	}
	for ctx.Err() == nil && q.running.take(ctx) {
		err := step(ctx, retryTurn)
		if !errors.Is(err, ErrUnavailable) {
			q.running.giveBack()
			return err
		}
		transport.Sleep(ctx, retryPause)
		q.running.giveBack()
	}
	return errShutDown
}

// A backlog has the work that a client has begun in the background since its last shutdown.
type backlog struct {
	tasks
	ended context.Context
	end   context.CancelFunc
}

func newBacklog() *backlog {
	ended, end := context.WithCancel(context.Background())
	return &backlog{ended: ended, end: end}
}

// run calls task with a context that has the values of another, and ends with the backlog.
func (b *backlog) run(values context.Context, task func(context.Context)) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(values))
	defer cancel()
	defer context.AfterFunc(b.ended, cancel)()
	task(ctx)
}

// inBackground starts a task that a shutdown waits for, and cancels at its deadline.
func (c *Client) inBackground(values context.Context, task func(context.Context)) {
	backlog := c.backlog.Load()
	backlog.start(func() { backlog.run(values, task) })
}

// endBacklog waits for the tasks in the background. At the deadline, it cancels them, and lets them log what is not stored.
func (c *Client) endBacklog(ctx context.Context) error {
	if _, hasDeadline := ctx.Deadline(); !hasDeadline {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, c.deadline)
		defer cancel()
	}
	backlog := c.backlog.Load()
	err := backlog.wait(ctx)
	c.backlog.CompareAndSwap(backlog, newBacklog())
	backlog.end()
	_ = backlog.wait(context.Background())
	return err
}
