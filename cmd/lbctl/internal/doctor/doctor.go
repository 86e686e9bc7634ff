// Package doctor finds problems on a host that make lbd fail or silently lose packets, such as an old kernel or a wrong
// sysctl. Each check suggests a fix, and works without a running lbd. `lbctl doctor` calls Examine and prints the
// results.
package doctor

import (
	"context"
	"net/netip"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/steering"
)

// Options select what Examine checks.
type Options struct {
	File string // path of the configuration file
	// FileRequired is set if the operator chose File explicitly. The file must then exist, and is checked instead of
	// the file that the running lbd uses.
	FileRequired bool
	Interfaces   []string // checked for XDP; defaults to fastpath.interfaces

	Socket string                                      // path of lbd's admin socket, to show in messages
	Status func(context.Context) (admin.Status, error) // queries lbd
}

// Finding is the result of one check.
type Finding struct {
	Check  string `json:"check"`
	Result string `json:"result"` // ok | warn | fail
	Found  string `json:"found"`
	Fix    string `json:"fix,omitempty"` // the command that fixes the problem
	Lacks  bool   `json:"-"`             // a privilege or a kernel feature is missing
}

func ok(check, found string) Finding { return Finding{Check: check, Result: "ok", Found: found} }

func warn(check, found, fix string) Finding {
	return Finding{Check: check, Result: "warn", Found: found, Fix: fix}
}

func bad(check, found, fix string) Finding {
	return Finding{Check: check, Result: "fail", Found: found, Fix: fix}
}

// Announcement describes how a VIP is announced to the network, or why lbd does not announce it.
func Announcement(r steering.Reach, routers []api.BGPPeer) (how string, announced bool) {
	switch {
	case len(r.Nodes) > 0 && r.VIP.Is6():
		return "neighbour discovery by " + strings.Join(r.Nodes, ", "), true
	case len(r.Nodes) > 0:
		return "ARP by " + strings.Join(r.Nodes, ", "), true
	case r.Rival.Node != "":
		return "by " + r.Rival.Node + ", which cannot gossip with this node and " + r.Rival.Reason, true
	case r.Foreign != "":
		return "no, because the host " + r.Foreign + " has the address", false
	case r.Routed:
		return routedBy(r.VIP, routers)
	case len(routers) > 0:
		return "no, this node has withdrawn its route", false
	case r.Claim == steering.ClaimProbing:
		return "not yet, checking whether another host has the address", false
	case r.Claim == steering.ClaimYielding:
		return "moving to another node", true
	case r.Claim != "":
		return "not yet, no node has claimed it", false
	}
	return "no, clients need a route", false
}

// routedBy returns the routers that have a route to a VIP.
func routedBy(vip netip.Addr, routers []api.BGPPeer) (how string, announced bool) {
	var by []string
	for _, r := range routers {
		if slices.Contains(r.VIPs, vip) {
			by = append(by, r.Name())
		}
	}
	if len(by) == 0 {
		return "no, because no router has its route", false
	}
	return "BGP to " + strings.Join(by, ", "), true
}
