package quic

import (
	"net"
	"testing"
	"time"

	"golang.org/x/net/ipv4"
)

// sibling is a forwarder with a port of its own, so that a test selects the receiver of a packet.
type sibling struct {
	*forwarder
	served chan string
}

// socketByDigit reads IDs that begin with # and the digit of their socket.
func socketByDigit(id [IDLength]byte) (uint16, bool) { return uint16(id[1] - '0'), id[0] == '#' }

func startSibling(t *testing.T, group net.Addr) sibling {
	s := sibling{served: make(chan string, 1)}
	s.forwarder = must(newForwarder(listenUDP(t, "127.0.0.1:0"), siblings(group.String()), &Options{
		SocketOf:  socketByDigit,
		Forwarded: func(bool) {},
	}))
	t.Cleanup(func() { s.Close() })
	go func() {
		for m := []ipv4.Message{{Buffers: [][]byte{make([]byte, 100)}}}; ; {
			if _, err := s.ReadBatch(m, 0); err != nil {
				return
			}
			s.served <- m[0].Addr.String() + string(m[0].Buffers[0][:m[0].N])
		}
	}()
	return s
}

func TestPacketsReachTheSocketOfTheirConnection(t *testing.T) {
	t.Parallel()
	client := listenUDP(t, "127.0.0.1:0")
	check := func(name, packet string, receiver, owner sibling) {
		t.Helper()
		client.WriteTo([]byte(packet), receiver.LocalAddr())
		select {
		case got := <-owner.served:
			if got != client.LocalAddr().String()+packet {
				t.Fatalf("%s: got %q", name, got)
			}
		case <-time.After(30 * time.Second):
			t.Fatalf("%s: the packet has not arrived", name)
		}
	}
	const long, rest = "\xc0\x00\x00\x00\x01\x0c", ".........."
	a, b := startSibling(t, client.LocalAddr()), startSibling(t, client.LocalAddr())
	check("an own ID", "@#0"+rest, a, a)
	check("a sibling's ID", "@#1"+rest, a, b)
	check("a long header", long+"#0"+rest, b, a)
	check("a truncated ID", long+"#0"+rest[1:], b, b)
	check("an unused number", "@#7"+rest, a, a)
	check("a new client", long+"hi"+rest, a, a)
	a.leave()
	check("a new client during a drain", long+"hi"+rest, a, b)
	check("an old client during a drain", "@#0"+rest, b, a)
	b.leave()
	check("a drain without a successor", long+"hi"+rest, a, a)
	b.Close()
	check("a sibling that has ended", "@#1"+rest, a, a)
	check("its replacement", "@#1"+rest, a, startSibling(t, client.LocalAddr()))
}

func FuzzForwardedPackets(f *testing.F) {
	f.Add(packet{control: []byte("control"), data: []byte("\xc0\x00\x00\x00\x01\x08a new ID")}.appendTo(nil))
	f.Fuzz(func(t *testing.T, message []byte) {
		p, ok := parsePacket(message)
		destinationID(p.data)
		if ok && len(p.appendTo(nil)) != len(message) {
			t.Errorf("got %v", p)
		}
	})
}
