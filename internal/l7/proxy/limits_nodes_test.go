package proxy

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/clusterlimit"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/peers"
	"github.com/cirque-lb/lb/internal/l7/server"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

// startCounting starts n nodes that together allow 10 requests per value of X-User in 10 hours.
func startCounting(t *testing.T, n int) *sharedCaches {
	t.Helper()
	return startLimiting(t, n, stock.Rate{Interval: time.Hour, Tolerance: 9 * time.Hour}, "routes: [ { filters: [limit], respond: {} } ]\n")
}

// startLimiting starts n nodes whose filter `limit` applies a rate to each value of X-User.
func startLimiting(t *testing.T, n int, rate stock.Rate, routes string) *sharedCaches {
	t.Helper()
	s := &sharedCaches{t: t}
	for i := range n {
		counts := new(stock.Counts)
		limit := stock.Extend(l7.Filter{Name: "limit"},
			stock.Extras{Share: func(c *stock.Counts) { *counts = *c }, Rate: func(s *l7.Session) stock.Rate {
				r := rate
				r.Key = counts.Key(s.Request.Header.Get("x-user"))
				return r
			}})
		l := startLab(t, labOptions{threads: 2, filters: map[string]l7.Filter{"limit": limit}},
			"cluster: { bind: \"127.0.0.1:7946\" }\nlisteners: { web: { bind: \"127.0.0.1:1\" } }\n"+routes)
		l.proxy.limiter.RateWait = patience // a busy host must not end the wait
		s.labs = append(s.labs, l)
		s.nodes = append(s.nodes, state.CacheNode{Name: fmt.Sprintf("edge-%d", i+1), Address: freePort(t), Weight: 1})
	}
	return s
}

// burst sends 80 requests of a user at once, spread over nodes, and returns how many pass.
func (s *sharedCaches) burst(user string, nodes ...int) int {
	s.t.Helper()
	var passed atomic.Int32
	var ready, done sync.WaitGroup
	ready.Add(1)
	for i := range 80 {
		c := s.labs[nodes[i%len(nodes)]].dial()
		done.Go(func() {
			defer c.Close()
			ready.Wait()
			r := c.send("GET / HTTP/1.1\r\nHost: a.example\r\nX-User: " + user + "\r\n\r\n").response()
			switch {
			case strings.HasPrefix(r.status, "HTTP/1.1 200"):
				passed.Add(1)
			case !strings.HasPrefix(r.status, "HTTP/1.1 429") || field(r.head, "retry-after") == "":
				s.t.Errorf("got %q\n%s", r.status, r.head)
			}
		})
	}
	ready.Done()
	done.Wait()
	return int(passed.Load())
}

func TestNodesCountARateTogether(t *testing.T) {
	testenv.SkipIfShort(t)
	s := startCounting(t, 3)
	for i := range s.labs {
		s.tell(i, s.nodes...)
	}
	for round := range 5 {
		for _, nodes := range [][]int{{0, 1, 2}, {0}, {1}, {2}} {
			if got := s.burst(fmt.Sprint(round, nodes), nodes...); got != 10 {
				t.Errorf("round %d: %d requests to the nodes %v pass, want 10", round, got, nodes)
			}
		}
	}
}

// The nodes notice at different times that one joins or leaves. A user who has used up the limit gets
// no further requests.
func TestARateStaysExactWhileNodesJoinAndLeave(t *testing.T) {
	testenv.SkipIfShort(t)
	s := startCounting(t, 3)
	all, two := s.nodes, s.nodes[:2]
	s.tell(0, two...)
	s.tell(1, two...)
	s.tell(2, s.nodes[2])
	const users = 3
	spent := 0
	check := func(when string) {
		t.Helper()
		for i := range spent {
			if got := s.burst(fmt.Sprint("user ", i), 0, 1, 2); got != 0 {
				t.Errorf("%s: %d further requests of user %d pass", when, got, i)
			}
		}
		for range users {
			if got := s.burst(fmt.Sprint("user ", spent), 0, 1, 2); got != 10 {
				t.Errorf("%s: %d requests of user %d pass, want 10", when, got, spent)
			}
			spent++
		}
	}
	s.tell(2, all...)
	check("only the new node knows that it joined")
	s.tell(0, all...)
	check("another node knows it")
	s.tell(1, all...)
	check("all nodes know it")
	s.tell(0, all[1:]...)
	check("the first node leaves")
	s.tell(1, all[1:]...)
	s.tell(2, all[1:]...)
	check("all nodes know it")
}

// userOf returns a new user whose requests this node counts.
func (s *sharedCaches) userOf(node int) string {
	p := s.labs[0].proxy
	rate, c := p.engine.View.Load().Routes[0].Chain.Filters[0].Rate, p.peers.Nodes()
	for range 1000 {
		s.tried++
		user := fmt.Sprint(s.tried)
		if key := rate(&l7.Session{
			Request: &l7.Request{Header: l7.Header{{Name: "x-user", Value: user}}},
		}).Key; c.Nodes[c.Owners.Pick(key)].Name == s.nodes[node].Name {
			return user
		}
	}
	s.t.Fatalf("no user belongs to node %d", node)
	return ""
}

// stall blocks the loops of a node until the result is called.
func (s *sharedCaches) stall(node int) (resume func()) {
	var stalled sync.WaitGroup
	end := make(chan struct{})
	stalled.Add(len(s.labs[node].proxy.server.Threads))
	s.labs[node].proxy.server.OnEachThread(func(*server.Thread) { stalled.Done(); <-end })
	stalled.Wait()
	resume = sync.OnceFunc(func() { close(end) })
	s.t.Cleanup(resume)
	return resume
}

// burstWhileLate is burst while the owner of the user, node 2, is stalled until each of the nodes has
// stopped waiting for a request.
func (s *sharedCaches) burstWhileLate(user string, nodes ...int) int {
	late := func() (n float64) {
		for _, i := range nodes {
			n += max(0, s.labs[i].proxy.count("lbd_filter_events_total", "filter", "limit", "event", "owner_late"))
		}
		return n
	}
	before, resume, passed := late(), s.stall(2), make(chan int, 1)
	go func() { passed <- s.burst(user, nodes...) }()
	s.labs[0].await(func() bool { return late() == before+float64(len(nodes)) })
	resume()
	return <-passed
}

// It is not parallel, because the late owner must still reply within peers.CallWait.
func TestALateOwnerChangesARateByOneRequestForEachNode(t *testing.T) {
	s := startCounting(t, 3)
	for i, l := range s.labs {
		l.proxy.limiter.RateWait, l.proxy.limiter.OwnerSilence = clusterlimit.DefaultRateWait, patience
		s.tell(i, s.nodes...)
	}
	if got := s.burstWhileLate(s.userOf(2), 0); got != 10 && got != 11 {
		t.Errorf("%d requests to one node pass, want 10 or 11", got)
	}
	user := s.userOf(2)
	if got := s.burst(user, 2) + s.burstWhileLate(user, 0, 1); got != 12 {
		t.Errorf("%d requests to three nodes pass, want 12", got)
	}
}

// Each message that is longer than all before it would otherwise wait for a handshake.
func TestLongMessagesToANodeShareItsConnection(t *testing.T) {
	s := startCounting(t, 2)
	for i := range s.labs {
		s.tell(i, s.nodes...)
	}
	th, solo := s.labs[0].proxy.server.Threads[0], make(chan bool)
	th.Loop.Post(func() {
		n := s.labs[0].proxy.peers.Nodes().Nodes[1]
		n.Call(th.Thread, clusterlimit.MethodCount, strings.Repeat("A", clusterlimit.MaxRateBatch*clusterlimit.RateSize*4/3), func(
			string, bool,
		) {
		})
		solo <- th.Active[len(th.Active)-1].Upstream.(*engine.RequestH2).Client.Solo
	})
	if <-solo {
		t.Error("the message has a connection of its own")
	}
}

func TestOtherNodesDoNotCountInTheConnectionsOfClients(t *testing.T) {
	s := startLimiting(t, 2, stock.Rate{Interval: time.Hour}, "limits: { connections: 1 }\nroutes: [ { filters: [limit], respond: {} } ]\n")
	for i := range s.labs {
		s.tell(i, s.nodes...)
	}
	request := "GET / HTTP/1.1\r\nHost: a.example\r\nX-User: " + s.userOf(1) + "\r\n\r\n"
	s.labs[1].dial().send(request).response().want(t, "200", "")
	s.labs[0].dial().send(request).response().want(t, "429", "429 Too Many Requests: rate_limited\n")
}

// Without the owner, each of three nodes allows a third of 10 requests, rounded up.
func TestNodesUseTheirShareOfARateWithoutTheOwner(t *testing.T) {
	s := startCounting(t, 3)
	silent := startOrigin(t, func(c *peer) { c.readAll() })
	nodes := slices.Clone(s.nodes)
	nodes[2].Address = netip.MustParseAddrPort(silent.addr)
	for i := range 2 {
		s.labs[i].proxy.limiter.RateWait = clusterlimit.DefaultRateWait
		s.tell(i, nodes...)
	}
	for i := range 2 {
		if got := s.burst(s.userOf(2), i); got != 4 {
			t.Errorf("%d requests to node %d pass, want 4", got, i)
		}
	}
	if got := s.labs[0].proxy.count("lbd_filter_events_total", "filter", "limit", "event", "owner_silent"); got != 79 {
		t.Errorf("%v requests are counted as decided by the share, want all but the first of 80", got)
	}
}

func TestANodeThatIsDownStaysDownWhenAnotherOneJoins(t *testing.T) {
	t.Parallel()
	s := startLimiting(t, 3, stock.Rate{Interval: time.Hour}, "routes: [ { filters: [limit], respond: {} } ]\n")
	second := func() *peers.Delivery { return s.labs[0].proxy.peers.Nodes().Nodes[1].Delivery }
	s.tell(0, s.nodes[:2]...)
	second().Failed(0, 0)
	second().Failed(0, time.Second)
	s.tell(0, s.nodes...)
	if !second().IsDown(0) {
		t.Error("responses wait again for the node that is down")
	}
	s.tell(0, s.nodes[0], s.nodes[2])
	s.tell(0, s.nodes...)
	if second().IsDown(0) {
		t.Error("responses do not wait for a node that has joined again")
	}
}
