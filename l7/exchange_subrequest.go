package l7

import (
	"errors"
	"time"

	"github.com/cirque-lb/lb"
)

// maxAnswer is the longest body of a response to a subrequest, in bytes.
const maxAnswer = 1 << 20

var (
	errLongAnswer = errors.New("the response to the request of a filter is longer than 1 MiB")
	errUnneeded   = errors.New("no filter needs the response any more")
)

// ask runs the Subrequest phase of filter i. It reports whether the client's request waits for
// the response, or has ended.
func (x *exchange) ask(i, k int) bool {
	f := &x.chain.filters[i]
	s, err := x.callSubrequest(f)
	if err != nil {
		x.afterRequestPhase(i, nil, err)
		return true
	}
	if s == nil {
		return false
	}
	x.sendSubrequest(s, func(res *Response, err error) {
		if err == nil {
			res, err = x.callAnswer(f, res)
		}
		if x.afterRequestPhase(i, res, err) && (!s.More || !x.ask(i, k)) {
			x.requestPhases(k + 1)
		}
	})
	return true
}

// sendSubrequest sends s, and calls then with the response or an error. Until then, x is
// suspended as by offload, but no goroutine waits.
func (x *exchange) sendSubrequest(s *Subrequest, then func(*Response, error)) {
	a := x.newAnswer(s, func(res *Response, err error) { x.resume(res, err, then) })
	x.suspended, x.cancelPhase = true, a.cancel
	x.pauseBothSides()
	a.y.deadline = x.deadline
	a.y.attempt()
}

// callFetched calls the function of a filter that gets the result of Fetch.
func (t *thread) callFetched(f *builtFilter, then func(*Response, error) error, res *Response, failure error) (err error) {
	x := exchange{thread: t} // that of the client may serve another request now
	defer x.recoverPanic(f, "Fetch", &err)
	return then(res, failure)
}

// newAnswer prepares an exchange of its own for s, without filters. The caller sets its deadline
// and starts the attempt. The function then gets the result in a later turn of the loop.
func (x *exchange) newAnswer(s *Subrequest, then func(*Response, error)) *answer {
	t := x.thread
	y := t.newExchange(nil)
	a := &answer{copySink: copySink{t}, y: y, trusted: s.Trusted, then: then}
	y.downstream = a

	y.register(s.Request)
	y.view = x.view
	y.joinTrace(x.traceContext())
	route := x.route
	y.setRoute(route)
	pool := x.view.poolOf(s.Pool)
	y.setPool(pool)
	y.requestComplete, y.bufferFromStart = true, true
	y.dispatchedAt = y.startedAt
	pool.budget.request(y.startedAt)
	return a
}

// answer is the downstream of a subrequest. It collects the response.
type answer struct {
	copySink
	y        *exchange // of the subrequest; nil after its end
	trusted  Header
	then     func(*Response, error)
	response *Response
	complete bool
	err      *Error
}

func (a *answer) sendHead(res *Response, end bool) {
	if a.y.generated {
		a.err = a.y.failure
		return
	}
	a.response = &Response{Status: res.Status, Header: res.Header.Clone(), Length: -1}
	a.complete = end
}

func (a *answer) sendBody(p []byte, end bool) {
	if a.response == nil || a.err != nil {
		return
	}
	if len(a.response.Body)+len(p) > maxAnswer {
		a.err = &Error{Status: 502, Source: FromUpstream, Reason: lb.UpstreamProtocol, Err: errLongAnswer}
		a.t.loop.Post(a.cancel)
		return
	}
	a.response.Body = append(a.response.Body, p...)
	a.complete = end
}

func (a *answer) sendTrailers(Header) { a.complete = true }

func (a *answer) abort(e *Error) { a.err = e }

// cancel ends the subrequest early: the client is gone, or the response is too long.
func (a *answer) cancel() {
	if a.y != nil {
		a.y.clientGone(errUnneeded)
	}
}

func (a *answer) done() {
	a.y = nil
	var err error
	switch {
	case a.err != nil:
		err = a.err
	case !a.complete:
		err = &Error{Status: 502, Source: FromUpstream, Reason: lb.UpstreamReset}
	}
	a.t.loop.Post(func() { a.then(a.response, err) })
}

func (x *exchange) callSubrequest(f *builtFilter) (s *Subrequest, err error) {
	defer x.recoverPanic(f, "Subrequest", &err)
	return f.Subrequest(&x.session)
}

func (x *exchange) callAnswer(f *builtFilter, res *Response) (own *Response, err error) {
	defer x.recoverPanic(f, "Answer", &err)
	return f.Answer(&x.session, res)
}

// Fetch implements Session.Fetch.
func (v *filterView) Fetch(r *Subrequest, limit time.Duration, then func(*Response, error) error) {
	x := (*exchange)(v)
	f, t := &x.chain.filters[x.currentFilter], x.thread
	a := x.newAnswer(r, func(res *Response, err error) {
		if err := t.callFetched(f, then, res, err); err != nil {
			t.proxy.log.Warn("fetch of a filter failed", "filter", f.Name, "pool", r.Pool.Name(), "error", err)
		}
	})
	a.y.deadline = a.y.startedAt + limit
	a.y.attempt()
}
