package main

import (
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
)

// A backend is an address at which one process of the application runs after the other.
type backend struct {
	address string
	ledger  *ledger
	calls   *grpc.Server

	// The operator's overrides. Only the scripts use these fields.
	isDrained, hasNoWeight bool

	mu        sync.Mutex // guards the fields below
	server    *http.Server
	starting  *time.Timer
	isReady   bool
	removedAt time.Time // when a command that removed the backend from its pool succeeded; zero while it is listed
}

// never is the start-up time of a broken release.
const never = 24 * time.Hour

// restart kills the process, and starts another that is ready after some time. Until then, it either refuses connections
// or answers 503.
func (b *backend) restart(readyAfter time.Duration, listensEarly bool) {
	b.kill()
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.calls == nil {
		b.calls = grpc.NewServer()
		healthpb.RegisterHealthServer(b.calls, health.NewServer())
	}
	server := &http.Server{Handler: b, Protocols: new(http.Protocols)}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	listen := sync.OnceFunc(func() {
		l, err := net.Listen("tcp", b.address)
		if err != nil {
			b.ledger.fault("start a backend: %v", err)
			return
		}
		go server.Serve(l)
	})
	b.server, b.isReady = server, readyAfter == 0
	if listensEarly || b.isReady {
		listen()
	}
	b.starting = time.AfterFunc(readyAfter, func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		if b.server == server {
			listen()
			b.isReady = true
		}
	})
}

// kill ends the process together with its requests.
func (b *backend) kill() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.server != nil {
		b.starting.Stop()
		b.server.Close()
	}
	b.server, b.isReady = nil, false
}

func (b *backend) state() (isReady bool, removedAt time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.isReady, b.removedAt
}

func (b *backend) setRemoved(at time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.removedAt = at
}

// canServe reports whether the backend is ready, and no override keeps traffic from it.
func (b *backend) canServe() bool {
	isReady, _ := b.state()
	return isReady && !b.isDrained && !b.hasNoWeight
}

func (b *backend) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	isReady, removedAt := b.state()
	id := r.Header.Get(idField)
	if !isReady {
		if id != "" {
			b.ledger.fault("request %s reached %s, which is not ready", id, b.address)
		}
		http.Error(w, "starting", http.StatusServiceUnavailable)
		return
	}
	if id == "" { // a health check
		return
	}
	if b.ledger.noteRun(id).After(removedAt) && !removedAt.IsZero() {
		b.ledger.fault("request %s reached %s, which was removed before the request needed a backend", id, b.address)
	}
	time.Sleep(rand.N(100 * time.Millisecond))
	switch {
	case r.ProtoMajor == 2:
		b.calls.ServeHTTP(w, r)
	case r.URL.Path == pagePath:
		w.Header().Set("Cache-Control", "max-age=1")
		fmt.Fprint(w, page)
	default:
		body, _ := io.ReadAll(r.Body)
		w.Write(body)
	}
}
