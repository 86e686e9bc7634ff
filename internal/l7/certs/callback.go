package certs

import (
	"crypto/tls"
	"net"
	"slices"

	"github.com/cirque-lb/lb/internal/l7/fairshare"
	"github.com/cirque-lb/lb/internal/l7/tlsconn"
)

// maxCallbacks is a soft limit on the handshakes in one worker that are waiting for a certificate callback; see
// AskFirst. Once the limit is reached, only clients with few waiting handshakes may add more.
const maxCallbacks = 1024

// AskFirst registers a certificate callback, which is tried before the configured certificates; see
// config.ServerTLS.GetCertificate. Call it before the first handshake.
func (s *Server) AskFirst(get func(*tls.ClientHelloInfo) (*tls.Certificate, error)) {
	s.sources = slices.Insert(s.sources, 0, get)
}

// certificateFor implements tls.Config.GetCertificate.
func (s *Server) certificateFor(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	c, err := s.findCertificate(hello)
	if wire, isTCP := hello.Conn.(*tlsconn.Wire); isTCP && c != nil {
		if !s.allowsCBC && needsCBC(hello, c) {
			wire.NoteCause(ErrNeedsCBC) // returning the error would send the client internal_error in place of handshake_failure
		}
		c = wire.LimitSignature(c)
	}
	return c, err
}

func (s *Server) findCertificate(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	for _, get := range s.sources {
		c, err := s.store.ask(get, hello)
		if c != nil || err != nil {
			return c, err
		}
	}
	return s.Names.GetCertificate(hello)
}

// ask calls a certificate callback registered with AskFirst. It may block.
func (st *State) ask(get func(*tls.ClientHelloInfo) (*tls.Certificate, error), hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	var owner fairshare.Client
	wire, isTCP := hello.Conn.(*tlsconn.Wire)
	if isTCP {
		owner = wire.Owner
	} else {
		owner = fairshare.Of(hello.Conn.RemoteAddr().(*net.UDPAddr).AddrPort())
	}
	if !st.callbacks.Acquire(owner, maxCallbacks) {
		return nil, tlsconn.ErrTooManyHandshakes
	}
	defer st.callbacks.Release(owner)
	if !isTCP { // a QUIC handshake has a goroutine of its own
		return get(hello)
	}
	var found *tls.Certificate
	var err error
	wire.Await(func() { found, err = get(hello) })
	return found, err
}
