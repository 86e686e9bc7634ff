package proxy

import (
	"net"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/poll"
)

// knock opens a connection from a loopback address and closes it.
func knock(t *testing.T, l *lab, source string) {
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(source)}}
	if c, err := dialer.Dial("tcp", l.addr); err == nil { // the reset may come first
		t.Cleanup(func() { c.Close() })
	}
}

func TestWorkersRejectBlockedAndLimitedSources(t *testing.T) {
	const protect = "protect: { block: [127.0.0.0/24], allow: [127.0.0.1/32], syns_per_second: 1 }\n"
	l := startLab(t, labOptions{}, protect+bounded("connections: 10000", "", startOrigin(t, respondWith(ok)).addr))
	for range 5 {
		l.dial().get("/").want(t, "200", "ok")
	}
	for source, reason := range map[string]string{"127.0.0.2": "source_blocked", "127.0.1.2": "source_limited"} {
		rejected := poll.Until(patience, 20*time.Millisecond, func() bool {
			knock(t, l, source)
			return l.proxy.count("lbd_rejected_connections_total", "listener", "web", "reason", reason) > 0
		})
		if !rejected {
			t.Errorf("no connection of %s was rejected with %s", source, reason)
		}
	}
}

func TestANewBlockClosesOpenConnections(t *testing.T) {
	t.Parallel()
	doc := bounded("connections: 100", "", startOrigin(t, respondWith(ok)).addr)
	l := startLab(t, labOptions{}, doc)
	l.dial().get("/").want(t, "200", "ok")
	l.configure("protect: { block: [127.0.0.0/8] }\n" + doc)
	if !poll.Until(patience, time.Millisecond, func() bool { return l.proxy.server.Connections.Load() == 0 }) {
		t.Error("the connection is still open")
	}
}

func TestWorkersDropTheQUICPacketsOfBlockedAndLimitedSources(t *testing.T) {
	t.Parallel()
	for protect, reason := range map[string]string{"block: [127.0.0.0/8]": "source_blocked", "packets_per_second: 1": "source_limited"} {
		l := startLabH3(t, labOptions{}, "protect: { "+protect+" }\n"+listenerTLS("", startOrigin(t, respondWith(ok)).addr))
		c, err := net.Dial("udp", l.udp)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		dropped := poll.Until(patience, time.Millisecond, func() bool {
			c.Write([]byte("a datagram"))
			return l.proxy.count("lbd_quic_dropped_packets_total", "reason", reason) > 0
		})
		if !dropped {
			t.Errorf("%s drops no packet", protect)
		}
	}
}
