package node

import (
	"context"
	"sync/atomic"
)

// semaphore admits one holder at a time, and bounds the number of waiters.
type semaphore struct {
	token chan struct{}
	queue *atomic.Int32
}

func newSemaphore() semaphore { return semaphore{make(chan struct{}, 1), new(atomic.Int32)} }

// acquire waits for the semaphore. After a nil error the caller must call release.
func (g semaphore) acquire(ctx context.Context) error {
	defer g.queue.Add(-1)
	if g.queue.Add(1) > maxWaiting {
		return fail(Busy, "try again in a moment", "%d changes are already waiting", maxWaiting)
	}
	select {
	case g.token <- struct{}{}:
		if ctx.Err() == nil {
			return nil
		}
		g.release() // ctx ended just as we got the semaphore, so give it back
	case <-ctx.Done():
	}
	return gaveUp(ctx, "another change is in progress")
}

func (g semaphore) release() { <-g.token }
