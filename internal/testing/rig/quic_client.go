package rig

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/netip"
	"os"
	"strings"
	"time"

	"github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/http3"

	"github.com/cirque-lb/lb/internal/testing/quictest"
)

// ErrGoAway means that a server has ended a connection in order, and did not process the request.
var ErrGoAway = errors.New("the server sent GOAWAY")

// QUICConn is one HTTP/3 connection. Unlike http3.Transport it repeats no request, so that each
// loss is visible.
type QUICConn struct {
	Socket    *quictest.Socket
	transport *quic.Transport // nil without connection IDs
	conn      *quic.Conn
	h3        *http3.ClientConn
}

// DialQUIC opens a connection to an IPv4 address. withIDs: the client has connection IDs of its own,
// as curl has; Chromium has none.
func DialQUIC(ctx context.Context, to netip.AddrPort, timeout time.Duration, withIDs bool) (*QUICConn, error) {
	os.Setenv("QUIC_GO_DISABLE_RECEIVE_BUFFER_WARNING", "true") // one connection needs no large buffer
	socket, err := quictest.ListenOn(net.IPv4zero)
	if err != nil {
		return nil, err
	}
	c, server := &QUICConn{Socket: socket}, net.UDPAddrFromAddrPort(to)
	secure := &tls.Config{InsecureSkipVerify: true, ServerName: "lab.example", NextProtos: []string{"h3"}}
	// A client that only waits for a response must send something from its new port.
	config := &quic.Config{KeepAlivePeriod: time.Second, HandshakeIdleTimeout: timeout, MaxIdleTimeout: time.Minute}
	if withIDs {
		c.transport = &quic.Transport{Conn: socket}
		c.conn, err = c.transport.Dial(ctx, server, secure, config)
	} else {
		c.conn, err = quic.Dial(ctx, socket, server, secure, config)
	}
	if err != nil {
		c.Close()
		return nil, err
	}
	c.h3 = (&http3.Transport{DisableCompression: true}).NewClientConn(c.conn)
	return c, nil
}

// RoundTrip implements http.RoundTripper. Its error is ErrGoAway if the client may repeat the request
// on another connection.
func (c *QUICConn) RoundTrip(r *http.Request) (*http.Response, error) {
	sent := false
	trace := &httptrace.ClientTrace{WroteHeaders: func() { sent = true }}
	res, err := c.h3.RoundTrip(r.WithContext(httptrace.WithClientTrace(r.Context(), trace)))
	if err == nil {
		return res, nil
	}
	unprocessed := strings.Contains(err.Error(), "connection in graceful shutdown") // quic-go does not export it
	if e, ok := errors.AsType[*http3.Error](err); ok {
		// After GOAWAY, quic-go itself may close the connection while it opens a stream.
		unprocessed = e.ErrorCode == http3.ErrCodeRequestRejected || e.ErrorCode == http3.ErrCodeNoError && !sent
	}
	if unprocessed {
		return nil, fmt.Errorf("%w: %w", ErrGoAway, err)
	}
	return nil, err
}

// IsReset reports whether an error is a stateless reset.
func IsReset(err error) bool {
	_, ok := errors.AsType[*quic.StatelessResetError](err)
	return ok
}

// Close ends the connection.
func (c *QUICConn) Close() {
	if c.conn != nil {
		c.conn.CloseWithError(quic.ApplicationErrorCode(http3.ErrCodeNoError), "")
	}
	c.Socket.Close()
	if c.transport != nil {
		c.transport.Close()
	}
}
