package readiness

import (
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// ProbeResponse is the state of the next hops to some backends.
type ProbeResponse struct {
	Passed   time.Time // as in Result
	Silent   bool      // none replies
	Adjacent bool      // the result is that of the backends themselves, not of a gateway
}

// Respond probes the next hops to some backends like a gateway. from is the source address; invalid: any. Backends that cannot
// be probed pass, as do those on several interfaces. Call it after each Probe.
func (p *Prober) Respond(backends []netip.Addr, from netip.Addr) ProbeResponse {
	first, err := p.route(backends[0], from)
	if err != nil || first.local {
		return ProbeResponse{Passed: p.probes.now, Adjacent: first.local}
	}
	g := p.probes.probe(first.link, first.address, func() (hops []netip.Addr, own []netip.Prefix) {
		for _, b := range backends {
			h, err := p.route(b, from)
			if err != nil || h.link != first.link {
				return nil, nil
			}
			hops = append(hops, h.address)
		}
		static := p.neighbours(first.link, unix.NUD_PERMANENT|unix.NUD_NOARP)
		if slices.ContainsFunc(hops, func(a netip.Addr) bool { return slices.Contains(static, a) }) {
			return nil, nil // they may not reply to ARP at all
		}
		return hops, p.prefixes(first.link)
	})
	gateway := slices.ContainsFunc(g.hosts, func(a netip.Addr) bool { return !slices.Contains(backends, a) })
	return ProbeResponse{Passed: g.passed, Silent: g.silent, Adjacent: len(g.hosts) > 0 && !gateway}
}
