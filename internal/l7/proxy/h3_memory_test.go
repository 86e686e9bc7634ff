package proxy

import (
	"crypto/tls"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/h3"
	"github.com/cirque-lb/lb/internal/testing/quictest"
	"github.com/cirque-lb/lb/l7"
)

func TestUnreadHTTP3UploadsEndOnlyTheirOwnConnection(t *testing.T) {
	t.Parallel()
	waits := l7.Filter{Blocking: true, Request: func(s *l7.Session) (*l7.Response, error) {
		if s.Request.Method == "PUT" {
			<-s.Context().Done()
		}
		return nil, nil
	}}
	document := strings.Replace(listenerTLS("", startOrigin(t, respondWith(ok)).addr), "pool: app", "filters: [waits], pool: app", 1)
	l := startLabH3(t, labOptions{filters: map[string]l7.Filter{"waits": waits}}, document)
	l.proxy.server.Unread.SetLimit(512 << 10)
	innocent, greedy := l.raw(), l.raw()
	for range 30 {
		if s := greedy.open(h3.AppendData(requestH3("PUT", "/"), uploadSize)); s != nil {
			s.SetDeadline(time.Now().Add(patience))
			s.Write(make([]byte, 30<<10))
		}
	}
	greedy.wantClosed(h3.ExcessiveLoad)
	if err := innocent.get("/"); err != nil {
		t.Error(err)
	}
	l.await(func() bool { return l.proxy.server.Unread.Used() == 0 })
	l.await(func() bool { return l.count("lbd_rejected_connections_total") == 1 })
}

func TestAnHTTP3HandshakeThatTheMemoryLimitEndsCountsAsRejected(t *testing.T) {
	t.Parallel()
	l := startLabH3(t, labOptions{}, listenerQUIC("early_data: true", closedPort(t)))
	// The limit determines the windows, and early data is rejected if they have shrunk since the first connection.
	l.proxy.server.Unread.SetLimit(1)
	sessions := tls.NewLRUClientSessionCache(1)
	l.dialEarly(sessions, new(lastToken))
	l.await(func() bool { _, ok := sessions.Get("a.example"); return ok })
	// The client has no token and receives nothing, so the proxy buffers its early data but never accepts the connection.
	l.relay(func(d *quictest.Datagram) { d.Drop = !d.Up })
	greedy := l.dialEarly(sessions, new(lastToken))
	for range 20 {
		greedy.open(requestH3("PUT", "/"))
	}
	l.await(func() bool { return l.handshakes("failed") > 0 })
	l.await(func() bool {
		return l.proxy.count("lbd_rejected_connections_total", "listener", "web", "reason", string(lb.MemoryLimit)) > 0
	})
}
