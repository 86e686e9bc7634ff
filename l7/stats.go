package l7

import (
	"net/netip"
	"runtime"
	"slices"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/stats"
)

// samples returns all metrics of the engine except those of backends.
func (p *engine) samples() []stats.Sample {
	var tallies []*tally
	var dials, reuses, takeovers, stale, slow, dropped uint64
	for _, t := range p.threads {
		tallies = append(tallies, &t.tally)
		dials += t.counts.dials.Load()
		reuses += t.counts.reuses.Load()
		takeovers += t.counts.takeovers.Load()
		stale += t.counts.stale.Load()
		slow += t.loop.SlowTurns()
	}
	p.mu.Lock()
	phases := phaseSamples(p.filters)
	p.mu.Unlock()
	if p.access != nil {
		dropped = p.access.dropped()
	}
	return append(slices.Concat(samples(tallies), phases, cachedSamples(tallies)),
		stats.Sample{Name: "lbd_worker_memory_bytes", Gauge: true, Value: float64(p.memory.used.Load())},
		stats.Sample{Name: "lbd_worker_memory_pressure", Gauge: true, Value: float64(p.memory.level.Load())},
		counter("lbd_upstream_connections_opened_total", dials),
		counter("lbd_upstream_connections_reused_total", reuses),
		counter("lbd_upstream_connections_taken_over_total", takeovers),
		counter("lbd_upstream_connections_stale_total", stale),
		counter("lbd_worker_slow_iterations_total", slow),
		stats.Sample{Name: "lbd_worker_goroutines", Gauge: true, Value: float64(runtime.NumGoroutine())},
		counter("lbd_access_log_dropped_lines_total", dropped))
}

// record counts a request and writes its log line. It is called once per request, at its
// end.
func (t *thread) record(x *exchange) {
	if r := x.route; r != nil && r.Config.Promote != nil && x.kind != kindMirror {
		t.recordCanary(x)
	}
	if x.internal != nil { // the request that caused it has the log line
		x.internal.ended(x)
		return
	}
	o := x.outcome()
	x.thread.recorder.end(x.recordID, o.status, o.total)
	x.recordID = 0
	if x.kind == kindPeer { // the log of the other node has the client's request
		t.tally.request(o)
		return
	}
	if t.engine.access != nil {
		x.fillLogFields(o)
	}
	t.writeOutcome(o)
}

// writeOutcome counts an outcome and writes its log line.
func (t *thread) writeOutcome(o *outcome) {
	t.tally.request(o)
	if log := t.engine.access; log != nil {
		log.record(t.index, o)
	}
}

// writeLog writes a log line for an internal request, after edit has changed it.
func (x *exchange) writeLog(edit func(*outcome)) {
	if log := x.thread.engine.access; log != nil {
		o := x.outcome()
		x.fillLogFields(o)
		edit(o)
		log.record(x.thread.index, o)
	}
}

// attemptSummary describes the last attempt of a request for a log line.
type attemptSummary struct {
	backend            *builtBackend
	attempts           int
	connect, firstByte time.Duration
}

func (x *exchange) summary() attemptSummary {
	n := attemptSummary{backend: x.backend, attempts: x.session.Attempt}
	if x.requestSentAt > x.attemptedAt && !x.connectionReused {
		n.connect = x.requestSentAt - x.attemptedAt
	}
	n.firstByte = max(0, x.respondedAt-x.requestSentAt)
	return n
}

// outcome returns the record of the thread with the fields that the metrics need. It is valid until the next call.
func (x *exchange) outcome() *outcome {
	s, o := &x.session, &x.thread.outcome
	*o = outcome{}
	o.listener, o.status, o.generated = s.Request.Listener, x.status, x.generated
	o.bytesIn, o.bytesOut, o.total = x.bytesIn, x.bytesOut, x.thread.loop.Now()-x.startedAt
	if s.Pool != nil {
		o.pool = s.Pool.Name()
	}
	if s.Backend != nil && x.respondedAt > x.requestSentAt {
		o.firstByte = x.respondedAt - x.requestSentAt
	}
	if isGRPCCall(s.Request) {
		o.grpcStatus = x.callStatus()
	}
	if x.responder != nil {
		x.responder.describe(o)
	}
	switch e := x.failure; {
	case e != nil:
		o.reason, o.source, o.err = e.Reason, e.Source, e.Err
	case x.generated && !(s.Route != nil && (s.Route.Config.Redirect != nil || s.Route.Config.Respond != nil)):
		o.reason = lb.FilterAnswer
	}
	return o
}

// fillLogFields sets the other fields, which only the access log needs.
func (x *exchange) fillLogFields(o *outcome) {
	s, req := &x.session, x.session.Request
	if o.client = req.Client; s.Trusted() {
		if client := s.Client(); client != req.Client.Addr().Unmap() {
			o.client, o.proxy = netip.AddrPortFrom(client, 0), req.Client
		}
	}
	o.start, o.method, o.host, o.target, o.version = s.Start, req.Method, req.Host, req.Target, req.Version
	o.attempts, o.requestID = max(o.attempts, s.Attempt), req.Header.Get("x-request-id")
	if x.trace != nil {
		o.trace = &x.trace.traceContext
	}
	if x.thread.engine.access.combined.Load() {
		o.referer, o.userAgent = req.Header.Get("referer"), req.Header.Get("user-agent")
	}
	if s.Route != nil {
		o.route = s.Route.Name
	}
	if s.Backend != nil {
		n := x.summary()
		o.backend, o.attempts, o.connect = s.Backend.Address(), n.attempts, n.connect
	}
}
