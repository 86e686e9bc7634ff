package l7

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/l7/internal/quic"
)

// server has the client connections of a worker. Its methods may be called concurrently.
type server struct {
	*engine
	threads  []*serverThread
	timeouts clientTimeouts

	connections       atomic.Int64 // open client connections of this process
	open              sync.Map     // the same by listener: string -> *atomic.Int64
	counts            connectionCounts
	backendDescriptor atomic.Int64 // file descriptors from this number on are reserved for backends
	unread            quic.Budget  // input of HTTP/3
	alternatives      alternatives
	imported          atomic.Uint64
	drainStarted      atomic.Bool
	acceptStopped     atomic.Bool // the server drains, and no loop accepts connections
	done              chan struct{}

	mu                sync.Mutex      // guards the fields below
	drainingListeners map[string]bool // as in view
	deadline          *time.Timer
	drainFinished     bool
	handedOver        int // connections that other processes handed over
	nodeSockets       nodeSockets
}

// serverThread is the state of a server in one thread of the engine. Only the loop may use the fields. Any goroutine
// may read the atomic counters.
type serverThread struct {
	*thread
	server *server

	clients        clientList
	listeners      map[int]*acceptor // by file descriptor
	requestStates  freelist[requestState, *requestState]
	streams        freelist[streamH2, *streamH2]
	stalledStreams int // of all clients of HTTP/2 and HTTP/3
	h3             threadH3

	handOver  func(Handover) // hands a connection over to another process; nil unless a handover is in progress
	idleGrace time.Duration  // limit for idle connections during a drain
	busyGrace time.Duration  // limit for busy HTTP/2 connections until GOAWAY: half of the drain time

	accepts   atomic.Uint64
	malformed malformedRequests
}

// newServer returns a server without listeners for an engine that does not run yet.
func newServer(en *engine) *server {
	p := &server{engine: en, counts: newConnectionCounts(en.limits, en.clientCounts), done: make(chan struct{})}
	p.setTimeouts(defaultClientTimeouts)
	p.backendDescriptor.Store(backendDescriptor())
	for _, t := range en.threads {
		p.threads = append(p.threads, &serverThread{thread: t, server: p, listeners: map[int]*acceptor{}, h3: newThreadH3()})
	}
	return p
}

// setTimeouts replaces the time-outs. Call it while there are no clients.
func (p *server) setTimeouts(t clientTimeouts) {
	p.timeouts = t
	p.certificates.maxWait = t.handshake * 4 / 5 // leaves time for the rest of the handshake
}

// applyState drains and closes the connections that s no longer allows. Call it after the engine has s.
func (p *server) applyState(s *state.State) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.drainListeners(p.drainingListeners, s.Listeners)
	p.drainingListeners = s.Listeners
	if s.Cut {
		p.onEachThread(func(t *serverThread) { t.clients.each(clientConn.forceClose) })
	}
	p.onClients(s.Moved, drainMoved)
	p.onClients(s.Stragglers, clientConn.forceClose)
}

// onEachThread runs f on the loop of every thread, without waiting for it.
func (p *server) onEachThread(f func(*serverThread)) {
	for _, t := range p.threads {
		t.loop.Post(func() { f(t) })
	}
}

// addStats adds the client connections and their metrics to s.
func (p *server) addStats(s *stats.Stats) {
	var accepts, pauses, lost uint64
	var open int64
	for _, t := range p.threads {
		accepts += t.accepts.Load()
		pauses += t.loop.AcceptPauses()
		open += t.h3.open.Load()
		lost += t.h3.lost.Load()
	}
	s.Connections = int(p.connections.Load())
	s.Samples = append(append(s.Samples, p.openSamples()...),
		counter("lbd_accepted_connections_total", accepts),
		counter("lbd_accept_pauses_total", pauses),
		stats.Sample{Name: "lbd_quic_connections", Gauge: true, Value: float64(open)},
		counter("lbd_quic_packets_lost_total", lost))
}

// Time-outs of client connections that have no configuration key.
const (
	headTimeout      = 10 * time.Second // from the first byte of a request's head to its last
	keepAliveTimeout = 75 * time.Second // between requests
	lingerTimeout    = 5 * time.Second  // without a byte, while the proxy discards the rest of a request
	lingerLongest    = 30 * time.Second // while the client acknowledges the end of a response slowly
	handshakeTimeout = 10 * time.Second // of TLS, and for a PROXY header
)

// clientTimeouts are the time-outs of client connections. Tests use shorter ones.
type clientTimeouts struct{ head, keepAlive, linger, handshake time.Duration }

var defaultClientTimeouts = clientTimeouts{headTimeout, keepAliveTimeout, lingerTimeout, handshakeTimeout}

// Accept implements proxy.Proxy.Accept.
func (p *server) Accept(index int, listener string, fd int) error {
	return p.accept(index, listener, fd, func(t *serverThread) error { return t.listen(listener, fd) })
}

// AcceptDatagrams implements proxy.Proxy.AcceptDatagrams.
func (p *server) AcceptDatagrams(index int, listener string, fd int, ids ConnectionIDs) error {
	return p.accept(index, listener, fd, func(t *serverThread) error { return t.listenH3(listener, fd, ids) })
}

func (p *server) accept(index int, listener string, fd int, listen func(*serverThread) error) error {
	v := p.view.Load()
	if index < 0 || index >= len(p.threads) || v == nil || v.listeners[listener] == nil {
		unix.Close(fd)
		return fmt.Errorf("accept on thread %d for listener %q: no such thread or listener", index, listener)
	}
	t := p.threads[index]
	t.loop.Post(func() {
		if err := listen(t); err != nil {
			p.log.Error("cannot accept", "listener", listener, "err", err)
		}
	})
	return nil
}

// StopAccept implements proxy.Proxy.StopAccept.
func (p *server) StopAccept(listener string, fd int) {
	p.onEachThread(func(t *serverThread) { t.unlisten(fd) })
}

// onClients calls f for the connections of these clients, on their loops.
func (p *server) onClients(clients []netip.AddrPort, f func(clientConn)) {
	if len(clients) == 0 {
		return
	}
	set := map[netip.AddrPort]bool{}
	for _, c := range clients {
		set[c] = true
	}
	p.onEachThread(func(t *serverThread) {
		t.clients.each(func(c clientConn) {
			if set[c.clientAddr()] {
				f(c)
			}
		})
	})
}

// openSamples returns the numbers of open client connections by listener.
func (p *server) openSamples() []stats.Sample {
	var out []stats.Sample
	p.open.Range(func(name, n any) bool {
		out = append(out, stats.Sample{Name: "lbd_connections", Labels: []string{"listener", name.(string)}, Gauge: true, Value: float64(n.(*atomic.Int64).Load())})
		return true
	})
	slices.SortFunc(out, func(a, b stats.Sample) int { return strings.Compare(a.Labels[1], b.Labels[1]) })
	return out
}
