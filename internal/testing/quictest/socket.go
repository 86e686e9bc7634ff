// Package quictest adds the faults that QUIC must survive and that loopback never has. Listen returns the socket of a client
// whose port changes, as it does when a NAT forgets the client. NewRelay drops, delays and corrupts the packets between a client
// and a server.
package quictest

import (
	"encoding/hex"
	"errors"
	"net"
	"sync"
	"syscall"
	"time"
)

// Socket is a net.PacketConn for IPv4. Move changes its port.
type Socket struct {
	mu      sync.Mutex
	now     *net.UDPConn
	id      [12]byte // the connection ID in the last packet with a short header
	address net.IP
}

// Listen opens a socket on any port of loopback.
func Listen() (*Socket, error) { return ListenOn(net.IPv4(127, 0, 0, 1)) }

// ListenOn opens a socket on any port of an address.
func ListenOn(address net.IP) (*Socket, error) {
	s := &Socket{address: address}
	return s, s.Move()
}

// Move continues on another port. Packets to the old one are lost.
func (s *Socket) Move() error {
	next, err := net.ListenUDP("udp4", &net.UDPAddr{IP: s.address})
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

// ID returns the connection ID of lbd that the client used last after its handshake, in hexadecimal.
func (s *Socket) ID() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return hex.EncodeToString(s.id[:])
}

// SyscallConn implements syscall.Conn. Without it, quic-go does not probe for larger packets.
func (s *Socket) SyscallConn() (syscall.RawConn, error) { return s.current().SyscallConn() }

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
	if len(p) > len(s.id) && p[0]&0x80 == 0 {
		s.mu.Lock()
		copy(s.id[:], p[1:])
		s.mu.Unlock()
	}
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
