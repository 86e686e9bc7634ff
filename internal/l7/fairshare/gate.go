package fairshare

import (
	"context"
	"errors"
	"sync"
	"time"
)

// ErrFull means that a Gate's queue is full. The error goes to the client that has the most waiters in the queue.
var ErrFull = errors.New("the client has used its share of the queue")

// Gate is a semaphore whose waiters are in a Backlog. It is safe for concurrent use.
type Gate struct {
	slots, maxWaiting int

	mu      sync.Mutex
	used    int
	waiting Backlog[chan error] // each waiter gets its result on its channel
	start   time.Time           // the origin of the times in waiting
}

// NewGate returns a gate with the given number of slots. At most maxWaiting callers can wait for a slot.
func NewGate(slots, maxWaiting int) *Gate {
	return &Gate{slots: slots, maxWaiting: maxWaiting, start: time.Now()}
}

// Acquire waits for a slot. If it returns nil, the caller must call Release. It returns ErrFull if the queue overflows
// and c has the most waiters. That can also happen during the wait, when another client needs room in the queue. If ctx
// ends first, Acquire returns ctx.Err().
func (g *Gate) Acquire(ctx context.Context, c Client) error {
	g.mu.Lock()
	if g.used < g.slots {
		g.used++
		g.mu.Unlock()
		return nil
	}
	own, dropped := g.waiting.Add(make(chan error, 1), c, g.maxWaiting, time.Since(g.start))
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
	case err := <-own.Value: // the result arrived meanwhile
		return err
	default:
		return ctx.Err()
	}
}

// TryAcquire takes a slot if one is free. If it returns true, call Release.
func (g *Gate) TryAcquire() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.used == g.slots {
		return false
	}
	g.used++
	return true
}

// IsCongested is Backlog.IsCongested for the waiters.
func (g *Gate) IsCongested(c Client) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.waiting.IsCongested(c)
}

// Release passes a slot to the next waiter.
func (g *Gate) Release() {
	g.mu.Lock()
	defer g.mu.Unlock()
	next := g.waiting.Pop(time.Since(g.start))
	if next == nil {
		g.used--
		return
	}
	next.Value <- nil
}

// Load returns the number of slots in use and the number of waiters.
func (g *Gate) Load() (used, waiting int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.used, g.waiting.Len()
}
