package l7

import (
	"context"
	"net/netip"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/l7/share"
)

// The shares of memory and of backends come from a census: while a bound is reached, a goroutine lets
// each thread list the uses of its clients. So requests count nothing.

// gather calls f in the loops of all threads, and joins the results. It returns nil if ctx ends first.
func gather[T any](ctx context.Context, threads []*thread, f func(*thread) []T) (all []T) {
	results := make(chan []T, len(threads))
	for _, t := range threads {
		t.loop.Post(func() { results <- f(t) })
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

// censusNetwork returns the client network of a request; invalid: a census omits the request. That of
// a suspended exchange may belong to another goroutine.
func (x *exchange) censusNetwork() netip.Addr {
	if x.finished || x.suspended || x.servesNode() {
		return netip.Addr{}
	}
	return share.Network(x.session.Client())
}

// servesClient reports whether the response goes to a client, and not to the cache or a filter.
func (x *exchange) servesClient() bool {
	switch x.downstream.(type) {
	case *serverH1, *streamH2, *streamH3:
		return true
	}
	return false
}

// displace ends a request that waits for a backend or has one, because its client has more than its
// share. Some clients repeat even a POST after a 503, so one that the backend has received gets a 502.
func (x *exchange) displace(reason lb.Reason) {
	e := &Error{Status: 503, Reason: reason, Sent: x.requestHeadSent}
	if e.Sent && !x.isIdempotent() {
		e.Status = 502
	}
	x.abortAttempt()
	x.fail(e)
}
