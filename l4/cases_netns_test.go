package l4_test

import (
	"bufio"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/gopacket/gopacket/layers"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l4"
)

// A server that closes with unread data sends an RST. Later segments of its client may pass
// along the chain, and the RST of the last hop must be equal.
func TestAServerClosedWithUnreadDataIsResetTwiceTheSame(t *testing.T) {
	testenv.SkipIfShort(t)
	s := newSite(t, 2)
	a, b := s.nodes[0], s.nodes[1]
	rude.Store(true)
	defer rude.Store(false)
	s.arriveAt(b)
	s.steer(s.only(a))
	answers := a.answers()
	s.sendRaw(4001, layers.TCP{SYN: true, Seq: 1000})
	next := s.synAck(answers).Seq + 1
	s.sendRaw(4001, layers.TCP{ACK: true, Seq: 1001, Ack: next})
	greeting := s.sentToSilent(answers, "the greeting", func(t *layers.TCP) bool { return len(t.Payload) > 0 })
	next += uint32(len(greeting.Payload))
	s.sendData(4001, layers.TCP{ACK: true, PSH: true, Seq: 1001, Ack: next}, "never read")
	first := s.sentToSilent(answers, "an RST of the server", func(t *layers.TCP) bool { return t.RST })

	s.steer(s.only(b), s.only(a)) // the rest of the client's data follows a membership change
	second := s.resetAtLast(answers, func() { s.sendRaw(4001, layers.TCP{ACK: true, Seq: 1011, Ack: next}) })
	if first.Seq != next || second.Seq != first.Seq || second.DstPort != first.DstPort {
		t.Errorf("the server's RST has the number %d, the last hop's %d, want both %d", first.Seq, second.Seq, next)
	}
}

// resetAtLast sends until the node replies with an RST. While rows converge, which takes up
// to 15 s, it drops the segments.
func (s *site) resetAtLast(fd int, send func()) layers.TCP {
	s.t.Helper()
	b := make([]byte, 2048)
	for deadline := time.Now().Add(20 * time.Second); time.Now().Before(deadline); time.Sleep(5 * time.Millisecond) {
		send()
		for {
			size, _, err := unix.Recvfrom(fd, b, unix.MSG_DONTWAIT)
			if err != nil {
				break
			}
			if tcp := toSilent(b[:size]); tcp != nil && tcp.RST {
				return *tcp
			}
		}
	}
	s.t.Fatal("rejected with an RST of the last hop")
	return layers.TCP{}
}

// Steering depends only on pinned state and sockets.
func TestNothingMovesWhenAllDaemonsRestart(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newSite(t, 3)
	a, b, c := s.nodes[0], s.nodes[1], s.nodes[2]
	s.arriveAt(a, b, c)
	all := s.only(a, b, c)
	s.steer(all, s.only(a))
	var conns []*conn
	for range 12 {
		conns = append(conns, s.dial(vip4), s.dial(vip6))
	}
	owner := func(c *conn) string {
		to := netip.MustParseAddrPort(c.RemoteAddr().String())
		return l4.OwnerOf(a.datapath, steering.Tuple{Protocol: terms.TCP, Src: netip.MustParseAddrPort(c.LocalAddr().String()), Dst: to})
	}
	for _, n := range s.nodes {
		s.check(n.datapath.Close())
	}
	for _, c := range conns {
		c.echo()
	}
	s.dial(vip4).echo()
	for _, n := range s.nodes {
		n.open()
		n.apply()
		if w := l4.Writes(n.datapath); w != 0 || !n.datapath.Report().Adopted {
			t.Errorf("%s wrote %d entries, and reports %+v", n.member.Name, w, n.datapath.Report())
		}
	}
	for _, c := range conns {
		c.echo()
		if was := c.node; owner(c) != was {
			t.Errorf("a connection of %s is in a row of %s now", was, owner(c))
		}
	}
}

// XDP does not see packets of a client on the node itself. The node serves them, whichever
// member owns the row.
func TestALocalClientIsServedByItsOwnNode(t *testing.T) {
	t.Parallel()
	s := newSite(t, 2)
	a, b := s.nodes[0], s.nodes[1]
	s.steer(s.only(b))
	for range 6 {
		var c net.Conn
		s.check(a.ns.Do(func() (err error) {
			c, err = net.DialTimeout("tcp", vip4.String(), 5*time.Second)
			return err
		}))
		defer c.Close()
		got := make([]byte, 64)
		n, err := c.Read(got)
		s.check(err)
		owner := l4.OwnerOf(a.datapath, steering.Tuple{Protocol: terms.TCP, Src: netip.MustParseAddrPort(c.LocalAddr().String()), Dst: vip4})
		if owner != "edge-2" {
			t.Errorf("the row is %s's", owner)
		}
		if who := string(got[:n-1]); who != "edge-1/0" && who != "edge-1/1" {
			t.Errorf("answered by %s", who)
		}
	}
	if n := a.count(terms.XDPSent) + b.count(terms.XDPReceived); n != 0 {
		t.Errorf("XDP saw %d packets", n)
	}
}

// Listeners do not offer Fast Open, so the data arrives again after the handshake. Steering
// uses only the SYN.
func TestAFastOpenSYNWithDataIsSteeredAndServed(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newSite(t, 2)
	a, b := s.nodes[0], s.nodes[1]
	s.arriveAt(a)
	s.steer(s.only(b))
	const client, withoutCookie = 1, 4
	s.check(s.client.Sysctl("net.ipv4.tcp_fastopen", strconv.Itoa(client|withoutCookie)))
	for _, vip := range []netip.AddrPort{vip4, vip6} {
		c := &conn{t: t}
		s.check(s.client.Do(func() (err error) {
			c.Conn, err = dialWithData(vip, "first\n")
			return err
		}))
		defer c.Close()
		c.in = bufio.NewReader(c)
		if who := c.line(); who != "edge-2/0" && who != "edge-2/1" {
			t.Errorf("%s was answered by %s", vip, who)
		}
		if got := c.line(); got != "first" {
			t.Errorf("of the SYN's data %q came back", got)
		}
		c.echo()
	}
	if sent, got := a.count(terms.XDPSent), b.count(terms.XDPReceived); sent == 0 || got != sent {
		t.Errorf("%d packets were sent on, %d received", sent, got)
	}
}

// dialWithData connects with data in the SYN, as TCP Fast Open does.
func dialWithData(to netip.AddrPort, text string) (net.Conn, error) {
	family, address := unix.AF_INET6, unix.Sockaddr(&unix.SockaddrInet6{Port: int(to.Port()), Addr: to.Addr().As16()})
	if to.Addr().Is4() {
		family, address = unix.AF_INET, &unix.SockaddrInet4{Port: int(to.Port()), Addr: to.Addr().As4()}
	}
	// A blocking call would send the text again after each signal.
	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	f := os.NewFile(uintptr(fd), "fast open")
	defer f.Close()
	if err := unix.Sendto(fd, []byte(text), unix.MSG_FASTOPEN, address); err != nil {
		return nil, fmt.Errorf("send with the SYN: %w", err)
	}
	return net.FileConn(f)
}
