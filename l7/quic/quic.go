// Package quic serves QUIC connections to an event loop. It is the only package that uses
// quic-go, so another transport can replace that.
//
// A Socket accepts connections. Goroutines of this package read and write their streams, and call
// the owner on its loop: Options.Accepted for a new connection, then the methods of ConnUser and
// StreamUser. The methods of Conn and Stream belong to the loop, and do not block. Start reading
// at Serve.
package quic

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	quicgo "github.com/quic-go/quic-go"
)

// Options configures a Socket. All fields but ResetKey are needed.
type Options struct {
	// TLS is the configuration of the handshakes. Context returns the values of its ClientHelloInfo.
	TLS *tls.Config
	// Loop is the event loop of the owner.
	Loop Loop
	// Admit decides about a new connection before its handshake. Any goroutine may call it.
	Admit func(peer netip.AddrPort) bool
	// Accepted receives a connection after its handshake. It sets a user, or closes the connection.
	Accepted func(*Conn)
	// Failed reports a handshake that was begun and has failed. Any goroutine may call it.
	Failed func(err error)
	// Retried reports that a client has to prove its address first. Any goroutine may call it.
	Retried func()

	Handshake time.Duration // limit for the handshake
	Idle      time.Duration // connections without packets for this time end
	Requests  int           // bidirectional streams that a client may open at the same time

	// NewID generates connection IDs. Any goroutine may call it.
	NewID func() [IDLength]byte
	// ResetKey derives the tokens of stateless resets; nil: none are sent.
	ResetKey *[32]byte
}

// Loop is the part of an event loop that a Socket uses.
type Loop interface {
	// Post runs a function on the loop, after earlier ones. It does not wait.
	Post(func())
	// Append appends p to b, which is nil or an earlier result. Recycle takes that back.
	Append(b, p []byte) []byte
	Recycle(b []byte)
	// Now returns a monotonic time.
	Now() time.Duration
}

// Receive windows. Unread data of a client takes at most this memory.
const (
	firstStreamWindow = 64 << 10
	streamWindow      = 256 << 10
	firstConnWindow   = 128 << 10
	connWindow        = 8 << 20
)

// maxControlStreams is the number of unidirectional streams of a client. HTTP/3 needs three; the
// others allow for extensions.
const maxControlStreams = 8

// maxHandshakes is how many handshakes of a socket may be unfinished. Further clients must first
// prove their address by a Retry, so that forged packets cause no handshake. Twice as many are the
// limit.
const maxHandshakes = 512

// Socket is a UDP socket that serves connections.
type Socket struct {
	options   Options
	transport quicgo.Transport
	listener  *quicgo.Listener
	packets   net.PacketConn

	handshakes atomic.Int64 // unfinished
	refusing   atomic.Bool
	leaving    sync.WaitGroup // connections that Conn.Close ends
	closing    sync.Once
}

// Serve serves connections on a duplicate of a bound UDP socket.
func Serve(fd int, o Options) (*Socket, error) {
	packets, err := openUDP(fd)
	if err != nil {
		return nil, fmt.Errorf("use a socket for QUIC: %w", err)
	}
	s := &Socket{options: o, packets: packets}
	s.transport = quicgo.Transport{
		Conn: packets, ConnectionIDGenerator: generator(o.NewID), StatelessResetKey: (*quicgo.StatelessResetKey)(o.ResetKey),
		VerifySourceAddress: s.needsRetry, ConnContext: s.begin,
	}
	s.listener, err = s.transport.Listen(o.TLS, &quicgo.Config{
		HandshakeIdleTimeout: o.Handshake / 2, // quic-go ends a handshake after twice this time
		MaxIdleTimeout:       o.Idle, MaxIncomingStreams: int64(o.Requests), MaxIncomingUniStreams: maxControlStreams,
		InitialStreamReceiveWindow: firstStreamWindow, MaxStreamReceiveWindow: streamWindow,
		InitialConnectionReceiveWindow: firstConnWindow, MaxConnectionReceiveWindow: connWindow,
		RequireStreamCreditRelease: true,
	})
	if err != nil {
		packets.Close()
		return nil, fmt.Errorf("serve QUIC: %w", err)
	}
	go s.runAccept()
	return s, nil
}

// IDLength is the length of connection IDs, in bytes.
const IDLength = 12

// generator implements quicgo.ConnectionIDGenerator.
type generator func() [IDLength]byte

func (g generator) GenerateConnectionID() (quicgo.ConnectionID, error) {
	id := g()
	return quicgo.ConnectionIDFromBytes(id[:]), nil
}

func (generator) ConnectionIDLen() int { return IDLength }

var errRefused = errors.New("connection refused")

// needsRetry implements quicgo.Transport.VerifySourceAddress.
func (s *Socket) needsRetry(net.Addr) bool {
	if s.handshakes.Load() < maxHandshakes {
		return false
	}
	s.options.Retried()
	return true
}

// begin implements quicgo.Transport.ConnContext: a handshake begins.
func (s *Socket) begin(ctx context.Context, client *quicgo.ClientInfo) (context.Context, error) {
	peer := addrPort(client.RemoteAddr)
	if s.refusing.Load() || s.handshakes.Load() >= 2*maxHandshakes || !s.options.Admit(peer) {
		return nil, errRefused
	}
	s.handshakes.Add(1)
	h := new(handshake)
	ctx = context.WithValue(ctx, handshakeKey{}, h)
	context.AfterFunc(ctx, func() {
		if h.end() {
			s.handshakes.Add(-1)
			s.options.Failed(context.Cause(ctx))
		}
	})
	return ctx, nil
}

// handshake is an unfinished handshake.
type handshake struct{ ended atomic.Bool }

type handshakeKey struct{}

// end reports whether this call ended the handshake.
func (h *handshake) end() bool { return !h.ended.Swap(true) }

// runAccept passes connections to the owner until Close.
func (s *Socket) runAccept() {
	for {
		raw, err := s.listener.Accept(context.Background())
		if err != nil {
			return
		}
		counted := raw.Context().Value(handshakeKey{}).(*handshake).end()
		c := &Conn{socket: s, raw: raw}
		s.options.Loop.Post(func() {
			c.start()
			if counted { // only now, so that the owner never misses a connection
				s.handshakes.Add(-1)
			}
		})
	}
}

// Refuse makes the socket refuse new connections, so that clients use TCP at once. Open connections
// continue.
func (s *Socket) Refuse() { s.refusing.Store(true) }

// Handshakes returns the number of unfinished handshakes.
func (s *Socket) Handshakes() int { return int(s.handshakes.Load()) }

// LocalAddr returns the address of the socket.
func (s *Socket) LocalAddr() netip.AddrPort { return addrPort(s.packets.LocalAddr()) }

// Close closes the socket, without waiting for that. The owner has closed all connections before.
func (s *Socket) Close() {
	s.closing.Do(func() {
		go func() {
			s.leaving.Wait()
			s.transport.Close()
			s.packets.Close()
		}()
	})
}

func addrPort(a net.Addr) netip.AddrPort {
	if u, ok := a.(*net.UDPAddr); ok {
		p := u.AddrPort()
		return netip.AddrPortFrom(p.Addr().Unmap(), p.Port())
	}
	return netip.AddrPort{}
}
