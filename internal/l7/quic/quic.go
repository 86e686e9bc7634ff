// Package quic connects quic-go, whose calls block, to an event loop, which must not block. It is the only package
// that uses quic-go, so that another QUIC library can replace it here.
//
// A Socket accepts connections. Goroutines of this package read and write their streams, and call
// the owner on its loop: Options.Accepted for a new connection, then the methods of ConnUser and
// StreamUser. The methods of Conn and Stream belong to the loop, and do not block. Start reading
// at Serve.
package quic

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/tls"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	quicgo "github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/qlogwriter"
)

// Options configures a Socket. The socket calls Accepted on the loop, and the other functions on any
// goroutine.
type Options struct {
	// TLS is the configuration of the handshakes.
	TLS *tls.Config
	// Loop is the event loop of the owner.
	Loop Loop
	// Budget bounds the unread input of the connections. If nil, each has only its own limit.
	Budget *Budget
	// Drops reports whether a packet from a source is dropped unread. It may be nil.
	Drops func(source netip.Addr) bool
	// Admit returns the policy for a client before its handshake. It is called several times for each connection
	// attempt.
	Admit func(peer netip.AddrPort) Policy
	// Accepted receives a connection after its handshake, or with its early data. It must call
	// Conn.SetUser or Conn.Refuse.
	Accepted func(*Conn)
	// Count reports the result of each attempt to connect.
	Count func(Result)
	// Failed is called when a handshake fails with a TLS alert.
	Failed func(Failure)
	// Evicted is called when the Budget has closed a connection, even one that was not yet passed to Accepted.
	Evicted func()

	Handshake time.Duration // limit for the handshake
	Idle      time.Duration // a connection is closed after this long without packets

	// Secret is used to derive the keys for stateless resets and for the tokens that prove a client's address. Sockets
	// with the same secret accept each other's tokens.
	Secret []byte
	// Node distinguishes the hosts that have the same secret.
	Node uint32
	// NewID generates a connection ID that contains the number of a socket.
	NewID func(socket uint16) [IDLength]byte
	// Generated reports whether an ID came from NewID for the given socket. The socket needs it in order to answer very
	// small packets with a stateless reset; see shortResets. If Generated is nil, those resets are not sent.
	Generated func(id [IDLength]byte, socket uint16) bool
	// Steered is true if a BPF program steers packets by connection ID. This socket then gets the packets whose ID
	// contains Options.Number. Otherwise the sockets that share an address choose their own numbers, and forward
	// packets to each other.
	Steered bool
	Number  uint16
	// SocketOf returns the socket number in a connection ID, or false if this node did not generate the ID.
	SocketOf func(id [IDLength]byte) (uint16, bool)
	// Forwarded is called for each packet that belongs to another socket. sent is false if the packet was dropped
	// rather than forwarded.
	Forwarded func(sent bool)
}

// Loop is the part of an event loop that a Socket uses.
type Loop interface {
	// Post runs a function on the loop, after earlier ones. It does not wait.
	Post(func())
	// Append appends p to the buffer b, which must be nil or come from an earlier Append. Recycle frees the buffer.
	Append(b, p []byte) []byte
	Recycle(b []byte)
	// Now returns a monotonic time.
	Now() time.Duration
}

// These are the initial and maximum receive windows. A window grows as long as its data is read quickly and the Budget
// has room. A paused stream's unread data uses up part of the connection's window. So connWindow is large enough to let
// other streams continue while 24 streams are paused.
const (
	firstStreamWindow = 32 << 10
	streamWindow      = 256 << 10
	firstConnWindow   = 1 << 20
	connWindow        = 8 << 20
)

// A client with a long round-trip time needs larger windows. So if the Budget has room when a client connects, its
// stream windows may grow up to maxStreamWindow. The connection's window is then pausedStreams times the stream window.
// It has that size from the start, because quic-go cannot enlarge it once the connection is blocked. quic-go cannot
// shrink a window either.
const maxStreamWindow, pausedStreams = 6 << 20, 16

// maxControlStreams is the number of unidirectional streams of a client. HTTP/3 needs three; the
// others allow for extensions.
const maxControlStreams = 8

// Socket is a UDP socket that serves connections.
type Socket struct {
	options   Options
	transport quicgo.Transport
	packets   net.PacketConn

	handshakes handshakeCounts
	refusing   atomic.Bool
	leaving    sync.WaitGroup // goroutines started by Conn.Close
	closing    sync.Once
}

// Serve serves connections on a duplicate of a bound UDP socket.
func Serve(fd int, o Options) (*Socket, error) {
	packets, err := openUDP(fd)
	if err != nil {
		return nil, fmt.Errorf("use a socket for QUIC: %w", err)
	}
	if o.Budget == nil {
		o.Budget = new(Budget)
	}
	packets.drops = o.Drops
	s := &Socket{options: o, packets: packets}
	if o.Steered {
		packets.accepts = s.accepts
	} else {
		f, err := newForwarder(packets, siblings(s.LocalAddr().String()), &s.options)
		if err != nil {
			packets.Close()
			return nil, err
		}
		s.packets, o.Number = f, f.inbox.number
	}
	packets.resets.key = o.resetKey(s.LocalAddr())
	if o.Generated != nil {
		packets.resets.owns = func(id [IDLength]byte) bool { return o.Generated(id, o.Number) }
	}
	s.transport = quicgo.Transport{
		Conn: s.packets, ConnectionIDGenerator: generator(func() [IDLength]byte { return o.NewID(o.Number) }),
		StatelessResetKey:   (*quicgo.StatelessResetKey)(packets.resets.key),
		TokenGeneratorKey:   (*quicgo.TokenGeneratorKey)(deriveKey(o.Secret, "tokens")),
		VerifySourceAddress: s.needsRetry, ConnContext: s.begin,
	}
	listener, err := s.transport.ListenEarly(o.TLS, s.config())
	if err != nil {
		s.packets.Close()
		return nil, fmt.Errorf("serve QUIC: %w", err)
	}
	go s.runAccept(listener)
	return s, nil
}

// accepts reports whether this socket can serve a packet that BPF steered to it. If not, the caller must drop the
// packet, and the client will retransmit it. If quic-go got such a packet, it would kill the client's connection by
// answering with a stateless reset or CONNECTION_REFUSED.
func (s *Socket) accepts(id []byte, longHeader bool) bool {
	accepted := longHeader && !s.refusing.Load()
	if len(id) == IDLength {
		if number, found := s.options.SocketOf([IDLength]byte(id)); found {
			accepted = number == s.options.Number
		}
	}
	if !accepted {
		s.options.Forwarded(false)
	}
	return accepted
}

func (s *Socket) config() *quicgo.Config {
	o := &s.options
	return &quicgo.Config{
		HandshakeIdleTimeout: o.Handshake / 2, // quic-go ends a handshake after twice this time
		MaxIdleTimeout:       o.Idle, MaxIncomingUniStreams: maxControlStreams,
		InitialStreamReceiveWindow: firstStreamWindow, MaxStreamReceiveWindow: streamWindow,
		InitialConnectionReceiveWindow: firstConnWindow, MaxConnectionReceiveWindow: connWindow,
		RequireStreamCreditRelease: true, GetConfigForClient: s.configFor,
		Tracer: func(ctx context.Context, _ bool, _ quicgo.ConnectionID) qlogwriter.Trace {
			return handshakeOf(ctx).unread
		},
		AllowConnectionWindowIncrease: func(c *quicgo.Conn, _ uint64) bool {
			return o.Budget.mayGrow(&handshakeOf(c.Context()).unread.charge)
		},
	}
}

// resetKey returns the key for stateless resets. Each local address has its own key. With a common key, an attacker
// could send a victim's connection ID to another of our addresses. The reset sent in reply would contain the token that
// ends the victim's connection (RFC 9000, section 21.11). A wildcard such as :443 stands for different addresses on
// each node, so its key also depends on the node.
func (o *Options) resetKey(local netip.AddrPort) []byte {
	purpose := "resets at " + local.String()
	if local.Addr().IsUnspecified() {
		purpose += fmt.Sprintf(" of node %d", o.Node)
	}
	return deriveKey(o.Secret, purpose)
}

// deriveKey returns a key of 32 bytes.
func deriveKey(secret []byte, purpose string) []byte {
	mac := hmac.New(sha256.New, secret)
	mac.Write([]byte(purpose))
	return mac.Sum(nil)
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

// Leave makes the socket forward new connections to other sockets on the same address, if any of those accepts
// connections. With Options.Steered, the kernel redirects new connections instead.
func (s *Socket) Leave() {
	if f, ok := s.packets.(*forwarder); ok {
		f.leave()
	}
}

// Refuse makes the socket refuse new connections, so that clients use TCP at once. Open connections
// continue.
func (s *Socket) Refuse() { s.refusing.Store(true) }

// LocalAddr returns the address of the socket.
func (s *Socket) LocalAddr() netip.AddrPort { return addrPort(s.packets.LocalAddr()) }

// Close closes the socket in the background. Connections that the owner has not closed end without notice to their clients.
func (s *Socket) Close() {
	s.closing.Do(func() {
		go func() {
			s.leaving.Wait()
			// Close the socket first. The transport tries to interrupt its read by setting a deadline, but a forwarder
			// ignores deadlines.
			s.packets.Close()
			s.transport.Close()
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
