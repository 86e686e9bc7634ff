package plan

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"maps"
	"net/netip"
	"slices"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/steering"
)

// In a LAN where no router spreads the VIPs over the nodes, one node per VIP answers ARP and neighbour discovery. That
// node is chosen by rendezvous hashing over the members of the current epoch, so when a node leaves, only its own VIPs
// move. Two nodes may both answer for a few seconds. This overlap is harmless, because each node serves the packets
// that it receives.

// Neighbour is what a node publishes about its replies to ARP and neighbour discovery.
type Neighbour struct {
	MACs   []string         `json:"macs"`
	VIPs   []netip.Addr     `json:"vips"` // the VIPs for which the node is able to reply
	Claims []steering.Claim `json:"claims"`
	Down   int              `json:"down,omitempty"` // number of the node's interfaces that have no link
	// Unlinked is set if the node cannot reach the clients, even if the node's interfaces have a link.
	Unlinked bool `json:"unlinked,omitempty"`
}

// failedLinks returns the number of failed links. When a node is chosen to answer for a VIP, nodes with fewer failed
// links are preferred.
func (n Neighbour) failedLinks() int {
	if n.Unlinked {
		return max(n.Down, 1)
	}
	return n.Down
}

// VIPAddresses returns the addresses of the VIPs of listeners and services.
func VIPAddresses(f Observed) (all []netip.Addr) {
	for _, l := range f.Config.Listeners {
		if !IsLocal(l.Bind.Addr(), f.Addresses) {
			all = append(all, l.Bind.Addr().Unmap())
		}
	}
	for _, v := range f.Config.Services {
		all = append(all, v.Bind.Addr().Unmap())
	}
	slices.SortFunc(all, netip.Addr.Compare)
	return slices.Compact(all)
}

// AnswerableVIPs returns the VIPAddresses for which this node can reply. If the node lacks the XDP program, the result
// omits addresses that only services use, because services need XDP.
func AnswerableVIPs(f Observed) []netip.Addr {
	return slices.DeleteFunc(VIPAddresses(f), func(vip netip.Addr) bool {
		return !f.forwards() &&
			!slices.ContainsFunc(f.Config.Listeners, func(l *config.Listener) bool { return l.Bind.Addr().Unmap() == vip })
	})
}

// assignment returns the VIPs for which this node should reply.
func assignment(f Observed) steering.Assignment {
	a := steering.Assignment{Peers: map[string]string{}}
	if f.Config.Announce.L2 == nil {
		return a
	}
	vips := AnswerableVIPs(f)
	if !f.Clustered {
		a.VIPs = vips
		return a
	}
	if len(f.Epochs) > 0 {
		a.Epoch = f.Epochs[0].Digest()
	}
	for name, n := range f.Neighbours {
		for _, mac := range n.MACs {
			if name != f.Config.Node.Name {
				a.Peers[mac] = name
			}
		}
	}
	for _, vip := range vips {
		if replyingNode(f, vip) != f.Config.Node.Name {
			continue
		}
		a.VIPs = append(a.VIPs, vip)
		if repliedByPeer(f, vip) {
			a.Inherited = append(a.Inherited, vip)
		}
	}
	return a
}

// repliedByPeer reports whether some peer last said that it answers ARP or neighbour discovery for the VIP. A peer does
// not count if it has also seen a host outside the cluster using the address.
func repliedByPeer(f Observed, vip netip.Addr) bool {
	for name, n := range f.Neighbours {
		for _, c := range n.Claims {
			if name != f.Config.Node.Name && c.VIP == vip && c.State == steering.ClaimReplying && c.MAC == "" {
				return true
			}
		}
	}
	return false
}

// replyingNode returns the member that should reply for a VIP, or "" if none can. Members with a failed link rank last,
// because the VIP may be on that link's network. A draining member is chosen only if all members are draining. One of
// them must then still reply, so that open connections keep working.
func replyingNode(f Observed, vip netip.Addr) string {
	able := slices.DeleteFunc(slices.Clone(CurrentMembers(f.Epochs)), func(m steering.Member) bool {
		return !slices.Contains(f.Neighbours[m.Name].VIPs, vip) || isLost(f, m.Name)
	})
	if len(able) == 0 {
		return ""
	}
	return slices.MaxFunc(able, func(a, b steering.Member) int {
		return cmp.Or(
			cmp.Compare(f.Neighbours[b.Name].failedLinks(), f.Neighbours[a.Name].failedLinks()),
			cmp.Compare(min(a.Weight, 1), min(b.Weight, 1)),
			cmp.Compare(Rank(a.Name, vip), Rank(b.Name, vip)))
	}).Name
}

// isLost reports whether a peer is unfit to answer for a VIP. Either the peer is dead, although the epoch may still
// list it, or it would forward packets using an outdated table.
func isLost(f Observed, name string) bool {
	return slices.Contains(f.Stale, name) ||
		slices.ContainsFunc(f.Peers, func(p api.Peer) bool { return p.Name == name && !p.Self && !p.State.Serves() })
}

// Rank orders equally fit nodes for a VIP. The node with the highest rank replies.
func Rank(name string, vip netip.Addr) uint64 {
	sum := sha256.Sum256([]byte(vip.String() + " " + name))
	return binary.BigEndian.Uint64(sum[:])
}

// reach returns how packets get to each VIP, by route or by ARP, according to what the nodes report.
func reach(f Observed, d Desired) (all []steering.Reach) {
	names := slices.Sorted(maps.Keys(f.Neighbours))
	for _, vip := range VIPAddresses(f) {
		r := steering.Reach{VIP: vip, Nodes: []string{}, Routed: d.Routers != nil && slices.Contains(d.Announced, vip)}
		var state steering.ClaimState
		for _, name := range names {
			for _, c := range f.Neighbours[name].Claims {
				switch {
				case c.VIP != vip || isLost(f, name):
					continue
				case c.State == steering.ClaimReplying:
					r.Nodes = append(r.Nodes, name)
				}
				r.Foreign, r.Rival, state = cmp.Or(r.Foreign, c.MAC), cmp.Or(r.Rival, c.Rival), cmp.Or(state, c.State)
			}
		}
		if len(r.Nodes) == 0 && f.Config.Announce.L2 != nil {
			r.Claim = cmp.Or(state, steering.ClaimAbsent)
		}
		all = append(all, r)
	}
	return all
}
