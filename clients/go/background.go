package onceward

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"onceward/internal/transport"
)

// The same trouble is logged at most once in logEvery.
const logEvery = 10 * time.Second

// tasks are the goroutines that [Client.Shutdown] waits for. Unlike a [sync.WaitGroup], they may start during a wait.
type tasks struct {
	mu      sync.Mutex
	running int
	// idle is closed when running drops to 0.
	idle chan struct{}
}

func (t *tasks) start(task func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.running++; t.running == 1 {
		t.idle = make(chan struct{})
	}
	go func() {
		task()
		t.mu.Lock()
		defer t.mu.Unlock()
		if t.running--; t.running == 0 {
			close(t.idle)
		}
	}()
}

func (t *tasks) wait(ctx context.Context) error {
	t.mu.Lock()
	running, idle := t.running, t.idle
	t.mu.Unlock()
	if running == 0 {
		return nil
	}
	select {
	case <-idle:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// keepRenewing calls renew three times in each lease, so that one renewal may fail. It ends when renew returns false, or
// when the returned function is called.
func keepRenewing(ctx context.Context, lease time.Duration, renew func(context.Context) bool) (stop func()) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	// Most work ends before its first renewal, and then needs no goroutine.
	first := time.AfterFunc(lease/3, func() {
		for began := time.Now(); renew(ctx) && transport.Sleep(ctx, lease/3-time.Since(began)); {
			began = time.Now()
		}
	})
	return func() {
		first.Stop()
		cancel()
	}
}

// detach returns a context that keeps the values and the deadline of ctx, but is not cancelled with it.
func detach(ctx context.Context) (context.Context, context.CancelFunc) {
	if deadline, ok := ctx.Deadline(); ok {
		return context.WithDeadline(context.WithoutCancel(ctx), deadline)
	}
	return context.WithCancel(context.WithoutCancel(ctx))
}

// recently remembers when something last happened.
type recently struct {
	at atomic.Pointer[time.Time]
}

func (r *recently) note() {
	now := time.Now()
	r.at.Store(&now)
}

func (r *recently) within(duration time.Duration) bool {
	at := r.at.Load()
	return at != nil && time.Since(*at) < duration
}

// isDue returns true at most once in each period.
func (r *recently) isDue(period time.Duration) bool {
	last, now := r.at.Load(), time.Now()
	return (last == nil || now.Sub(*last) >= period) && r.at.CompareAndSwap(last, &now)
}
