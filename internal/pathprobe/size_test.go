package pathprobe

import (
	"net/netip"
	"testing"

	"github.com/cirque-lb/lb/internal/ippacket"
	"github.com/cirque-lb/lb/internal/steering"
)

func TestALargeProbeIsAsLargeAsAClientsFullSegment(t *testing.T) {
	node := netip.MustParseAddr("10.0.0.1")
	path := steering.BackendPath{
		VIP: steering.VIP{Addr: netip.MustParseAddr("192.0.2.1")}, Forward: "gue", Backend: netip.MustParseAddrPort("10.0.0.2:80"),
	}
	for _, c := range []struct{ mss, mtu, want int }{
		{1428, 9000, 1500}, // the backend's MSS limits it
		{1460, 1400, 1400}, // the node forwards nothing larger
		{8928, 9000, 1532}, // clients send no jumbo frames
	} {
		p := newPathProbe(path, 1)
		p.probeRoute = probeRoute{source: node, client: node, mtu: c.mtu}
		if got := len(p.paddedFor(c.mss).segment(0, ippacket.SYN)); got != c.want {
			t.Errorf("%+v: the probe has %d bytes", c, got)
		}
	}
}

func TestTheMSSIsFoundAmongAnyOptions(t *testing.T) {
	for options, want := range map[string]int{
		"":                                 0,
		"\x02\x04\x05\xb4":                 1460,
		"\x01\x03\x03\x07\x02\x04\x05\xb4": 1460,
		"\x00\x00\x00\x00\x02\x04\x05\xb4": 0,
		"\x09\x00\x09\xff\x02\x04\x05\xb4": 0,
		"\x01\x01\x02\x04":                 0,
	} {
		segment := append(make([]byte, 20), options...)
		segment[12] = byte(len(segment)/4) << 4
		if got := mssOf(segment); got != want {
			t.Errorf("%q: got %d, want %d", options, got, want)
		}
	}
}
