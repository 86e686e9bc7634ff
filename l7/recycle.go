package l7

import (
	"fmt"
	"slices"

	"github.com/cirque-lb/lb/internal/poison"
)

// A thread reuses the objects of requests. A pointer that outlived its object would pass data to
// the request of another client, so each holder follows one of three rules:
//
//   - It is one end of a link, and one function clears both ends before the object is recycled.
//   - It keeps the serial number of the object, and compares it before each use.
//   - It has suspended the exchange, which then cannot end before resume.
//
// docs/internals/proxy.md lists the holders of each object.

// poisonRecycled makes the threads overwrite each object that returns to a free list, so that a
// holder of a stale pointer fails at once. The tests of this package set it.
var poisonRecycled bool

const (
	// maxFree bounds each free list of a thread.
	maxFree = 1024
	// quarantine is how many newer objects a free list must have before it reuses a poisoned one.
	// Immediate reuse would hide the poison.
	quarantine = 4
)

// freelist keeps objects of one type for reuse.
type freelist[T any, P interface {
	*T
	reset()
}] struct{ free []*T }

func (f *freelist[T, P]) get() *T {
	n := len(f.free)
	if poisonRecycled {
		return f.oldest()
	}
	if n == 0 {
		return new(T)
	}
	o := f.free[n-1]
	f.free = f.free[:n-1]
	return o
}

// oldest is get with a quarantine.
func (f *freelist[T, P]) oldest() *T {
	if len(f.free) <= quarantine {
		return new(T)
	}
	o := f.free[0]
	f.free = slices.Delete(f.free, 0, 1)
	return o
}

func (f *freelist[T, P]) put(o *T) {
	if poisonRecycled && slices.Contains(f.free, o) {
		panic(fmt.Sprintf("%T was recycled twice", o))
	}
	P(o).reset()
	if len(f.free) < maxFree {
		f.free = append(f.free, o)
	}
}

// newExchange returns an exchange for the next request of d.
func (t *thread) newExchange(d downstream) *exchange {
	x := t.exchanges.get()
	x.thread, x.downstream = t, d
	return x
}

// recycle returns an exchange and its parts to their free lists.
func (t *thread) recycle(x *exchange) {
	if poisonRecycled || t.proxy.options.Spoil {
		x.spoil()
	}
	if x.responseH1 != nil {
		t.responseStates.put(x.responseH1)
	}
	if x.cache != nil {
		x.cache.letGo()
		t.cache.readers.put(x.cache)
	}
	t.loop.Disarm(&x.timer)
	if len(t.exchanges.free) >= maxFree { // the list drops x
		t.loop.Stop(&x.timer)
	}
	t.exchanges.put(x)
}

// maxKeptForwarded is the largest exchange.forwardedText that is reused, in bytes.
const maxKeptForwarded = 4 << 10

// reset keeps the memory that the exchange has allocated, but no references.
func (x *exchange) reset() {
	x.session.Reset()
	serial, session, header, text, tried, timer := x.serial, x.session, x.upstreamRequest.Header[:0], x.forwardedText[:0], x.triedCandidates[:0], x.timer
	if cap(text) > maxKeptForwarded || cap(x.parsed) > maxKeptHead {
		header, text = nil, nil
	}
	clear(x.responseH2.Header) // the strings would keep other memory alive
	fields := x.responseH2.Header[:0]
	t := x.thread
	*x = exchange{}
	if !poisonRecycled { // without its thread, most methods panic
		x.thread = t
	}
	x.serial, x.timer = serial+1, timer // the disarmed timer may still be linked in the timer wheel
	x.session, x.upstreamRequest.Header, x.responseH2.Header, x.forwardedText, x.triedCandidates = session, header, fields, text, tried
}

// spoil overwrites the memory that x lent to filters and to the proxy, so that tests find code that
// keeps it.
func (x *exchange) spoil() {
	spoilFields(x.upstreamRequest.Header)
	spoilFields(x.responseH2.Header)
	poison.Fill(x.forwardedText[:cap(x.forwardedText)])
	if x.responseH1 != nil {
		spoilFields(x.responseH1.response.Header)
		poison.Fill(x.responseH1.head)
	}
	if x.session.Request != nil {
		spoilFields(x.session.Request.Header)
	}
	if x.hasClient() {
		poison.Fill(x.parsed)
	}
	if x.cache != nil {
		spoilFields(x.cache.response.Header)
		poison.Fill(x.cache.text)
	}
}

func spoilFields(h Header) {
	for i := range h {
		h[i] = Field{Name: "spoiled", Value: "kept without a copy"}
	}
}
