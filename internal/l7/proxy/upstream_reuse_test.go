package proxy

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// All settings of a connection are in the key of its endpoint.
func TestIdleConnectionsAreSharedByEqualPools(t *testing.T) {
	p, err := New(Options{Threads: 1})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.engine.CloseLoops() })
	files := map[string][]byte{}
	for _, name := range []string{"ca", "cb"} {
		a := newAuthority(name)
		files[name+".pem"] = a.PEM()
		files["c"+name+".pem"], files["c"+name+".key"] = a.issue("lb")
	}
	pools := []string{
		"", "bind: 127.0.0.2", "bind: 127.0.0.3", "proxy_protocol: v2", "protocol: http2", "protocol: grpc",
		"tls: { insecure: true }", "tls: { server_name: a.example, insecure: true }", "tls: { ca: ca.pem, server_name: a.example }",
		"tls: { ca: ca.pem, server_name: b.example }", "tls: { ca: cb.pem, server_name: a.example }",
		"tls: { ca: ca.pem, server_name: a.example, cert: cca.pem, key: cca.key }",
		"tls: { ca: ca.pem, server_name: a.example, cert: ccb.pem, key: ccb.key }",
		"protocol: http2, tls: { ca: ca.pem, server_name: a.example }",
	}
	document := "listeners: { web: { bind: \":80\" } }\nroutes: [ { pool: p0 } ]\npools:\n"
	for i, keys := range pools {
		if keys != "" {
			keys += ", "
		}
		document += fmt.Sprintf("  p%d: { %sbackends: [\"127.0.0.1:1\"] }\n", i, keys)
	}
	document += "  same: { balance: maglev, slow_start: 1s, backends: [ { address: \"127.0.0.1:1\", weight: 7 } ] }\n"
	prepare := func() *engine.Snapshot {
		cfg, err := config.Parse([]byte(document), config.Options{})
		if err != nil {
			t.Fatal(err)
		}
		return prepared(t, p, cfg, files)
	}
	s := prepare()
	seen := map[*engine.Endpoint]string{}
	for i, keys := range pools {
		e := s.ByName[fmt.Sprintf("p%d", i)].Members[0].Endpoint
		if other, there := seen[e]; there {
			t.Errorf("{ %s } shares connections with { %s }", keys, other)
		}
		seen[e] = keys
	}
	if s.ByName["same"].Members[0].Endpoint != s.ByName["p0"].Members[0].Endpoint {
		t.Error("balancing and weight keep pools from sharing connections")
	}
	a := newAuthority("cd")
	files["ca.pem"] = a.PEM()
	if e := prepare().ByName["p8"].Members[0].Endpoint; seen[e] != "" {
		t.Error("connections that another CA vouched for are used on")
	}
}

func TestASplitFollowsItsWeights(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	a, b, c := startOrigin(t, respondWith("HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\na")), startOrigin(t,
		respondWith("HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\nb")),
		startOrigin(t, respondWith("HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\nc"))
	l := startLab(t, labOptions{}, fmt.Sprintf(`
listeners: { web: { bind: ":80" } }
routes: [ { split: { a: 90, b: 10, c: 0 } } ]
pools: { a: { backends: [%q] }, b: { backends: [%q] }, c: { backends: [%q] } }
`, a.addr, b.addr, c.addr))
	const asked = 2000
	got := map[string]int{}
	for p := l.dial(); got["a"]+got["b"] < asked && got["c"] == 0; {
		got[p.get("/").body]++
	}
	if got["b"] < asked/10-70 || got["b"] > asked/10+70 || got["c"] > 0 { // within five standard deviations
		t.Errorf("of %d: %v", asked, got)
	}
}

func TestAMissingDateIsAdded(t *testing.T) {
	o := startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			more := ""
			if head[:len("GET /dated")] == "GET /dated" {
				more = "Date: Thu, 01 Jan 1970 00:00:00 GMT\r\n"
			}
			c.send("HTTP/1.1 200 OK\r\n" + more + "Content-Length: 0\r\n\r\n")
		}
	})
	l := startLab(t, labOptions{}, pool(o.addr))
	c := l.dial()
	if got := field(c.get("/dated").head, "date"); got != "Thu, 01 Jan 1970 00:00:00 GMT" {
		t.Errorf("the backend's date is %q", got)
	}
	at, err := time.Parse(time.RFC1123, field(c.get("/undated").head, "date"))
	if err != nil || time.Since(at).Abs() > time.Minute {
		t.Errorf("got %v, %v", at, err)
	}
}

// An idle connection that belongs to another client is closed to make room, even if
// another thread has it.
func TestIdleConnectionsOfOtherThreadsMakeRoom(t *testing.T) {
	t.Parallel()
	o := startOrigin(t, func(c *peer) {
		c.body(28) // the PROXY header
		respondWith(ok)(c)
	})
	document := strings.Replace(poolWithLimits("per_backend: 1, connect_timeout: 5s", o.addr), "app: {", "app: { proxy_protocol: v2,", 1)
	l := startLab(t, labOptions{threads: 4}, document)
	for range 12 { // each with another client address, on any thread
		c := l.dial()
		c.get("/").want(t, "200", "ok")
		c.Close()
	}
	if got := l.queueOutcomes(); got["timeout"] > 0 {
		t.Errorf("got %v", got)
	}
}

// If the backends of a canary pool fail, the other pools of the split get its share.
func TestASplitSkipsUnhealthyPools(t *testing.T) {
	t.Parallel()
	good, bad := startOrigin(t, respondWith(ok)), startOrigin(t, respondWith("HTTP/1.1 500 Oh\r\nContent-Length: 0\r\n\r\n"))
	l := startLab(t, labOptions{}, fmt.Sprintf(`
listeners: { web: { bind: ":80" } }
routes: [ { split: { stable: 50, canary: 50 } } ]
pools:
  stable: { backends: [%q] }
  canary: { outlier: { consecutive_5xx: 3, eject: 1h, max_ejected: 100%% }, backends: [%q] }
`, good.addr, bad.addr))
	c, failed := l.dial(), 0
	for failed < 3 {
		if c.get("/").body != "ok" {
			failed++
		}
	}
	l.awaitEjected(1)
	for range 30 {
		c.get("/").want(t, "200", "ok")
	}
	l.proxy.SetState(state.State{Health: map[terms.BackendID]terms.Health{{Pool: "stable", Address: good.addr}: terms.Down}})
	c.get("/").want(t, "500", "") // the ejected backend is better than none
}
