package server

import (
	"crypto/tls"

	"github.com/cirque-lb/lb/l7/internal/loop"
	"github.com/cirque-lb/lb/l7/internal/tlsconn"
)

// The methods of this file serve l7.Session.TLS. They build the state for each call, so that idle connections keep no
// copy. A Blocking filter calls them off the loop: the fields that they read do not change during an exchange.

func (s *ServerH1) TLS() *tls.ConnectionState  { return stateOf(s.Transport) }
func (st *StreamH2) TLS() *tls.ConnectionState { return stateOf(st.C.transport) }
func (st *streamH3) TLS() *tls.ConnectionState { return new(st.c.Conn.TLS()) }

func stateOf(t loop.Transport) *tls.ConnectionState {
	if c, ok := t.(*tlsconn.Conn); ok {
		return new(c.State())
	}
	return nil
}
