package proxy

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// The client of these requests has its response before the fetch ends.
func TestAFetchEndsIndependentlyOfTheClientsRequest(t *testing.T) {
	answered := make(chan struct{})
	source := startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			if strings.HasPrefix(head, "GET /late ") && field(head, "host") == "source.example" {
				<-answered
				c.send("HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nlate")
			}
		}
	})
	type result struct {
		body string
		err  error
	}
	const limit = 5 * time.Second
	results := make(chan result, 1)
	fetch := l7.Filter{Request: func(s *l7.Session) (*l7.Response, error) {
		target := strings.Clone(s.Request.Target)
		stock.Of(s).Fetch(&stock.Subrequest{
			Pool:    s.PoolNamed("source"),
			Request: &l7.Request{Method: "GET", Scheme: "http", Host: "source.example", Target: target, Version: l7.HTTP11},
		},
			limit, func(res *l7.Response, err error) error {
				r := result{err: err}
				if res != nil {
					r.body = string(res.Body)
				}
				results <- r
				panic("the proxy must survive this")
			})
		return &l7.Response{Status: 200, Body: []byte("at once")}, nil
	}}
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"fetch": stock.Borrowing(fetch)}},
		routeWithFilters([]string{"fetch"}, closedPort(t))+fmt.Sprintf("  source: { backends: [%q] }\n", source.addr))
	c := l.dial()
	c.get("/late").want(t, "200", "at once")
	c.Close()
	close(answered)
	if r := <-results; r.body != "late" || r.err != nil {
		t.Errorf("the fetch got %q, %v", r.body, r.err)
	}
	l.dial().get("/never").want(t, "200", "at once")
	l.outlast(limit)
	var e *l7.Error
	if r := <-results; !errors.As(r.err, &e) || e.Reason != lb.UpstreamTimeout {
		t.Errorf("a fetch beyond its limit got %q, %v", r.body, r.err)
	}
	l.dial().get("/never").want(t, "200", "at once")
}

func TestASubrequestToARemovedPoolFails(t *testing.T) {
	t.Parallel()
	removed := &l7.Pool{Name: "removed"}
	ask := stock.Extend(l7.Filter{}, stock.Extras{
		Subrequest: func(*l7.Session) (*stock.Subrequest, error) {
			return &stock.Subrequest{Pool: removed, Request: &l7.Request{Method: "GET", Host: "a", Target: "/", Version: l7.HTTP11}}, nil
		},
		Answer: func(*l7.Session, *l7.Response) (*l7.Response, error) { return nil, nil },
	})
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"ask": ask}}, routeWithFilters([]string{"ask"}, closedPort(t)))
	l.dial().get("/").want(t, "503", "503 Service Unavailable: "+string(lb.NoHealthyBackend)+"\n")
}
