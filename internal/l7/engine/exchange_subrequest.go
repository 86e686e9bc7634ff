package engine

import (
	"errors"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// maxAnswer is the maximum size in bytes of a subrequest's response body.
const maxAnswer = 1 << 20

var (
	errLongAnswer = errors.New("the response to a filter's request is longer than 1 MiB")
	errUnneeded   = errors.New("no filter needs the response any more")
)

// runSubrequestPhase runs the Subrequest phase of filter i. It returns true if the caller must stop running filters,
// either because a subrequest is now in progress or because the phase failed.
func (x *Exchange) runSubrequestPhase(i, k int) bool {
	f := &x.chain.Filters[i]
	s, err := x.callSubrequest(f)
	if err != nil {
		x.afterRequestPhase(i, nil, err)
		return true
	}
	if s == nil {
		return false
	}
	a := &answer{loop: x.Thread.Loop}
	x.turnaround = i // in case the deadline passes
	ticket := x.Suspend(Wait{For: "filter", Ended: func(*Exchange, string) { a.cancel() }})
	a.then = func(res *l7.Response, err error) {
		ticket.Resume(func(x *Exchange) {
			x.turnaround = len(x.chain.Filters)
			if err == nil {
				res, err = x.callAnswer(f, res)
			}
			if x.afterRequestPhase(i, res, err) && (!s.More || !x.runSubrequestPhase(i, k)) {
				x.requestPhases(k + 1)
			}
		})
	}
	x.startSubrequest(s, x.Deadline, a)
	return true
}

// callFetched passes the result of Fetch to the filter's callback.
func (t *Thread) callFetched(f *Filter, then func(*l7.Response, error) error, res *l7.Response, failure error) (err error) {
	// Call recoverPanic on a dummy exchange, because the client's exchange may be serving another request by now.
	x := Exchange{Thread: t}
	defer x.recoverPanic(f, "Fetch", &err)
	return then(res, failure)
}

// startSubrequest sends s without running filters. The result is passed to a.then in a later iteration of the loop.
func (x *Exchange) startSubrequest(s *stock.Subrequest, deadline time.Duration, a *answer) {
	x.Thread.Start(a, &Internal{
		Kind: KindSubrequest, Request: s.Request, Route: x.Route, Pool: x.View.poolOf(s.Pool), Parent: x.AsParent(),
		Deadline: deadline, timeout: &x.Timeout,
	})
}

// answer is the downstream of a subrequest. It collects the response.
type answer struct {
	Discard
	subrequest *Exchange // the subrequest's exchange; nil once it has ended
	loop       *loop.Loop
	then       func(*l7.Response, error)
	response   *l7.Response
	complete   bool
	err        *l7.Error
}

func (a *answer) Started(y *Exchange) { a.subrequest = y }

func (a *answer) SendHead(res *l7.Response, end bool) {
	if a.subrequest.generated {
		a.err = a.subrequest.Failure
		return
	}
	a.response = &l7.Response{Status: res.Status, Header: res.Header.Clone(), Length: -1}
	a.complete = end
}

func (a *answer) SendBody(p []byte, end bool) {
	if a.response == nil || a.err != nil {
		return
	}
	if len(a.response.Body)+len(p) > maxAnswer {
		a.err = &l7.Error{Status: 502, Source: l7.FromUpstream, Reason: lb.UpstreamProtocol, Err: errLongAnswer}
		a.loop.Post(a.cancel)
		return
	}
	a.response.Body = append(a.response.Body, p...)
	a.complete = end
}

func (a *answer) SendTrailers(l7.Header) { a.complete = true }

func (a *answer) Abort(e *l7.Error) { a.err = e }

// cancel ends the subrequest early, because the client is gone or the response is too long.
func (a *answer) cancel() {
	if a.subrequest != nil {
		a.subrequest.ClientGone(errUnneeded)
	}
}

func (a *answer) Done() {
	a.subrequest = nil
	var err error
	switch {
	case a.err != nil:
		err = a.err
	case !a.complete:
		err = &l7.Error{Status: 502, Source: l7.FromUpstream, Reason: lb.UpstreamReset}
	}
	a.loop.Post(func() { a.then(a.response, err) })
}

func (x *Exchange) callSubrequest(f *Filter) (s *stock.Subrequest, err error) {
	defer x.recoverPanic(f, "Subrequest", &err)
	defer x.checkRequestPath(x.Session.Request.Target, &err)
	s, err = f.Subrequest(&x.Session)
	if s != nil {
		checkPath(s.Request, x.Session.Request.Target, &err)
	}
	return s, err
}

func (x *Exchange) callAnswer(f *Filter, res *l7.Response) (own *l7.Response, err error) {
	defer x.recoverPanic(f, "Answer", &err)
	defer x.checkRequestPath(x.Session.Request.Target, &err)
	return f.Answer(&x.Session, res)
}

// Fetch implements Session.Fetch.
func (v *filterView) Fetch(r *stock.Subrequest, limit time.Duration, then func(*l7.Response, error) error) {
	x := (*Exchange)(v)
	f, t := &x.chain.Filters[x.currentFilter], x.Thread
	x.startSubrequest(r, t.Loop.Now()+limit, &answer{loop: t.Loop, then: func(res *l7.Response, err error) {
		if err := t.callFetched(f, then, res, err); err != nil {
			t.Engine.Log.Warn("fetch of a filter failed", "filter", f.Name, "pool", r.Pool.Name, "error", err)
		}
	}})
}
