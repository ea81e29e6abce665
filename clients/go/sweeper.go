package onceward

import (
	"context"
	"errors"
	"sync"
	"time"

	"onceward/internal/transport"
)

const (
	sweepEvery = time.Minute
	// At most sweepsMax databases are swept at once, each for up to sweepTimeout. The next sweep does what is left.
	sweepsMax    = 4
	sweepTimeout = 30 * time.Second
)

// A sweeper sweeps the databases of a client's receipts, until the client is shut down.
type sweeper struct {
	ctx     context.Context
	stop    context.CancelFunc
	running tasks
	// databases has a key for each Driver that is being swept.
	databases sync.Map
	permits   chan struct{}
}

// keepSwept sweeps a database at once and then every minute, unless that is being done already.
func (c *Client) keepSwept(database Driver) {
	c.sweeperMu.Lock()
	defer c.sweeperMu.Unlock()
	if c.sweeper == nil {
		ctx, stop := context.WithCancel(context.Background())
		c.sweeper = &sweeper{ctx: ctx, stop: stop, permits: make(chan struct{}, sweepsMax)}
	}
	s := c.sweeper
	if _, isKnown := s.databases.LoadOrStore(database, nil); !isKnown {
		s.running.start(func() {
			defer s.databases.Delete(database)
			for s.sweep(c, database) && transport.Sleep(s.ctx, sweepEvery) {
			}
		})
	}
}

// sweep returns false if the sweeper is stopped or the database is closed.
func (s *sweeper) sweep(client *Client, database Driver) bool {
	select {
	case s.permits <- struct{}{}:
		defer func() { <-s.permits }()
	case <-s.ctx.Done():
		return false
	}
	ctx, cancel := context.WithTimeout(s.ctx, sweepTimeout)
	defer cancel()
	_, err := client.sweep(ctx, database)
	if s.ctx.Err() != nil || errors.Is(err, ErrDatabaseClosed) {
		return false
	} else if err != nil {
		client.log().WarnContext(ctx, "onceward: the sweep of the receipts has failed, and is retried in a minute", "error", err)
	}
	return true
}

// stopSweeping cancels the sweeps, and waits for their end.
func (c *Client) stopSweeping(ctx context.Context) error {
	c.sweeperMu.Lock()
	s := c.sweeper
	c.sweeper = nil
	c.sweeperMu.Unlock()
	if s == nil {
		return nil
	}
	s.stop()
	return s.running.wait(ctx)
}
