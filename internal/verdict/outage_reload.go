package verdict

import (
	"maps"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/stats"
)

// Configured forgets the places that the operator has closed on purpose: routes that are gone, or now use respond or
// redirect, hosts that have got such a route, and listeners that are gone. That ends their outages. The hosts and
// listeners of a closed route begin a new history, because its visitors will now fail there. That includes their
// handshakes, because a site's certificate often goes with it.
func (h *History) Configured(c *config.Config) {
	closed := map[string]bool{}
	for _, p := range h.Places {
		if p.Place.Route != "" {
			closed[p.Place.Route] = true
		}
	}
	for _, r := range c.Routes {
		if r.Respond == nil && r.Redirect == nil {
			delete(closed, r.Label())
		}
	}
	maps.DeleteFunc(h.Places, func(_ string, p *placeHistory) bool {
		if at := p.Place; at.Listener != "" {
			return c.Listener(at.Listener) == nil || at.Kind != stats.ConnectionAttempts && len(closed) > 0
		}
		return closed[p.Place.Route]
	})
	hosts := closedHosts(c)
	for _, p := range h.Hosts {
		if slices.ContainsFunc(p.Routes, func(route string) bool { return closed[route] }) {
			hosts[p.Place.Host] = true
		}
	}
	maps.DeleteFunc(h.Hosts, func(_ string, p *placeHistory) bool { return hosts[p.Place.Host] })
}

// closedHosts returns the hosts whose first route sends all their requests to respond or redirect.
func closedHosts(c *config.Config) map[string]bool {
	closed, always := map[string]bool{}, config.MatchKey(config.Match{})
	for _, r := range slices.Backward(c.Routes) {
		for _, host := range r.Match.Host {
			others := r.Match
			others.Host = nil
			closed[strings.ToLower(host)] = (r.Respond != nil || r.Redirect != nil) && config.MatchKey(others) == always
		}
	}
	return closed
}

// ForgetPlaces ends all outages, and forgets what is usual. Call it while the node takes no traffic, because it would
// never see service return.
func (h *History) ForgetPlaces() {
	h.Places, h.Hosts, h.Age = map[string]*placeHistory{}, map[string]*placeHistory{}, 0
}
