package onceward_test

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"sync/atomic"
	"testing"

	"onceward"
)

// A hangingServer accepts no connection, and counts those that wait for it.
type hangingServer struct {
	driver.Connector
	waiting atomic.Int64
}

func (s *hangingServer) Connect(ctx context.Context) (driver.Conn, error) {
	s.waiting.Add(1)
	defer s.waiting.Add(-1)
	<-ctx.Done()
	return nil, ctx.Err()
}

func TestSweepsBeginAtSetupAreBoundedAndEndWithShutdown(t *testing.T) {
	client, server := newClient(), &hangingServer{}
	for range 1000 {
		database := sql.OpenDB(server)
		defer database.Close()
		client.Idempotency(onceward.IdempotencyOptions{Account: newUser(), Database: database})
	}
	until(t, func() bool { return server.waiting.Load() >= 4 })
	same(t, []any{int64(4), nil, int64(0)}, server.waiting.Load(), client.Shutdown(ctx), server.waiting.Load())
}
