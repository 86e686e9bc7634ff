package l7

import (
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

// newExchange returns an exchange for the next request of d.
func (t *thread) newExchange(d downstream) *exchange {
	x := t.exchanges.get()
	x.thread, x.downstream = t, d
	return x
}

// recycle returns an exchange and its parts to their free lists.
func (t *thread) recycle(x *exchange) {
	if t.spoils() {
		x.spoil()
	}
	if x.responseH1 != nil {
		t.responseStates.put(x.responseH1)
	}
	for _, a := range x.attachments {
		a.release()
	}
	t.loop.Disarm(&x.timer)
	if t.exchanges.isFull() { // the list drops x
		t.loop.Stop(&x.timer)
	}
	t.exchanges.put(x)
}

// spoils reports whether the memory of each request is overwritten at its end.
func (t *thread) spoils() bool { return poisonRecycled || t.engine.options.Spoil }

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
	clear(x.attachments)
	t, attachments := x.thread, x.attachments[:0]
	*x = exchange{}
	x.attachments = attachments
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
	if x.internal == nil {
		poison.Fill(x.parsed)
	}

}
