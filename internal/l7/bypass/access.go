package bypass

import (
	"fmt"
	"net/netip"

	"github.com/cirque-lb/lb/internal/config"
)

// futileDenials adds a note for each access filter whose deny list appears to block a network that its allow list still
// lets through.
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

// allowedInDenied returns an allowed network that lies within a denied network, such as 10.1.0.0/16 within 10.0.0.0/8.
// Such a denial has no effect, because an allow list already rejects what it does not name. Denials that make an
// exception to a wider allowed network are skipped. So is a denial of all addresses, which only repeats the default.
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
