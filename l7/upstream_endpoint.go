package l7

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"math"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/l7/internal/loop"
)

// endpointKey has all settings of a connection. Backends of several pools with the same
// key share their connections.
type endpointKey struct {
	protocol         config.PoolProtocol
	sendsProxyHeader bool // connections begin with a PROXY header
	noTLS            bool
	address          string
	tls              config.ClientTLS
	bind             netip.Addr // source address; invalid: the kernel chooses it
	secrets          [32]byte   // digest of the files that tls names
	node             string     // name of the node that shares its cache; "": a backend
}

// endpoint is the server behind an address, with its idle connections. The threads of a
// proxy share it, and it survives reloads.
//
// The fields that each request reads come first. With many backends each cache line of an
// endpoint is a cache miss.
type endpoint struct {
	idleByThread []idleConnections
	idle         atomic.Int64
	open         atomic.Int64 // connections, including the idle ones
	// staleBefore is a loop time. Connections that were opened before it serve no further
	// request. 0: there are none.
	staleBefore  atomic.Int64
	secure       *clientTLS  // nil: plain
	retired      atomic.Bool // the configuration no longer contains it
	reachability reachability
	idleTimeout  idleTimeoutEstimate
	queue        queue
	key          endpointKey

	remote             loop.Remote
	longLived          atomic.Int64 // open connections that atLimit ignores by default
	prewarming         atomic.Int64 // prewarmed connections that are being opened
	lastGoawayRequests atomic.Int32 // requests on the last HTTP/2 connection that the backend ended by GOAWAY
	// longestAccepted is the weight (headWeight) of the heaviest head that the backend has
	// accepted, see h2_client_solo.go. A negative value is a negated loop time: until then,
	// accepted heads are not recorded.
	longestAccepted atomic.Int64
	requestLimit    atomic.Int32 // requests after which the backend ends an HTTP/2 connection; 0: unknown or no limit
	listing         uint32       // Proxy.listings when a configuration last contained it; Proxy.mu guards it
}

// idleConnections is the stack of the idle connections of a thread. The newest one is
// used next, so that the others reach their idle time-out.
type idleConnections struct {
	mu    sync.Mutex // guards conns and the connections in it
	conns []*clientH1
	// No connection expires before nextExpiry, and none was opened before sweptStale (see
	// endpoint.staleBefore). Only the thread uses these two.
	nextExpiry time.Duration
	sweptStale int64
	first      [2]*clientH1 // memory of conns while there are few; fills a cache line
}

func newEndpoint(key endpointKey, threads int) (*endpoint, error) {
	e := &endpoint{key: key, idleByThread: make([]idleConnections, threads)}
	for i := range e.idleByThread {
		s := &e.idleByThread[i]
		s.conns = s.first[:0]
	}
	if path, ok := strings.CutPrefix(key.address, "unix:"); ok {
		e.remote.Path = path
		return e, nil
	}
	addr, err := netip.ParseAddrPort(key.address)
	if err != nil {
		return nil, fmt.Errorf("backend address %q: %w", key.address, err)
	}
	e.remote = loop.Remote{Addr: addr, From: key.bind}
	return e, nil
}

// proxiedClient has the addresses in the PROXY header of a connection. Such a connection
// serves only requests of that client. Zero: there is no header.
type proxiedClient struct{ source, destination netip.AddrPort }

// proxiedClient returns the addresses that a connection for this request must have.
func (e *endpoint) proxiedClient(r *Request) proxiedClient {
	if !e.key.sendsProxyHeader {
		return proxiedClient{}
	}
	return proxiedClient{r.Client, r.Local}
}

// addIdle makes c available to all threads, or closes it if there are too many.
func (e *endpoint) addIdle(c *clientH1, limits *config.PoolLimits) {
	if e.key.sendsProxyHeader && e.idle.Load() >= int64(limits.Idle) {
		e.evict(c.thread) // the client of the oldest one may be gone
	}
	if e.retired.Load() || e.isStale(c.openedAt) || e.idle.Load() >= int64(limits.Idle) || c.transport.Buffered() > 0 {
		c.close()
		return
	}
	c.idleSince = c.thread.loop.Now()
	c.watchIdle()
	e.idle.Add(1)
	s := &e.idleByThread[c.thread.index]
	s.nextExpiry = min(s.nextExpiry, c.expiry())
	s.mu.Lock()
	s.conns = append(s.conns, c)
	s.mu.Unlock()
	e.wakeQueue(c.thread)
}

// evict closes the oldest idle connection of t, or one of another thread. It reports
// whether there was one.
func (e *endpoint) evict(t *thread) bool {
	if c := e.idleByThread[t.index].takeOldest(); c != nil {
		e.idle.Add(-1)
		c.close()
		return true
	}
	for i := range e.idleByThread {
		if i != t.index && e.evictFrom(&e.idleByThread[i], t) {
			return true
		}
	}
	return false
}

// takeOldest removes the oldest connection; nil: there is none.
func (s *idleConnections) takeOldest() (c *clientH1) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.conns) > 0 {
		c = s.conns[0]
		s.conns = slices.Delete(s.conns, 0, 1)
	}
	return c
}

// evictFrom closes the oldest connection of another thread. As after steal, the loop of
// that thread removes it later.
func (e *endpoint) evictFrom(s *idleConnections, t *thread) bool {
	s.mu.Lock()
	if len(s.conns) == 0 {
		s.mu.Unlock()
		return false
	}
	c := s.conns[0]
	s.conns = slices.Delete(s.conns, 0, 1)
	fd := c.conn.Steal()
	s.mu.Unlock()
	e.idle.Add(-1)
	c.thread.loop.Post(c.conn.Forget)
	unix.Close(fd)
	e.connectionClosed(t)
	return true
}

// takeIdle returns an idle connection, which is then on the loop of t. It prefers the
// thread's own ones. nil: no connection is suitable.
func (e *endpoint) takeIdle(t *thread, client proxiedClient) *clientH1 {
	if e.idle.Load() == 0 {
		return nil
	}
	s := &e.idleByThread[t.index]
	s.mu.Lock()
	c := s.takeNewest(client, t.loop.Now(), &e.idleTimeout)
	s.mu.Unlock()
	if c != nil {
		e.idle.Add(-1)
		c.unwatch()
		return c
	}
	for i := range e.idleByThread {
		if i == t.index {
			continue
		}
		if c := e.steal(&e.idleByThread[i], t, client); c != nil {
			return c
		}
	}
	return nil
}

// takeNewest removes the newest connection that can serve a request of this client now.
func (s *idleConnections) takeNewest(client proxiedClient, now time.Duration, r *idleTimeoutEstimate) *clientH1 {
	for i := len(s.conns) - 1; i >= 0; i-- {
		c := s.conns[i]
		if (client == proxiedClient{} || c.proxiedClient == client) && !(c.afterHEAD && now-c.idleSince < unexpectedBodyWait) && c.surelyOpen(now) && !r.expiresSoon(now-c.idleSince) && !c.endpoint.isStale(c.openedAt) {
			s.conns = slices.Delete(s.conns, i, i+1)
			return c
		}
	}
	return nil
}

// unexpectedBodyWait is how long a connection is unused after a response to HEAD. Some
// backends send a body then, which would be taken for the next response.
const unexpectedBodyWait = 50 * time.Millisecond

// remove removes c and reports whether it was still there.
func (s *idleConnections) remove(c *clientH1) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	i := slices.Index(s.conns, c)
	if i < 0 {
		return false
	}
	s.conns = slices.Delete(s.conns, i, i+1)
	return true
}

// steal moves an idle connection of another thread to the loop of t. The other loop gets
// no more events of the file descriptor, and removes its connection object later.
func (e *endpoint) steal(s *idleConnections, t *thread, client proxiedClient) *clientH1 {
	for {
		s.mu.Lock()
		c := s.takeNewest(client, t.loop.Now(), &e.idleTimeout)
		if c == nil {
			s.mu.Unlock()
			return nil
		}
		fd := c.conn.Steal()
		s.mu.Unlock()
		e.idle.Add(-1)
		c.thread.loop.Post(c.conn.Forget)
		if !isSilent(fd) { // the backend closed it or sent something meanwhile
			unix.Close(fd)
			e.connectionClosed(t)
			t.counts.stale.Add(1)
			continue
		}
		t.counts.takeovers.Add(1)
		moved := &clientH1{thread: t, endpoint: e, openedAt: c.openedAt, maxAge: c.maxAge, limits: c.limits, requestCount: c.requestCount, keepAliveTimeout: c.keepAliveTimeout, maxRequests: c.maxRequests, proxiedClient: c.proxiedClient}
		if err := moved.conn.Init(t.loop, fd, moved); err != nil {
			e.connectionClosed(t)
			return nil
		}
		moved.transport = &moved.conn
		if secure, ok := c.transport.(*tlsConn); ok {
			secure.moveTo(t.loop, &moved.conn, moved)
			moved.transport = secure
		}
		return moved
	}
}

// connectionClosed updates the count of open connections, and serves the queue.
func (e *endpoint) connectionClosed(t *thread) {
	e.open.Add(-1)
	e.wakeQueue(t)
}

// bytesReadByBackend returns how many bytes of c the backend can have read when the
// connection ended with err. If a backend closes an idle connection just before it
// receives a request, it has read no byte of that. A Unix socket does not show the
// difference.
func (e *endpoint) bytesReadByBackend(c *loop.Conn, err error) uint64 {
	switch {
	case e.remote.Path != "":
		return c.Written()
	case err == errTruncated: // a FIN without close_notify
		err = io.EOF
	}
	return c.ReadByPeer(err)
}

// isSilent reports whether an idle connection is open and has received nothing.
func isSilent(fd int) bool {
	var b [1]byte
	_, _, err := unix.Recvfrom(fd, b[:], unix.MSG_PEEK|unix.MSG_DONTWAIT)
	return err == unix.EAGAIN
}

// sweep closes the idle connections of t that have reached a time-out. It reads the
// connections only if there may be one, because those of 10 000 backends are in no cache.
func (e *endpoint) sweep(t *thread) {
	e.drainStale(t)
	s, now, staleBefore, retired := &e.idleByThread[t.index], t.loop.Now(), e.staleBefore.Load(), e.retired.Load()
	if now <= s.nextExpiry && staleBefore == s.sweptStale && !retired {
		return
	}
	s.nextExpiry, s.sweptStale = math.MaxInt64, staleBefore
	s.mu.Lock()
	var old []*clientH1
	s.conns = slices.DeleteFunc(s.conns, func(c *clientH1) bool {
		if expiry := c.expiry(); !retired && int64(c.openedAt) >= staleBefore && now <= expiry {
			s.nextExpiry = min(s.nextExpiry, expiry)
			return false
		}
		old = append(old, c)
		return true
	})
	s.mu.Unlock()
	for _, c := range old {
		e.idle.Add(-1)
		c.close()
	}
}

// sweepEvery is the interval at which a thread checks its idle connections.
const sweepEvery = time.Second

// dialError returns the error of a failed dial. If the proxy has no descriptors or memory
// left, the backend is not at fault, and another backend would not help.
func dialError(err error) *Error {
	for _, shortage := range []error{unix.EMFILE, unix.ENFILE, unix.ENOBUFS, unix.ENOMEM} {
		if errors.Is(err, shortage) {
			return &Error{Status: 503, Reason: lb.NoDescriptors, Err: err}
		}
	}
	return &Error{Status: 502, Source: FromUpstream, Reason: lb.ConnectFailed, Err: err, Failure: FailedConnect}
}

// freeDescriptor closes an idle connection to any backend, and reports whether there was
// one.
func (t *thread) freeDescriptor() bool {
	for _, e := range *t.engine.endpointList.Load() {
		if e.idle.Load() > 0 && e.evict(t) {
			return true
		}
	}
	return false
}

// clientTLS is the TLS configuration of an endpoint.
type clientTLS struct{ config *tls.Config }

// start begins a handshake on a connected raw. done runs on the loop afterwards, with an
// error if the backend selected another protocol.
func (c *clientTLS) start(t *thread, raw *loop.Conn, u loop.User, done func(err error)) *tlsConn {
	var secure *tlsConn
	secure = dialTLS(t.loop, t.engine.handshakes, raw, c.config, func(err error) {
		if err == nil {
			err = c.checkProtocol(secure.protocol())
		}
		done(err)
	})
	secure.SetUser(u)

	return secure
}

// checkProtocol compares the protocol that the backend selected by ALPN with the pool's. A
// backend without ALPN uses HTTP/1.
func (c *clientTLS) checkProtocol(protocol string) error {
	if want := c.config.NextProtos[0]; want != "http/1.1" && protocol != want {
		return fmt.Errorf("backend negotiated the protocol %q instead of %s", protocol, want)
	}
	return nil
}

// tlsError returns the error of an attempt whose handshake failed. If the proxy has too
// many handshakes in progress, the backend is not at fault.
func tlsError(err error) *Error {
	if errors.Is(err, errTooManyHandshakes) {
		return &Error{Status: 503, Reason: lb.Overload, Err: err}
	}
	return &Error{Status: 502, Source: FromUpstream, Reason: lb.UpstreamTLS, Err: err, Failure: FailedConnect}
}
