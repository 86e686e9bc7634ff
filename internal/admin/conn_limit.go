package admin

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

// connLimiter is a listener that limits the number of open connections. At the limit, it makes room for a new
// connection by closing an existing one; see lessNeeded. It never makes a new connection wait. Otherwise one client
// with many idle connections could lock others out of /readyz and the admin API.
type connLimiter struct {
	net.Listener
	max int

	mu    sync.Mutex // guards conns
	conns map[*limitedConn]struct{}
}

// limitedConn is an open connection of a connLimiter.
type limitedConn struct {
	net.Conn
	limiter *connLimiter
	client  string // IP address, or the user of a unix socket
	since   time.Time
	busy    atomic.Int32 // requests in progress
}

func newConnLimiter(l net.Listener, most int) *connLimiter {
	return &connLimiter{Listener: l, max: most, conns: map[*limitedConn]struct{}{}}
}

func (p *connLimiter) Accept() (net.Conn, error) {
	c, err := p.Listener.Accept()
	if err != nil {
		return nil, err
	}
	n := &limitedConn{Conn: c, limiter: p, client: clientOf(c), since: time.Now()}
	p.mu.Lock()
	var out *limitedConn
	if len(p.conns) >= p.max {
		out = p.leastNeeded()
		delete(p.conns, out)
	}
	p.conns[n] = struct{}{}
	p.mu.Unlock()
	if out != nil {
		out.Conn.Close()
	}
	return n, nil
}

// leastNeeded returns the connection to close in order to make room for a new connection. The caller holds mu.
func (p *connLimiter) leastNeeded() (leastNeeded *limitedConn) {
	has := map[string]int{}
	for c := range p.conns {
		has[c.client]++
	}
	for c := range p.conns {
		if leastNeeded == nil || c.lessNeeded(leastNeeded, has) {
			leastNeeded = c
		}
	}
	return leastNeeded
}

// lessNeeded reports whether c should be closed before d. Idle connections are closed first, then connections of the
// client that has the most connections, then the oldest connections.
func (c *limitedConn) lessNeeded(d *limitedConn, has map[string]int) bool {
	idle, other := c.busy.Load() == 0, d.busy.Load() == 0
	switch {
	case idle != other:
		return idle
	case has[c.client] != has[d.client]:
		return has[c.client] > has[d.client]
	}
	return c.since.Before(d.since)
}

func (c *limitedConn) Close() error {
	c.limiter.mu.Lock()
	delete(c.limiter.conns, c)
	c.limiter.mu.Unlock()
	return c.Conn.Close()
}

func (p *connLimiter) count() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.conns)
}

// awaitEmpty waits until no connection is open, or until the time limit has passed.
func (p *connLimiter) awaitEmpty(limit time.Duration) {
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for end := time.Now().Add(limit); p.count() > 0 && time.Now().Before(end); {
		<-tick.C
	}
}

// clientOf identifies the client of a connection. All loopback addresses count as one client, because a local user can
// connect from any loopback address.
func clientOf(c net.Conn) string {
	switch a := c.RemoteAddr().(type) {
	case *net.TCPAddr:
		if a.IP.IsLoopback() {
			return "loopback"
		}
		return a.IP.String()
	case *net.UnixAddr:
		if u, ok := c.(*net.UnixConn); ok {
			return userOf(u)
		}
	}
	return ""
}

func userOf(c *net.UnixConn) string {
	raw, err := c.SyscallConn()
	if err != nil {
		return ""
	}
	uid, _, err := credentials(raw)
	if err != nil {
		return ""
	}
	return fmt.Sprint("uid ", uid)
}

type connKey struct{}

// withConn adds the connection to the context of its requests.
func withConn(ctx context.Context, c net.Conn) context.Context {
	if p, ok := c.(*limitedConn); ok {
		return withPeer(context.WithValue(ctx, connKey{}, p), p.Conn)
	}
	return ctx
}

// countRequests marks a connection as busy during a request.
func countRequests(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if p, ok := r.Context().Value(connKey{}).(*limitedConn); ok {
			p.busy.Add(1)
			defer p.busy.Add(-1)
		}
		next.ServeHTTP(w, r)
	})
}
