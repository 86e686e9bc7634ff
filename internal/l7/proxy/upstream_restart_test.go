package proxy

import (
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// restartable is a backend that echoes the request's body, and can close its port.
type restartable struct {
	addr     string
	server   *http.Server
	requests atomic.Int64
}

func startRestartable(t *testing.T) *restartable {
	r := &restartable{addr: "unix:" + t.TempDir() + "/s"}
	r.start(t)
	return r
}

func (r *restartable) start(t *testing.T) {
	ln, err := net.Listen("unix", strings.TrimPrefix(r.addr, "unix:"))
	if err != nil {
		t.Fatal(err)
	}
	r.server = &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		r.requests.Add(1)
		io.Copy(w, req.Body)
	})}
	r.server.SetKeepAlivesEnabled(false)
	go r.server.Serve(ln)
	t.Cleanup(func() { r.server.Close() })
}

const postOrder = "POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\norder"

func awaitQueued(l *lab, want int) {
	l.await(func() bool {
		queued := 0
		runOnLoop(l, func() {
			for _, x := range l.proxy.engine.Threads[0].Active {
				if x.IsInQueue() {
					queued++
				}
			}
		})
		return queued == want
	})
}

func TestARequestWaitsForARestart(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	for name, keys := range map[string]string{"plain": "", "hash": "balance: maglev,", "sticky": "sticky: edge,"} {
		t.Run(name, func(t *testing.T) { testRestarts(t, keys) })
	}
}

func testRestarts(t *testing.T, keys string) {
	document := func(addr string) string {
		return strings.Replace(poolWithLimits("wait: 5m", addr), "backends:", keys+" backends:", 1)
	}
	app := startRestartable(t)
	l := startLab(t, labOptions{}, document(app.addr))
	l.letTimeFlow() // waiting requests poll for a backend
	l.dial().get("/").want(t, "200", "")

	app.server.Close()
	stays, leaves := l.dial().send(postOrder), l.dial().send(postOrder)
	awaitQueued(l, 2)
	leaves.Close()
	l.await(func() bool { return l.proxy.engine.Threads[0].Requests() == 1 })
	app.start(t)
	stays.response().want(t, "200", "order")
	if n := app.requests.Load(); n != 2 {
		t.Errorf("the backend got %d requests, want 2", n)
	}

	// A check finds the next outage.
	l.proxy.SetState(state.State{Health: map[terms.BackendID]terms.Health{{Pool: "app", Address: app.addr}: terms.Down}})
	stays.send(postOrder)
	awaitQueued(l, 1)
	l.proxy.SetState(state.State{})
	stays.response().want(t, "200", "order")

	// The backend returns at another address.
	app.server.Close()
	stays.send(postOrder)
	awaitQueued(l, 1)
	app = startRestartable(t)
	l.configure(document(app.addr))
	stays.response().want(t, "200", "order")

	// The route moves to another pool.
	app.server.Close()
	stays.send(postOrder)
	awaitQueued(l, 1)
	app = startRestartable(t)
	l.configure(strings.ReplaceAll(document(app.addr), "app", "green"))
	stays.response().want(t, "200", "order")

	// The pool is removed, and the request cannot follow its route, because that is gone too.
	app.server.Close()
	stays.send(postOrder)
	awaitQueued(l, 1)
	l.configure(routed("match: { path: /other }", "127.0.0.1:1"))
	stays.response().want(t, "503", "503 Service Unavailable: no_healthy_backend\n")
}

func TestAFallbackServesDuringARestart(t *testing.T) {
	t.Parallel()
	app, other := startRestartable(t), startRestartable(t)
	document := `
listeners: { web: { bind: "127.0.0.1:1" } }
routes: [{ pool: app }]
pools:
  app: { connections: { wait: 5m }, fallback: other, backends: ["` + app.addr + `"] }
  other: { backends: ["` + other.addr + `"] }
`
	l := startLab(t, labOptions{}, document)
	l.letTimeFlow() // waiting requests poll for a backend
	l.dial().get("/").want(t, "200", "")
	app.server.Close()
	l.dial().get("/").want(t, "200", "")

	// If both are down, the request waits for either.
	other.server.Close()
	for _, returns := range []*restartable{app, other} {
		c := l.dial().send(postOrder)
		awaitQueued(l, 1)
		returns.start(t)
		c.response().want(t, "200", "order")
		returns.server.Close()
	}

	// A reload must not freeze the health with which the request began.
	l.proxy.SetState(state.State{Health: map[terms.BackendID]terms.Health{{Pool: "app", Address: app.addr}: terms.Down}})
	c := l.dial().send(postOrder)
	awaitQueued(l, 1)
	l.configure(document)
	app.start(t)
	l.proxy.SetState(state.State{})
	c.response().want(t, "200", "order")
}
