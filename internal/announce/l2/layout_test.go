package l2

import (
	"net"
	"net/netip"
	"os"
	"strings"
	"testing"
)

// layoutOf returns links named a, b and so on. Each word is the network of one, "-" if it has none, with
// "!" before it if the link is down. "?" is a missing interface. The host also has 172.16.0.0/24.
func layoutOf(words string) *layout {
	y := &layout{networks: []netip.Prefix{netip.MustParsePrefix("172.16.0.0/24")}}
	for i, word := range strings.Fields(words) {
		l := &link{name: string(rune('a' + i)), index: i + 1, mac: net.HardwareAddr{2, 0, 0, 0, 0, byte(i)}, missing: word == "?"}
		network, down := strings.CutPrefix(word, "!")
		if p, err := netip.ParsePrefix(network); err == nil {
			l.networks = []netip.Prefix{p}
		}
		if !down && !l.missing {
			l.frames = os.Stdin
		}
		y.links = append(y.links, l)
	}
	return y
}

func homeNames(y *layout, vip string) (names string) {
	for _, l := range y.homes(netip.MustParseAddr(vip)) {
		names += l.name
	}
	return names
}

func TestAVIPIsAnnouncedOnceInItsOwnNetwork(t *testing.T) {
	for _, c := range []struct{ sentence, links, vip, want string }{
		{"its network", "192.0.2.0/24 10.0.0.0/24", "10.0.0.50", "b"},
		{"its network, by IPv6", "fd00:1::/64 fd00:2::/64", "fd00:1::50", "a"},
		{"the smaller network", "10.0.0.0/8 10.0.0.0/24", "10.0.0.50", "b"},
		{"its link is down", "192.0.2.0/24 !10.0.0.0/24", "10.0.0.50", ""},
		{"its interface may be the missing one", "192.0.2.0/24 ?", "10.0.0.50", ""},
		{"two cards in its network", "10.0.0.0/24 10.0.0.0/24", "10.0.0.50", "a"},
		{"the first of two cards is down", "!10.0.0.0/24 10.0.0.0/24", "10.0.0.50", "b"},
		{"in no network of the host", "192.0.2.0/24 10.0.0.0/24", "203.0.113.7", "ab"},
		{"in the network of another interface", "192.0.2.0/24", "172.16.0.50", ""},
		{"an interface without addresses may be in that network too", "192.0.2.0/24 -", "172.16.0.50", "b"},
	} {
		if got := homeNames(layoutOf(c.links), c.vip); got != c.want {
			t.Errorf("%s: announced on %q, want %q", c.sentence, got, c.want)
		}
	}
}

func TestAVIPStaysInItsNetworkWhileTheAddressIsMissing(t *testing.T) {
	y := layoutOf("192.0.2.0/24 10.0.0.0/24")
	y.links[1].setNetworks(nil)
	if got := homeNames(y, "10.0.0.50"); got != "b" {
		t.Errorf("announced on %q", got)
	}
}

func TestOwnFramesRevealTwoCardsInOneLAN(t *testing.T) {
	y := layoutOf("192.0.2.0/24 10.0.0.0/24")
	vips := []netip.Addr{netip.MustParseAddr("203.0.113.7")}
	y.moved(y.byInterface(vips))
	if !y.noteTwin(y.links[0], y.links[1].mac) || y.noteTwin(y.links[1], y.links[0].mac) {
		t.Error("not exactly the first frame was news")
	}
	if got := homeNames(y, "203.0.113.7"); got != "a" || !y.moved(y.byInterface(vips)) {
		t.Errorf("announced on %q, or hosts get no new announcement", got)
	}
}
