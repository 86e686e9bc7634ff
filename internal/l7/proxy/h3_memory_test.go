package proxy

import (
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/h3"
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
	// The client finishes its handshake first, and the server counts a rejection only after it has accepted the connection.
	if err := greedy.get("/"); err != nil {
		t.Fatal(err)
	}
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
