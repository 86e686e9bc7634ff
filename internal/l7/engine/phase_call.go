package engine

import (
	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/l7"
)

// phaseCall is one call of one phase of a filter.
type phaseCall struct {
	phase phase
	index int // the filter's position in the chain

	// The arguments. A phase's edits to them are results too.
	request  *l7.Request  // for Upstream
	response *l7.Response // for RetryStatus and Response
	failure  *l7.Error    // for Retry, Fail and Log
	piece    []byte       // for the body phases, which replace it
	end      bool
	trailers l7.Header // of the request; they only travel with its last piece

	// The results.
	agrees  bool         // from Inline, Retry and RetryStatus; false after an error
	answer  *l7.Response // from Request and Fail
	backend *l7.Backend  // from Pick
	err     error        // the phase's error, its panic, or the reason why an edit was rejected
}

// call runs a phase on the loop. A stock filter works on the engine's memory, and a program's filter on copies.
func (x *Exchange) call(c *phaseCall) {
	f, before := &x.chain.Filters[c.index], x.targets()
	if f.Borrows {
		c.run(x.Thread, f, &x.Session, x.timesPhases)
	} else {
		b := x.programBoundary()
		own := b.copyIn(&x.Session, x.factsFor(f, c, b), c)
		own.run(x.Thread, f, &b.session, x.timesPhases)
		x.copyBack(b, f, &own, c)
	}
	x.checkCall(f, c, before)
}

// run calls the filter's function, and turns a panic into an error. Any goroutine may call it.
func (c *phaseCall) run(t *Thread, f *Filter, s *l7.Session, isTimed bool) {
	defer func() { c.err = t.phaseError(f, phases[c.phase].name, recover(), c.err) }()
	if p := &phases[c.phase]; isTimed && p.hasMetric {
		began := t.Loop.Clock()
		defer func() { f.times.Record(p.metric, t.Loop.Clock()-began) }()
	}
	switch c.phase {
	case phaseInline:
		c.agrees = f.Inline(s)
	case phaseRequest:
		c.answer, c.err = f.Request(s)
	case phaseRequestBody:
		c.piece, c.err = f.RequestBody(s, c.piece, c.end)
	case phasePick:
		c.backend, c.err = f.Pick(s)
	case phaseUpstream:
		c.err = f.Upstream(s, c.request)
	case phaseRetry:
		c.agrees = f.Retry(s, c.failure)
	case phaseRetryStatus:
		c.agrees = f.RetryStatus(s, c.response)
	case phaseResponse:
		c.err = f.Response(s, c.response)
	case phaseResponseBody:
		c.piece, c.err = f.ResponseBody(s, c.piece, c.end)
	case phaseFail:
		c.answer = f.Fail(s, c.failure)
	case phaseLog:
		if c.failure == nil {
			f.Log(s, nil) // a nil *Error would not be a nil error
		} else {
			f.Log(s, c.failure)
		}
	}
}

// targets holds the targets of the client's request and of the backend's request.
type targets struct{ client, upstream string }

func (x *Exchange) targets() targets {
	return targets{x.Session.Request.Target, x.UpstreamRequest.Target}
}

// checkCall fails a call that has left an unsafe path or an unknown pool. This applies to stock filters too.
func (x *Exchange) checkCall(f *Filter, c *phaseCall, before targets) {
	if c.phase < phaseResponse {
		x.checkRequestPath(before.client, &c.err)
	}
	if c.request != nil {
		checkPath(c.request, before.upstream, &c.err)
	}
	x.checkPool(f, &c.err)
	c.agrees = c.agrees && c.err == nil
}

// phase names one of the functions of an l7.Filter.
type phase uint8

const (
	phaseInline phase = iota
	phaseRequest
	phaseRequestBody
	phasePick
	phaseUpstream
	phaseRetry
	phaseRetryStatus
	phaseResponse // no request goes to a backend after this phase or those below
	phaseResponseBody
	phaseFail
	phaseLog
)

var phases = [...]struct {
	name      string
	hasMetric bool
	metric    telemetry.Phase
}{
	phaseInline:       {name: "Inline"},
	phaseRequest:      {"Request", true, telemetry.PhaseRequest},
	phaseRequestBody:  {"RequestBody", true, telemetry.PhaseRequestBody},
	phasePick:         {"Pick", true, telemetry.PhasePick},
	phaseUpstream:     {"Upstream", true, telemetry.PhaseUpstream},
	phaseRetry:        {"Retry", true, telemetry.PhaseRetry},
	phaseRetryStatus:  {name: "RetryStatus"},
	phaseResponse:     {"Response", true, telemetry.PhaseResponse},
	phaseResponseBody: {"ResponseBody", true, telemetry.PhaseResponseBody},
	phaseFail:         {"Fail", true, telemetry.PhaseFail},
	phaseLog:          {"Log", true, telemetry.PhaseLog},
}
