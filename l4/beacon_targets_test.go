package l4

import (
	"net/netip"
	"slices"
	"testing"
	"time"
)

func TestBeaconsLookUpOneVIPOfALANPerSecond(t *testing.T) {
	lans := []netip.Prefix{netip.MustParsePrefix("10.0.0.11/24")}
	routed, held := netip.MustParseAddr("192.0.2.10"), netip.MustParseAddr("10.0.0.50")
	a, b := held.Next(), held.Next().Next()
	for i, want := range []netip.Addr{a, a, b, b, a} {
		got := beaconTargets([]netip.Addr{b, routed, held, a}, []netip.Addr{held}, lans, time.UnixMilli(500*int64(i)))
		if !slices.Equal(got, []netip.Addr{routed, want}) {
			t.Errorf("round %d goes to %v, want %s and %s", i, got, routed, want)
		}
	}
}
