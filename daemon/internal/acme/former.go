package acme

import (
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/config"
)

// former returns the valid certificates that have one of the domains, and that the configuration
// does not list any more. A certificate with one more name is a new one, and its order may fail
// for a long time because of that name.
func (m *Manager) former(c *config.Config, domains []string) []certificate {
	if len(domains) == 0 {
		return nil
	}
	listed, now := m.list(c).byID, m.now()
	unlisted := m.storage.where(func(e *entry) bool { return e.certificate != nil && listed[idIn(e.Name)] == nil })
	var ours, others []certificate // by their CA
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
		return others // last, because clients may not trust them, such as those of staging
	}
	return ours
}

// overlap reports whether two lists of domains and wildcards have a host in common.
func overlap(a, b []string) bool {
	return slices.ContainsFunc(a, func(x string) bool {
		return slices.ContainsFunc(b, func(y string) bool { return covers(x, y) || covers(y, x) })
	})
}

// covers reports whether a name is equal to a domain, or its wildcard.
func covers(name, domain string) bool {
	_, parent, _ := strings.Cut(domain, ".")
	suffix, wild := strings.CutPrefix(name, "*.")
	return name == domain || wild && suffix == parent
}
