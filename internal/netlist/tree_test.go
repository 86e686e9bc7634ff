package netlist

import (
	"net/netip"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

func TestATreeFindsTheLongestPrefix(t *testing.T) {
	addresses := rapid.Custom(func(t *rapid.T) netip.Addr {
		last := rapid.Byte().Draw(t, "last")
		if rapid.Bool().Draw(t, "IPv6") {
			return netip.AddrFrom16([16]byte{0x20, 15: last})
		}
		return netip.AddrFrom4([4]byte{10, 3: last})
	})
	prefixes := rapid.Custom(func(t *rapid.T) netip.Prefix {
		a := addresses.Draw(t, "address")
		return netip.PrefixFrom(a, a.BitLen()-rapid.IntRange(0, 9).Draw(t, "host bits")).Masked()
	})
	rapid.Check(t, func(t *rapid.T) {
		all := rapid.SliceOfN(prefixes, 0, 60).Draw(t, "networks")
		tree := NewTree(slices.Clone(all))
		for _, a := range append(rapid.SliceOfN(addresses, 50, 50).Draw(t, "clients"), netip.Addr{}) {
			want := -1
			for _, p := range all {
				if p.Contains(a) {
					want = max(want, p.Bits())
				}
			}
			if got := tree.Longest(a); got != want {
				t.Fatalf("%v: got /%d, want /%d", a, got, want)
			}
		}
	})
}
