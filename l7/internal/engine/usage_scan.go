package engine

import (
	"context"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"
)

// This file lists the uses of clients. The shares of memory and of backends come from a census: while
// a bound is reached, a goroutine lets each thread list them. So requests count nothing.

// Gather calls f in the loops of all threads, and joins the results. It returns nil if ctx ends first.
func Gather[T any](ctx context.Context, threads []*Thread, f func(*Thread) []T) (all []T) {
	results := make(chan []T, len(threads))
	for _, t := range threads {
		t.Loop.Post(func() { results <- f(t) })
	}
	for range threads {
		select {
		case part := <-results:
			all = append(all, part...)
		case <-ctx.Done():
			return nil
		}
	}
	return all
}

// BackendLimit identifies the places for which a waiter waits.
type BackendLimit struct {
	Endpoint  *Endpoint
	load      *atomic.Int64 // connections.requests of a pool; nil for connections.per_backend
	thread    *Thread       // whose HTTP/2 connections are full; nil if all threads share the places
	longLived bool          // long-lived connections count
}

func limitOf(p *QueueEntry, t *Thread) BackendLimit {
	b := p.Backend
	switch {
	case !b.HasRoom():
		return BackendLimit{Endpoint: b.Endpoint, load: &b.Load.Active, longLived: true}
	case b.Multiplexes():
		return BackendLimit{Endpoint: b.Endpoint, thread: t, longLived: true}
	}
	return BackendLimit{Endpoint: b.Endpoint, longLived: !b.Pool.Config.Connections.DefaultPerBackend}
}

// StarvedWaiter is an entry that has waited for long. Only its thread may use entry.
type StarvedWaiter struct {
	entry   *QueueEntry
	Thread  *Thread
	Limit   BackendLimit
	Network netip.Addr
	Since   time.Duration
	Left    time.Duration // until the end of connections.wait
}

// HasWaiters reports whether any queue has an entry.
func HasWaiters(en *Engine) bool {
	return slices.ContainsFunc(*en.EndpointList.Load(), func(e *Endpoint) bool { return e.Queue.Count.Load() > 0 })
}

// StarvedWaiters returns the entries that have waited for a time, or for half of connections.wait.
func StarvedWaiters(t *Thread, after time.Duration) (all []StarvedWaiter) {
	t.EachQueued(func(p *QueueEntry) {
		waited, wait := p.Waited(), p.Backend.Pool.Config.Connections.Wait
		if waited >= min(after, wait/2) {
			all = append(all, StarvedWaiter{p, t, limitOf(p, t), p.Place.Client.Network, p.Place.Since, wait - waited})
		}
	})
	return all
}

// Promote gives the waiter the next free place, which could otherwise return to the displaced network.
// It returns false if the waiter needs none any more.
func (w StarvedWaiter) Promote() bool {
	p, q := w.entry, &w.Limit.Endpoint.Queue
	return p.Queue == q && p.Place.Since == w.Since && q.Promote(p.Place)
}

// ScannedHolder is a use of a limit.
type ScannedHolder struct {
	PlaceHolder
	Thread *Thread
	Limit  BackendLimit
}

// PlaceHolders lists the uses of the limits that are reached. A request without progress for stalledAfter is stalled.
func PlaceHolders(t *Thread, full map[*Endpoint][]BackendLimit, stalledAfter time.Duration) (all []ScannedHolder) {
	add := func(b *Backend, longLived bool, h PlaceHolder) {
		for _, l := range full[b.Endpoint] {
			if (l.load == nil || l.load == &b.Load.Active) && (l.thread == nil || l.thread == t) && (l.longLived || !longLived) {
				all = append(all, ScannedHolder{h, t, l})
			}
		}
	}
	t.EachPlaceHolder(func(e *Endpoint) bool { return full[e] != nil }, stalledAfter, add)
	return all
}
