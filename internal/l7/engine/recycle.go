package engine

import (
	"fmt"
	"slices"

	"github.com/cirque-lb/lb/internal/l7/freelist"
	"github.com/cirque-lb/lb/internal/l7/httpmsg"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/poison"
)

// A thread reuses a request's structs for later requests. A stale pointer to such a struct would leak data between
// clients. So every holder of a pointer must protect itself in one of three ways:
//
//   - The holder and the struct point to each other, and one function clears both pointers before the struct is reused.
//   - The holder remembers the struct's serial number, and checks it before each use.
//   - The holder suspends the exchange, and reaches it only through the Ticket, unless it has set Wait.Hurry.
//
// These are the holders of each object; internal/l7/cache/link.go has those of the cache:
//
//	object                holder                                          protection
//	Exchange              its downstream, its upstream, a backend's queue link, cleared by Done, detach and Leave
//	Exchange              a Blocking phase, a DNS lookup, a subrequest    a Ticket, whose serial number expires with the wait
//	Exchange              a rate check at another node                    Wait.Hurry: Finish waits for Resume
//	Exchange              the caller of a method that may finish it       serial number
//	Exchange              the held writes of its connection               link, cleared by leaveWriteQueue
//	Exchange              the spools of its bodies                        link: Finish closes them, and a closed spool calls nobody
//	Exchange              the timer wheel                                 the timer is disarmed
//	connpool.QueueEntry   its waiter, a backend's queue                   link, cleared by Leave
//	StreamH2, RequestH2   the stream of the codec                         link, cleared by unlink
//	RequestH2             the requests that wait for a connection         serial number
//
// requestState, the parts of an exchange, buffers and compressors have one owner, which drops them with the object.

// NewExchange returns an exchange for the next request of d.
func (t *Thread) NewExchange(d Downstream) *Exchange {
	x := t.exchanges.Get()
	x.Thread, x.Downstream = t, d
	return x
}

// recycle returns an exchange and its parts to their free lists.
func (t *Thread) recycle(x *Exchange) {
	x.leaveWriteQueue()
	x.body.unreserve(&t.Engine.Memory, x.client)
	if t.Spoils() {
		x.spoil()
	}
	for _, a := range x.attachments {
		a.Release()
	}
	t.spare.takeBack(&x.parts)
	t.Loop.Disarm(&x.Timer)
	if t.exchanges.IsFull() { // x will not be reused, so unlink its timer from the wheel
		t.Loop.Stop(&x.Timer)
	}
	t.exchanges.Put(x)
}

// Spoils reports whether each request's memory is overwritten when the request ends, so that tests can find code that
// still uses it.
func (t *Thread) Spoils() bool { return freelist.Poison || t.Engine.options.Spoil }

// maxKeptForwarded is the largest Exchange.forwardedText that is reused, in bytes.
const maxKeptForwarded = 4 << 10

// Reset clears the exchange for reuse. It keeps the buffers that it has allocated, but no references to the old
// request.
func (x *Exchange) Reset() {
	stock.Reset(&x.Session)
	serial, session, header, text, tried, timer := x.Serial, x.Session, x.UpstreamRequest.Header[:0], x.forwardedText[:0], x.history.tried[:0], x.Timer
	if cap(text) > maxKeptForwarded || cap(x.Parsed) > MaxKeptHead {
		header, text = nil, nil
	}
	clear(x.attachments)
	clear(tried[:cap(tried)])
	t, attachments := x.Thread, x.attachments[:0]
	*x = Exchange{}
	x.attachments = attachments
	// When freelist.Poison is set, leave Thread nil, so that most methods panic if called on a recycled exchange.
	if !freelist.Poison {
		x.Thread = t
	}
	// Keep the timer, because it may still be linked into the timer wheel even though it is disarmed.
	x.Serial, x.Timer = serial+1, timer
	x.Session, x.UpstreamRequest.Header, x.forwardedText, x.history.tried = session, header, text, tried
}

// spoil overwrites the memory that x lent to filters and to the proxy, so that tests find code that still uses this
// memory.
func (x *Exchange) spoil() {
	httpmsg.SpoilFields(x.UpstreamRequest.Header)
	poison.Fill(x.forwardedText[:cap(x.forwardedText)])
	if x.responseH1 != nil {
		httpmsg.SpoilFields(x.responseH1.response.Header)
		poison.Fill(x.responseH1.head)
	}
	if x.responseH2 != nil {
		httpmsg.SpoilFields(x.responseH2.response.Header)
		httpmsg.SpoilFields(x.responseH2.trailers)
	}
	if x.Session.Request != nil {
		httpmsg.SpoilFields(x.Session.Request.Header)
	}
	if x.internal == nil {
		poison.Fill(x.Parsed)
	}
}

// transitions maps each state to the others that may follow it.
type transitions[S ~uint8] map[S][]S

// move changes a state. In tests, it panics at a transition that is not listed.
func (t transitions[S]) move(state *S, next S) {
	if freelist.Poison && next != *state && !slices.Contains(t[*state], next) {
		panic(fmt.Sprintf("%T cannot go from %d to %d", next, *state, next))
	}
	*state = next
}
