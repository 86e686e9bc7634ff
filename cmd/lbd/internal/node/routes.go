package node

import (
	"net/netip"
	"slices"

	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/stats"
)

// announced returns the VIPs that routers may send to this node: none while it starts or
// drains, as for /readyz. A route has no port, so an address stays while one of its listeners
// or services serves.
func announced(f Observed, d Desired) []netip.Addr {
	if !d.Ready || d.State.Draining {
		return nil
	}
	var all []netip.Addr
	for _, v := range d.Steering.VIPs {
		if !slices.Contains(d.Withdrawn, v) {
			all = append(all, v.Addr)
		}
	}
	for _, s := range f.Config.Services {
		if a := s.Bind.Addr(); !IsLocal(a, f.Addresses) {
			all = append(all, a)
		}
	}
	slices.SortFunc(all, netip.Addr.Compare)
	return slices.Compact(all)
}

// routes is what the speaker has.
type routes struct {
	sent      bool
	routers   *config.BGPSettings
	addresses []netip.Addr
}

// announceRoutes sends the speaker what changed. After a restart of lbd, the routers may still have
// the routes of the previous process, so a node that is not ready yet first waits for its
// workers.
func (n *Node) announceRoutes(d Desired) {
	r := &n.routes
	if n.o.Speaker == nil || !r.sent && !d.Ready && !d.State.Draining && n.isStarting() {
		return
	}
	if !r.sent || d.Routers != r.routers || !equal(d.Announced, r.addresses) {
		*r = routes{true, d.Routers, d.Announced}
		n.o.Speaker.Announce(d.Routers, d.Announced)
	}
}

func (n *Node) isStarting() bool { return n.o.Now().Sub(n.started) < slotsGoneAfter }

// tickRoutes reports whether the speaker waits no longer for the workers.
func (n *Node) tickRoutes() bool {
	return n.o.Speaker != nil && !n.routes.sent && !n.isStarting()
}

// Routers returns the sessions with routers, by address.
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
		router := p.Address.String()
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
