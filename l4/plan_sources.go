package l4

import (
	"cmp"
	"net/netip"

	"github.com/cirque-lb/lb/bpf"
	"github.com/cirque-lb/lb/internal/steering"
)

func compareSources(a, b bpf.SourceKey) int {
	return cmp.Or(a.Address.Compare(b.Address), cmp.Compare(a.Bits, b.Bits))
}

// planSources writes the properties of source prefixes. A prefix that is listed twice gets the properties of both
// entries.
func planSources(all []steering.SteeredSource, want *tables) {
	anyIPv4 := sourceKey(netip.PrefixFrom(netip.IPv4Unspecified(), 0))
	for _, s := range all {
		if _, listed := want.sources[anyIPv4]; !listed && s.Prefix.Contains(netip.AddrFrom16(anyIPv4.Address)) {
			// IPv4 addresses are stored as IPv4-mapped IPv6, so a prefix such as ::/0 would match them. Prevent that
			// with an empty entry that covers all of IPv4.
			want.sources[anyIPv4] = bpf.Source{}
		}
		key := sourceKey(s.Prefix)
		v := want.sources[key]
		if s.Blocked {
			v.Flags |= bpf.SourceBlocked
		}
		if s.Exempt {
			v.Flags |= bpf.SourceExempt
		}
		if s.Trusted {
			v.Flags |= bpf.SourceTrusted
		}
		want.sources[key] = v
	}
}

func sourceKey(p netip.Prefix) bpf.SourceKey {
	p = p.Masked()
	bits := p.Bits()
	if p.Addr().Is4() {
		bits += 96
	}
	return bpf.SourceKey{Bits: uint32(bits), Address: bpf.AddressOf(p.Addr())}
}
