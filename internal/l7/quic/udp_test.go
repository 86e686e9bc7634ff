package quic

import (
	"bytes"
	"encoding/binary"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func listenUDP(t *testing.T, addr string) *udpConn {
	t.Helper()
	if strings.HasPrefix(addr, "[") {
		testenv.Need(t, testenv.IPv6)
	}
	plain, err := net.ListenPacket("udp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer plain.Close()
	var c *udpConn
	must(plain.(*net.UDPConn).SyscallConn()).Control(func(fd uintptr) { c = must(openUDP(int(fd))) })
	late := time.AfterFunc(time.Minute, func() { c.Close() })
	t.Cleanup(func() { late.Stop(); c.Close() })
	return c
}

func (c *udpConn) port() int { return c.LocalAddr().(*net.UDPAddr).Port }

func segmentsOf(size uint16) (control []byte) {
	header := unix.Cmsghdr{Level: unix.SOL_UDP, Type: unix.UDP_SEGMENT}
	header.SetLen(unix.CmsgLen(2))
	return binary.NativeEndian.AppendUint16(must(binary.Append(nil, binary.NativeEndian, header)), size)
}

func TestBurstsKeepTheOrderAndTheSizesOfPackets(t *testing.T) {
	t.Parallel()
	sender, a, b := listenUDP(t, "127.0.0.1:0"), listenUDP(t, "127.0.0.1:0"), listenUDP(t, "127.0.0.1:0")
	type call struct {
		to            *udpConn
		size, segment int
	}
	full := call{a, 17 * 1200, 1200}
	for name, calls := range map[string][]call{
		"nothing follows": {full},
		"a long burst":    {full, full, full, full},
		"a short packet":  {full, {a, 1300, 1200}, full},
		"another size":    {full, {a, 14 * 1400, 1400}, {a, 1450, 1450}},
		"another client":  {full, {b, 17 * 1200, 1200}, full},
	} {
		for i, c := range calls {
			sender.WriteMsgUDP(bytes.Repeat([]byte{byte(i)}, c.size), segmentsOf(uint16(c.segment)), c.to.LocalAddr().(*net.UDPAddr))
		}
		for i, c := range calls {
			for want := range slices.Chunk(bytes.Repeat([]byte{byte(i)}, c.size), c.segment) {
				if got := must(c.to.read()).data; !bytes.Equal(got, want) {
					t.Fatalf("%s: got %d bytes of write %d, want %d of %d", name, len(got), got[0], len(want), i)
				}
			}
		}
	}
}

func TestJoinedPacketsAreSplit(t *testing.T) {
	t.Parallel()
	for bind, ip := range map[string]string{"127.0.0.1:0": "127.0.0.1", ":0": "127.0.0.1", "[::1]:0": "::1"} {
		t.Run(bind, func(t *testing.T) {
			a, b := listenUDP(t, bind), listenUDP(t, bind)
			from, to := &net.UDPAddr{IP: net.ParseIP(ip), Port: a.port()}, &net.UDPAddr{IP: net.ParseIP(ip), Port: b.port()}
			for range batchSize {
				a.WriteMsgUDP([]byte("onetwo3"), segmentsOf(3), to)
				a.WriteMsgUDP(nil, nil, to)
				a.WriteMsgUDP([]byte("alone"), nil, to)
			}
			for range batchSize {
				for _, want := range []string{"one", "two", "3", "", "alone"} {
					if p := must(b.read()); string(p.data) != want || p.from.udpAddr().String() != from.String() {
						t.Fatalf("got %q from %v, want %q from %v", p.data, p.from.udpAddr(), want, from)
					}
				}
			}
		})
	}
}

func TestJoinedPacketsOfOtherSocketsCauseNoReset(t *testing.T) {
	t.Parallel()
	s, client := serveTest(t, nil), listenUDP(t, "127.0.0.1:0")
	send := func(ids ...string) {
		var joined []byte
		for _, id := range ids {
			joined = append(joined, "@"+id+strings.Repeat(".", 46)...)
		}
		client.WriteMsgUDP(joined, segmentsOf(50), s.packets.LocalAddr().(*net.UDPAddr))
	}
	tokens := func() (two [2]string) {
		for i := range two {
			reset := must(client.read()).data
			two[i] = string(reset[len(reset)-16:])
		}
		return two
	}
	send("#7a") // its socket has ended, or the kernel would have selected that
	send("#0a")
	want := tokens()
	send("#7a", "#1a", "???", "#0a")
	if tokens() != want {
		t.Error("the socket has reset the connection of another one")
	}
	for _, want := range []bool{true, false} {
		if got := s.accepts([]byte("a new ID"), true); got != want {
			t.Errorf("a new connection was accepted: %v, want %v", got, want)
		}
		s.Refuse()
	}
}

func TestPacketsThatTheKernelRejectsAreOnlyLost(t *testing.T) {
	t.Parallel()
	c := listenUDP(t, "127.0.0.1:0")
	if _, _, err := c.WriteMsgUDP([]byte("x"), nil, &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)}); err != nil {
		t.Errorf("a packet to port 0: %v", err)
	}
	if _, _, err := c.WriteMsgUDP(make([]byte, maxMessage), nil, c.LocalAddr().(*net.UDPAddr)); err == nil {
		t.Error("a packet above the MTU caused no error")
	}
}
