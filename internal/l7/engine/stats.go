package engine

import (
	"net/netip"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/grpc"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/l7/telemetry"
	"github.com/cirque-lb/lb/internal/stats"
)

// record counts a request and writes its log line. record is called once per request, when the request ends.
func (t *Thread) record(x *Exchange) {
	if r := x.Route; r != nil && r.Config.Promote != nil && x.kind != KindMirror && !x.visit.gotPage() {
		t.recordCanary(x)
	}
	if x.internal != nil { // an internal request is not logged, only the request that caused it
		x.internal.Ended(x)
		return
	}
	o := x.outcome()
	x.Thread.recorder.End(x.recordID, o.Status, o.Total)
	x.recordID = 0
	if x.kind == KindPeer { // the other node logs the client's request
		t.Tally.Request(o)
		return
	}
	var route *stock.Route
	if x.Route != nil && x.Route.rule != nil { // rule is nil if no configured route matched; see Common.Unrouted
		route = &x.Route.Route
	}
	if o.Status/100 == 3 {
		x.describeRedirect(o)
	}
	t.Engine.clientAttempts.Count(&t.Tally, x.place(), x.client, o, t.Loop.Time())
	t.Tally.Routed(route, x.namedHost, o)
	t.TopClients.Count(x.client, o, t.Loop.Time())
	t.countGroups(x, o)
	if x.View.banRules != nil {
		t.applyBanRules(x)
	}
	if o.Status >= 300 || o.Status == 0 || x.Failure != nil || o.GRPCStatus != "" && o.GRPCStatus != "0" {
		x.recordFailure(o)
	}
	t.Tally.Request(o)
	if log := t.Engine.Access; log != nil && x.isLogged(o) {
		x.fillLogFields(o)
		log.Write(t.Index, o)
	}
}

// isLogged reports whether the route's setting `log` selects a request for the access log.
func (x *Exchange) isLogged(o *telemetry.Record) bool {
	if r := x.Route.configured(); r == nil || r.Log != "failures" {
		return true
	}
	return o.Status >= 400 || o.Status == 0 || x.Failure != nil || o.GRPCStatus != "" && o.GRPCStatus != "0"
}

// place returns where a client's request counts as an attempt.
func (x *Exchange) place() stats.Place {
	at := stats.Place{Kind: stats.RequestAttempts, Listener: x.Session.Request.Listener, Host: x.Authority.Name}
	if x.Route != nil {
		at.Route = x.Route.Name
	}
	return at
}

// CountHandshake counts a TLS handshake as an attempt. why is the reason of its failure, or "" if it was completed.
func (t *Thread) CountHandshake(listener, serverName string, client netip.Addr, why lb.Reason) {
	at := stats.Place{Kind: stats.HandshakeAttempts, Listener: listener, Host: serverName}
	t.Engine.clientAttempts.Count(&t.Tally, at, client, &telemetry.Record{Host: serverName, Reason: why}, t.Loop.Time())
}

// CountConnectionBytes is countBytes for an open TCP connection.
func (t *Thread) CountConnectionBytes(listener, pool string, client netip.Addr, total telemetry.Bytes, counted *telemetry.Bytes) {
	at := stats.Place{Kind: stats.ConnectionAttempts, Listener: listener}
	t.Engine.clientAttempts.CountOpen(&t.Tally, at, client, &telemetry.Record{BytesOut: total.Out, Counted: *counted}, t.Loop.Time())
	t.Tally.Progress(listener, pool, total, counted)
}

// countBytes adds the bytes that an open request has carried since the last call to the metrics. It omits internal
// requests, as record does, and waits until it is known which pool the bytes belong to.
func (x *Exchange) countBytes() {
	if x.internal != nil || x.suspension != nil { // during a suspension, another goroutine may use the session
		return
	}
	pool := ""
	if p := x.Session.Pool; p != nil {
		pool = p.Name
	} else if !x.response.hasBegun() {
		return
	}
	if t := x.Thread; x.status == 101 {
		o := telemetry.Record{Status: x.status, BytesOut: x.bytesOut, Counted: x.counted}
		t.Engine.clientAttempts.CountOpen(&t.Tally, x.place(), x.client, &o, t.Loop.Time())
	}
	x.Thread.Tally.Progress(x.Session.Request.Listener, pool, telemetry.Bytes{In: x.BytesIn, Out: x.bytesOut}, &x.counted)
}

// WriteLog writes a log line for an internal request. It calls edit on the record first.
func (x *Exchange) WriteLog(edit func(*telemetry.Record)) {
	if log := x.Thread.Engine.Access; log != nil {
		o := x.outcome()
		if !x.isLogged(o) {
			return
		}
		x.fillLogFields(o)
		edit(o)
		log.Write(x.Thread.Index, o)
	}
}

// AttemptSummary describes the last attempt of a request for a log line.
type AttemptSummary struct {
	Backend            *Backend
	Attempts           int
	Connect, FirstByte time.Duration
}

// Summary returns the number of attempts, and the backend and times of the last one.
func (x *Exchange) Summary() AttemptSummary {
	n := AttemptSummary{Backend: x.Backend, Attempts: x.Session.Attempt}
	if x.requestSentAt > x.attemptedAt && !x.connectionReused {
		n.Connect = x.requestSentAt - x.attemptedAt
	}
	n.FirstByte = max(0, x.respondedAt-x.requestSentAt)
	return n
}

// outcome fills the thread's scratch record with the fields that the metrics need, and returns that record. The record
// is valid until the next call.
func (x *Exchange) outcome() *telemetry.Record {
	return x.describe(&x.Thread.scratchRecord, x.Thread.Loop.Now())
}

func (x *Exchange) describe(o *telemetry.Record, now time.Duration) *telemetry.Record {
	s := &x.Session
	*o = telemetry.Record{}
	o.Listener, o.Status, o.Generated = s.Request.Listener, x.status, x.generated
	o.BytesIn, o.BytesOut, o.Counted, o.Total = x.BytesIn, x.bytesOut, x.counted, now-x.StartedAt
	if x.respondedAt > 0 && x.response.hasBegun() && !x.generated {
		now = x.respondedAt
	}
	o.Latency = max(0, now-max(x.StartedAt, x.uploadedAt))
	o.Stall = x.stall
	if s.Pool != nil {
		o.Pool = s.Pool.Name
	}
	if s.Backend != nil {
		o.FirstByte = x.Summary().FirstByte
	}
	if grpc.IsCall(s.Request) {
		o.GRPCStatus = x.callStatus()
	}
	if x.Responder != nil {
		x.Responder.Describe(o)
	}
	switch e := x.Failure; {
	case e != nil:
		o.Reason, o.Source, o.Err = e.Reason, e.Source, explained(e.Err, e.Reason)
	case x.response == tunnelExpired:
		o.Err = TimeoutError("data", "timeout.tunnel", x.Timeout.Tunnel)
	case x.generated && !(x.Route != nil && (x.Route.Config.Redirect != nil || x.Route.Config.Respond != nil)):
		o.Reason = lb.FilterAnswer
	}
	if x.history.overBudget && x.status >= 400 {
		o.Err = withDeniedRetry(o.Err)
	}
	if x.handler != nil {
		x.handler.caller.describe(o)
	}
	return o
}

// fillLogFields sets the other fields, which only the access log needs.
func (x *Exchange) fillLogFields(o *telemetry.Record) {
	s, req := &x.Session, x.Session.Request
	o.Client = req.Client
	if s.Trusted() {
		if client := s.Client(); client != req.Client.Addr().Unmap() {
			o.Client, o.Proxy = netip.AddrPortFrom(client, 0), req.Client
		}
	}
	o.Start, o.Method, o.Host, o.Target, o.Version = s.Start, req.Method, req.Host, req.Target, req.Version
	o.RequestID = req.Header.Get("x-request-id")
	o.Fields, o.Session, o.Redact, o.Own = x.View.Config.Log.Templates, s, x.View.Redact, x.chosen().logFields
	if x.trace != nil {
		o.Trace = &x.trace.TraceContext
	}
	if x.Thread.Engine.Access.Combined.Load() {
		o.Referer, o.UserAgent = req.Header.Get("referer"), req.Header.Get("user-agent")
	}
	if s.Route != nil {
		o.Route = s.Route.Name
	}
	x.describeAttempts(o)
}

func (x *Exchange) describeAttempts(o *telemetry.Record) {
	o.Attempts = max(o.Attempts, x.Session.Attempt)
	if x.Session.Backend != nil {
		n := x.Summary()
		o.Backend, o.Attempts, o.Connect = x.Session.Backend.Address, n.Attempts, n.Connect
	}
}
