package app

import (
	"context"
	"fmt"
	"net/netip"

	"github.com/cirque-lb/lb/cmd/lbd/internal/node"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/l4"
)

// watchVIPs checks until ctx ends whether hosts answer ARP and neighbour discovery for the
// VIPs. It returns nil if netlink is not available.
func (d *daemon) watchVIPs(ctx context.Context) *l4.NeighbourCheck {
	l, err := l4.NewNeighbourCheck(func() []netip.Addr { return vipsOf(d.node.Snapshot()) })
	if err != nil {
		d.log.Warn("lbd does not check whether hosts answer ARP for the VIPs", "err", err)
		return nil
	}
	d.run("check whether hosts answer ARP for the VIPs", func() error { return l.Run(ctx) })
	return l
}

// vipsOf returns the addresses of the VIPs for which no node of the cluster replies. The kernel
// of this node would not get the replies of its own programs.
func vipsOf(s *node.Snapshot) []netip.Addr {
	var all []netip.Addr
	for _, r := range s.Reach {
		if len(r.Nodes) == 0 {
			all = append(all, r.VIP)
		}
	}
	return all
}

// lookupProblems lists the VIPs that hosts of their own network cannot reach.
func lookupProblems(all []l4.Unanswered) []api.Problem {
	var out []api.Problem
	for _, u := range all {
		protocol := "ARP"
		if u.VIP.Is6() {
			protocol = "neighbour discovery"
		}
		out = append(out, api.Problem{Subject: "VIP " + u.VIP.String(),
			Text: fmt.Sprintf("is in %s, the network of %s, but no host answers %s for it, so only hosts with a route to this node can reach it", u.Network, u.Interface, protocol),
			Do:   fmt.Sprintf("add this line to the configuration of each node and run `lbctl upgrade`: announce: { l2: { interfaces: [%s] } }", u.Interface)})
	}
	return out
}
