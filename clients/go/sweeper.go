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
	// At most sweepsMax tables are swept at once, each for up to sweepTimeout. The next sweep does what is left.
	sweepsMax    = 4
	sweepTimeout = 30 * time.Second
	// At most roundsMax senders have a round at once, so that the tables of many tenants can't exhaust their pool.
	roundsMax = 4
)

// A sweeper sweeps the tables of a client's receipts and events, and runs their senders, until the client is shut down.
type sweeper struct {
	client  *Client
	ctx     context.Context
	stop    context.CancelFunc
	running tasks
	// databases has a key for each Driver whose own table is being swept, and senders has the *sender of each named table.
	databases, senders sync.Map
	sweeps, rounds     permits
}

// permits has an element for each step that is running.
type permits chan struct{}

// take returns false if ctx ends first.
func (p permits) take(ctx context.Context) bool {
	select {
	case p <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

func (p permits) giveBack() {
	<-p
}

// keepSwept sweeps the table in a pool's search_path at once and then every minute, unless that is being done already.
func (c *Client) keepSwept(database Driver) {
	c.withSweeper(func(s *sweeper) {
		if _, isKnown := s.databases.LoadOrStore(database, nil); isKnown {
			return
		}
		s.running.start(func() {
			defer s.databases.Delete(database)
			// With its full name, the table has one sender, also if an INSERT has found it first.
			s.repeat(s.ctx, func(ctx context.Context) error {
				name, err := onlyValue(table{database: database}.query(ctx, nameTable))
				if err == nil {
					s.senderOf(table{database, name})
				}
				return err
			})
		})
	})
}

// senderOf returns the sender of a named table, which is swept from now on.
func (c *Client) senderOf(table table) (found *sender) {
	c.withSweeper(func(s *sweeper) { found = s.senderOf(table) })
	return found
}

func (c *Client) withSweeper(use func(*sweeper)) {
	c.sweeperMu.Lock()
	defer c.sweeperMu.Unlock()
	if c.sweeper == nil {
		ctx, stop := context.WithCancel(context.Background())
		c.sweeper = &sweeper{client: c, ctx: ctx, stop: stop, sweeps: make(permits, sweepsMax), rounds: make(permits, roundsMax)}
	}
	use(c.sweeper)
}

func (s *sweeper) senderOf(table table) *sender {
	known, isKnown := s.senders.Load(table)
	if !isKnown {
		if known, isKnown = s.senders.LoadOrStore(table, newSender(table)); !isKnown {
			s.start(known.(*sender))
		}
	}
	return known.(*sender)
}

// start runs a sender and the sweeps of its table side by side, so that no event waits for a sweep.
func (s *sweeper) start(sender *sender) {
	ctx, cancel := context.WithCancel(s.ctx)
	s.running.start(func() {
		defer cancel()
		if sender.run(ctx, s.client, s.rounds); ctx.Err() == nil {
			s.senders.Delete(sender.table)
		}
	})
	s.running.start(func() {
		s.repeat(ctx, func(ctx context.Context) error {
			signal(sender.due)
			// The sender meets a table that is out of reach too, and ends both.
			if err := s.client.sweepReceipts(ctx, sender.table, &Swept{}); !isOutOfReach(err) {
				return err
			}
			return nil
		})
	})
}

// repeat runs a step of the sweep at once and then every minute, until ctx ends or the database is closed.
func (s *sweeper) repeat(ctx context.Context, step func(context.Context) error) {
	for s.sweeps.take(ctx) {
		limited, cancel := context.WithTimeout(ctx, sweepTimeout)
		err := step(limited)
		cancel()
		s.sweeps.giveBack()
		if ctx.Err() != nil || errors.Is(err, ErrDatabaseClosed) {
			return
		} else if err != nil {
			s.client.log().WarnContext(ctx, "onceward: the sweep of the receipts has failed, and is retried in a minute", "error", err)
		}
		if !transport.Sleep(ctx, sweepEvery) {
			return
		}
	}
}

// stopSweeping cancels the sweeps, sends the events that this process has committed, and waits for the sweeps' end.
func (c *Client) stopSweeping(ctx context.Context) error {
	c.sweeperMu.Lock()
	s := c.sweeper
	c.sweeper = nil
	c.sweeperMu.Unlock()
	if s == nil {
		return nil
	}
	s.stop()
	var tables []table
	s.senders.Range(func(_, known any) bool {
		if sender := known.(*sender); sender.hasOwnEvents.Load() {
			tables = append(tables, sender.table)
		}
		return true
	})
	c.sendNow(ctx, tables, c.deadline)
	return s.running.wait(ctx)
}
