package pathprobe

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/ippacket"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/golden"
)

var (
	web4 = steering.VIP{Addr: netip.MustParseAddr("192.0.2.10"), Port: 8443, Protocol: terms.TCP}
	log4 = steering.VIP{Addr: netip.MustParseAddr("192.0.2.20"), Port: 514, Protocol: terms.UDP}
)

func probeByNAT(t *testing.T, vip steering.VIP, backend net.Addr) error {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_, err := new(Prober).Probe(ctx, steering.BackendPath{VIP: vip, Forward: "nat", Backend: netip.MustParseAddrPort(backend.String())})
	return err
}

func TestANATProbeNeedsAnOpenPortUnlessTheServiceHasARange(t *testing.T) {
	t.Parallel()
	stream, datagrams := golden.Must(net.Listen("tcp", "127.0.0.77:0")), golden.Must(net.ListenPacket("udp", "127.0.0.77:0"))
	for vip, server := range map[steering.VIP]struct {
		at    net.Addr
		close func() error
	}{web4: {stream.Addr(), stream.Close}, log4: {datagrams.LocalAddr(), datagrams.Close}} {
		if err := errors.Join(probeByNAT(t, vip, server.at), server.close()); err != nil {
			t.Errorf("an open %s port: %v", vip.Protocol, err)
		}
		if err := probeByNAT(t, vip, server.at); !errors.Is(err, unix.ECONNREFUSED) {
			t.Errorf("a closed %s port: %v", vip.Protocol, err)
		}
		vip.Port = 0
		if err := probeByNAT(t, vip, server.at); err != nil {
			t.Errorf("a range of %s ports: %v", vip.Protocol, err)
		}
	}
}

func TestAServerAcceptsNoConnectionFromANATProbe(t *testing.T) {
	t.Parallel()
	server := golden.Must(net.Listen("tcp", "127.0.0.1:0"))
	defer server.Close()
	const probes = 10
	for range probes {
		if err := probeByNAT(t, web4, server.Addr()); err != nil {
			t.Fatal(err)
		}
	}
	client := golden.Must(net.Dial("tcp", server.Addr().String()))
	defer client.Close()
	for range probes / 2 { // on a busy host, a reset can come too late
		conn := golden.Must(server.Accept())
		conn.Close()
		if conn.RemoteAddr().String() == client.LocalAddr().String() {
			return
		}
	}
	t.Error("the server has accepted the probes")
}

func TestTheReplyToANATProbesPingHasARightChecksum(t *testing.T) {
	t.Parallel()
	backend := netip.MustParseAddr("127.0.0.78")
	watcher, err := net.DialIP("ip4:1", nil, &net.IPAddr{IP: backend.AsSlice()})
	if err != nil {
		t.Skip(err)
	}
	defer watcher.Close()
	if err := errors.Join(watcher.SetDeadline(time.Now().Add(time.Minute)), ping(t.Context(), backend)); err != nil {
		t.Fatal(err)
	}
	reply := make([]byte, replyBytes)
	n, _, err := watcher.ReadFrom(reply)
	if err != nil || ippacket.Checksum(reply[:n]) != 0 {
		t.Errorf("the reply is %x: %v", reply[:n], err)
	}
}
