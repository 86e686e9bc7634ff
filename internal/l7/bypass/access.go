package bypass

import (
	"fmt"
	"net/netip"

	"github.com/cirque-lb/lb/internal/config"
)

// futileDenials warns about access filters with a deny entry that has no effect. The entry seems to block a network,
// but a longer prefix in the allow list overrides it.
func (s *search) futileDenials(filters []config.FilterSpec) {
	for i := range filters {
		f := &filters[i]
		var allow, deny []config.Network
		if f.Name != "access" || !isCheck(*f) || f.Node.Key("allow").Decode(&allow) != nil || f.Node.Key("deny").Decode(&deny) != nil {
			continue
		}
		allowed, _ := config.SplitNetworks(allow)
		denied, _ := config.SplitNetworks(deny)
		if inner, outer := allowedInDenied(allowed, denied); inner.IsValid() && len(s.notes) < maxNotes {
			s.notes = append(s.notes,
				s.config.NoteAtFilter(f, fmt.Sprintf("%s passes although deny has %s, because the longest prefix decides", inner, outer),
					fmt.Sprintf("remove %s from allow; or %s from deny, where it has no effect", inner, outer)))
		}
	}
}

// allowedInDenied looks for an allowed network inside a denied one, and returns both. An example is "allow 10.1.0.0/16"
// with "deny 10.0.0.0/8". The /16 still passes, because the longest prefix wins. The rest of the /8 would be rejected
// anyway, because it is not in the allow list.
//
// A denied network inside a wider allowed one does have an effect, so it is not reported. A deny entry for all
// addresses is not reported either, because it only repeats the default.
func allowedInDenied(allow, deny []netip.Prefix) (inner, outer netip.Prefix) {
	allowed := map[netip.Prefix]bool{}
	for _, p := range allow {
		allowed[p] = true
	}
	for _, p := range deny {
		if p.Bits() > 0 {
			allowed[p] = false
		}
	}
	for _, inner := range allow {
		for bits := range inner.Bits() {
			outer, _ := inner.Addr().Prefix(bits) // cannot fail, because bits < inner.Bits()
			if passes, listed := allowed[outer]; passes {
				break
			} else if listed {
				return inner, outer
			}
		}
	}
	return netip.Prefix{}, netip.Prefix{}
}
