package proxy

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

func (l *lab) ban(network string) {
	l.proxy.SetState(state.State{Banned: []netip.Prefix{netip.MustParsePrefix(network)}})
}

func (l *lab) awaitBlocked(n int) {
	l.t.Helper()
	if !poll.Until(patience, time.Millisecond, func() bool {
		return int(l.proxy.count("lbd_rejected_connections_total", "listener", "web", "reason", "source_blocked")) == n
	}) {
		l.t.Fatal("the connection was not rejected")
	}
}

func TestABanClosesAndRejectsConnectionsUntilItEnds(t *testing.T) {
	t.Parallel()
	l := startLab(t, labOptions{}, routed("", startOrigin(t, respondWith(ok)).addr))
	l.dial().get("/").want(t, "200", "ok")
	l.ban("127.0.0.0/8")
	l.awaitClients(0)
	knock(t, l, "127.0.0.2")
	l.awaitBlocked(1)
	l.proxy.SetState(state.State{})
	l.dial().get("/").want(t, "200", "ok")
}

func TestABanClosesHTTP3ConnectionsAndDropsTheirPackets(t *testing.T) {
	t.Parallel()
	l := startLabH3(t, labOptions{}, listenerQUIC("", closedPort(t)))
	l.dialEarly(nil, nil)
	l.awaitClients(1)
	l.ban("127.0.0.0/8")
	l.awaitClients(0)
	c, err := net.Dial("udp", l.udp)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	l.await(func() bool {
		c.Write(make([]byte, 1200))
		return l.proxy.count("lbd_quic_dropped_packets_total", "reason", "source_blocked") > 0
	})
}

func TestABanAppliesToTheClientThatATrustedProxyReports(t *testing.T) {
	t.Parallel()
	l := startLab(t, labOptions{}, "trusted: [127.0.0.0/8]\nprotect: { allow: [203.0.113.7/32] }\n"+
		routed("", startOrigin(t, respondWith(ok)).addr))
	l.ban("203.0.113.0/24")
	proxy := l.dial()
	proxy.getWith("/", "X-Forwarded-For: 203.0.113.9\r\n").want(t, "403", "403 Forbidden: source_blocked\n")
	proxy.getWith("/", "X-Forwarded-For: 203.0.113.7\r\n").want(t, "200", "ok")
	proxy.getWith("/", "X-Forwarded-For: 203.0.113.9, 198.51.100.1\r\n").want(t, "200", "ok")
	l.finishTurn()
	want := stats.ClientLoad{Network: netip.MustParsePrefix("203.0.113.0/24"), Requests: 2, Errors: 1}
	if got := l.proxy.Clients().Networks[0]; got.Network != want.Network || got.Requests != want.Requests || got.Errors != want.Errors {
		t.Errorf("the heaviest network is %+v, want %+v", got, want)
	}
}

func TestABanEndsTheTunnelsOfAClientBehindATrustedProxy(t *testing.T) {
	t.Parallel()
	const upgrade = "Connection: upgrade\r\nUpgrade: websocket\r\n"
	origin := startOrigin(t, func(c *peer) {
		c.request()
		c.send("HTTP/1.1 101 Switching Protocols\r\n" + upgrade + "\r\n")
		for c.line() != "" {
			c.send("pong\r\n")
		}
	})
	l := startLab(t, labOptions{}, "trusted: [127.0.0.0/8]\n"+routed("", origin.addr))
	from := func(client string) *peer {
		p := l.dial().send("GET / HTTP/1.1\r\nHost: a.example\r\nX-Forwarded-For: " + client + "\r\n" + upgrade + "\r\n")
		if head := p.head(); !strings.Contains(head, " 101 ") {
			t.Fatalf("no tunnel: %q", head)
		}
		return p
	}
	_, other := from("203.0.113.9"), from("198.51.100.1")
	l.ban("203.0.113.0/24")
	l.awaitClients(1)
	if got := other.send("ping\r\n").line(); !strings.HasPrefix(got, "pong") {
		t.Errorf("the tunnel of another client returns %q", got)
	}
}

func TestABanEndsATunnelThatWasMovingToAnotherWorker(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	document := "trusted: [127.0.0.0/8]\n" + routed("", startEchoServer(t))
	old, next := startLab(t, labOptions{}, document), startLab(t, labOptions{}, document)
	from := func(client string) *handoverClient {
		return dialHandoverClient(t, old.addr, strings.Replace(upgradeToEcho, "Host:", "X-Forwarded-For: "+client+"\r\nHost:", 1))
	}
	banned, other := from("203.0.113.9"), from("198.51.100.1")
	next.ban("203.0.113.0/24")
	handOver(t, old, next)
	old.awaitClients(0)
	banned.SetDeadline(time.Now().Add(patience))
	if _, err := banned.r.ReadByte(); os.IsTimeout(err) {
		t.Error("the tunnel of the banned client stays open")
	}
	if err := other.echo(); err != nil {
		t.Errorf("the tunnel of another client: %v", err)
	}
}

func TestABanAppliesToTheClientOfAPROXYHeader(t *testing.T) {
	t.Parallel()
	doc := strings.Replace(routed("", startOrigin(t, respondWith(ok)).addr), `web: { `,
		`web: { proxy_protocol: { from: [127.0.0.0/8] }, `, 1)
	l := startLab(t, labOptions{}, doc)
	from := func(client string) *peer { return l.dial().send("PROXY TCP4 " + client + " 192.0.2.1 40000 80\r\n") }
	from("203.0.113.9").get("/").want(t, "200", "ok")
	l.ban("203.0.113.0/24")
	l.awaitClients(0)
	from("203.0.113.9")
	l.awaitBlocked(1)
	from("198.51.100.1").get("/").want(t, "200", "ok")
}

func TestARuleReportsAClientAtItsLastPermittedResponse(t *testing.T) {
	t.Parallel()
	const head = "trusted: [127.0.0.0/8]\nprotect: { allow: [\"2001:db8::7/128\"], ban: { logins: { statuses: \"401,429\", responses: 3, within: 1h }, other: { statuses: 500, responses: 1 } } }\n"
	l := startLab(t, labOptions{}, head+
		routed("", startOrigin(t, respondWith("HTTP/1.1 401 Unauthorized\r\nContent-Length: 0\r\n\r\n")).addr))
	proxy := l.dial()
	fail := func(clients ...string) []stats.Offender {
		for _, c := range clients {
			proxy.getWith("/", "X-Forwarded-For: "+c+"\r\n").want(t, "401", "")
		}
		l.finishTurn()
		return l.proxy.BanReport().Offenders
	}
	if got := fail("2001:db8::1", "2001:db8::2", "2001:db8:0:1::1", "127.0.0.9", "127.0.0.9", "127.0.0.9"); got != nil {
		t.Errorf("too early: %v", got)
	}
	if got := fail("2001:db8::7"); got != nil {
		t.Errorf("a client of protect.allow bans its neighbours: %v", got)
	}
	if got, want := fail("2001:db8::3"), []stats.Offender{{
		Address: netip.MustParseAddr("2001:db8::"), Rule: "logins",
	}}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestWorkersRejectTheNetworksOfAFileExceptThoseOfAllow(t *testing.T) {
	t.Parallel()
	const protect = "protect: { block: [{ file: blocked.lst }], allow: [127.0.0.0/31] }\n"
	l := startLab(t, labOptions{files: map[string][]byte{"blocked.lst": []byte("127.0.0.1\n127.0.0.2\n")}}, protect+
		routed("", startOrigin(t, respondWith(ok)).addr))
	l.dial().get("/").want(t, "200", "ok")
	knock(t, l, "127.0.0.2")
	l.awaitBlocked(1)
}

func TestTheLimitOfConnectionsUsesTheConfiguredSizeOfAnIPv6Client(t *testing.T) {
	t.Parallel()
	doc := strings.Replace(routed("", startOrigin(t, respondWith(ok)).addr), `web: { `,
		`web: { proxy_protocol: { from: [127.0.0.0/8] }, `, 1)
	l := startLab(t, labOptions{}, "limits: { per_client: 1 }\nprotect: { ipv6_prefix: 56 }\n"+doc)
	from := func(client string) *peer { return l.dial().send("PROXY TCP6 " + client + " ::1 40000 80\r\n") }
	from("2001:db8::1").get("/").want(t, "200", "ok")
	from("2001:db8:0:100::1").get("/").want(t, "200", "ok")
	from("2001:db8:0:ff::1")
	l.await(func() bool {
		return l.proxy.count("lbd_rejected_connections_total", "listener", "web", "reason", "client_limit") == 1
	})
}

func TestARuleCountsOnlyWhatTheClientHasCaused(t *testing.T) {
	t.Parallel()
	const challenge = "HTTP/1.1 401 Unauthorized\r\nContent-Length: 0\r\nWWW-Authenticate: "
	const password = "Authorization: Basic YTpi\r\n"
	for name, c := range map[string]struct {
		limit, fields, response, status string
		counts                          bool
	}{
		"a challenge":                 {"", "", challenge + "Basic\r\n\r\n", "401", false},
		"a wrong password":            {"", password, challenge + "Basic\r\n\r\n", "401", true},
		"a challenge for a token":     {"", "", challenge + "Bearer\r\n\r\n", "401", false},
		"a step of NTLM":              {"", "Authorization: NTLM YQ==\r\n", challenge + "NTLM Yg==\r\n\r\n", "401", false},
		"its own limit":               {"by: client", "", ok, "429", true},
		"its own limit for a path":    {`by: "{client} {path}"`, "", ok, "429", true},
		"the limit of a route":        {"by: route", "", ok, "429", false},
		"the limit of a cluster":      {"by: route, over: cluster", "", ok, "429", false},
		"the limit of a header":       {`by: "header:x-tenant"`, "", ok, "429", false},
		"a head that is read in part": {"", "no colon\r\nX-Forwarded-For: 198.51.100.1\r\n", ok, "400", false},
	} {
		t.Run(name, func(t *testing.T) {
			route := ""
			if c.limit != "" {
				route = "filters: [rate_limit: { per_second: 0.001, " + c.limit + " }],"
			}
			l := startLab(t, labOptions{stock: true}, fmt.Sprintf(`
trusted: [127.0.0.0/8]
protect: { ban: { errors: { statuses: 400-499, responses: 1 } } }
listeners: { web: { bind: "127.0.0.1:1" } }
routes: [{ %s pool: app }]
pools: { app: { backends: [%q] } }
`, route, startOrigin(t, respondWith(c.response)).addr))
			fields := "X-Forwarded-For: 203.0.113.9\r\n" + c.fields
			l.dial().getWith("/", fields)
			if got := l.dial().getWith("/", fields).status; !strings.Contains(got, c.status) {
				t.Fatalf("got %s, want %s", got, c.status)
			}
			l.finishTurn()
			if got := l.proxy.BanReport().Offenders; (got != nil) != c.counts {
				t.Errorf("the offenders are %v", got)
			}
		})
	}
}

func TestABanStopsARequestThatWasWaiting(t *testing.T) {
	t.Parallel()
	for target, delay := range map[string]time.Duration{"pool: app": 0, "respond: {}": time.Millisecond} {
		var running atomic.Pointer[lab]
		wait := l7.Filter{Blocking: true, Request: func(s *l7.Session) (*l7.Response, error) {
			running.Load().ban("203.0.113.0/24")
			running.Load().finishTurn()
			s.Delay(delay)
			return nil, nil
		}}
		l := startLab(t, labOptions{filters: map[string]l7.Filter{"wait": wait}}, fmt.Sprintf(`
trusted: [127.0.0.0/8]
listeners: { web: { bind: "127.0.0.1:1" } }
routes: [{ filters: [wait], %s }]
pools: { app: { backends: [%q] } }
`, target, startOrigin(t, respondWith(ok)).addr))
		l.letTimeFlow() // the filter delays the request
		running.Store(l)
		l.dial().getWith("/", "X-Forwarded-For: 203.0.113.9\r\n").want(t, "403", "403 Forbidden: source_blocked\n")
	}
}
