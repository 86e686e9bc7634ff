package l4

import (
	"math/rand/v2"
	"net/netip"
	"testing"

	"github.com/gopacket/gopacket/layers"

	"github.com/cirque-lb/lb/internal/netlist"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

func TestTheProgramDropsExactlyTheListedSourcesThatAreNotExempt(t *testing.T) {
	t.Parallel()
	random := func() netip.Addr {
		if rand.N(2) == 0 {
			return netip.AddrFrom4([4]byte{byte(11 + rand.N(4)), byte(rand.N(256)), byte(rand.N(256)), byte(rand.N(256))})
		}
		return netip.AddrFrom16([16]byte{0x20, byte(rand.N(4)), byte(rand.N(256)), byte(rand.N(256)),
			7: byte(rand.N(256)), 15: byte(rand.N(256))})
	}
	r, s := newRig(t, edge1), steeringOf(edge1)
	exempt := netip.MustParsePrefix("12.0.0.0/9")
	s.Sources = []steering.SteeredSource{{Prefix: exempt, Exempt: true}}
	for _, size := range []int{1, 2, 3000, 0} {
		var networks []netip.Prefix
		for range size {
			a := random()
			networks = append(networks, netip.PrefixFrom(a, 17+rand.N(a.BitLen()-16)).Masked())
		}
		if size == 2 {
			networks[0] = netip.MustParsePrefix("::/0")
		}
		list := netlist.Of(networks)
		s.Listed = list
		if err := r.apply(s).putListed(list); err != nil {
			t.Fatal(err)
		}
		sources := []netip.Addr{random()}
		for i := 0; i < len(list); i += 1 + len(list)/60 {
			sources = append(sources, random(), list[i].Addr(), list[i].Addr().Prev(), list[i].Addr().Next(), list[len(list)-1].Addr())
		}
		for _, a := range sources {
			if !a.IsGlobalUnicast() {
				continue
			}
			f := frame(eth(v6), ip6(a.String(), "2001:db8::10", layers.IPProtocolTCP), tcp(40000, 80, "A"), data(10))
			if a.Is4() {
				f = frame(eth(v4), ip4(a.String(), "192.0.2.10", layers.IPProtocolTCP), tcp(40000, 80, "A"), data(10))
			}
			if _, reason, _ := r.run(f); (reason == terms.XDPBlocked) != (list.Contains(a) && !exempt.Contains(a)) {
				t.Fatalf("%d networks: %s for %s", size, reason, a)
			}
		}
	}
}
