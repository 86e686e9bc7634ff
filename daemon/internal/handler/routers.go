package handler

import (
	"slices"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/steering"
)

// unselectedVIPs reports the VIPs that BGP does not announce because they are missing from every router's `vips`
// setting. It skips VIPs that are reachable through ARP.
func unselectedVIPs(c *config.BGPSettings, all []steering.Reach) (problems []api.Problem) {
	if c == nil {
		return nil
	}
	for _, r := range all {
		if r.Routed && len(r.Nodes) == 0 && !slices.ContainsFunc(c.Peers, func(p config.BGPPeer) bool { return p.Selects(r.VIP) }) {
			problems = append(problems, api.Problem{Subject: api.AboutVIP.Named(r.VIP.String()), Text: "is announced to no router",
				Do: "add it to `vips` of a router in announce.bgp.peers"})
		}
	}
	return problems
}
