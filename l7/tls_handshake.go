package l7

import (
	"crypto/tls"
	"errors"
	"net"
	"net/netip"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/l7/internal/loop"
	"github.com/cirque-lb/lb/l7/share"
)

// handshakeConn is a client connection during its TLS handshake.
type handshakeConn struct {
	raw       loop.Conn
	transport *tlsConn
	thread    *serverThread
	client    *client
	timer     loop.Timer
	listIndex int // in thread.clients
	closed    bool
	hasRoutes bool // otherwise a pool receives the decrypted stream
}

// serveTLS starts the handshake with a client. Afterwards it serves HTTP/1 or HTTP/2,
// whichever was negotiated, or connects the client to a backend. received has the bytes of
// the client that were read already.
func (t *serverThread) serveTLS(fd int, client *client, l *listener, received []byte) {
	s := &handshakeConn{thread: t, client: client, hasRoutes: l.config.Protocol.HasRoutes()}
	if err := s.raw.Init(t.loop, fd, nil); err != nil {
		client.closed()
		return
	}
	s.transport = l.secure.accept(t.loop, t.engine.handshakes, &s.raw, share.Of(client.peer()), s.handshakeDone)
	t.clients.add(s)
	t.loop.Set(&s.timer, t.server.timeouts.handshake, s)
	if len(received) > 0 {
		s.transport.Received(received)
	}
}

// handshakeDone handles the end of the handshake.
func (s *handshakeConn) handshakeDone(err error) {
	if err != nil {
		s.fail(err)
		return
	}
	s.unregister()
	s.client.security = s.transport.security()
	switch protocol := s.client.security.ALPN; {
	case protocol == acmeTLS: // the CA has seen the certificate
		s.transport.Finish()
		s.client.closed()
	case !s.hasRoutes:
		s.thread.serveDecrypted(s.transport, s.client)
	case protocol == "h2":
		s.thread.serveH2(s.transport, s.client, nil)
	default:
		s.thread.serveH1TLS(s.transport, s.client)
	}
}

// fail closes the connection after a failed handshake. crypto/tls has already sent the
// alert.
func (s *handshakeConn) fail(err error) {
	s.unregister()
	s.thread.handshakeFailed(s.client, failureReason(err), err)
	var header tls.RecordHeaderError
	if errors.As(err, &header) && header.Conn != nil && s.hasRoutes && looksLikeHTTP(header.RecordHeader) {
		s.raw.Write([]byte("HTTP/1.0 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\nThis port requires HTTPS.\n"))
	}
	s.transport.Finish()
	s.client.closed()
}

// handshakeFailed counts a failed handshake, and keeps it for operators unless the client left.
func (t *serverThread) handshakeFailed(c *client, why string, err error) {
	t.tally.event("lbd_tls_handshake_failures_total", "listener", c.listener, "reason", why)
	if why != "client_abort" {
		t.malformed.add(stats.Rejection{Time: t.loop.Time(), Listener: strings.Clone(c.listener), Client: c.peer(),
			Version: "TLS", Reason: lb.TLSHandshake, Error: err.Error()})
	}
}

// failureReason returns the metric label for an error of a handshake.
func failureReason(err error) string {
	var certificate *tls.CertificateVerificationError
	var alert *net.OpError
	switch {
	case errors.Is(err, errTruncated), errors.Is(err, unix.ECONNRESET):
		return "client_abort"
	case errors.Is(err, errTooManyHandshakes):
		return string(lb.Overload)
	case errors.As(err, &certificate), strings.Contains(err.Error(), "didn't provide a certificate"): // the error has no type
		return "certificate"
	case errors.As(err, &alert) && alert.Op == "remote error":
		return "alert" // the client rejected the handshake
	}
	return "protocol"
}

func looksLikeHTTP(header [5]byte) bool {
	switch string(header[:]) {
	case "GET /", "HEAD ", "POST ", "PUT /", "OPTIO", "DELET", "PATCH":
		return true
	}
	return false
}

// unregister removes the connection from the list of its thread.
func (s *handshakeConn) unregister() {
	s.closed = true
	s.thread.loop.Stop(&s.timer)
	s.thread.clients.remove(s)
}

// Expired implements loop.Expirer: the handshake takes too long.
func (s *handshakeConn) Expired(*loop.Timer) {
	s.thread.tally.event("lbd_tls_handshake_failures_total", "listener", s.client.listener, "reason", string(lb.ClientTimeout))
	s.forceClose()
}

func (s *handshakeConn) drain() {} // the first response closes the connection

func (s *handshakeConn) clientAddr() netip.AddrPort { return s.client.peer() }

func (s *handshakeConn) forceClose() {
	if !s.closed {
		s.unregister()
		s.transport.Close()
		s.client.closed()
	}
}

func (s *handshakeConn) index() *int { return &s.listIndex }

func (s *handshakeConn) clientInfo() *client { return s.client }
