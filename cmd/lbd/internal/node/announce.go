package node

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"net/netip"
	"reflect"
	"slices"

	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/steering"
)

// In a LAN without a router that distributes the VIPs, one node replies to ARP and neighbour
// discovery for each of them. Rendezvous hashing over the members of the current epoch selects
// it, so that a node that leaves moves only its own VIPs. For some seconds two nodes may reply:
// each node serves what it receives.

// neighboursPart is the gossip record with the VIPs that a node replies for.
const neighboursPart = "neighbours"

// neighbour is what a node publishes about its replies.
type neighbour struct {
	MACs   []string         `json:"macs"`
	VIPs   []netip.Addr     `json:"vips"` // for which the node can reply
	Claims []steering.Claim `json:"claims"`
	Down   int              `json:"down,omitempty"` // number of its interfaces without a link
}

// vipAddresses returns the addresses of the VIPs of listeners and services.
func vipAddresses(f Observed) (all []netip.Addr) {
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

// assignment returns the VIPs for which this node should reply.
func assignment(f Observed) steering.Assignment {
	a := steering.Assignment{Peers: map[string]string{}}
	if f.Config.Announce.L2 == nil {
		return a
	}
	vips := vipAddresses(f)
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

// repliedByPeer reports whether another node replied for a VIP according to its last record,
// and found no foreign host.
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

// replyingNode returns the member that should reply for a VIP; "": none can. Members with a
// failed link come last, because the VIP may be in that network. If all others drain, one of
// them replies for the open connections.
func replyingNode(f Observed, vip netip.Addr) string {
	able := slices.DeleteFunc(slices.Clone(currentMembers(f.Epochs)), func(m steering.Member) bool {
		return !slices.Contains(f.Neighbours[m.Name].VIPs, vip) || isLost(f, m.Name)
	})
	if len(able) == 0 {
		return ""
	}
	return slices.MaxFunc(able, func(a, b steering.Member) int {
		return cmp.Or(
			cmp.Compare(f.Neighbours[b.Name].Down, f.Neighbours[a.Name].Down),
			cmp.Compare(min(a.Weight, 1), min(b.Weight, 1)),
			cmp.Compare(rendezvous(a.Name, vip), rendezvous(b.Name, vip)))
	}).Name
}

// isLost reports whether a peer does not respond. The epoch lists it until the members agree
// that it is dead.
func isLost(f Observed, name string) bool {
	return slices.ContainsFunc(f.Peers, func(p api.Peer) bool { return p.Name == name && !p.Self && p.State != api.PeerAlive })
}

func rendezvous(name string, vip netip.Addr) uint64 {
	sum := sha256.Sum256([]byte(vip.String() + " " + name))
	return binary.BigEndian.Uint64(sum[:])
}

// neighbours returns what the nodes published about their replies, with the current state of
// this one.
func (n *Node) neighbours(vips []netip.Addr) map[string]neighbour {
	all := map[string]neighbour{}
	if n.o.Cluster != nil {
		for _, r := range n.o.Cluster.Records(neighboursPart) {
			var one neighbour
			if json.Unmarshal(r.Body, &one) == nil { // ignore another format of another version
				all[r.Member] = one
			}
		}
	}
	own := neighbour{MACs: []string{}, VIPs: []netip.Addr{}, Claims: []steering.Claim{}}
	if n.o.Announcer != nil {
		r := n.o.Announcer.Report()
		for _, mac := range r.MACs {
			own.MACs = append(own.MACs, mac)
		}
		slices.Sort(own.MACs)
		if len(own.MACs) > 0 {
			own.VIPs = append(own.VIPs, vips...)
		}
		own.Claims, own.Down = append(own.Claims, r.Claims...), r.Down
	}
	all[n.running.config.Node.Name] = own
	return all
}

// announce applies an assignment, and publishes the state of this node's replies.
func (n *Node) announce(d Desired) {
	if n.o.Cluster != nil && !reflect.DeepEqual(d.Neighbour, n.applied.Neighbour) {
		body, err := json.Marshal(d.Neighbour)
		if err == nil {
			err = n.o.Cluster.Publish(neighboursPart, body, false)
		}
		if err != nil {
			n.log.Warn("publish the VIPs that this node replies for", "err", err)
		}
	}
	if n.o.Announcer != nil && !reflect.DeepEqual(d.Assignment, n.applied.Assignment) {
		n.o.Announcer.Assign(d.Assignment)
	}
}

// tickLinks reports whether a link of the Announcer failed or recovered.
func (n *Node) tickLinks() bool {
	return n.o.Announcer != nil && n.o.Announcer.Report().Down != n.applied.Neighbour.Down
}

// reach returns how packets find each VIP, according to the nodes.
func reach(f Observed, d Desired) (all []steering.Reach) {
	for _, vip := range vipAddresses(f) {
		r := steering.Reach{VIP: vip, Nodes: []string{}, Routed: d.Routers != nil && slices.Contains(d.Announced, vip)}
		for name, n := range f.Neighbours {
			for _, c := range n.Claims {
				switch {
				case c.VIP != vip || isLost(f, name):
					continue
				case c.State == steering.ClaimReplying:
					r.Nodes = append(r.Nodes, name)
				}
				r.Foreign = cmp.Or(r.Foreign, c.MAC)
			}
		}
		slices.Sort(r.Nodes)
		all = append(all, r)
	}
	return all
}

// reachProblems reports the VIPs whose address a host outside the cluster has.
func reachProblems(all []steering.Reach) (problems []api.Problem) {
	for _, r := range all {
		if r.Foreign == "" {
			continue
		}
		text := fmt.Sprintf("the host %s has the address, so no node replies to ARP or neighbour discovery for it", r.Foreign)
		if len(r.Nodes) > 0 {
			text = fmt.Sprintf("the host %s has the address as well, so some clients reach that host", r.Foreign)
		}
		problems = append(problems, api.Problem{Subject: "VIP " + r.VIP.String(), Text: text,
			Do: "remove the address from that host (stop keepalived there, for example); lbd then claims it within seconds"})
	}
	return problems
}

// replyNotes reports interfaces without XDP. There the supervisor replies to lookups of VIPs.
func replyNotes(c *config.Config, f Fastpath) (notes []string) {
	if c.Announce.L2 == nil {
		return nil
	}
	for _, name := range c.Announce.L2.Interfaces {
		if mode := f.Interfaces[name]; mode == "" || mode == "off" {
			notes = append(notes, fmt.Sprintf("announce.l2: %s has no XDP program, so a crash or restart of lbd interrupts the replies to ARP and neighbour discovery", name))
		}
	}
	return notes
}

func announceSamples(a Announcer) []stats.Sample {
	r := a.Report()
	states := map[steering.ClaimState]int{steering.ClaimProbing: 0, steering.ClaimReplying: 0, steering.ClaimYielding: 0, steering.ClaimConflict: 0}
	for _, c := range r.Claims {
		states[c.State]++
	}
	all := []stats.Sample{{Name: "lbd_announce_conflicts_total", Value: float64(r.Conflicts)}}
	for state, count := range states {
		all = append(all, gauge("lbd_announce_vips", float64(count), "state", string(state)))
	}
	return all
}
