package l7

import (
	"errors"
	"fmt"
	"runtime/debug"
	"time"

	"github.com/cirque-lb/lb"
)

// The functions of this file run one phase of all filters. k is the position in the
// chain's list for that phase at which to start: 0, or the position after a Blocking filter,
// whose phase ran on a goroutine. i is the index of a filter.

// requestPhases runs the Request phases, from the route's first filter to the last.
// dispatch follows.
func (x *exchange) requestPhases(k int) {
	for ; k < len(x.chain.request); k++ {
		i := x.chain.request[k]
		f := &x.chain.filters[i]
		x.enteredFilters = i + 1
		x.currentFilter = i
		if f.stage != nil {
			if x.step, x.turnaround = k, i; f.stage.Request(x) {
				return
			}
			x.turnaround = len(x.chain.filters)
			continue
		}
		if f.Subrequest != nil {
			if x.ask(i, k) {
				return
			}
			continue
		}

		if f.Blocking && !x.callInline(f) {
			x.offloadRequest(i, k)
			return
		}
		if res, err := x.callRequest(f); !x.afterRequestPhase(i, res, err) {
			return
		}
	}
	x.enteredFilters = len(x.chain.filters)
	x.dispatch()
}

// afterRequestPhase reports whether the next filter's phase follows. If filter i responded
// or failed, it starts the response instead, for which the filters before i run.
func (x *exchange) afterRequestPhase(i int, res *Response, err error) bool {
	switch {
	case err != nil:
		x.turnaround = i
		x.fail(x.filterError(i, err))
	case res != nil:
		x.turnaround = i
		x.respond(res)
	default:
		return true
	}
	return false
}

// pickPhases runs the Pick phases until a filter selects a backend. If none does, the
// pool's balancer selects it.
func (x *exchange) pickPhases(k int) {
	for ; k < len(x.chain.pick); k++ {
		i := x.chain.pick[k]
		f := &x.chain.filters[i]
		if f.Blocking {
			x.offloadPick(i, k)
			return
		}
		if b, err := x.callPick(f); !x.afterPickPhase(i, b, err) {
			return
		}
	}
	x.pickByBalancer()
}

// afterPickPhase reports whether the next filter's phase follows: filter i neither selected
// a backend nor failed.
func (x *exchange) afterPickPhase(i int, b *Backend, err error) bool {
	switch {
	case err != nil:
		x.fail(x.filterError(i, err))
	case b == nil:
		return true
	default:
		member := x.view.member(b)
		if member == nil {
			return true
		}
		x.connect(member)
	}
	return false
}

// upstreamPhases runs the Upstream phases, which edit the backend's copy of the head.
// sendRequest follows.
func (x *exchange) upstreamPhases(k int) {
	for ; k < len(x.chain.upstream); k++ {
		i := x.chain.upstream[k]
		f := &x.chain.filters[i]
		if f.Blocking {
			x.offloadUpstream(i, k)
			return
		}
		if !x.afterUpstreamPhase(i, x.callUpstream(f)) {
			return
		}
	}
	x.sendRequest()
}

// afterUpstreamPhase reports whether the next filter's phase follows.
func (x *exchange) afterUpstreamPhase(i int, err error) bool {
	if err != nil {
		x.abortAttempt()
		x.fail(x.filterError(i, err))
		return false
	}
	return x.upstream != nil // the attempt may have ended while the phase ran off the loop
}

// retryPhases runs the Retry phases. Each filter can prevent the retry, and then the client
// gets the error e.
func (x *exchange) retryPhases(k int, e *Error) {
	for ; k < len(x.chain.retry); k++ {
		f := &x.chain.filters[x.chain.retry[k]]
		if f.Blocking {
			x.offloadRetry(f, k, e)
			return
		}
		if !x.callRetry(f, e) {
			x.fail(e)
			return
		}
	}
	x.retry(e)
}

// responsePhases runs the Response phases, from the last filter to the first. Filters from
// turnaround on are skipped. sendResponseHead follows.
func (x *exchange) responsePhases(k int) {
	for ; k < len(x.chain.response); k++ {
		i := x.chain.response[k]
		if i >= x.turnaround {
			continue
		}
		f := &x.chain.filters[i]
		x.currentFilter = i
		if f.Response == nil {
			if x.step = k; f.stage.Response(x) {
				return
			}
			continue
		}
		if f.Blocking {
			x.offloadResponse(i, k)
			return
		}
		if !x.afterResponsePhase(i, x.callResponse(f)) {
			return
		}
	}
	x.sendResponseHead()
}

// afterResponsePhase reports whether the next filter's phase follows. If filter i failed,
// an error replaces the response, and the filters before i run for it.
func (x *exchange) afterResponsePhase(i int, err error) bool {
	if err == nil {
		return true
	}
	x.turnaround = i
	x.abortAttempt()
	x.fail(x.filterError(i, err))
	return false
}

// requestBodyPhases passes a piece of the body through the filters, first to last, and
// returns the result. end: it is the last piece.
func (x *exchange) requestBodyPhases(p []byte, end bool) ([]byte, *Error) {
	for _, i := range x.chain.requestBody {
		if i >= x.turnaround {
			break
		}
		if x.skipRequestBody>>i&1 != 0 {
			continue
		}
		var err error
		if p, err = x.callBody(i, phaseRequestBody, x.chain.filters[i].RequestBody, p, end); err != nil {
			return nil, x.filterError(i, err)
		}
	}
	return p, nil
}

// responseBodyPhases passes a piece of the response's body through the filters, last to
// first.
func (x *exchange) responseBodyPhases(p []byte, end bool) ([]byte, *Error) {
	for _, i := range x.chain.responseBody {
		if i >= x.turnaround || x.skipResponseBody>>i&1 != 0 {
			continue
		}
		var err error
		if p, err = x.callBody(i, phaseResponseBody, x.chain.filters[i].ResponseBody, p, end); err != nil {
			return nil, x.filterError(i, err)
		}
	}
	return p, nil
}

// filtersResponseBody reports whether a filter may change the response's body.
func (x *exchange) filtersResponseBody() bool {
	for _, i := range x.chain.responseBody {
		if i < x.turnaround && x.skipResponseBody>>i&1 == 0 {
			return true
		}
	}
	return false
}

// filtersRequestBody reports whether a filter may change the request's body.
func (x *exchange) filtersRequestBody() bool {
	for _, i := range x.chain.requestBody {
		if i < x.turnaround && x.skipRequestBody>>i&1 == 0 {
			return true
		}
	}
	return false
}

// failPhases runs the Fail phases, from the last filter to the first, until one returns a
// response for x.failure. If none does, the proxy responds itself.
func (x *exchange) failPhases(k int) {
	for ; k < len(x.chain.fail); k++ {
		i := x.chain.fail[k]
		if i >= x.turnaround {
			continue
		}
		f := &x.chain.filters[i]
		if f.Blocking {
			x.offloadFail(i, k)
			return
		}
		if !x.afterFailPhase(i, x.callFail(f, x.failure)) {
			return
		}
	}
	x.respondWithError()
}

// afterFailPhase reports whether the next filter's phase follows: filter i returned no
// response.
func (x *exchange) afterFailPhase(i int, res *Response) bool {
	if res == nil {
		return true
	}
	x.turnaround = i
	x.respond(res)
	return false
}

// logPhases runs the Log phases of the filters that the request has reached, last to first.
// release follows.
func (x *exchange) logPhases(k int) {
	for ; k < len(x.chain.log); k++ {
		i := x.chain.log[k]
		if i >= x.enteredFilters {
			continue
		}
		f := &x.chain.filters[i]
		if f.Blocking {
			x.offloadLog(f, k)
			return
		}
		x.callLog(f)
	}
	x.release()
}

// The functions below call one phase of one filter. They turn a panic into an error that
// names filter and phase.

func (x *exchange) callRequest(f *builtFilter) (res *Response, err error) {
	defer x.recoverPanic(f, "Request", &err)
	if x.timesPhases {
		defer f.times.record(phaseRequest, time.Now())
	}
	return f.Request(&x.session)
}

// callInline reports whether the Request phase of a Blocking filter runs on the loop, because
// it will not block for this request.
func (x *exchange) callInline(f *builtFilter) (inline bool) {
	if f.Inline == nil {
		return false
	}
	var err error
	defer x.recoverPanic(f, "Inline", &err)
	return f.Inline(&x.session)
}

func (x *exchange) callPick(f *builtFilter) (b *Backend, err error) {
	defer x.recoverPanic(f, "Pick", &err)
	if x.timesPhases {
		defer f.times.record(phasePick, time.Now())
	}
	return f.Pick(&x.session)
}

func (x *exchange) callUpstream(f *builtFilter) (err error) {
	defer x.recoverPanic(f, "Upstream", &err)
	if x.timesPhases {
		defer f.times.record(phaseUpstream, time.Now())
	}
	return f.Upstream(&x.session, &x.upstreamRequest)
}

func (x *exchange) callRetry(f *builtFilter, e *Error) (allowed bool) {
	var err error
	defer x.recoverPanic(f, "Retry", &err) // a panic prevents the retry
	if x.timesPhases {
		defer f.times.record(phaseRetry, time.Now())
	}
	return f.Retry(&x.session, e)
}

func (x *exchange) callResponse(f *builtFilter) (err error) {
	defer x.recoverPanic(f, "Response", &err)
	if x.timesPhases {
		defer f.times.record(phaseResponse, time.Now())
	}
	return f.Response(&x.session, x.session.Response)
}

func (x *exchange) callBody(i int, which phase, body func(*Session, []byte, bool) ([]byte, error), p []byte, end bool) (out []byte, err error) {
	f, name := &x.chain.filters[i], "RequestBody"
	if which == phaseResponseBody {
		name = "ResponseBody"
	}
	defer x.recoverPanic(f, name, &err)
	if x.timesPhases {
		defer f.times.record(which, time.Now())
	}
	return body(&x.session, p, end)
}

func (x *exchange) callFail(f *builtFilter, e *Error) (res *Response) {
	var err error
	defer x.recoverPanic(f, "Fail", &err)
	if x.timesPhases {
		defer f.times.record(phaseFail, time.Now())
	}
	return f.Fail(&x.session, e)
}

func (x *exchange) callLog(f *builtFilter) {
	var err error
	defer x.recoverPanic(f, "Log", &err)
	if x.timesPhases {
		defer f.times.record(phaseLog, time.Now())
	}
	f.Log(&x.session, x.logError())
}

// logError returns the failure for the Log phases. A nil *Error becomes a nil error.
func (x *exchange) logError() error {
	if x.failure == nil {
		return nil
	}
	return x.failure
}

// recoverPanic logs a panic of f and stores it in err. Call it with defer.
func (x *exchange) recoverPanic(f *builtFilter, phase string, err *error) {
	r := recover()
	if r == nil {
		return
	}
	*err = &Error{Status: 500, Reason: lb.FilterPanic, Err: fmt.Errorf("filter %s panicked in %s: %v", f.Name, phase, r)}
	x.thread.tally.filterPanic(f.Name)
	x.thread.engine.log.Error("filter panicked", "filter", f.Name, "phase", phase, "panic", fmt.Sprint(r), "stack", string(debug.Stack()))
}

// filterError converts the error of filter i. An error that is not an *Error, or has no
// status, becomes a 500.
func (x *exchange) filterError(i int, err error) *Error {
	var e *Error
	if errors.As(err, &e) {
		if e.Status == 0 {
			e = &Error{Status: 500, Source: e.Source, Reason: e.Reason, Err: e.Err}
		}
		return e
	}
	return &Error{Status: 500, Reason: lb.FilterError, Err: fmt.Errorf("filter %s: %w", x.chain.filters[i].Name, err)}
}
