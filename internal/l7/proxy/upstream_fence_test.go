package proxy

import (
	"fmt"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/l7"
)

// withPoolKeys adds keys to the pool of a configuration made by pool, routed or tcpTo.
func withPoolKeys(keys, document string) string {
	return strings.Replace(document, "app: { ", "app: { "+keys+", ", 1)
}

// startNamedEcho starts a TCP backend that responds to each line with its name.
func startNamedEcho(t testing.TB, name string) string {
	return startOrigin(t, func(c *peer) {
		for c.line() == "name?" {
			c.send(name + "\n")
		}
	}).addr
}

// startNamedHTTP starts a backend that responds with its name, which is one letter. It accepts upgrades, and reports
// requests for /slow on a channel, from which it then awaits the permission to respond.
func startNamedHTTP(t testing.TB, name string, slow chan bool) string {
	return startOrigin(t, func(c *peer) {
		for head := c.request(); head != ""; head = c.request() {
			if strings.Contains(head, "websocket") {
				c.send("HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n").readAll()
				return
			}
			if strings.Contains(head, "/slow") {
				slow <- true
				<-slow
			}
			c.send(fmt.Sprintf("HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", len(name), name))
		}
	}).addr
}

func (l *lab) openTunnel() *peer {
	c := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
	if head := c.head(); !strings.HasPrefix(head, "HTTP/1.1 101") {
		l.t.Fatalf("got %q", head)
	}
	return c
}

// healthOf returns a state in which these backends of the pool app have the same health.
func healthOf(h terms.Health, addresses ...string) state.State {
	s := state.State{Health: map[terms.BackendID]terms.Health{}}
	for _, a := range addresses {
		s.Health[terms.BackendID{Pool: "app", Address: a}] = h
	}
	return s
}

func TestOnlyTheFirstUsableBackendHasConnections(t *testing.T) {
	t.Parallel()
	names := []string{"backup 1", "main 1", "backup 2", "main 2"}
	var addresses []string
	document := "listeners: { web: { bind: \"127.0.0.1:1\", protocol: tcp, pool: app } }\n" +
		"pools:\n  app:\n    balance: first\n    check: { tcp: true }\n    backends:\n"
	for i, name := range names {
		addresses = append(addresses, startNamedEcho(t, name))
		document += fmt.Sprintf("      - { address: %q, backup: %t }\n", addresses[i], name[0] == 'b')
	}
	l := startLab(t, labOptions{threads: 2}, document)
	rapid.Check(t, func(r *rapid.T) {
		var open *peer
		was := ""
		for _, conditions := range rapid.SliceOfN(rapid.SliceOfN(rapid.SampledFrom([]string{"up", "down", "drained"}), 4, 4),
			1, 5).Draw(r, "states") {
			s, want := state.State{Health: map[terms.BackendID]terms.Health{}, Admin: map[terms.BackendID]state.Admin{}}, ""
			for _, i := range []int{2, 0, 3, 1} { // the last in the order first
				id := terms.BackendID{Pool: "app", Address: addresses[i]}
				s.Health[id], s.Admin[id] = terms.Up, state.Admin{Drain: conditions[i] == "drained"}
				switch conditions[i] {
				case "down":
					s.Health[id] = terms.Down
				case "up":
					want = names[i]
				}
			}
			l.proxy.SetState(s)
			if was != "" && was != want {
				open.wantClosed(t)
			} else if was != "" && open.send("name?\n").line() != was {
				r.Fatalf("the connection to %s has ended", was)
			}
			if open != nil {
				open.Close()
			}
			open, was = l.dial(), want
			if want == "" {
				open.wantClosed(t)
			} else if got := open.send("name?\n").line(); got != want {
				r.Fatalf("connected to %q, want %q", got, want)
			}
			if t.Failed() {
				t.FailNow()
			}
		}
		open.Close()
	})
}

func TestNeitherARetryNorAFullBackendSelectsAStandby(t *testing.T) {
	t.Parallel()
	standby := startOrigin(t, respondWith(ok))
	first := func(keys, document string) *lab {
		return startLab(t, labOptions{}, withPoolKeys("balance: first"+keys, document))
	}
	l := first("", pool(closedPort(t), standby.addr))
	for range 3 {
		l.dial().get("/").want(t, "502", "502 Bad Gateway: connect_failed\n")
	}
	first("", tcpTo(closedPort(t), standby.addr)).dial().wantClosed(t)

	l = first(", connections: { requests: 1, wait: 0s }", pool(startNamedHTTP(t, "a", nil), standby.addr))
	l.openTunnel()
	l.dial().get("/").want(t, "503", "503 Service Unavailable: overload\n")
	if n := standby.conns.Load(); n != 0 {
		t.Errorf("the standby got %d connections", n)
	}
}

func TestAStandbyCompletesOnlyTheRequestsThatItHasReceived(t *testing.T) {
	t.Parallel()
	slow, filtering := make(chan bool), make(chan bool)
	wait := l7.Filter{Blocking: true, Request: func(s *l7.Session) (*l7.Response, error) {
		if s.Request.Target == "/filtered" {
			filtering <- true
			<-filtering
		}
		return nil, nil
	}}
	a, b := startNamedHTTP(t, "a", nil), startNamedHTTP(t, "b", slow)
	document := withPoolKeys("balance: first, check: { tcp: true }", routed("filters: [ { wait: {} } ]", a, b))
	l := startLab(t, labOptions{filters: map[string]l7.Filter{"wait": wait}}, document)
	s := healthOf(terms.Up, b)
	s.Health[terms.BackendID{Pool: "app", Address: a}] = terms.Down
	l.proxy.SetState(s)
	tunnel, received := l.openTunnel(), l.dial().send("GET /slow HTTP/1.1\r\nHost: a\r\n\r\n")
	<-slow
	filtered := l.dial().send("GET /filtered HTTP/1.1\r\nHost: a\r\n\r\n")
	<-filtering

	l.proxy.SetState(healthOf(terms.Up, a, b))
	tunnel.wantClosed(t)
	close(slow)
	close(filtering)
	received.response().want(t, "200", "b")
	filtered.response().want(t, "200", "a")
}

func TestAWorkerWithAnEarlierConfigurationFollowsTheWriter(t *testing.T) {
	t.Parallel()
	a, b := startNamedEcho(t, "a"), startNamedEcho(t, "b")
	l := startLab(t, labOptions{}, withPoolKeys("balance: first, check: { tcp: true }", tcpTo(a, b)))
	l.proxy.SetState(healthOf(terms.Up, a, b))
	for _, step := range []struct{ want, next string }{{"a", b}, {"b", "192.0.2.1:1"}} {
		c := l.dial()
		if got := c.send("name?\n").line(); got != step.want {
			t.Fatalf("connected to %q, want %q", got, step.want)
		}
		s := healthOf(terms.Up, a, b, step.next)
		s.Writers = map[string][]string{"app": {step.next}}
		l.proxy.SetState(s)
		c.wantClosed(t)
	}
	l.dial().wantClosed(t)
}

func TestAStandbyDoesNotServeWhenTheNameOfTheWriterMoves(t *testing.T) {
	t.Parallel()
	standby := startNamedEcho(t, "standby")
	l := startLab(t, labOptions{}, tcpTo(closedPort(t)))
	for _, want := range []string{"before", "after"} {
		address := startNamedEcho(t, want)
		cfg, err := config.Parse([]byte(withPoolKeys("balance: first, check: { tcp: true }", tcpTo(address, standby))), config.Options{})
		if err != nil {
			t.Fatal(err)
		}
		cfg.Pool("app").Backends[0].Name = "db.example:1"
		s := l.prepare(1, cfg)
		l.proxy.Commit(s)
		if want == "before" {
			l.proxy.SetState(healthOf(terms.Up, address, standby))
		}
		if got := l.dial().send("name?\n").line(); got != want {
			t.Fatalf("connected to %q, want %q", got, want)
		}
	}
}

func TestANewBackendTakesOverAfterItsCheck(t *testing.T) {
	t.Parallel()
	a, b := startNamedEcho(t, "a"), startNamedEcho(t, "b")
	document := func(backends ...string) string {
		return withPoolKeys("balance: first, check: { tcp: true }", tcpTo(backends...))
	}
	connect := func(l *lab, want string) *peer {
		t.Helper()
		c := l.dial()
		if got := c.send("name?\n").line(); got != want {
			t.Fatalf("connected to %q, want %q", got, want)
		}
		return c
	}
	l := startLab(t, labOptions{}, document(a, b))
	l.dial().wantClosed(t) // a may be a standby
	l.proxy.SetState(healthOf(terms.Up, b))
	l.dial().wantClosed(t) // a may be the writer
	l.configure(document(b))
	l.configure(document(a, b))
	c := connect(l, "b")
	l.proxy.SetState(healthOf(terms.Up, a, b))
	c.wantClosed(t)
	c = connect(l, "a")
	l.configure(document(b))
	c.wantClosed(t)
	c = connect(l, "b")
	l.proxy.SetState(healthOf(terms.Down, b))
	l.configure(document(a, b))
	c.wantClosed(t)
	l.dial().wantClosed(t) // a is new again
}

func TestANewBackendGetsNothingUntilItsRoleIsKnown(t *testing.T) {
	t.Parallel()
	a, b := startNamedEcho(t, "a"), startNamedEcho(t, "b")
	for _, check := range []string{"redis: primary", "mysql: { user: u, role: primary }", "postgres: { user: u, role: replica }"} {
		keys := "balance: round_robin, check: { " + check + " }"
		l := startLab(t, labOptions{}, withPoolKeys(keys, tcpTo(a)))
		expect := func(when string, want int) {
			t.Helper()
			var got string
			for range 4 {
				got += l.dial().send("name?\n").line()
			}
			if len(got) != 4 || strings.Count(got, "b") != want {
				t.Errorf("%s, %s: reached %q, want b %d times", check, when, got, want)
			}
		}
		l.dial().wantClosed(t)
		l.proxy.SetState(healthOf(terms.Up, a))
		l.configure(withPoolKeys(keys, tcpTo(a, b)))
		expect("b is new", 0)
		l.proxy.SetState(state.State{})
		expect("a changed check has no results", 0)
		l.proxy.SetState(healthOf(terms.Up, a, b))
		expect("b has passed", 2)
	}
}

func TestABackendThatIsDownLosesItsConnectionsOnlyWithClose(t *testing.T) {
	t.Parallel()
	for keys, closes := range map[string]bool{
		"check: { tcp: true }":                          false,
		"check: { tcp: true, down: close }":             true,
		"check: { tcp: true, down: close }, panic: 50%": false,
	} {
		a := startNamedEcho(t, "a")
		l := startLab(t, labOptions{}, withPoolKeys(keys, tcpTo(a)))
		c := l.dial()
		c.send("name?\n").line()
		l.proxy.SetState(healthOf(terms.Down, a))
		runOnLoop(l, func() {})
		if closes {
			c.wantClosed(t)
			l.proxy.SetState(healthOf(terms.Up, a))
			c = l.dial()
		}
		if got := c.send("name?\n").line(); got != "a" {
			t.Errorf("%s: got %q", keys, got)
		}
	}
}

func TestCloseEndsTunnelsAndRequests(t *testing.T) {
	t.Parallel()
	slow := make(chan bool)
	defer close(slow)
	a := startNamedHTTP(t, "a", slow)
	l := startLab(t, labOptions{}, withPoolKeys("check: { tcp: true, down: close }", pool(a)))
	tunnel, request := l.openTunnel(), l.dial().send("GET /slow HTTP/1.1\r\nHost: a\r\n\r\n")
	<-slow
	l.proxy.SetState(healthOf(terms.Down, a))
	tunnel.wantClosed(t)
	request.response().want(t, "502", "502 Bad Gateway: backend_down\n")
}

func TestABusyBackendKeepsItsConnections(t *testing.T) {
	t.Parallel()
	a, b := startNamedEcho(t, "a"), startNamedEcho(t, "b")
	for _, test := range []struct {
		keys string
		b    terms.Health
		next string // gets new connections
	}{
		{"balance: first, check: { redis: primary }", terms.Down, "a"},
		{"check: { tcp: true, down: close }", terms.Down, "a"},
		{"check: { tcp: true, down: close }", terms.Up, "b"},
	} {
		l := startLab(t, labOptions{}, withPoolKeys(test.keys, tcpTo(a, b)))
		l.proxy.SetState(healthOf(terms.Up, a))
		c := l.dial()
		c.send("name?\n").line()
		s := healthOf(terms.Busy, a)
		s.Health[terms.BackendID{Pool: "app", Address: b}] = test.b
		l.proxy.SetState(s)
		runOnLoop(l, func() {})
		if open, next := c.send("name?\n").line(), l.dial().send("name?\n").line(); open != "a" || next != test.next {
			t.Errorf("%+v: the open connection reaches %q, a new one %q", test, open, next)
		}
	}
}
