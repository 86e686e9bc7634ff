// Package quictest has the socket of a QUIC client whose port changes, as it does when a NAT
// forgets the client, and a relay that drops, delays and corrupts packets.
package quictest

import (
	"errors"
	"net"
	"sync"
	"time"
)

// Socket is a net.PacketConn on loopback. Move changes its port.
type Socket struct {
	mu  sync.Mutex
	now *net.UDPConn
}

// Listen opens a socket on any port.
func Listen() (*Socket, error) {
	s := new(Socket)
	return s, s.Move()
}

// Move continues on another port. Packets to the old one are lost.
func (s *Socket) Move() error {
	next, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		return err
	}
	s.mu.Lock()
	old := s.now
	s.now = next
	s.mu.Unlock()
	if old != nil {
		return old.Close() // wakes ReadFrom
	}
	return nil
}

func (s *Socket) current() *net.UDPConn {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.now
}

// ReadFrom implements net.PacketConn.
func (s *Socket) ReadFrom(p []byte) (int, net.Addr, error) {
	for {
		u := s.current()
		n, from, err := u.ReadFrom(p)
		if errors.Is(err, net.ErrClosed) && u != s.current() {
			continue
		}
		return n, from, err
	}
}

// WriteTo implements net.PacketConn. A packet that is written during Move may be lost.
func (s *Socket) WriteTo(p []byte, to net.Addr) (int, error) {
	u := s.current()
	n, err := u.WriteTo(p, to)
	if errors.Is(err, net.ErrClosed) && u != s.current() {
		return len(p), nil
	}
	return n, err
}

// Close implements net.PacketConn.
func (s *Socket) Close() error { return s.current().Close() }

// LocalAddr implements net.PacketConn.
func (s *Socket) LocalAddr() net.Addr { return s.current().LocalAddr() }

// SetDeadline implements net.PacketConn. Move does not keep the time.
func (s *Socket) SetDeadline(at time.Time) error { return s.current().SetDeadline(at) }

// SetReadDeadline implements net.PacketConn. Move does not keep the time.
func (s *Socket) SetReadDeadline(at time.Time) error { return s.current().SetReadDeadline(at) }

// SetWriteDeadline implements net.PacketConn. Move does not keep the time.
func (s *Socket) SetWriteDeadline(at time.Time) error { return s.current().SetWriteDeadline(at) }
