package proxy

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/clusterlimit"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/l7"
)

// startHolding starts three nodes whose backend sends the head of each response, and the body only
// after that of the request.
func startHolding(t *testing.T, rate stock.Rate) *sharedCaches {
	t.Helper()
	o := startOrigin(t, func(c *peer) {
		c.request()
		c.send("HTTP/1.1 200 OK\r\nContent-Length: 1\r\nConnection: close\r\n\r\n")
		c.send(c.body(1))
	})
	return startLimiting(t, 3, rate,
		fmt.Sprintf("routes: [ { filters: [limit], pool: app } ]\npools: { app: { backends: [%q] } }\n", o.addr))
}

// hold sends 80 requests of a user at once, spread over nodes, and returns those in progress.
func (s *sharedCaches) hold(user string, nodes ...int) (held []*peer) {
	var all []*peer
	for i := range 80 {
		all = append(all, s.labs[nodes[i%len(nodes)]].dial())
	}
	for _, c := range all {
		c.send("POST / HTTP/1.1\r\nHost: a.example\r\nContent-Length: 1\r\nX-User: " + user + "\r\n\r\n")
	}
	for _, c := range all {
		if head := c.head(); strings.HasPrefix(head, "HTTP/1.1 200") {
			held = append(held, c)
		} else {
			c.Close()
			if !strings.HasPrefix(head, "HTTP/1.1 429") {
				s.t.Errorf("got %s", head)
			}
		}
	}
	return held
}

// inFlightAt returns the number of a user's requests that a node counts as their owner.
func (s *sharedCaches) inFlightAt(node int, user string) int {
	p := s.labs[node].proxy
	key := p.engine.View.Load().Routes[0].Chain.Filters[0].Rate(&l7.Session{
		Request: &l7.Request{Header: l7.Header{{Name: "x-user", Value: user}}},
	}).Key
	use, _ := p.engine.Limits.Acquire(key, 0)
	defer p.engine.Limits.Release(use)
	return p.engine.Limits.Count(use) - 1
}

// keepLeases makes the current leases at a node last, so that only a release ends them.
func (s *sharedCaches) keepLeases(node int) {
	g := &s.labs[node].proxy.limiter.Leases
	g.Mu.Lock()
	defer g.Mu.Unlock()
	for id, l := range g.All {
		g.All[id] = clusterlimit.GrantedLease{Use: l.Use, Until: l.Until + time.Hour}
	}
}

func TestNodesCountConcurrentRequestsTogether(t *testing.T) {
	s := startHolding(t, stock.Rate{InFlight: 10})
	for i := range s.labs {
		s.tell(i, s.nodes...)
	}
	user := s.userOf(2)
	for _, nodes := range [][]int{{0, 1, 2}, {0}, {2}} {
		held := s.hold(user, nodes...)
		if len(held) != 10 {
			t.Fatalf("%d requests to the nodes %v pass, want 10", len(held), nodes)
		}
		s.keepLeases(2)
		for i, c := range held { // some requests are completed, and others abandoned
			if i%2 == 0 {
				c.send("x").body(1)
			}
			c.Close()
		}
		s.labs[2].await(func() bool { return s.inFlightAt(2, user) == 0 })
	}
}

func TestARequestAboveTheRateOfTheClusterIsNotInFlight(t *testing.T) {
	s := startHolding(t, stock.Rate{InFlight: 80, Interval: time.Hour, Tolerance: 4 * time.Hour})
	for i := range s.labs {
		s.tell(i, s.nodes...)
	}
	user := s.userOf(2)
	if held := s.hold(user, 0, 1, 2); len(held) != 5 {
		t.Errorf("%d requests pass, want 5", len(held))
	}
	s.labs[2].await(func() bool { return s.inFlightAt(2, user) == 5 })
}

func TestANewOwnerCountsTheRequestsInFlight(t *testing.T) {
	s := startHolding(t, stock.Rate{InFlight: 10})
	s.tell(0, s.nodes...)
	user := s.userOf(2)
	s.tell(0, s.nodes[:2]...)
	s.tell(1, s.nodes[:2]...)
	s.tell(2, s.nodes[2])
	s.tell(2, s.nodes...)
	held := s.hold(user, 1) // this node has never known the new owner, so only its renewals can reach it
	for i := range 2 {
		s.tell(i, s.nodes...)
		held = append(held, s.hold(user, 0, 1, 2)...)
	}
	if len(held) != 10 {
		t.Errorf("%d requests pass while a node joins, want 10", len(held))
	}
	s.labs[1].outlast(engine.SweepEvery)
	s.labs[2].await(func() bool { return s.inFlightAt(2, user) == 10 })
}

func TestNodesUseTheirShareOfConcurrentRequestsWithoutTheOwner(t *testing.T) {
	s := startHolding(t, stock.Rate{InFlight: 10})
	nodes := slices.Clone(s.nodes)
	nodes[2].Address = netip.MustParseAddrPort(startOrigin(t, func(c *peer) { c.readAll() }).addr)
	s.labs[0].proxy.limiter.RateWait = clusterlimit.DefaultRateWait
	s.tell(0, nodes...)
	if held := s.hold(s.userOf(2), 0); len(held) != 4 {
		t.Errorf("%d requests pass, want 4", len(held))
	}
}
