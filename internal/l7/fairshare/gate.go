package fairshare

import (
	"context"
	"errors"
	"sync"
	"time"
)

// ErrFull means that a Gate's queue is full. The error goes to the client that has the most waiters in the queue.
var ErrFull = errors.New("the client has used its share of the queue")

// Gate is a semaphore whose waiters are in a Queue. It is safe for concurrent use.
type Gate struct {
	slots, maxWaiting int

	mu      sync.Mutex
	used    int
	waiting Queue[waiter]

	isStanding bool      // a waiter has waited for standingAfter, and the queue has not been empty since
	since      time.Time // start of the current counting period, which lasts about shortWait
	served     int       // waiters that have got a slot in that period
	lastServed int       // value of served in the previous period
}

type waiter struct {
	result chan error
	since  time.Time
}

// As in CoDel (RFC 8289), a queue is useful for absorbing a burst, but a "standing" queue, which never empties, only
// adds delay.
const (
	standingAfter = time.Second
	shortWait     = 500 * time.Millisecond
)

// NewGate returns a gate with the given number of slots. At most maxWaiting callers can wait for a slot.
func NewGate(slots, maxWaiting int) *Gate { return &Gate{slots: slots, maxWaiting: maxWaiting} }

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
	own, dropped := g.waiting.Add(waiter{make(chan error, 1), time.Now()}, c, g.maxWaiting)
	if dropped != nil {
		dropped.Value.result <- ErrFull
	}
	g.mu.Unlock()
	select {
	case err := <-own.Value.result:
		return err
	case <-ctx.Done():
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.waiting.Remove(own)
	select {
	case err := <-own.Value.result: // the result arrived meanwhile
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

// IsCongested reports whether c should give up instead of waiting. It should if the gate has been overloaded for a
// second and c's estimated wait is over half a second. Clients take turns, so the estimate assumes that c waits behind
// its own waiters plus one from each other client.
func (g *Gate) IsCongested(c Client) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.isStanding && g.waiting.ahead(c.Network) > max(g.served, g.lastServed)
}

// Release passes a slot to the next waiter.
func (g *Gate) Release() {
	g.mu.Lock()
	defer g.mu.Unlock()
	next := g.waiting.Pop(0)
	if next == nil {
		g.used--
		g.isStanding = false
		return
	}
	now := time.Now()
	if now.Sub(g.since) >= shortWait {
		g.since, g.lastServed, g.served = now, g.served, 0
	}
	g.served++
	g.isStanding = g.isStanding || now.Sub(next.Value.since) >= standingAfter
	next.Value.result <- nil
}

// Load returns the number of slots in use and the number of waiters.
func (g *Gate) Load() (used, waiting int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.used, g.waiting.Len()
}
