package fairshare

import (
	"net/netip"
	"testing"
)

func TestOneNetworkCausesAShortageOnlyForItself(t *testing.T) {
	const limit = 256
	var n Counter
	at := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 0, byte(i >> 8), byte(i)}) }
	modest, greedy := at(0), at(1)
	n.Add(Client{Network: modest})
	for i := range 4 * limit { // first on one connection, and then on many
		n.Acquire(Of(netip.AddrPortFrom(greedy, uint16(max(i, limit)))), limit)
	}
	if !n.IsShortFor(greedy, limit) || n.IsShortFor(modest, limit) {
		t.Errorf("at %d uses, the shortage does not concern the greedy network alone", n.Load())
	}
	for i := range limit {
		n.Acquire(Client{Network: at(2 + i)}, limit)
	}
	if !n.IsShortFor(modest, limit) {
		t.Errorf("no general shortage at %d uses", n.Load())
	}
}
