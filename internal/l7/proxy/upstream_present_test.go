package proxy

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/l7"
)

// startHeldFailure starts a backend that holds each request until release is closed, and then drops the connection.
func startHeldFailure(t *testing.T, asked chan<- bool, release <-chan bool) string {
	return startBackend(t, func(_ http.ResponseWriter, r *http.Request) {
		asked <- true
		select {
		case <-release:
		case <-r.Context().Done():
		}
		panic(http.ErrAbortHandler)
	})
}

func TestARetryGoesToAnUntriedBackendOfThePresentPool(t *testing.T) {
	t.Parallel()
	added := startNamedHTTP(t, "added", nil)
	for name, next := range map[string]func(old string) string{
		"replaced":     func(string) string { return pool(added) },
		"added before": func(old string) string { return pool(added, old) },
		"added after":  func(old string) string { return pool(old, added) },
		"new pool":     func(string) string { return strings.ReplaceAll(pool(added), "app", "next") },
	} {
		t.Run(name, func(t *testing.T) {
			asked, release := make(chan bool, 10), make(chan bool)
			old := startHeldFailure(t, asked, release)
			l := startLab(t, labOptions{}, pool(old))
			c := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
			<-asked
			l.reload(next(old))
			close(release)
			c.response().want(t, "200", "added")
			if len(asked) > 0 {
				t.Error("the old backend was tried again")
			}
		})
	}
}

// blueGreen has the addresses of the pools blue and green, whose backends respond with these names.
type blueGreen struct{ blue, green string }

func startBlueGreen(t *testing.T) blueGreen {
	return blueGreen{startNamedHTTP(t, "blue", nil), startNamedHTTP(t, "green", nil)}
}

func (b blueGreen) document(listenerKeys, routes, poolKeys string) string {
	return fmt.Sprintf(`
listeners: { web: { %s bind: "127.0.0.1:1" } }
routes: [%s]
pools: { blue: { %s backends: [%q] }, green: { %[3]s backends: [%[5]q] } }
`, listenerKeys, routes, poolKeys, b.blue, b.green)
}

// beginUpload returns once the proxy waits for the two bytes of a request's body.
func (l *lab) beginUpload() *peer {
	c := l.dial().send("POST /admin HTTP/1.1\r\nHost: a\r\nX-User: me\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\n")
	c.head()
	return c
}

func TestAnUnsentRequestFollowsItsRouteUnlessItWouldSkipAGuard(t *testing.T) {
	t.Parallel()
	b := startBlueGreen(t)
	o := labOptions{stock: true, filters: map[string]l7.Filter{
		"choose": {Request: func(s *l7.Session) (*l7.Response, error) { s.Pool = s.PoolNamed("blue"); return nil, nil }},
		"edit":   {Request: func(s *l7.Session) (*l7.Response, error) { s.Request.Target = "/"; return nil, nil }},
		"user":   {Identity: []string{"x-user"}},
	}}
	const admin = "{ match: { path: /admin }, respond: { status: 403 } }, "
	for _, c := range []struct{ name, filters, listener, routes, want string }{
		{"moved", "", "", "{ pool: green }", "green"},
		{"same filters", "request_id", "", "{ filters: [request_id], pool: green }", "green"},
		{"weight 0", "", "", "{ split: { blue: 0, green: 1 } }", "green"},
		{"unrelated route", "", "", "{ match: { path: /x }, pool: blue }, { pool: green }", "green"},
		{"still in the split", "", "", "{ split: { blue: 1, green: 99 } }", "blue"},
		{"new filter", "", "", "{ filters: [request_id], pool: green }", "blue"},
		{"new settings", "request_id", "", "{ filters: [request_id: { header: X-Id }], pool: green }", "blue"},
		{"new condition", "{ request_id: {}, when: { path: /x } }", "", "{ filters: [request_id], pool: green }", "blue"},
		{"listener's filter", "", "filters: [request_id],", "{ pool: green }", "blue"},
		{"new match", "", "", "{ match: { host: a }, pool: green }", "blue"},
		{"route in front", "", "", admin + "{ pool: green }", "blue"},
		{"route in front of an edit", "edit", "", admin + "{ filters: [edit], pool: green }", "blue"},
		{"newly trusted field", "", "", "{ match: { path: /x }, filters: [user], pool: green }, { pool: green }", "blue"},
		{"filter's choice", "choose", "", "{ filters: [choose], pool: green }", "blue"},
	} {
		t.Run(c.name, func(t *testing.T) {
			l := startLab(t, o, b.document("", "{ filters: ["+c.filters+"], pool: blue }", "buffer: true,"))
			client := l.beginUpload()
			l.reload(b.document(c.listener, c.routes, "buffer: true,"))
			client.send("ab").response().want(t, "200", c.want)
		})
	}
}

func TestAnUnsentRequestLeavesADrainedPoolOfItsSplit(t *testing.T) {
	t.Parallel()
	b := startBlueGreen(t)
	l := startLab(t, labOptions{}, b.document("", "{ split: { blue: 1, green: 1 } }", "buffer: true,"))
	l.proxy.SetState(state.State{Admin: map[terms.BackendID]state.Admin{{Pool: "green", Address: b.green}: {Drain: true}}})
	client := l.beginUpload()
	l.proxy.SetState(state.State{Admin: map[terms.BackendID]state.Admin{{Pool: "blue", Address: b.blue}: {Drain: true}}})
	client.send("ab").response().want(t, "200", "green")
}

func TestAQueuedRequestFollowsItsRouteAtOnce(t *testing.T) {
	t.Parallel()
	b := startBlueGreen(t)
	const limit = "connections: { requests: 1, wait: 5m },"
	l := startLab(t, labOptions{}, b.document("", "{ pool: blue }", limit))
	l.openTunnel()
	client := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	l.await(func() bool { return l.queued() == 1 })
	l.reload(b.document("", "{ pool: green }", limit))
	client.response().want(t, "200", "green")
}

func TestARequestThatWaitedForAFailedFetchFollowsItsRoute(t *testing.T) {
	t.Parallel()
	asked, release := make(chan bool, 10), make(chan bool)
	b := blueGreen{startHeldFailure(t, asked, release), startNamedHTTP(t, "green", nil)}
	l := startLab(t, labOptions{stock: true}, b.document("", "{ filters: [cache], pool: blue }", ""))
	l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	<-asked
	client := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	l.waiting(3) // the two clients and the fetch
	l.reload(b.document("", "{ filters: [cache], pool: green }", ""))
	close(release)
	client.response().want(t, "200", "green")
}

func TestAQueuedTCPClientFollowsItsListenerUnlessItWouldSkipAGuard(t *testing.T) {
	t.Parallel()
	greets := func(name string) string {
		return startOrigin(t, func(c *peer) { c.send(name + "\n"); c.readAll() }).addr
	}
	b := blueGreen{greets("blue"), greets("green")}
	const limit = "connections: { per_backend: 1, wait: 5m },"
	for _, guard := range []string{"", "filters: [access: { allow: [10.0.0.0/8] }],"} {
		l := startLab(t, labOptions{stock: true}, b.document("protocol: tcp, pool: blue,", "", limit))
		l.dial().line()
		client := l.dial()
		l.await(func() bool { return l.queued() == 1 })
		l.reload(b.document("protocol: tcp, pool: green, "+guard, "", limit))
		l.proxy.SetState(state.State{Admin: map[terms.BackendID]state.Admin{{Pool: "blue", Address: b.blue}: {Drain: true}}})
		if guard != "" {
			client.wantClosed(t)
		} else if got := client.line(); got != "green" {
			t.Errorf("got %q", got)
		}
	}
}

// guardedGreen is a route that the requests for blue cannot follow.
const guardedGreen = "{ filters: [request_id], pool: green }"

func TestADeletedPoolServesTheRequestsThatCannotFollowAndIsNotEmptyBefore(t *testing.T) {
	t.Parallel()
	b := startBlueGreen(t)
	l := startLab(t, labOptions{stock: true, threads: 2}, b.document("", "{ pool: blue }", "buffer: true,"))
	clients := []*peer{l.beginUpload(), l.beginUpload(), l.beginUpload()}
	l.reload(b.withoutBlue(guardedGreen))
	l.reload(b.withoutBlue("{ match: { path: /x }, pool: green }, " + guardedGreen))
	// This is the state during lbctl backend drain --wait.
	l.proxy.SetState(state.State{Admin: map[terms.BackendID]state.Admin{{Pool: "blue", Address: b.blue}: {Drain: true}}})
	for i, client := range clients {
		l.await(func() bool { return l.active() == len(clients)-i })
		client.send("ab").response().want(t, "200", "blue")
	}
	l.await(func() bool { return l.active() == 0 })
	l.dial().get("/").want(t, "200", "green")
}

func TestADeletedPoolServesItsQueues(t *testing.T) {
	t.Parallel()
	for _, limit := range []string{"requests: 1", "per_backend: 1"} {
		b := startBlueGreen(t)
		l := startLab(t, labOptions{stock: true}, b.document("", "{ pool: blue }", "connections: { wait: 5m, "+limit+" },"))
		tunnel := l.openTunnel()
		client := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
		l.await(func() bool { return l.queued() == 1 })
		l.reload(b.withoutBlue(guardedGreen))
		l.await(func() bool { return l.active() == 2 })
		tunnel.Close()
		client.response().want(t, "200", "blue")
	}
}

func TestADeletedPoolServesTheClientsOfAQueuedFetch(t *testing.T) {
	t.Parallel()
	b := startBlueGreen(t)
	l := startLab(t, labOptions{stock: true}, b.document("", "{ filters: [cache], pool: blue }", "connections: { requests: 1, wait: 5m },"))
	tunnel := l.openTunnel()
	client := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	awaitQueued(l, 1)
	l.reload(b.withoutBlue("{ filters: [request_id, cache], pool: green }"))
	l.await(func() bool { return l.active() == 2 })
	tunnel.Close()
	client.response().want(t, "200", "blue")
}

func TestADeletedPoolKeepsItsFallback(t *testing.T) {
	t.Parallel()
	b := startBlueGreen(t)
	l := startLab(t, labOptions{stock: true}, fmt.Sprintf(`
listeners: { web: { bind: "127.0.0.1:1" } }
routes: [pool: dead]
pools: { dead: { buffer: true, fallback: blue, backends: [%q] }, blue: { backends: [%q] } }
`, closedPort(t), b.blue))
	client := l.beginUpload()
	l.reload(b.withoutBlue(guardedGreen))
	l.await(func() bool { return l.active() == 2 }) // it counts in both pools
	client.send("ab").response().want(t, "200", "blue")
}

func TestABackendOfADeletedPoolGetsNothingOnceItMayHaveStopped(t *testing.T) {
	t.Parallel()
	b := startBlueGreen(t)
	override := func(l *lab, a state.Admin) {
		l.proxy.SetState(state.State{Admin: map[terms.BackendID]state.Admin{{Pool: "blue", Address: b.blue}: a}})
	}
	for name, deploy := range map[string]func(*lab){
		"drained before": func(l *lab) {
			override(l, state.Admin{Drain: true})
			l.reload(b.withoutBlue(guardedGreen))
		},
		"disabled afterwards": func(l *lab) {
			l.reload(b.withoutBlue(guardedGreen))
			override(l, state.Admin{Disable: true})
		},
		"empty because the request could follow": func(l *lab) {
			l.reload(b.withoutBlue("{ pool: green }"))
			l.await(func() bool { return l.active() == 0 })
			l.reload(b.withoutBlue(guardedGreen))
		},
	} {
		t.Run(name, func(t *testing.T) {
			first := b.document("", "{ pool: blue }", "buffer: true, connections: { wait: 5m },")
			l := startLab(t, labOptions{stock: true}, first)
			client := l.beginUpload()
			deploy(l)
			l.await(func() bool { return l.active() == 0 })
			l.proxy.SetState(state.State{})
			client.send("ab").response().want(t, "503", "503 Service Unavailable: no_healthy_backend\n")
			l.reload(first)
			l.beginUpload().send("ab").response().want(t, "200", "blue")
		})
	}
}

func TestADeletedPoolServesARequestThatAFilterHasSentThere(t *testing.T) {
	t.Parallel()
	b := startBlueGreen(t)
	l := startLab(t, labOptions{filters: map[string]l7.Filter{
		"choose": {Request: func(s *l7.Session) (*l7.Response, error) { s.Pool = s.PoolNamed("blue"); return nil, nil }},
		"delay":  {Request: func(s *l7.Session) (*l7.Response, error) { s.Delay(time.Hour); return nil, nil }},
	}}, b.document("", "{ filters: [choose, delay], pool: green }", ""))
	client := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
	l.awaitDelayed(t, 1)
	l.reload(b.withoutBlue("{ pool: green }"))
	l.proxy.Stats() // closes the deleted pools that nobody needs
	l.advance(time.Hour - time.Second)
	l.outlast(time.Second)
	client.response().want(t, "200", "blue")
}

func TestADeletedPoolThatReturnsIsNotClosedLater(t *testing.T) {
	t.Parallel()
	b := startBlueGreen(t)
	first := b.document("", "{ pool: blue }", "buffer: true,")
	l := startLab(t, labOptions{stock: true}, first)
	client := l.beginUpload()
	l.reload(b.withoutBlue(guardedGreen))
	l.reload(first)
	client.send("ab").response().want(t, "200", "blue")
	l.await(func() bool { return l.active() == 0 })
	l.dial().get("/").want(t, "200", "blue")
}

func TestARequestObeysTheDrainsOfItsRenamedPool(t *testing.T) {
	t.Parallel()
	b := startBlueGreen(t)
	l := startLab(t, labOptions{stock: true}, b.document("", "{ pool: blue }", "buffer: true,"))
	early, late := l.beginUpload(), l.beginUpload()
	l.reload(strings.ReplaceAll(b.document("", "{ filters: [request_id], pool: blue }", ""), "blue", "navy"))
	early.send("ab").response().want(t, "200", "blue")
	l.proxy.SetState(state.State{Admin: map[terms.BackendID]state.Admin{{Pool: "navy", Address: b.blue}: {Drain: true}}})
	late.send("ab").response().want(t, "503", "503 Service Unavailable: no_healthy_backend\n")
}

func (b blueGreen) withoutBlue(routes string) string {
	return fmt.Sprintf(`
listeners: { web: { bind: "127.0.0.1:1" } }
routes: [%s]
pools: { green: { backends: [%q] } }
`, routes, b.green)
}

func TestAQueuedFetchLetsClientsMove(t *testing.T) {
	t.Parallel()
	const limit, moved = "connections: { requests: 1, wait: 5m },", "{ filters: [cache], pool: green }"
	for _, name := range []string{"full and deleted", "full and drained", "dead and deleted", "dead and drained"} {
		t.Run(name, func(t *testing.T) {
			b, isFull := startBlueGreen(t), strings.HasPrefix(name, "full")
			app := startRestartable(t)
			if !isFull {
				b.blue = app.addr
			}
			l := startLab(t, labOptions{stock: true}, b.document("", "{ filters: [cache], pool: blue }", limit))
			if isFull {
				l.openTunnel()
			} else {
				l.dial().send(postOrder).response().want(t, "200", "order")
				app.server.Close()
				l.letTimeFlow() // the fetch polls for a backend
			}
			first := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
			second := l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n")
			awaitQueued(l, 1)
			if strings.HasSuffix(name, "deleted") {
				l.reload(b.withoutBlue(moved))
			} else {
				l.reload(b.document("", moved, limit))
				l.proxy.SetState(state.State{Admin: map[terms.BackendID]state.Admin{{Pool: "blue", Address: b.blue}: {Drain: true}}})
			}
			first.response().want(t, "200", "green")
			second.response().want(t, "200", "green")
		})
	}
}
