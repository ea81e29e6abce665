package onceward

import (
	"context"
	"errors"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"onceward/internal/transport"
)

const (
	// A sender starts at most one round in roundEvery, so that events travel in batches.
	roundEvery       = 50 * time.Millisecond
	repeatRoundAfter = time.Second
	// A sender that another process has overtaken pauses for ten times as long as its round took, within these bounds.
	yieldMin = 200 * time.Millisecond
	yieldMax = 5 * time.Second
)

// A sender decides when the events of one table are sent in the background.
type sender struct {
	table table
	// due has an element if the table may have committed events, and inserted has one after an INSERT that may commit later.
	due, inserted chan struct{}
	lastInsert    recently
	// hasOwnEvents is true once this process has inserted an event.
	hasOwnEvents atomic.Bool
}

func newSender(table table) *sender {
	return &sender{table: table, due: make(chan struct{}, 1), inserted: make(chan struct{}, 1)}
}

// noteInsert makes the sender look for an event whose commit nobody will report.
func (s *sender) noteInsert() {
	s.hasOwnEvents.Store(true)
	s.lastInsert.note()
	signal(s.inserted)
}

func (s *sender) noteCommit() {
	s.hasOwnEvents.Store(true)
	signal(s.due)
}

func signal(flag chan struct{}) {
	select {
	case flag <- struct{}{}:
	default:
	}
}

// run returns when ctx ends or the table is out of reach. Each round holds one of the permits.
func (s *sender) run(ctx context.Context, client *Client, permits permits) {
	for s.await(ctx) && permits.take(ctx) {
		began := time.Now()
		err := (&round{client: client, table: s.table, mayYield: true}).run(ctx)
		permits.giveBack()
		pause := roundEvery - time.Since(began)
		if errors.Is(err, errOvertaken) {
			pause = min(max(10*time.Since(began), yieldMin), yieldMax)
		} else if err != nil && ctx.Err() == nil {
			pause = repeatRoundAfter
			client.logUnsent(ctx, s.table, err)
		}
		if isOutOfReach(err) {
			return
		} else if err != nil {
			signal(s.due)
		}
		transport.Sleep(ctx, pause)
	}
}

// await waits until a round is due, and returns false if ctx ends first.
func (s *sender) await(ctx context.Context) bool {
	var look <-chan time.Time
	if at := s.lastInsert.at.Load(); at != nil {
		timer := time.NewTimer(max(time.Since(*at)/4, roundEvery))
		defer timer.Stop()
		look = timer.C
	}
	for inserted := s.inserted; ; {
		select {
		case <-inserted:
			// Further INSERTs must not put this look off.
			look, inserted = time.After(roundEvery), nil
			continue
		case <-s.due:
		case <-look:
		case <-ctx.Done():
		}
		return ctx.Err() == nil
	}
}

// sendNow sends the committed events of these tables, for at most the client's deadline. What is left stays in its table.
func (c *Client) sendNow(ctx context.Context, tables []table, wait time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	for _, table := range tables {
		if err := (&round{client: c, table: table}).run(ctx); err != nil {
			c.logUnsent(ctx, table, err)
		}
	}
}

func (c *Client) logUnsent(ctx context.Context, table table, err error) {
	if !errors.Is(err, ErrDatabaseClosed) && c.loggedUnsent.isDue(sweepEvery) {
		c.log().WarnContext(ctx, "onceward: events can't be sent now, and stay in their table", "table", table.name, "error", err)
	}
}

// keylessWaitMax bounds how long a serverless request without a key waits for its events, because it needs no cluster.
const keylessWaitMax = 500 * time.Millisecond

// isServerless returns whether the process may be frozen as soon as it has responded.
func isServerless() bool {
	variables := []string{"AWS_LAMBDA_FUNCTION_NAME", "VERCEL", "K_SERVICE", "FUNCTIONS_WORKER_RUNTIME"}
	return slices.ContainsFunc(variables, func(name string) bool { return os.Getenv(name) != "" })
}
