package acme

import (
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/config"
)

// former returns the unexpired certificates that cover one of the domains but are no longer listed in the
// configuration. Such certificates serve until their replacement is issued. For example, when an operator adds a name
// to a certificate, lbd has to order a new certificate. If that order keeps failing because of the added name, the old
// certificate still serves the other names.
func (m *Manager) former(c *config.Config, domains []string) []certificate {
	if len(domains) == 0 {
		return nil
	}
	listed, now := m.list(c).byID, m.now()
	unlisted := m.storage.where(func(e *entry) bool { return e.certificate != nil && listed[idIn(e.Name)] == nil })
	var ours, others []certificate // from the configured CA, and from other CAs
	for _, e := range unlisted {
		switch f := *e.certificate; {
		case now.After(f.NotAfter) || !overlap(f.Names, domains):
		case f.Directory == c.ACME.URL():
			ours = append(ours, f)
		default:
			others = append(others, f)
		}
	}
	if ours == nil {
		return others
		// Use certificates from other CAs only as a last resort. Clients may not trust them, for example if they
		// come from a staging CA.
	}
	return ours
}

// overlap reports whether two lists of domains and wildcards have a host in common.
func overlap(a, b []string) bool {
	return slices.ContainsFunc(a, func(x string) bool {
		return slices.ContainsFunc(b, func(y string) bool { return covers(x, y) || covers(y, x) })
	})
}

// covers reports whether name equals domain, or is a wildcard that matches domain.
func covers(name, domain string) bool {
	_, parent, _ := strings.Cut(domain, ".")
	suffix, wild := strings.CutPrefix(name, "*.")
	return name == domain || wild && suffix == parent
}
