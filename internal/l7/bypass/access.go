package bypass

import (
	"fmt"
	"net/netip"

	"github.com/cirque-lb/lb/internal/config"
)

// futileDenials notes the filters access whose deny only seems to close a network.
func (s *search) futileDenials(filters []config.FilterSpec) {
	for i := range filters {
		f := &filters[i]
		var allow, deny []netip.Prefix
		if f.Name != "access" || !isCheck(*f) || f.Node.Key("allow").Decode(&allow) != nil || f.Node.Key("deny").Decode(&deny) != nil {
			continue
		}
		if inner, outer := allowedInDenied(allow, deny); inner.IsValid() && len(s.notes) < maxNotes {
			s.notes = append(s.notes,
				s.config.NoteAtFilter(f, fmt.Sprintf("%s passes although deny has %s, because the longest prefix decides", inner, outer),
					fmt.Sprintf("remove %s from allow; or %s from deny, where it has no effect", inner, outer)))
		}
	}
}

// allowedInDenied returns an allowed network within a denied one that is no exception to a wider allowed one. Beside allow,
// such a denial changes nothing. That of all addresses only repeats the default.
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
			outer, _ := inner.Addr().Prefix(bits) // fewer bits than its own
			if passes, listed := allowed[outer]; passes {
				break
			} else if listed {
				return inner, outer
			}
		}
	}
	return netip.Prefix{}, netip.Prefix{}
}
