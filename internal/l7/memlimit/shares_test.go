package memlimit

import (
	"net/netip"
	"testing"

	"github.com/cirque-lb/lb/internal/l7/fairshare"
)

func TestTheLargestNetworksAreCutToACommonSize(t *testing.T) {
	var holders []Holder
	for network, connections := range []int{100, 80, 10, 10} {
		for port := range connections {
			peer := netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, 0, byte(network)}), uint16(port))
			holders = append(holders, Holder{fairshare.Of(peer), 1 << 20})
		}
	}
	var closed [4]int
	for c := range HeldByNetwork(holders).Victims(holders, 0.25) {
		closed[c.Network.As4()[3]]++
	}
	if closed != [4]int{35, 15, 0, 0} {
		t.Errorf("the networks lose %v connections", closed)
	}
}
