package proxy

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/cache"
	"github.com/cirque-lb/lb/internal/l7/cachestore"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

func postTo(path string) string {
	return "POST " + path + " HTTP/1.1\r\nHost: a.example\r\nContent-Length: 0\r\n\r\n"
}

func TestABurstOfPOSTsInvalidatesOnAllNodesWithoutErrors(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	const posts = engine.MaxBlocking + 44
	var arrived sync.WaitGroup
	arrived.Add(posts)
	var changed sync.Map
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			path, body := strings.Fields(head)[1], "old"
			if strings.HasPrefix(head, "POST") {
				changed.Store(path, true)
				arrived.Done()
				arrived.Wait()
			}
			if _, ok := changed.Load(path); ok {
				body = "new"
			}
			c.send(message("200 OK", "Cache-Control: max-age=60\r\n", body))
		}
	})
	s := shareCaches(t, 2, labOptions{}, []string{"cache"}, o.addr)
	getAll := func(want string) {
		for _, l := range s.labs {
			c := l.dial()
			for i := range posts {
				c.get(fmt.Sprint("/", i)).want(t, "200", want)
			}
		}
	}
	getAll("old")
	var clients []*peer
	for i := range posts {
		clients = append(clients, s.labs[0].dial().send(postTo(fmt.Sprint("/", i))))
	}
	for _, c := range clients {
		c.response().want(t, "200", "new")
	}
	getAll("new")
}

func TestAPOSTInvalidatesAlthoughAFilterRejectsItsResponse(t *testing.T) {
	t.Parallel()
	o, _ := numbered(t, "Cache-Control: max-age=60\r\nLocation: /b\r\n", "hello")
	rejects := l7.Filter{Name: "rejects", Response: func(s *l7.Session, _ *l7.Response) error {
		if s.Request.Method == "POST" {
			return errors.New("rejected")
		}
		return nil
	}}
	l := cached(t, labOptions{filters: map[string]l7.Filter{"rejects": rejects}}, []string{"cache", "rejects"}, o.addr)
	c := l.dial()
	c.get("/a").has(t, "x-number", "1")
	c.get("/b").has(t, "x-number", "2")
	l.dial().send(postTo("/a")).response().has(t, "x-number", "")
	c.get("/a").has(t, "x-number", "4")
	c.get("/b").has(t, "x-number", "5")
}

func TestADrainedNodeGetsTheInvalidationsOfURLsAndGroups(t *testing.T) {
	o, _ := numbered(t, "Cache-Control: max-age=60\r\nCache-Groups: \"g\"\r\nCache-Group-Invalidation: \"g\"\r\n", "hello")
	s := shareCaches(t, 2, labOptions{}, []string{"cache"}, o.addr)
	c, path := s.labs[1].dial(), s.ownedBy(1)
	c.get(path).has(t, "x-number", "1")
	s.labs[0].proxy.SetState(state.State{Cache: &state.CacheSharing{
		Self: s.nodes[0].Name, Bind: s.nodes[0].Address, Nodes: s.nodes[:1], Others: s.nodes[1:], Secrets: [][]byte{{1}}}})
	s.labs[0].dial().send(postTo(path)).response()
	c.get(path).has(t, "x-number", "3")
	s.labs[0].dial().send(postTo("/other")).response()
	c.get(path).has(t, "x-number", "5")
}

// The supervisor of the first node has restarted, and has not found the second one yet.
func TestANodeThatHasJustLeftTheMembersGetsInvalidations(t *testing.T) {
	o, _ := numbered(t, "Cache-Control: max-age=60\r\n", "hello")
	s := shareCaches(t, 2, labOptions{}, []string{"cache"}, o.addr)
	c, path := s.labs[1].dial(), s.ownedBy(1)
	c.get(path).has(t, "x-number", "1")
	s.tell(0, s.nodes[0])
	s.labs[0].dial().send(postTo(path)).response()
	if !poll.Until(patience, time.Millisecond, func() bool { return field(c.get(path).head, "x-number") == "3" }) {
		t.Error("the second node still serves the old response")
	}
}

// When one worker of a node crashes, several messages fail at once, and its other workers serve.
func TestAPOSTWaitsForANodeThatFailsBriefly(t *testing.T) {
	o, _ := numbered(t, "Cache-Control: max-age=60\r\n", "hello")
	s := shareCaches(t, 2, labOptions{}, []string{"cache"}, o.addr)
	c, path := s.labs[1].dial(), s.ownedBy(1)
	c.get(path).has(t, "x-number", "1")
	relay := startOrigin(t, func(from *peer) {
		if from.number > 2 {
			s.relayTo(1, from)
		}
	})
	nodes := slices.Clone(s.nodes)
	nodes[1].Address = netip.MustParseAddrPort(relay.addr)
	s.tell(0, nodes...)
	s.labs[0].dial().send(postTo(path)).response().want(t, "200", "hello")
	c.get(path).has(t, "x-number", "3")
	if n := relay.conns.Load(); n < 3 {
		t.Errorf("%d connections, so the first two have not failed", n)
	}
}

func TestAnUnreachableNodeFailsNoPOSTAndCatchesUp(t *testing.T) {
	testenv.SkipIfShort(t)
	for name, further := range map[string]int{"by names": 3 * cache.MaxNames, "by a purge of all": 1 << 18} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o, _ := numbered(t, "Cache-Control: max-age=60\r\n", "hello")
			s := shareCaches(t, 2, labOptions{}, []string{"cache"}, o.addr)
			c, path := s.labs[1].dial(), s.ownedBy(1)
			c.get(path).has(t, "x-number", "1")
			nodes := slices.Clone(s.nodes)
			nodes[1].Address = netip.MustParseAddrPort(startOrigin(t, func(c *peer) { c.readAll() }).addr)
			s.tell(0, nodes...)
			store, _ := s.labs[0].proxy.cache.Memory.Existing()
			s.labs[0].dial().send(postTo(path)).response().want(t, "200", "hello")
			c.get(path).has(t, "x-number", "1")
			for i := range further {
				store.Announce(cachestore.Name(i))
			}
			s.tell(0, s.nodes...)
			if !poll.Until(patience, time.Millisecond, func() bool { return store.Confirmed(s.nodes[1].Name) == store.Announced() }) {
				t.Fatal("the node does not catch up")
			}
			c.get(path).has(t, "x-number", "3")
		})
	}
}

// Two fetches in a row are invalidated. All requests that are left then reach the backend at once.
func TestRequestsDoNotTakeTurnsBehindInvalidatedFetches(t *testing.T) {
	t.Parallel()
	const clients = 6
	fetches := make(chan *peer, clients)
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			if strings.HasPrefix(head, "POST") {
				c.send(message("200 OK", "", "done"))
			} else {
				fetches <- c
			}
		}
	})
	l := cached(t, labOptions{}, []string{"cache"}, o.addr)
	var all []*peer
	for range clients {
		all = append(all, l.dial().send("GET / HTTP/1.1\r\nHost: a.example\r\n\r\n"))
	}
	reaches := func(what string, is func() bool) {
		if !poll.Until(patience, time.Millisecond, is) {
			t.Fatalf("not in time: %s", what)
		}
	}
	response := message("200 OK", "Cache-Control: max-age=60\r\n", "hello")
	for i := range cache.MaxInvalidatedWaits {
		reaches("the requests wait", func() bool { return len(fetches) == 1 && int(l.count("lbd_cache_waiting_requests")) == clients-i })
		l.dial().send(postTo("/")).response()
		(<-fetches).send(response)
	}
	reaches("the other requests pass", func() bool { return len(fetches) == clients-cache.MaxInvalidatedWaits })
	for len(fetches) > 0 {
		(<-fetches).send(response)
	}
	for _, c := range all {
		c.response().want(t, "200", "hello")
	}
}
