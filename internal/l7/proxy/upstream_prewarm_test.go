package proxy

import (
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func poolWithMinIdle(more, backend string) string { return poolWithLimits("min_idle: 3"+more, backend) }

func TestAPoolOpensItsIdleConnectionsAtOnce(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	var accepted atomic.Int64
	o := startOrigin(t, func(c *peer) {
		if accepted.Add(1) <= 4 { // a request fails on a later connection
			respondWith(ok)(c)
		}
	})
	l := startLab(t, labOptions{threads: 2}, poolWithMinIdle("", o.addr))
	e := l.proxy.engine.View.Load().ByName["app"].Members[0].Endpoint
	awaitIdle := func(made int64) {
		t.Helper()
		l.advanceUntil(loop.Tick, func() bool { return accepted.Load() >= made && e.Idle.Load() == 3 && e.Prewarming.Load() == 0 })
		if n := accepted.Load(); n != made {
			t.Errorf("%d connections were made, want %d", n, made)
		}
	}
	awaitIdle(3)
	o.mu.Lock()
	o.open[0].Close() // a closed connection is replaced
	o.mu.Unlock()
	awaitIdle(4)
	// The request comes last, because the pool also replaces a connection that is in use.
	l.dial().get("/").want(t, "200", "ok")
}

func TestFailedPrewarmingIsRetriedWithinTheLimit(t *testing.T) {
	testenv.SkipIfShort(t)
	silent := startOrigin(t, func(c *peer) { io.Copy(io.Discard, c) })
	document := strings.Replace(poolWithMinIdle("", silent.addr),
		"connections:", "tls: { insecure: true, server_name: a }, connections:", 1)
	l := startLab(t, labOptions{}, document)
	l.advanceUntil(engine.SweepEvery, func() bool { return silent.conns.Load() > 3 }) // handshakes time out and are repeated
	e := l.proxy.engine.View.Load().ByName["app"].Members[0].Endpoint
	l.await(func() bool { return e.Prewarming.Load() <= 3 && e.Open.Load() <= 3 })
	dead := startLab(t, labOptions{}, poolWithMinIdle("", closedPort(t)))
	dead.advanceUntil(engine.SweepEvery, func() bool { return dead.count("lbd_upstream_connections_opened_total") > 3 })
	if e := dead.proxy.engine.View.Load().ByName["app"].Members[0].Endpoint; e.Open.Load() > 3 || e.Idle.Load() != 0 {
		t.Errorf("%d open, %d idle", e.Open.Load(), e.Idle.Load())
	}
}

func TestAnHTTP2PoolOpensItsConnectionsAtOnce(t *testing.T) {
	t.Parallel()
	o := startRawOrigin(t, func(r *raw, _ int) {
		for id := r.awaitRequest(); id != 0; id = r.awaitRequest() {
			r.head(id, true, ":status", "200")
		}
	})
	l := startLab(t, labOptions{}, strings.Replace(poolH2("http2", o.addr), "backends:", "connections: { min_idle: 1 }, backends:", 1))
	l.outlast(engine.SweepEvery)
	l.await(func() bool { return l.count("lbd_upstream_connections_opened_total") == 1 })
	l.dial().get("/").want(t, "200", "")
	if n := l.count("lbd_upstream_connections_opened_total"); n != 1 {
		t.Error(fmt.Sprint(n, " connections"))
	}
}
