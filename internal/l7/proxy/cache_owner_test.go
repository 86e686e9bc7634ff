package proxy

import (
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/l7/cache"
	"github.com/cirque-lb/lb/internal/l7/peers"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/porttest"
	"github.com/cirque-lb/lb/l7"
)

// sharedCaches are proxies that share a cache, as the nodes of a cluster do.
type sharedCaches struct {
	t     testing.TB
	labs  []*lab
	nodes []state.CacheNode
	tried int // paths, for ownedBy
}

const sharingNode = "cluster: { bind: \"127.0.0.1:7946\" }\ncache: { memory: 64MiB, share: true }\nworkers: { processes: 1 }\n"

func shareCaches(t testing.TB, n int, o labOptions, names []string, backends ...string) *sharedCaches {
	t.Helper()
	s := &sharedCaches{t: t}
	for i := range n {
		own := o
		own.filters = map[string]l7.Filter{"cache": cacheFilter(nil)}
		for name, f := range o.filters {
			own.filters[name] = f
		}
		address := freePort(t)
		l := startLab(t, own, sharingNode+routeWithFilters(names, backends...))
		l.proxy.cache.OwnerWait = patience // a busy host must not end the wait
		s.labs = append(s.labs, l)
		s.nodes = append(s.nodes, state.CacheNode{Name: fmt.Sprintf("edge-%d", i+1), Address: address, Weight: 1})
	}
	for i := range s.labs {
		s.tell(i, s.nodes...)
	}
	return s
}

func freePort(t testing.TB) netip.AddrPort {
	t.Helper()
	return netip.MustParseAddrPort(porttest.Address(t))
}

// tell gives a node its view of the others.
func (s *sharedCaches) tell(i int, nodes ...state.CacheNode) {
	nodes = slices.Clone(nodes)
	s.labs[i].proxy.SetState(state.State{
		Cache: &state.CacheSharing{Self: s.nodes[i].Name, Bind: s.nodes[i].Address, Nodes: nodes, Secrets: [][]byte{{1}}},
	})
}

// relayTo copies bytes between a connection and a node's port for other caches, until the connection ends.
func (s *sharedCaches) relayTo(i int, from *peer) {
	to, err := net.Dial("tcp", s.nodes[i].Address.String())
	if err != nil {
		s.t.Error(err)
		return
	}
	defer to.Close()
	go io.Copy(from.Conn, to)
	io.Copy(to, from.Conn)
}

// ownedBy returns a new path on a.example whose responses this node owns.
func (s *sharedCaches) ownedBy(i int) string {
	s.t.Helper()
	p := s.labs[0].proxy
	for key := range p.cache.IndexOf(p.engine.View.Load().Snapshot).NodeRoutes {
		for range 1000 {
			s.tried++
			path := fmt.Sprintf("/%d", s.tried)
			if p.peers.Nodes().OwnerOf([]byte("http://a.example"+path+"\x00"+key.Space)).Name == s.nodes[i].Name {
				return path
			}
		}
	}
	s.t.Fatalf("no path belongs to node %d", i)
	return ""
}

func TestTheOwnerOfAResponseFetchesItForAllNodes(t *testing.T) {
	o, asked := numbered(t, "Cache-Control: max-age=60\r\nETag: \"1\"\r\n", "hello")
	s := shareCaches(t, 3, labOptions{}, []string{"cache"}, o.addr)
	path := s.ownedBy(1)
	for i, want := range []string{
		"owner; fwd=uri-miss; ttl=60; stored|edge; fwd=uri-miss; ttl=60; stored",
		"edge; hit; ttl=60",
		"owner; hit; ttl=60|edge; fwd=uri-miss; ttl=60; stored",
	} {
		c := s.labs[i].dial()
		r := c.get(path)
		r.want(t, "200", "hello")
		r.has(t, "cache-status", want)
		r.has(t, "x-number", "1")
		r.has(t, peers.Field, "")
		r = c.get(path)
		r.want(t, "200", "hello")
		r.has(t, "cache-status", "edge; hit; ttl=60")
	}
	if asked.Load() != 1 {
		t.Errorf("the backend got %d requests, want 1", asked.Load())
	}
}

// The backend responds later than DefaultOwnerWait. The owner tells the other nodes that it fetches
// the response, so they wait.
func TestNodesWaitForTheOwnerOfASlowResponse(t *testing.T) {
	o := startStepped(t)
	s := shareCaches(t, 3, labOptions{threads: 2}, []string{"cache"}, o.addr)
	path := s.ownedBy(0)
	var done sync.WaitGroup
	for i := range 12 {
		done.Go(func() { s.labs[i%3].dial().get(path).want(t, "200", "the end") })
	}
	<-o.requests
	s.labs[0].advance(3 * cache.DefaultOwnerWait) // that the others wait is the test
	o.say <- "HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nContent-Length: 7\r\n\r\nthe end"
	done.Wait()
	if n := len(o.requests); n > 0 {
		t.Errorf("the backend got %d more requests", n)
	}
}

// An owner that accepts connections and sends nothing delays a request by DefaultOwnerWait. Later
// requests do not wait for it.
func TestNodesReplaceASilentOwner(t *testing.T) {
	o, _ := numbered(t, "Cache-Control: max-age=60\r\n", "hello")
	s := shareCaches(t, 2, labOptions{}, []string{"cache"}, o.addr)
	silent := startOrigin(t, func(c *peer) { c.readAll() })
	s.nodes[1].Address = netip.MustParseAddrPort(silent.addr)
	s.labs[0].proxy.cache.OwnerWait = cache.DefaultOwnerWait
	s.tell(0, s.nodes...)
	c := s.labs[0].dial()
	for range 2 {
		began := s.labs[0].clock.Now()
		r := c.get(s.ownedBy(1))
		r.want(t, "200", "hello")
		r.has(t, "cache-status", "edge; fwd=uri-miss; ttl=60; stored")
		if took := s.labs[0].clock.Now().Sub(began); took > 20*cache.DefaultOwnerWait {
			t.Errorf("a request took %v", took)
		}
	}
}

func TestNodesReplaceADeadOwner(t *testing.T) {
	o, _ := numbered(t, "Cache-Control: max-age=60\r\n", "hello")
	s := shareCaches(t, 2, labOptions{}, []string{"cache"}, o.addr)
	s.nodes[1].Address = freePort(t)
	s.tell(0, s.nodes...)
	s.labs[0].dial().get(s.ownedBy(1)).want(t, "200", "hello")
}

// While the membership changes, each node can take the other one for the owner. Then no
// request waits for the other node.
func TestNodesThatDisagreeAboutTheOwnerUseTheBackend(t *testing.T) {
	o, _ := numbered(t, "Cache-Control: max-age=60\r\n", "hello")
	s := shareCaches(t, 2, labOptions{}, []string{"cache"}, o.addr)
	s.tell(0, s.nodes[1])
	s.tell(1, s.nodes[0])
	var done sync.WaitGroup
	began := s.labs[0].clock.Now()
	for i := range 20 {
		done.Go(func() { s.labs[i%2].dial().get("/").want(t, "200", "hello") })
	}
	done.Wait()
	if took := s.labs[0].clock.Now().Sub(began); took > 5*time.Second {
		t.Errorf("20 requests took %v", took)
	}
}

// The owner ends its connections while it sends a body. The node completes the body with a
// range, or compares what the backend repeats.
func TestTheBackendCompletesTheBodyOfAnOwner(t *testing.T) {
	body := pattern(3 << 20)
	for name, validator := range map[string]string{"by a range": "ETag: \"1\"\r\nAccept-Ranges: bytes\r\n", "by the whole body": ""} {
		t.Run(name, func(t *testing.T) {
			halfSent, cut := make(chan bool), make(chan bool)
			o := startOrigin(t, func(c *peer) {
				for head := c.request(); head != ""; head = c.request() {
					from := 0
					status := "200 OK"
					if n, _ := fmt.Sscanf(field(head, "range"), "bytes=%d-", &from); n == 1 && validator != "" {
						status = fmt.Sprintf("206 Partial Content\r\nContent-Range: bytes %d-%d/%d", from, len(body)-1, len(body))
					} else {
						from = 0
					}
					c.send(fmt.Sprintf("HTTP/1.1 %s\r\nCache-Control: max-age=60\r\n%sContent-Length: %d\r\n\r\n",
						status, validator, len(body)-from))
					if c.number == 1 {
						c.send(body[:2<<20])
						halfSent <- true
						<-cut
						return
					}
					c.send(body[from:])
				}
			})
			s := shareCaches(t, 2, labOptions{}, []string{"cache"}, o.addr)
			c := s.labs[0].dial().send("GET " + s.ownedBy(1) + " HTTP/1.1\r\nHost: a.example\r\n\r\n")
			<-halfSent
			if got := c.head(); !strings.HasPrefix(got, "HTTP/1.1 200") {
				t.Fatal(got)
			}
			if got := c.body(1 << 20); got != body[:1<<20] {
				t.Fatal("the first MiB differs")
			}
			s.labs[1].proxy.SetState(state.State{Cut: true}) // closes the connections of its clients
			if got := c.body(2 << 20); got != body[1<<20:] {
				t.Errorf("the rest of the body differs: %d bytes, which end with %q", len(got), got[max(0, len(got)-40):])
			}
			close(cut)
		})
	}
}

// What a node may not store does not reach another node.
func TestAnOwnerSendsOnlyStoredResponses(t *testing.T) {
	for _, lines := range []string{"Cache-Control: private, max-age=60\r\n",
		"Cache-Control: max-age=60\r\nSet-Cookie: user=1\r\n", "Cache-Control: no-store\r\n"} {
		o, _ := numbered(t, lines, "hello")
		s := shareCaches(t, 2, labOptions{}, []string{"cache"}, o.addr)
		r := s.labs[0].dial().get(s.ownedBy(1))
		r.want(t, "200", "hello")
		if status := field(r.head, "cache-status"); strings.Contains(status, "owner") || strings.Contains(status, "stored") {
			t.Errorf("%q: %s", lines, status)
		}
		r.has(t, "x-number", "2") // the first one was for the owner
	}
}

// Two routes have the same pool, and only the first one stores responses without a lifetime.
func TestAnOwnerAppliesTheSettingsOfTheClientsRoute(t *testing.T) {
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			c.send(message("200 OK", "", "for "+field(head, "cookie")))
		}
	})
	images := cacheFilter(func(s *stock.CacheSettings) { s.TTL = time.Hour })
	s := shareCaches(t, 2, labOptions{filters: map[string]l7.Filter{"images": images}}, []string{"cache"}, o.addr)
	for _, l := range s.labs {
		l.configure(sharingNode + strings.Replace(routeWithFilters([]string{"cache"}, o.addr),
			"routes:\n", "routes:\n  - { match: { header: { sec-fetch-dest: image } }, filters: [images], pool: app }\n", 1))
	}
	get := func(node int, path, fields string) response {
		return s.labs[node].dial().send("GET " + path + " HTTP/1.1\r\nHost: a.example\r\n" + fields + "\r\n\r\n").response()
	}
	page, image := s.ownedBy(1), s.ownedBy(1)
	get(0, page, "Cookie: alice").want(t, "200", "for alice")
	get(0, page, "Cookie: bob").want(t, "200", "for bob")
	get(1, page, "Cookie: carol").want(t, "200", "for carol")
	get(0, image, "Sec-Fetch-Dest: image").has(t, "cache-status", "owner; fwd=uri-miss; ttl=3600; stored|edge; fwd=uri-miss; ttl=3600; stored")
}

func TestVariantsRangesAndConditionsWorkThroughTheOwner(t *testing.T) {
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			language := field(head, "accept-language")
			c.send(fmt.Sprintf("HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nVary: Accept-Language\r\nETag: \"%s\"\r\nX-For: %s\r\nContent-Length: 10\r\n\r\n%-10s", language, field(head, "x-forwarded-for"), language))
		}
	})
	s := shareCaches(t, 2, labOptions{}, []string{"cache"}, o.addr)
	path := s.ownedBy(1)
	for _, test := range []struct{ fields, status, body string }{
		{"Accept-Language: de", "200", "de        "},
		{"Accept-Language: en", "200", "en        "},
		{"Accept-Language: de", "200", "de        "},
		{"Accept-Language: en\r\nIf-None-Match: \"en\"", "304", ""},
		{"Accept-Language: en\r\nRange: bytes=1-3", "206", "n  "},
	} {
		for i := range s.labs {
			r := s.labs[i].dial().send("GET " + path + " HTTP/1.1\r\nHost: a.example\r\n" + test.fields + "\r\n\r\n").response()
			r.want(t, test.status, test.body)
			if test.status == "200" {
				r.has(t, "x-for", "127.0.0.1") // once
			}
		}
	}
}

// A client that names a key itself neither reads nor replaces the response of another URL.
func TestClientsCannotChooseTheKeyOfAnotherNode(t *testing.T) {
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			path := strings.Fields(head)[1]
			c.send(fmt.Sprintf("HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nContent-Length: %d\r\n\r\n%s", len(path), path))
		}
	})
	s := shareCaches(t, 2, labOptions{}, []string{"cache"}, o.addr)
	path := s.ownedBy(1)
	other := cache.NodeQuery{Key: []byte("http://a.example/other\x00app\x00")}
	r := s.labs[0].dial().send("GET " + path + " HTTP/1.1\r\nHost: a.example\r\nCirque-Cache: " + other.Encode() + "\r\n\r\n").response()
	r.want(t, "200", path)
	r.has(t, "cache-status", "owner; fwd=uri-miss; ttl=60; stored|edge; fwd=uri-miss; ttl=60; stored")
	s.labs[1].dial().get("/other").want(t, "200", "/other")
}

// Only a peer with a key of the cluster completes the handshake.
func TestClientsCannotReachTheListenerForNodes(t *testing.T) {
	o, _ := numbered(t, "Cache-Control: max-age=60\r\n", "hello")
	s := shareCaches(t, 1, labOptions{}, []string{"cache"}, o.addr)
	address := s.nodes[0].Address.String()
	stranger, err := peers.NewNodeTLS([][]byte{{2}})
	if err != nil {
		t.Fatal(err)
	}
	member, err := peers.NewNodeTLS([][]byte{{1}})
	if err != nil {
		t.Fatal(err)
	}
	blind := stranger.Client.Clone() // it accepts every server
	blind.VerifyConnection = nil
	for _, test := range []struct {
		name   string
		config *tls.Config
		open   bool
	}{
		{"a member", member.Client, true},
		{"a member of another cluster", blind, false},
		{"a client without a certificate", &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"h2"}}, false},
	} {
		c, err := tls.Dial("tcp", address, test.config)
		if err == nil { // the server reports its decision after the client's part of the handshake
			c.SetDeadline(time.Now().Add(patience))
			_, err = c.Read(make([]byte, 1)) // the SETTINGS of HTTP/2
			c.Close()
		}
		if (err == nil) != test.open {
			t.Errorf("%s: %v", test.name, err)
		}
	}
	if _, err := tls.Dial("tcp", address, stranger.Client); err == nil {
		t.Error("a node accepts the key of another cluster")
	}
}

func TestAPurgeReachesTheNodesThatShareTheCache(t *testing.T) {
	o, asked := numbered(t, "Cache-Control: max-age=60\r\nSurrogate-Key: news\r\n", "hello")
	s := shareCaches(t, 3, labOptions{}, []string{"cache"}, o.addr)
	path := s.ownedBy(1)
	for name, purge := range map[string]func() error{
		"an operator": func() error { // the supervisors send it to each node
			for _, l := range s.labs {
				if err := l.proxy.PurgeCache(t.Context(), api.CachePurge{Tag: "news"}); err != nil {
					return err
				}
			}
			return nil
		},
		"the POST of a client": func() error {
			s.labs[2].dial().send("POST " + path + " HTTP/1.1\r\nHost: a.example\r\nContent-Length: 0\r\n\r\n").response()
			return nil
		},
	} {
		for _, l := range s.labs {
			l.dial().get(path).want(t, "200", "hello")
		}
		if err := purge(); err != nil {
			t.Fatal(err)
		}
		before := asked.Load()
		for i, l := range s.labs {
			r := l.dial().get(path)
			r.want(t, "200", "hello")
			if number, _ := strconv.ParseInt(field(r.head, "x-number"), 10, 64); number <= before {
				t.Fatalf("after the purge by %s, node %d served a removed response", name, i)
			}
		}
	}
}

// The owner was unreachable during a purge, or gets it later.
func TestANodeTakesNoPurgedResponseFromTheOwner(t *testing.T) {
	useRealClock(t, "the cache storage dates purges by the kernel's clock")
	for _, body := range []string{"", "hello", pattern(1 << 20)} {
		for _, soft := range []bool{false, true} {
			o, _ := numbered(t, "Cache-Control: max-age=60\r\nSurrogate-Key: news\r\n", body)
			s := shareCaches(t, 2, labOptions{}, []string{"cache"}, o.addr)
			c, path := s.labs[0].dial(), s.ownedBy(1)
			c.get(path).has(t, "x-number", "1")
			if err := s.labs[0].proxy.PurgeCache(t.Context(), api.CachePurge{Tag: "news", Soft: soft}); err != nil {
				t.Fatal(err)
			}
			for range 2 {
				r := c.get(path)
				r.want(t, "200", body)
				r.has(t, "x-number", "2")
			}
		}
	}
}

// The owner fails in the middle of a body, and the backend has a new version with the same beginning.
func TestTheBackendCompletesNoBodyWithAnotherVersion(t *testing.T) {
	const head = "HTTP/1.1 200 OK\r\nCache-Control: max-age=60\r\nContent-Length: 6\r\n"
	var asked atomic.Int64
	o := startOrigin(t, func(c *peer) {
		for c.request() != "" {
			if asked.Add(1) == 1 {
				c.send(head + "ETag: \"1\"\r\n\r\nabc")
			} else {
				c.send(head + "ETag: \"2\"\r\n\r\nabcnew")
			}
		}
	})
	s := shareCaches(t, 2, labOptions{}, []string{"cache"}, o.addr)
	c := s.labs[0].dial().send("GET " + s.ownedBy(1) + " HTTP/1.1\r\nHost: a.example\r\n\r\n")
	if got := field(c.head(), "etag") + c.body(3); got != `"1"abc` {
		t.Fatalf("got %s", got)
	}
	s.labs[1].proxy.SetState(state.State{Cut: true})
	if got := c.body(3); got == "new" {
		t.Error("the client got the body of version 2 with the head of version 1")
	}
}

// The owner lacks a purge, and its refresh of the purged response fails.
func TestAFailedRefreshOfTheOwnerDoesNotHideAPurge(t *testing.T) {
	useRealClock(t, "the cache storage dates purges by the kernel's clock")
	down := message("503 Service Unavailable", "", "down")
	o, _ := scripted(t, message("200 OK", "Cache-Control: max-age=60\r\nAge: 100\r\nETag: \"1\"\r\n", "old"), down, down)
	s := shareCaches(t, 2, labOptions{}, []string{"cache"}, o.addr)
	c, path := s.labs[0].dial(), s.ownedBy(1)
	c.get(path).want(t, "200", "old")
	if err := s.labs[0].proxy.PurgeCache(t.Context(), api.CachePurge{All: true}); err != nil {
		t.Fatal(err)
	}
	time.Sleep(5 * time.Millisecond) // nodes round ages up to milliseconds, which would reject the response as well
	c.get(path).want(t, "503", "down")
}

// The invalidation of a POST reaches a node without the response first. This node then requests the
// response from the owner, which gets the invalidation last.
func TestANodeTakesNoInvalidatedResponseFromTheOwner(t *testing.T) {
	useRealClock(t, "the cache storage dates purges by the kernel's clock")
	o, _ := numbered(t, "Cache-Control: max-age=60\r\n", "hello")
	s := shareCaches(t, 3, labOptions{}, []string{"cache"}, o.addr)
	path, copied := s.ownedBy(1), make(chan bool)
	s.labs[1].dial().get(path).has(t, "x-number", "1")
	slowLink := startOrigin(t, func(c *peer) {
		<-copied
		s.relayTo(1, c)
	})
	nodes := slices.Clone(s.nodes)
	nodes[1].Address = netip.MustParseAddrPort(slowLink.addr)
	s.tell(2, nodes...)
	post := s.labs[2].dial().send("POST " + path + " HTTP/1.1\r\nHost: a.example\r\nContent-Length: 0\r\n\r\n")
	if !poll.Until(patience, time.Millisecond, func() bool { return s.labs[0].count("lbd_requests_total") > 0 }) {
		t.Error("the purge did not arrive")
	}
	c := s.labs[0].dial()
	c.get(path).has(t, "x-number", "3")
	close(copied)
	post.response().has(t, "x-number", "2")
	c.get(path).has(t, "x-number", "3")
}
