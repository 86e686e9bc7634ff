package proxy

import (
	"net"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/memlimit"
)

func TestShortMemoryRejectsAndClosesOnlyTheLargestClient(t *testing.T) {
	const greedy = 2 * memlimit.MinLargeClient / engine.ConnectionBytes
	o := startOrigin(t, respondWith(ok))
	l := startLab(t, labOptions{}, bounded("memory: 1TiB", "", o.addr))
	dialOther := func() *peer {
		c, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 2)}}).Dial("tcp", l.addr)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		return newPeer(t, c)
	}
	const unfinished = "GET / HTTP/1.1\r\nHost: a\r\n"
	other := dialOther().send(unfinished)
	for range greedy {
		l.dial().send(unfinished)
	}
	m := &l.proxy.engine.Memory
	l.await(func() bool { return l.proxy.server.Connections.Load() == greedy+1 && m.Used.Load() > 0 })
	rejected := func() bool {
		return strings.HasSuffix(l.dial().send(unfinished+"Connection: close\r\n\r\n").readAll(), ": memory_limit\n")
	}
	l.await(func() bool { // a garbage collection can end the pressure
		m.Limit.Store(m.Used.Load() / 100 * 99)
		return m.Level.Load() == memlimit.Exceeded && rejected() && dialOther().get("/").body == "ok" && rejected()
	})
	m.Limit.Store(1)
	l.await(func() bool { return l.proxy.server.Connections.Load() <= greedy/2+1 })
	m.Limit.Store(1 << 40)
	l.await(func() bool { return m.Level.Load() == memlimit.Normal })
	other.send("\r\n").response().want(t, "200", "ok")
}
