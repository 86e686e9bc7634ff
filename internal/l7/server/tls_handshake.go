package server

import (
	"crypto/tls"
	"errors"
	"net/netip"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/l7/certs"
	"github.com/cirque-lb/lb/internal/l7/engine"
	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/loop"
	"github.com/cirque-lb/lb/internal/l7/tlsconn"
)

// HandshakeConn is a client connection during its TLS handshake.
type HandshakeConn struct {
	Raw       loop.Conn
	Transport *tlsconn.Conn
	thread    *Thread
	client    *Client
	timer     loop.Timer
	listIndex int32 // position in Thread.Clients
	closed    bool
	// hasRoutes is set if the listener serves HTTP. Otherwise the decrypted stream is relayed to a pool.
	hasRoutes bool
}

// serveTLS starts the handshake with a client. Afterwards it serves HTTP/1 or HTTP/2, whichever was negotiated, or
// connects the client to a backend. received holds any bytes that were already read from the client.
func (t *Thread) serveTLS(fd int, client *Client, l *engine.Listener, received []byte) {
	s := &HandshakeConn{thread: t, client: client, hasRoutes: l.Config.Protocol.HasRoutes()}
	if err := s.Raw.Init(t.Loop, fd, nil); err != nil {
		client.closed()
		return
	}
	takeOver := t.Engine.View.Load().Config.Workers.RecordLayer
	s.Transport = l.Secure.Accept(t.Handshakes, &s.Raw, takeOver, fairshare.Of(client.peer()), s.handshakeDone)
	t.Clients.add(s)
	t.Loop.Set(&s.timer, t.Server.Timeouts.Handshake, s)
	if len(received) > 0 {
		s.Transport.Received(received)
	}
}

// handshakeDone handles the end of the handshake.
func (s *HandshakeConn) handshakeDone(err error) {
	if err == nil {
		s.client.security = s.thread.securities.Share(s.Transport.Security())
		if s.client.security.ALPN != certs.ACMETLS {
			err = s.thread.admitsAfterHandshake(s.client)
		}
	}
	if err != nil {
		s.fail(err)
		return
	}
	s.unregister()
	s.thread.CountHandshake(s.client.Listener, s.client.security.ServerName, s.client.addr, "")
	if why := s.Transport.Fallback(); why != "" {
		s.thread.Tally.Event("lbd_tls_fallbacks_total", "peer", "client", "reason", why)
	}
	switch protocol := s.client.security.ALPN; {
	case protocol == certs.ACMETLS: // an ACME challenge, which needs only the handshake
		s.Transport.Finish()
		s.client.closed()
	case !s.hasRoutes:
		s.thread.serveDecrypted(s.Transport, s.client, nil)
	case protocol == "h2":
		s.thread.serveH2(s.Transport, s.client, nil)
	default:
		s.thread.serveH1TLS(s.Transport, s.client)
	}
}

// fail closes the connection after a failed handshake. crypto/tls has already sent the
// alert.
func (s *HandshakeConn) fail(err error) {
	s.unregister()
	s.thread.handshakeFailed(s.client, s.Transport.RequestedName(), failureReason(err), err)
	var header tls.RecordHeaderError
	if errors.As(err, &header) && header.Conn != nil && s.hasRoutes && looksLikeHTTP(header.RecordHeader) {
		s.Raw.Write([]byte("HTTP/1.0 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\nThis port requires HTTPS.\n"))
	}
	s.Transport.Finish()
	s.client.closed()
}

func looksLikeHTTP(header [5]byte) bool {
	switch string(header[:]) {
	case "GET /", "HEAD ", "POST ", "PUT /", "OPTIO", "DELET", "PATCH":
		return true
	}
	return false
}

// unregister removes the connection from the list of its thread.
func (s *HandshakeConn) unregister() {
	s.closed = true
	s.thread.Loop.Stop(&s.timer)
	s.thread.Clients.remove(s)
}

// Expired implements loop.Expirer: the handshake takes too long.
func (s *HandshakeConn) Expired(*loop.Timer) {
	if s.thread.ExcusesSilence() {
		s.thread.Loop.Set(&s.timer, s.thread.Server.Timeouts.Handshake, s)
		return
	}
	s.thread.handshakeFailed(s.client, s.Transport.RequestedName(), string(lb.ClientTimeout), errSlowHandshake)
	s.ForceClose()
}

var errSlowHandshake = errors.New("the client did not complete the handshake in time, so lbd closed the connection")

// Drain does nothing. During a drain, the connection will close after its first response anyway.
func (s *HandshakeConn) Drain() {}

func (s *HandshakeConn) clientAddr() netip.AddrPort { return s.client.peer() }

func (s *HandshakeConn) ForceClose() {
	if !s.closed {
		s.unregister()
		s.Transport.Close()
		s.client.closed()
	}
}

func (s *HandshakeConn) index() *int32 { return &s.listIndex }

func (s *HandshakeConn) clientInfo() *Client { return s.client }

// The methods below implement l7.Session.TLS. They build the state on each call, so that idle connections keep no copy.

func (s *ServerH1) TLS() *tls.ConnectionState  { return stateOf(s.Transport) }
func (st *StreamH2) TLS() *tls.ConnectionState { return stateOf(st.Conn.transport) }
func (st *streamH3) TLS() *tls.ConnectionState { return new(st.conn.Conn.TLS()) }

func stateOf(t loop.Transport) *tls.ConnectionState {
	if c, ok := t.(*tlsconn.Conn); ok {
		return new(c.State())
	}
	return nil
}
