package proxy

import (
	"net"
	"net/http"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// awaitConnections waits until the proxy has n connections to its only backend.
func (l *lab) awaitConnections(t *testing.T, n int) {
	t.Helper()
	if !poll.Until(10*time.Second, time.Millisecond, func() bool { return l.proxy.Stats().Backends[0].Connections == n }) {
		t.Fatalf("%d connections to the backend, want %d", l.proxy.Stats().Backends[0].Connections, n)
	}
}

// startBlockingServer starts an HTTP/1 and HTTP/2 server that reports each request for a
// path, and responds to it after the release.
func startBlockingServer(t *testing.T, path string, reached chan<- bool, release <-chan bool) (net.Listener, string) {
	ln, err := net.Listen("tcp", closedPort(t))
	if err != nil {
		t.Fatal(err)
	}
	protocols := clearH2()
	protocols.SetHTTP1(true)
	server := &http.Server{Protocols: protocols, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == path {
			reached <- true
			<-release
		}
		w.Write([]byte("ok"))
	})}
	go server.Serve(ln)
	t.Cleanup(func() { server.Close() })
	return ln, ln.Addr().String()
}

func TestConnectionsToABackendOutOfServiceCloseWhenTheyAreIdle(t *testing.T) {
	t.Parallel()
	for name, state := range map[string]func(terms.BackendID) state.State{
		"down": func(id terms.BackendID) state.State {
			return state.State{Health: map[terms.BackendID]terms.Health{id: terms.Down}}
		},
		"drained": func(id terms.BackendID) state.State {
			return state.State{Admin: map[terms.BackendID]state.Admin{id: {Drain: true}}}
		},
	} {
		for protocol, open := range map[string]int{"http1": 2, "http2": 1} {
			t.Run(name+" "+protocol, func(t *testing.T) {
				reached, release := make(chan bool), make(chan bool)
				_, addr := startBlockingServer(t, "/slow", reached, release)
				l := startLab(t, labOptions{}, poolH2(protocol, addr))
				slow := l.dial().send("GET /slow HTTP/1.1\r\nHost: a\r\n\r\n")
				<-reached
				l.dial().get("/").want(t, "200", "ok")
				l.awaitConnections(t, open)
				l.proxy.SetState(state(terms.BackendID{Pool: "app", Address: addr}))
				l.outlast(engine.SweepEvery)
				l.awaitConnections(t, 1)
				close(release)
				slow.response().want(t, "200", "ok")
				l.outlast(engine.SweepEvery)
				l.awaitConnections(t, 0)
			})
		}
	}
}

func TestABackendThatStoppedListeningGetsNoMoreRequests(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	reached, release := make(chan bool), make(chan bool)
	ln, addr := startBlockingServer(t, "/", reached, release)
	l := startLab(t, labOptions{}, routed("retry: { attempts: 1 }", addr))
	var open []*peer
	for range 2 {
		open = append(open, l.dial().send("GET / HTTP/1.1\r\nHost: a\r\n\r\n"))
		<-reached
	}
	ln.Close()
	for range 2 {
		l.dial().get("/").want(t, "502", "502 Bad Gateway: connect_failed\n")
	}
	close(release)
	for _, c := range open {
		c.response().want(t, "200", "ok")
	}
	l.awaitConnections(t, 0)
	last := l.dial().send(asking)
	l.outlast(queueTimeout)
	last.response().want(t, "502", "502 Bad Gateway: connect_failed\n")
}
