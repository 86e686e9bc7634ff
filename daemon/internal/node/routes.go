package node

import (
	"net/netip"
	"slices"

	"github.com/cirque-lb/lb/daemon/internal/plan"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/stats"
)

// routes is what the speaker has.
type routes struct {
	sent      bool
	routers   *config.BGPSettings
	addresses []netip.Addr
}

// announceRoutes sends the speaker what changed. After a restart of lbd, the routers may still have
// the routes of the previous process, so a node that is not ready yet first waits for its
// workers.
func (n *Node) announceRoutes(d plan.Desired) {
	r := &n.routes
	if n.o.Speaker == nil || !r.sent && !d.Ready && !d.State.Draining && n.isStarting() {
		return
	}
	if !r.sent || d.Routers != r.routers || !slices.Equal(d.Announced, r.addresses) {
		*r = routes{true, d.Routers, d.Announced}
		n.o.Speaker.Announce(d.Routers, d.Announced)
	}
}

func (n *Node) isStarting() bool { return n.o.Now().Sub(n.started) < slotsGoneAfter }

// tickRoutes reports whether the speaker waits no longer for the workers.
func (n *Node) tickRoutes() bool {
	return n.o.Speaker != nil && !n.routes.sent && !n.isStarting()
}

// Routers returns the sessions with routers, by name.
func (n *Node) Routers() []api.BGPPeer {
	if n.o.Speaker == nil {
		return []api.BGPPeer{}
	}
	return n.o.Speaker.Peers()
}

// routerSamples returns the state of the sessions with routers.
func routerSamples(peers []api.BGPPeer) []stats.Sample {
	var all []stats.Sample
	for _, p := range peers {
		router := p.Name()
		all = append(all,
			gauge("lbd_bgp_session_up", truth(p.State == "established"), "router", router),
			gauge("lbd_bgp_routes", float64(len(p.VIPs)), "router", router),
			stats.Sample{Name: "lbd_bgp_sessions_total", Labels: []string{"router", router}, Value: float64(p.Sessions)})
		if p.BFD != "" {
			all = append(all, gauge("lbd_bfd_session_up", truth(p.BFD == "up"), "router", router))
		}
	}
	return all
}
