package engine

import (
	"time"

	"github.com/cirque-lb/lb/internal/l7/freelist"
	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/l7"
)

// parts holds the state that only some requests need. Each pointer is nil until the request uses that feature. The
// methods that read a part accept nil.
type parts struct {
	responseH1 *responseState // storage for a response from an HTTP/1 backend
	responseH2 *responseH2    // storage for a response from an HTTP/2 backend
	suspension *suspension    // the wait during which events are deferred
	queued     *suspension    // the wait with Wait.ReadsBody
	queueing   *queueing      // the request has waited for a backend or a pool
	writeQueue *writeQueue    // the request is a write that a restart has delayed
	internal   *origin        // the proxy itself made the request
	visit      *visit         // the configuration has a challenge
	choices    *choices       // a filter has made one
	backlog    *backlog       // the client is behind
	throttle   *throttle      // a filter limits the bandwidth
	windows    *windows       // a body comes over HTTP/2 with a long round-trip time, and needs a larger window
	trace      *requestTrace  // tracing is on
	handler    *handlerCall   // a program's handler takes the place of the pool
	boundary   *boundary      // a phase of a program's filter has run

	overdue       *overdueRequest // a Blocking phase has timed out
	PendingMirror *MirrorCopy     // the copy being collected for a mirror pool
	ownTarget     *string         // the request's own target, while RunGuards has replaced it
	unsentBody    *[]byte         // the rest of a generated body while the response is paused
}

// spareParts has a thread's free lists for the parts that may be in every request of a route.
type spareParts struct {
	responsesH1 freelist.List[responseState, *responseState]
	responsesH2 freelist.List[responseH2, *responseH2]
	queueings   freelist.List[queueing, *queueing]
	origins     freelist.List[origin, *origin]
	visits      freelist.List[visit, *visit]
	choices     freelist.List[choices, *choices]
}

// takeBack recycles the parts of a request that has ended.
func (s *spareParts) takeBack(p *parts) {
	s.responsesH1.Drop(&p.responseH1)
	s.responsesH2.Drop(&p.responseH2)
	s.queueings.Drop(&p.queueing)
	s.origins.Drop(&p.internal)
	s.visits.Drop(&p.visit)
	s.choices.Drop(&p.choices)
}

// choices holds what filters have decided about a request through its Session.
type choices struct {
	hash      uint64        // of the key given to Session.SetHashKey, or 0
	delay     time.Duration // requested by Session.Delay, until BeginDelay starts it
	early     earlyPick
	logFields telemetry.OwnFields

	skipRequestBody  uint64 // bit i is set if filter i does not want the request body
	skipResponseBody uint64 // bit i is set if filter i does not want the response body
}

// choose returns the request's choices, to change them.
func (x *Exchange) choose() *choices { return x.Thread.spare.choices.Fill(&x.choices) }

// chosen returns the request's choices, to read them.
func (x *Exchange) chosen() *choices {
	if x.choices == nil {
		return &noChoices
	}
	return x.choices
}

var noChoices choices

// setHash sets the hash by which the pool selects a backend. With 0, the pool's own key applies.
func (x *Exchange) setHash(hash uint64) {
	if hash != x.chosen().hash {
		x.choose().hash = hash
	}
}

// Reset clears the choices for reuse.
func (c *choices) Reset() { *c = choices{} }

// responseH2 holds the head and the trailers from an HTTP/2 backend. The exchange owns it, because filters may use both
// after the stream has ended.
type responseH2 struct {
	response l7.Response
	trailers l7.Header
}

func (x *Exchange) storageH2() *responseH2 { return x.Thread.spare.responsesH2.Fill(&x.responseH2) }

// Reset keeps the arrays, but drops their strings, so that the garbage collector can free them.
func (r *responseH2) Reset() {
	header, trailers := r.response.Header, r.trailers
	clear(header)
	clear(trailers)
	*r = responseH2{l7.Response{Header: header[:0]}, trailers[:0]}
}
