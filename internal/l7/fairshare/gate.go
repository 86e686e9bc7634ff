package fairshare

import (
	"context"
	"errors"
	"sync"
)

// ErrFull reports that a Gate has too many waiters, and that no client has more of them.
var ErrFull = errors.New("the client has used its share of the queue")

// Gate is a semaphore whose waiters are in a Queue. It is safe for concurrent use.
type Gate struct {
	slots, maxWaiting int

	mu      sync.Mutex
	used    int
	waiting Queue[chan error]
}

// NewGate returns a gate with a number of slots, for which at most maxWaiting callers wait.
func NewGate(slots, maxWaiting int) *Gate { return &Gate{slots: slots, maxWaiting: maxWaiting} }

// Acquire waits for a slot. It returns ErrFull, also after waiting, if a client with fewer waiters
// needs the place, and the error of ctx if that ends first. Without an error, call Release.
func (g *Gate) Acquire(ctx context.Context, c Client) error {
	g.mu.Lock()
	if g.used < g.slots {
		g.used++
		g.mu.Unlock()
		return nil
	}
	own, dropped := g.waiting.Add(make(chan error, 1), c, g.maxWaiting)
	if dropped != nil {
		dropped.Value <- ErrFull
	}
	g.mu.Unlock()
	select {
	case err := <-own.Value:
		return err
	case <-ctx.Done():
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.waiting.Remove(own)
	select {
	case err := <-own.Value: // it arrived meanwhile
		return err
	default:
		return ctx.Err()
	}
}

// Release passes a slot to the next waiter.
func (g *Gate) Release() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if next := g.waiting.Pop(0); next != nil {
		next.Value <- nil
	} else {
		g.used--
	}
}

// Load returns the number of slots in use, and that of waiters.
func (g *Gate) Load() (used, waiting int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.used, g.waiting.Len()
}
