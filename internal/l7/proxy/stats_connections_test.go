package proxy

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/stats"
)

// connectionLab has a connection of each kind. The backend of the route stuck never responds.
type connectionLab struct {
	*lab
	echo, silent    string
	stuck, idle     *peer
	upgraded, relay *handoverClient
	streams         *raw
}

func startConnectionLab(t *testing.T) *connectionLab {
	c := &connectionLab{echo: startEchoServer(t), silent: startOrigin(t, func(c *peer) { io.Copy(io.Discard, c) }).addr}
	c.lab = startLab(t, labOptions{threads: 2},
		fmt.Sprintf(`listeners: { web: { bind: "127.0.0.1:1" }, raw: { bind: "127.0.0.1:2", protocol: tcp, pool: app } }
routes: [{ name: stuck, match: { path: /stuck }, pool: silent }, { name: rest, pool: app }]
pools: { app: { backends: [%q] }, silent: { backends: [%q] } }
`, c.echo, c.silent))
	waiting := func(n int) {
		c.await(func() bool {
			return strings.Count(c.summary(stats.ConnectionSelector{Route: "stuck"}), " response ") == n
		})
	}
	c.stuck = c.dial().send("GET /stuck?token=hush HTTP/1.1\r\nHost: a\r\n\r\n")
	waiting(1)
	c.streams = c.raw()
	c.streams.head(1, true, request("GET", "/stuck")...)
	waiting(2)
	c.upgraded, c.relay = dialHandoverClient(t, c.addr, upgradeToEcho), dialHandoverClient(t, c.addListener("raw"), "")
	other, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 1, 9)}}).Dial("tcp", c.addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { other.Close() })
	c.idle = &peer{t: t, Conn: other, r: bufio.NewReader(other)}
	c.idle.get("/x").want(t, "200", "/x")
	if err := c.relay.echo(); err != nil {
		t.Fatal(err)
	}
	return c
}

func (l *lab) connections(q stats.ConnectionQuery) stats.Connections {
	l.t.Helper()
	found, err := l.proxy.Connections(l.t.Context(), q)
	if err != nil {
		l.t.Fatal(err)
	}
	return found
}

// summary lists protocol, state and pool of the selected connections, sorted.
func (l *lab) summary(s stats.ConnectionSelector) string {
	var all []string
	for _, c := range l.connections(stats.ConnectionQuery{ConnectionSelector: s, Limit: 10}).List {
		pool, _, _ := strings.Cut(c.Backend, "/")
		all = append(all, strings.TrimSpace(c.Protocol+" "+c.State+" "+pool))
	}
	slices.Sort(all)
	return strings.Join(all, ", ")
}

func TestConnectionsAreSelectedByClientRouteBackendAndAge(t *testing.T) {
	t.Parallel()
	l := startConnectionLab(t)
	const stuck = "http/1 response silent, http/2 response silent"
	for s, want := range map[stats.ConnectionSelector]string{
		{}: "http/1 idle, http/1 response silent, http/1 upgraded app, http/2 response silent, tcp open app",
		{Client: netip.MustParsePrefix("127.0.1.0/24")}: "http/1 idle",
		{Route: "stuck"}:                  stuck,
		{Backend: l.silent}:               stuck,
		{Backend: "app/" + l.echo}:        "http/1 upgraded app, tcp open app",
		{Backend: "silent/" + l.echo}:     "",
		{Route: "stuck", Backend: l.echo}: "",
		{Age: time.Hour}:                  "",
		{RequestAge: time.Hour}:           "",
	} {
		if got := l.summary(s); got != want {
			t.Errorf("%+v selects %q, want %q", s, got, want)
		}
	}
	found := l.connections(stats.ConnectionQuery{Limit: 1})
	if found.Matched != 5 || len(found.List) != 1 {
		t.Fatalf("got %+v", found)
	}
	c := found.List[0]
	if r := c.Request; c.Client.String() != l.stuck.LocalAddr().String() ||
		r.Method+r.Host+r.Path+r.Route != "GETa/stuckstuck" || r.Age <= 0 {
		t.Errorf("the oldest request is %+v of %+v", r, c)
	}
	if got := l.summary(stats.ConnectionSelector{Route: "stuck", Age: c.Age, RequestAge: c.Request.Age}); !strings.HasPrefix(got,
		"http/1 response") {
		t.Errorf("its own ages select %q", got)
	}
}

func TestAnOperatorClosesOnlyTheSelectedConnections(t *testing.T) {
	t.Parallel()
	l := startConnectionLab(t)
	closeAll := func(s stats.ConnectionSelector, want int, conns ...net.Conn) {
		t.Helper()
		if got := l.connections(stats.ConnectionQuery{ConnectionSelector: s, Close: true}).Matched; got != want {
			t.Fatalf("%+v closes %d connections", s, got)
		}
		for _, c := range conns {
			c.SetDeadline(time.Now().Add(patience))
			if _, err := io.Copy(io.Discard, c); err != nil && strings.Contains(err.Error(), "timeout") {
				t.Errorf("%+v: %v", s, err)
			}
		}
	}
	closeAll(stats.ConnectionSelector{Route: "stuck"}, 2, l.stuck)
	if err := l.upgraded.echo(); err != nil {
		t.Error(err)
	}
	closeAll(stats.ConnectionSelector{Backend: l.echo}, 2, l.upgraded, l.relay)
	l.idle.get("/y").want(t, "200", "/y")
	l.await(func() bool { return l.proxy.Stats().Connections == 1 && l.active() == 0 })
	l.await(func() bool {
		return slices.ContainsFunc(l.proxy.Stats().Failures, func(f stats.Failure) bool { return f.Reason == lb.OperatorClosed })
	})
}

func TestAConnectionKeepsItsAgeInAHandover(t *testing.T) {
	t.Parallel()
	document := pool(startEchoServer(t))
	from, to := startLab(t, labOptions{}, document), startLab(t, labOptions{}, document)
	from.dial().get("/x").want(t, "200", "/x")
	old := stats.ConnectionQuery{ConnectionSelector: stats.ConnectionSelector{Age: time.Minute}}
	from.outlast(old.Age)
	from.await(func() bool { return from.connections(old).Matched == 1 })
	handOver(t, from, to)
	var moved stats.Connections
	to.await(func() bool { moved = to.connections(stats.ConnectionQuery{Limit: 1}); return moved.Matched == 1 })
	if age := moved.List[0].Age; age < old.Age || age > time.Hour {
		t.Errorf("the age is %v", age)
	}
}
