package quic

import (
	"encoding/binary"
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func listenUDP(t *testing.T, addr string) *udpConn {
	t.Helper()
	plain, err := net.ListenPacket("udp", addr)
	if err != nil {
		t.Skip(err) // a host without IPv6
	}
	defer plain.Close()
	var c *udpConn
	must(plain.(*net.UDPConn).SyscallConn()).Control(func(fd uintptr) { c = must(openUDP(int(fd))) })
	late := time.AfterFunc(time.Minute, func() { c.Close() })
	t.Cleanup(func() { late.Stop(); c.Close() })
	return c
}

func (c *udpConn) port() int { return c.LocalAddr().(*net.UDPAddr).Port }

func TestJoinedPacketsAreSplit(t *testing.T) {
	t.Parallel()
	header := unix.Cmsghdr{Level: unix.SOL_UDP, Type: unix.UDP_SEGMENT}
	header.SetLen(unix.CmsgLen(2))
	segmentsOf3 := binary.NativeEndian.AppendUint16(must(binary.Append(nil, binary.NativeEndian, header)), 3)
	for bind, ip := range map[string]string{"127.0.0.1:0": "127.0.0.1", ":0": "127.0.0.1", "[::1]:0": "::1"} {
		t.Run(bind, func(t *testing.T) {
			a, b := listenUDP(t, bind), listenUDP(t, bind)
			from, to := &net.UDPAddr{IP: net.ParseIP(ip), Port: a.port()}, &net.UDPAddr{IP: net.ParseIP(ip), Port: b.port()}
			for range batchSize {
				a.WriteMsgUDP([]byte("onetwo3"), segmentsOf3, to)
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

func TestPacketsThatTheKernelRejectsAreOnlyLost(t *testing.T) {
	t.Parallel()
	c := listenUDP(t, "127.0.0.1:0")
	if _, _, err := c.WriteMsgUDP([]byte("x"), nil, &net.UDPAddr{IP: net.IPv4(127, 255, 255, 255), Port: c.port()}); err != nil {
		t.Errorf("a broadcast without permission: %v", err)
	}
	if _, _, err := c.WriteMsgUDP(make([]byte, maxMessage), nil, c.LocalAddr().(*net.UDPAddr)); err == nil {
		t.Error("a packet above the MTU caused no error")
	}
}
