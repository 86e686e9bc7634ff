package engine

import (
	"time"

	"github.com/cirque-lb/lb/internal/l7/loop"
)

// probeOutage tests whether a backend of p, or of its fallbacks, listens again. The backends take turns. No waiting
// request serves as the test, because it would lose its place in the queue.
func (t *Thread) probeOutage(p *Pool) {
	v, o, now := t.Engine.View.Load(), &p.outage, t.Loop.Now()
	if now-time.Duration(o.lastProbe.Load()) < tryEvery || v.endsOutage(p) {
		return
	}
	o.lastProbe.Store(int64(now))
	var all []*Backend
	for next := v.replacement(p); next != nil; next = v.ByName[next.Config.Fallback] {
		c := &v.PoolViews[next.Index]
		all = append(append(all, c.Backends...), c.spare...)
	}
	if len(all) == 0 {
		return
	}
	b := all[o.probes.Add(1)%uint64(len(all))]
	if t.simulatedProbe != nil {
		t.simulatedProbe(b)
		return
	}
	probe := &outageProbe{loop: t.Loop, endpoint: b.Endpoint, began: now}
	if probe.conn.Dial(t.Loop, b.Endpoint.Remote, probe) == nil {
		t.Loop.Set(&probe.timer, b.Pool.Config.Connections.ConnectTimeout, probe)
	}
}

// outageProbe is a connection that closes as soon as it is open. Unlike Thread.probe, it also works where connections
// are specific to a client, and it does not occupy a backend that serves one connection at a time.
type outageProbe struct {
	conn     loop.Conn
	timer    loop.Timer
	loop     *loop.Loop
	endpoint *Endpoint
	began    time.Duration
}

// Connected implements loop.Dialer.
func (p *outageProbe) Connected(err error) {
	p.loop.Stop(&p.timer)
	if err != nil {
		p.endpoint.dialFailed(err, p.began, p.loop.Now())
		return
	}
	p.conn.Close()
	p.endpoint.Reachability.Connected()
}

// Expired implements loop.Expirer.
func (p *outageProbe) Expired(*loop.Timer) { p.conn.Close() }

func (*outageProbe) Received([]byte) {}
func (*outageProbe) Ended(error)     {}
func (*outageProbe) Writable()       {}
