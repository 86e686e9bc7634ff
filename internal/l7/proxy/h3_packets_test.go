package proxy

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/sha256"
	"crypto/subtle"
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	quicgo "github.com/quic-go/quic-go"

	"github.com/cirque-lb/lb/internal/l7/server"
	"github.com/cirque-lb/lb/internal/quicid"
	"github.com/cirque-lb/lb/internal/testing/quictest"
	"github.com/cirque-lb/lb/l7"
)

// packetsH3 continues the connection of a client from another port, with frames of its own.
type packetsH3 struct {
	*labH3
	socket     *net.UDPConn
	secret, id []byte
	number     uint32
}

// Write receives the key log of TLS.
func (c *packetsH3) Write(line []byte) (int, error) {
	fmt.Sscanf(string(line), "CLIENT_TRAFFIC_SECRET_0 %x %x", new([]byte), &c.secret)
	return len(line), nil
}

func startPacketsH3(t *testing.T) *packetsH3 {
	c := &packetsH3{labH3: startLabH3(t, labOptions{}, listenerTLS("", closedPort(t))), number: 1000}
	var err error
	c.socket, err = net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.MustParseAddrPort(c.udp)))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.socket.Close() })
	var id atomic.Value
	var replaced atomic.Bool
	c.relay(func(d *quictest.Datagram) {
		d.Drop = replaced.Load()
		if d.Up && d.Data[0]&0x80 == 0 {
			id.Store(d.Data[1 : 1+quicid.Len])
		}
	})
	config := c.tlsConfig()
	config.KeyLogWriter = c
	conn, err := quicgo.DialAddr(t.Context(), c.udp, config, &quicgo.Config{HandshakeIdleTimeout: patience, MaxIdleTimeout: 2 * patience})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.CloseWithError(0, "")
	if conn.ConnectionState().TLS.CipherSuite != tls.TLS_AES_128_GCM_SHA256 {
		t.Skip("needs a processor with AES")
	}
	for range 3 { // the client changes the ID after the handshake
		s := (&rawH3{conn: conn, ctx: t.Context()}).open(requestH3("GET", "/"))
		s.Close()
		io.ReadAll(s)
	}
	replaced.Store(true)
	c.id = id.Load().([]byte)
	return c
}

func (c *packetsH3) key(label string, length int) []byte {
	key, _ := hkdf.Expand(sha256.New, c.secret, fmt.Sprintf("\x00%c%ctls13 %s\x00", length, 6+len(label), label), length)
	return key
}

// send sends n packets with these frames (RFC 9001, section 5).
func (c *packetsH3) send(n int, frames string) {
	block, _ := aes.NewCipher(c.key("quic key", 16))
	aead, _ := cipher.NewGCM(block)
	headers, _ := aes.NewCipher(c.key("quic hp", 16))
	iv := c.key("quic iv", 12)
	for range n {
		c.number++
		head := binary.BigEndian.AppendUint32(append([]byte{0x43}, c.id...), c.number)
		number, nonce, mask := head[len(head)-4:], slices.Clone(iv), make([]byte, 16)
		subtle.XORBytes(nonce[8:], nonce[8:], number)
		sealed := aead.Seal(nil, nonce, []byte(frames), head)
		headers.Encrypt(mask, sealed)
		head[0] ^= mask[0] & 0x1f
		subtle.XORBytes(number, number, mask[1:])
		c.socket.Write(append(head, sealed...))
	}
}

// onServer calls f for the connection of the proxy, on its loop.
func (c *packetsH3) onServer(f func(*server.ServerH3)) {
	runOnLoop(c.lab, func() {
		c.proxy.server.Threads[0].Clients.Each(func(s server.ClientConn) { f(s.(*server.ServerH3)) })
	})
}

// survives sends packets until the proxy has received n in total, and runs its periodic check.
func (c *packetsH3) survives(n uint64, frames string) (open bool) {
	var received uint64
	c.await(func() bool {
		c.send(20, frames)
		c.onServer(func(s *server.ServerH3) { received, _ = s.Conn.Traffic() })
		return received >= n
	})
	c.onServer(func(s *server.ServerH3) { s.Expired(nil); open = s.State == server.OpenH3 })
	return open
}

func TestFloodsOfTransportFramesEndTheConnection(t *testing.T) {
	t.Parallel()
	padding := string(make([]byte, 1200)) // as RFC 9000, section 8.2.1, requires
	for name, frame := range map[string]string{"PING": "\x01", "PATH_CHALLENGE": "\x1a12345678" + padding} {
		t.Run(name, func(t *testing.T) {
			c := startPacketsH3(t)
			if !c.survives(100, frame) {
				t.Fatal("a few packets have ended the connection")
			}
			var before uint64
			c.onServer(func(s *server.ServerH3) {
				before = s.Packets
				s.Packets -= server.MaxPacketsH3 - 200 // as if most of the flood had arrived
			})
			if c.survives(before+201, frame) {
				t.Error("the connection is still open")
			}
		})
	}
}

func TestOptimisticAcknowledgementsEndTheConnection(t *testing.T) {
	t.Parallel()
	c := startPacketsH3(t)
	c.send(1, "\x02\x7f\xff\x00\x00\x00") // an ACK of packet 16383
	c.await(func() bool { return c.count("lbd_quic_connections") == 0 })
}

func TestDrainsWaitForResponsesThatTheTransportStillSends(t *testing.T) {
	t.Parallel()
	c := startIdleH3(t, "connections: 1") // in a shortage, only the output keeps the connection open
	c.onServer(func(s *server.ServerH3) {
		s.Drain()
		for range 3 * server.QuietChecksH3 {
			s.Sent = s.Conn.Sent() - server.FullPacketH3 // as if a packet had left since the last check
			s.Expired(nil)
		}
		if s.State != server.GoneAwayH3 {
			t.Error("the connection has ended while it was sending")
		}
	})
	c.await(func() (closed bool) {
		closed = true
		c.onServer(func(s *server.ServerH3) { s.Expired(nil); closed = s.State == server.ClosedH3 })
		return closed
	})
}

func TestADrainWaitsUntilAnUnreachableClientHasItsResponse(t *testing.T) {
	t.Parallel()
	var unreachable atomic.Bool
	body := strings.Repeat("x", 8000)
	respond := l7.Filter{Request: func(*l7.Session) (*l7.Response, error) {
		unreachable.Store(true)
		return &l7.Response{Body: []byte(body)}, nil
	}}
	document := strings.Replace(listenerTLS("", "127.0.0.1:1"), "protocol: https,", "protocol: https, filters: [respond],", 1)
	document = listening("connections: 1", document) // in a shortage, only the output keeps the connection open
	c := &packetsH3{labH3: startLabH3(t, labOptions{filters: map[string]l7.Filter{"respond": respond}}, document)}
	c.relay(func(d *quictest.Datagram) { d.Drop = !d.Up && unreachable.Load() })
	conn, err := quicgo.DialAddr(t.Context(), c.udp, c.tlsConfig(), &quicgo.Config{HandshakeIdleTimeout: patience})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.CloseWithError(0, "")
	stream := (&rawH3{conn: conn, ctx: t.Context()}).open(requestH3("GET", "/"))
	stream.Close()
	c.await(func() (sent bool) {
		c.onServer(func(s *server.ServerH3) { sent = len(s.Streams) == 0 && s.Conn.InFlight() >= int64(len(body)) })
		return sent
	})
	c.onServer(func(s *server.ServerH3) {
		s.Drain()
		for range 3 * server.QuietChecksH3 {
			s.Expired(nil)
		}
	})
	unreachable.Store(false)
	if got, err := io.ReadAll(stream); err != nil || !strings.HasSuffix(string(got), body) {
		t.Errorf("got %d of %d bytes: %v", len(got), len(body), err)
	}
}
