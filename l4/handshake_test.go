package l4_test

import (
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/gopacket/gopacket"
	"github.com/gopacket/gopacket/layers"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/poll"
)

// silentClient never replies, so its connections stay half-open.
var silentClient = netip.MustParseAddr("10.0.0.77")

// sendRaw sends a segment of silentClient to the IPv4 VIP.
func (s *site) sendRaw(port uint16, tcp layers.TCP) {
	s.t.Helper()
	s.sendData(port, tcp, "")
}

// sendData sends a segment with data.
func (s *site) sendData(port uint16, tcp layers.TCP, data string) {
	s.t.Helper()
	ip := &layers.IPv4{Version: 4, TTL: 64, Protocol: layers.IPProtocolTCP, SrcIP: silentClient.AsSlice(), DstIP: vip4.Addr().AsSlice()}
	tcp.SrcPort, tcp.DstPort, tcp.Window = layers.TCPPort(port), 80, 500
	s.check(tcp.SetNetworkLayerForChecksum(ip))
	b := gopacket.NewSerializeBuffer()
	s.check(gopacket.SerializeLayers(b, gopacket.SerializeOptions{FixLengths: true, ComputeChecksums: true},
		ip, &tcp, gopacket.Payload(data)))
	s.check(s.client.Do(func() error {
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_RAW)
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		return unix.Sendto(fd, b.Bytes(), 0, &unix.SockaddrInet4{Addr: vip4.Addr().As4()})
	}))
}

// halfOpen returns the number of half-open connections of a node.
func (n *node) halfOpen() (count int) {
	n.site.t.Helper()
	n.site.check(n.ns.Do(func() error {
		text, err := os.ReadFile("/proc/thread-self/net/tcp")
		for _, line := range strings.Split(string(text), "\n") {
			if f := strings.Fields(line); len(f) > 3 && f[3] == "03" {
				count++
			}
		}
		return err
	}))
	return count
}

// await waits until a condition is true, because packets take a moment.
func (s *site) await(what string, holds func() bool) {
	s.t.Helper()
	if !poll.Until(5*time.Second, 5*time.Millisecond, holds) {
		s.t.Fatal("not within 5 s: " + what)
	}
}

func TestASYNIsRepeatedAcrossAChangeOfOwner(t *testing.T) {
	t.Parallel()
	s := newSite(t, 2)
	a, b := s.nodes[0], s.nodes[1]
	s.arriveAt(b)
	s.steer(s.only(a))
	answers := a.answers()
	syn := layers.TCP{SYN: true, Seq: 1000}
	s.sendRaw(4001, syn)
	synAck := s.synAck(answers)
	s.await("half-open at edge-1", func() bool { return a.halfOpen() == 1 })
	s.sendRaw(4001, syn) // no change: the same owner has the same connection
	s.await("edge-1 receives it again", func() bool { return a.count(terms.XDPReceived) == 2 })
	if a.halfOpen() != 1 || b.halfOpen() != 0 {
		t.Errorf("without a change: %d and %d half-open", a.halfOpen(), b.halfOpen())
	}

	s.steer(s.only(b), s.only(a)) // the row is in transition
	s.sendRaw(4001, syn)
	s.await("edge-1 knows it", func() bool { return a.count(terms.XDPFound) == 1 })
	s.sendRaw(4002, syn) // another connection, which edge-1 does not have
	s.await("half-open at edge-2", func() bool { return b.halfOpen() == 1 })
	if a.halfOpen() != 1 || b.halfOpen() != 1 {
		t.Errorf("across a change: %d and %d half-open", a.halfOpen(), b.halfOpen())
	}

	// The handshake's ACK was lost, so data arrives first.
	s.sendRaw(4001, layers.TCP{ACK: true, PSH: true, Seq: 1001, Ack: synAck.Seq + 1})
	s.await("edge-1 completes the handshake", func() bool { return a.count(terms.XDPReceived) == 3 && a.halfOpen() == 0 })
	if n := a.count(terms.XDPConverging) + b.count(terms.XDPConverging); n != 0 {
		t.Errorf("%d packets were held", n)
	}
}

// A node that cannot reply collects half-open connections before it is withdrawn. Their clients give up, and use the ports again.
func TestANewSYNFromThePortOfAHalfOpenConnectionGoesToTheNewOwner(t *testing.T) {
	t.Parallel()
	s := newSite(t, 2)
	a, b := s.nodes[0], s.nodes[1]
	s.arriveAt(b)
	s.steer(s.only(a))
	s.sendRaw(4001, layers.TCP{SYN: true, Seq: 1000})
	s.await("half-open at edge-1", func() bool { return a.halfOpen() == 1 })

	s.steer(s.only(b), s.only(a))
	s.sendRaw(4001, layers.TCP{SYN: true, Seq: 200 << 20})
	s.await("half-open at edge-2", func() bool { return b.halfOpen() == 1 })
}

// When the node returns, its stale half-open connection must not reset the connection that the other node has for that port.
func TestAHalfOpenConnectionTakesOnlyTheAcknowledgementOfItsSYNACK(t *testing.T) {
	t.Parallel()
	s := newSite(t, 2)
	a, b := s.nodes[0], s.nodes[1]
	s.arriveAt(a)
	s.steer(s.only(a))
	answers := a.answers()
	s.sendRaw(4001, layers.TCP{SYN: true, Seq: 1000})
	synAck := s.synAck(answers)

	s.steer(s.only(a), s.only(b))
	s.sendRaw(4001, layers.TCP{ACK: true, Seq: 200 << 20, Ack: synAck.Seq + 1<<30})
	s.await("edge-1 forwards the other connection's segment", func() bool { return a.count(terms.XDPForwarded) == 1 })
	s.sendRaw(4001, layers.TCP{RST: true, Seq: 200 << 20})
	s.await("edge-1 forwards the other connection's RST", func() bool { return a.count(terms.XDPForwarded) == 2 })
	s.sendRaw(4001, layers.TCP{ACK: true, Seq: 1001, Ack: synAck.Seq + 1})
	s.await("edge-1 takes its own", func() bool { return a.count(terms.XDPFound) == 1 && a.halfOpen() == 0 })

	s.sendRaw(4002, layers.TCP{SYN: true, Seq: 1000})
	s.await("another one is half-open", func() bool { return a.halfOpen() == 1 })
	s.sendRaw(4002, layers.TCP{RST: true, Seq: 1001})
	s.await("its own RST ends it", func() bool { return a.halfOpen() == 0 })
}
