package quic

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"net"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	quicgo "github.com/quic-go/quic-go"

	"github.com/cirque-lb/lb/internal/testing/certtest"
)

// directLoop runs functions at once.
type directLoop struct{ Loop }

func (directLoop) Post(f func()) { f() }

func serveTest(t *testing.T, count func(Result)) (s *Socket) {
	o := Options{
		TLS:  &tls.Config{Certificates: []tls.Certificate{certtest.SelfSigned(time.Hour, "a.example").TLS()}, NextProtos: []string{"h3"}},
		Loop: directLoop{}, Accepted: func(*Conn) {}, Count: count, Steered: true, Handshake: time.Minute,
		Admit:    func(peer netip.AddrPort) Policy { return Policy{Client: peer.Addr()} },
		NewID:    func(uint16) (id [IDLength]byte) { rand.Read(id[:]); return id },
		SocketOf: socketByDigit, Forwarded: func(bool) {}, Failed: func(Failure) {},
	}
	listenUDP(t, "127.0.0.1:0").raw.Control(func(fd uintptr) { s = must(Serve(int(fd), o)) })
	t.Cleanup(s.Close)
	return s
}

func TestClientsConnectDuringAFloodOfHandshakes(t *testing.T) {
	t.Parallel()
	var retried atomic.Bool
	s := serveTest(t, func(r Result) { retried.CompareAndSwap(false, r == ResultRetry) })
	flood := func(ip byte, proven bool) (begun int) {
		for range 2 * maxHandshakes {
			if _, err := s.begin(t.Context(),
				&quicgo.ClientInfo{RemoteAddr: &net.UDPAddr{IP: net.IPv4(127, 0, 0, ip)}, AddrVerified: proven}); err == nil {
				begun++
			}
		}
		return begun
	}
	connect := func(ip string) error {
		socket := must(net.ListenPacket("udp", ip+":0"))
		defer socket.Close()
		config := &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"h3"}}
		_, err := quicgo.Dial(t.Context(), socket, s.packets.LocalAddr(), config, &quicgo.Config{HandshakeIdleTimeout: time.Minute})
		return err
	}
	if forged, proven := flood(1, false), flood(2, true); forged != busyHandshakes || proven != clientHandshakes {
		t.Errorf("a forged address began %d handshakes, then a proven one %d", forged, proven)
	}
	if err := connect("127.0.0.2"); err == nil || !strings.Contains(err.Error(), "CONNECTION_REFUSED") {
		t.Errorf("the attacker got %v", err)
	}
	if err := connect("127.0.0.1"); err != nil || !retried.Load() {
		t.Errorf("the owner of the forged address got %v; Retry: %v", err, retried.Load())
	}
	for ip := range byte(20) {
		flood(3+ip, true)
	}
	if n := s.Handshakes(); n > maxHandshakes {
		t.Errorf("%d handshakes are unfinished", n)
	}
}

func TestFailedHandshakesFreeTheirPermit(t *testing.T) {
	t.Parallel()
	results := make(chan Result)
	s := serveTest(t, func(r Result) { results <- r })
	ctx, end := context.WithCancelCause(t.Context())
	must(s.begin(ctx, &quicgo.ClientInfo{RemoteAddr: s.packets.LocalAddr(), AddrVerified: true}))
	end(&quicgo.HandshakeTimeoutError{})
	if r := <-results; r != ResultTimeout || s.Handshakes() != 0 || len(s.handshakes.byClient) != 0 {
		t.Errorf("got %s, and %v remain", r, s.handshakes.byClient)
	}
}

func TestNodesShareNoResetKeyForWildcards(t *testing.T) {
	t.Parallel()
	a, b := Options{Node: 1}, Options{Node: 2}
	for bind, want := range map[string]bool{"192.0.2.1:443": true, "0.0.0.0:443": false, "[::]:443": false} {
		local := netip.MustParseAddrPort(bind)
		if shared := bytes.Equal(a.resetKey(local), b.resetKey(local)); shared != want {
			t.Errorf("%s: the key is shared: %v", bind, shared)
		}
	}
}

func TestResetsAreShortAndValidForOneAddress(t *testing.T) {
	t.Parallel()
	client, unknown := listenUDP(t, "127.0.0.1:0"), []byte(strings.Repeat("A", 50))
	token := func(s *Socket) string {
		client.WriteTo(unknown, s.packets.LocalAddr())
		reset := must(client.read()).data
		if len(reset) >= len(unknown) {
			t.Errorf("%d bytes caused %d", len(unknown), len(reset))
		}
		return string(reset[len(reset)-16:])
	}
	a, b := serveTest(t, nil), serveTest(t, nil)
	if first := token(a); first != token(a) || first == token(b) {
		t.Error("the token does not depend on exactly the ID and the address")
	}
}

func TestTheOwnerOfManyIPv6NetworksLeavesHandshakesForOthers(t *testing.T) {
	t.Parallel()
	var c handshakeCounts
	for n := range maxHandshakes {
		c.add(netip.AddrFrom16([16]byte{0x20, 1, 0xd, 0xb8, 0, 1, byte(n >> 8), byte(n)}))
	}
	if !c.add(netip.MustParseAddr("2001:db8:2::")) {
		t.Error("another client was rejected")
	}
}
