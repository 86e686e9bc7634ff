package engine

import "github.com/cirque-lb/lb/l7"

// A compressor holds back the pieces of a body, because each flush costs time and bytes. The exchange has it flush at the
// end of the loop's turn, when everything that has arrived has been read. So chunks and frames that arrive together are
// compressed together, and an event that arrives alone is not delayed.

// flushLater schedules a flush, unless one is scheduled.
func (x *Exchange) flushLater() {
	if !x.flushDue {
		x.flushDue = true
		x.Thread.Loop.Later((*flusher)(x))
	}
}

// flusher is an Exchange as the end of a turn sees it. The exchange may have been reused by then, which clears flushDue.
type flusher Exchange

// RunLater implements loop.Runner.
func (f *flusher) RunLater() { (*Exchange)(f).flush() }

// flush passes what the compressor holds through the remaining filters to the client.
func (x *Exchange) flush() {
	if !x.flushDue || x.Finished || x.suspension.deferEvent(deferredEvent{kind: eventFlush}) {
		return
	}
	x.flushDue = false
	for k, i := range x.chain.responseBody {
		if c := x.chain.Filters[i].Compression; c != nil && c.NeedsFlush(&x.Session) {
			x.responseBodyPhases(k, nil, false)
			return
		}
	}
}

// flushBefore gives the client what the backend has sent before the failure e, and reports whether the caller goes on to
// handle e. If a filter suspends the exchange, e is handled afterwards.
func (x *Exchange) flushBefore(e *l7.Error) bool {
	serial := x.Serial
	x.flush()
	return x.Serial == serial && !x.Finished && !x.suspension.deferEvent(deferredEvent{kind: eventUpstreamFailed, err: e})
}
