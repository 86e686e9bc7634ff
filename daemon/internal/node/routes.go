package node

import (
	"net/netip"
	"slices"

	"github.com/cirque-lb/lb/daemon/internal/plan"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/stats"
)

// routes records what was last passed to the BGP speaker.
type routes struct {
	sent      bool
	routers   *config.BGPSettings
	addresses []netip.Addr
}

// announceRoutes passes changed routes to the BGP speaker. Just after a restart, it holds back until the workers have
// had time to become ready. The routers may still have the previous process's routes, and an announcement made too
// early would withdraw them.
func (n *Node) announceRoutes(d plan.Desired) {
	r := &n.routes
	if n.opts.Speaker == nil || !r.sent && !d.Ready && !d.State.Draining && n.isStarting() {
		return
	}
	if !r.sent || d.Routers != r.routers || !slices.Equal(d.Announced, r.addresses) {
		*r = routes{true, d.Routers, d.Announced}
		n.opts.Speaker.Announce(d.Routers, d.Announced)
	}
}

func (n *Node) isStarting() bool { return n.opts.Now().Sub(n.started) < slotsGoneAfter }

// tickRoutes reports whether announceRoutes has waited long enough for the workers, and should run now.
func (n *Node) tickRoutes() bool {
	return n.opts.Speaker != nil && !n.routes.sent && !n.isStarting()
}

// Routers returns the BGP sessions, sorted by name.
func (n *Node) Routers() []api.BGPPeer {
	if n.opts.Speaker == nil {
		return []api.BGPPeer{}
	}
	return n.opts.Speaker.Peers()
}

// routerSamples returns metrics about the BGP sessions.
func routerSamples(peers []api.BGPPeer) []stats.Sample {
	var all []stats.Sample
	for _, p := range peers {
		router := p.Name()
		all = append(all,
			gauge("lbd_bgp_session_up", boolValue(p.State == "established"), "router", router),
			gauge("lbd_bgp_routes", float64(len(p.VIPs)), "router", router),
			stats.Sample{Name: "lbd_bgp_sessions_total", Labels: []string{"router", router}, Value: float64(p.Sessions)})
		if p.BFD != "" {
			all = append(all, gauge("lbd_bfd_session_up", boolValue(p.BFD == "up"), "router", router))
		}
	}
	return all
}
