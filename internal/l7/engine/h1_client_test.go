package engine

import (
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/config"
)

func TestAnAbortWritesBufferedOutputOnlyForATunnelThatHasEnded(t *testing.T) {
	p, err := New(Options{Threads: 1})
	if err != nil {
		t.Fatal(err)
	}
	defer p.CloseLoops()
	for _, test := range []struct {
		name                      string
		state                     clientState
		request, response, writes bool
	}{
		{"a tunnel that has ended", clientTunnel, true, true, true},
		{"a tunnel without the FIN of the client", clientTunnel, false, true, false},
		{"a tunnel without the FIN of the backend", clientTunnel, true, false, false},
		{"a request", clientBody, true, true, false},
	} {
		e := &Endpoint{IdleByThread: make([]idleConnections, 1)}
		c := addIdleConn(t, p.Threads[0], e, &config.PoolLimits{Idle: 1}, time.Hour)
		c.State, c.exchange = test.state, new(Exchange)
		c.exchange.body.ended, c.exchange.responseComplete = test.request, test.response
		c.Transport.Write([]byte("rest"))
		c.Abort()
		if c.Conn.Closed() == test.writes {
			t.Errorf("%s: the connection is closed: %t", test.name, c.Conn.Closed())
		}
		c.Conn.Close()
	}
}
