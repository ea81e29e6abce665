//go:build go1.25

package onceward

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestAQueueBoundsItsStepsAndTheirRateAndGivesEachATurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		queue, turns := retryQueue{make(permits, 50), make(permits, 5)}, atomic.Int64{}
		failing := func(context.Context, time.Duration) error {
			turns.Add(1)
			return ErrUnavailable
		}
		fill := func(count int) {
			for range count {
				go queue.retry(t.Context(), failing)
			}
			synctest.Wait()
		}
		fill(49)
		if time.Sleep(100*retryPause - 1); turns.Load() != 500 {
			t.Errorf("the steps have had %d turns", turns.Load())
		}
		if err := queue.retry(t.Context(), func(context.Context, time.Duration) error { return nil }); err != nil {
			t.Error(err)
		}
		if fill(1); !errors.Is(queue.retry(t.Context(), failing), errTooManyRetries) {
			t.Error("a full queue has taken a step")
		}
	})
}
