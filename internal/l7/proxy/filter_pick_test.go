package proxy

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/l7"
)

func TestEveryRequestFailsOverToTheNextPick(t *testing.T) {
	t.Parallel()
	good := startNamedHTTP(t, "good", nil)
	first := map[string]string{
		"/dead":    "127.0.0.1:1",
		"/unknown": "no..name:80",
		"/resets":  startOrigin(t, func(c *peer) { c.request(); c.Reset() }).addr,
		"/503":     startBackend(t, func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(503) }),
		"/hangs":   startOrigin(t, func(c *peer) { c.readAll() }).addr,
	}
	l := startLab(t, withF(l7.Filter{Pick: func(s *l7.Session) (*l7.Backend, error) {
		if s.Attempt == 1 {
			return &l7.Backend{Address: first[s.Request.Target]}, nil
		}
		return &l7.Backend{Address: good}, nil
	}}), oneListener+"routes: [ { filters: [f], retry: { status: 503 }, timeout: { attempt: 2s } } ]")
	c := l.dial()
	for range 15 { // more than the budget would allow
		for _, path := range []string{"/dead", "/unknown", "/resets", "/503"} {
			c.get(path).want(t, "200", "good")
		}
	}
	c.send("GET /hangs HTTP/1.1\r\nHost: a\r\n\r\n")
	l.await(func() bool { return l.proxy.Stats().Requests == 1 })
	l.outlast(3 * time.Second)
	c.response().want(t, "200", "good")
}

func TestARetryThatTheBudgetDeniesIsListed(t *testing.T) {
	t.Parallel()
	fails := func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(503) }
	l := startLab(t, labOptions{}, routed("retry: { status: 503 }", startBackend(t, fails), startBackend(t, fails)))
	c := l.dial()
	for range 30 {
		l.advance(100 * time.Millisecond)
		c.get("/").want(t, "503", "")
	}
	if got := fmt.Sprint(l.proxy.FailedRequests()); !strings.Contains(got, "retry.budget") {
		t.Errorf("no failure names the budget: %s", got)
	}
}
