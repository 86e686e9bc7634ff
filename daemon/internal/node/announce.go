package node

import (
	"fmt"
	"net/netip"
	"reflect"
	"slices"

	"github.com/cirque-lb/lb/daemon/internal/plan"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/gossip"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/steering"
)

// neighboursTopic carries the VIPs for which each node answers ARP and neighbour discovery.
var neighboursTopic = gossip.Topic[plan.Neighbour]{Spec: gossip.Neighbours}

// neighbours returns the ARP and neighbour discovery state of every node, by name. Peers' entries come from gossip, and
// this node's entry comes directly from its Announcer.
func (n *Node) neighbours(vips []netip.Addr) map[string]plan.Neighbour {
	all := map[string]plan.Neighbour{}
	if n.opts.Cluster != nil {
		all = gossip.ByMember(neighboursTopic.ReadCached(n.opts.Cluster, &n.observed.neighbours))
	}
	own := plan.Neighbour{MACs: []string{}, VIPs: []netip.Addr{}, Claims: []steering.Claim{}}
	if n.opts.Announcer != nil {
		r := n.opts.Announcer.Report()
		for _, mac := range r.MACs {
			own.MACs = append(own.MACs, mac)
		}
		slices.Sort(own.MACs)
		if len(own.MACs) > 0 {
			own.VIPs = append(own.VIPs, vips...)
		}
		own.Claims, own.Down = append(own.Claims, r.Claims...), r.Down
		own.Unlinked = n.observed.readiness.Unlinked
	}
	all[n.running.config.Node.Name] = own
	return all
}

// announce tells the Announcer which VIPs to answer for, and publishes this node's state to its peers.
func (n *Node) announce(d plan.Desired) {
	if n.opts.Cluster != nil && !reflect.DeepEqual(d.Neighbour, n.applied.Neighbour) {
		if err := neighboursTopic.Publish(n.opts.Cluster, d.Neighbour); err != nil {
			n.log.Warn("publish the VIPs that this node replies for", "err", err)
		}
	}
	if n.opts.Announcer != nil && !reflect.DeepEqual(d.Assignment, n.applied.Assignment) {
		n.opts.Announcer.Assign(d.Assignment)
	}
}

// tickAnnouncer reports whether a claim has changed, or a link of the Announcer failed or recovered.
func (n *Node) tickAnnouncer() bool {
	if n.opts.Announcer == nil {
		return false
	}
	r := n.opts.Announcer.Report()
	return r.Down != n.applied.Neighbour.Down || !slices.Equal(r.Claims, n.applied.Neighbour.Claims)
}

// reachProblems reports each VIP that a host outside the cluster also uses.
func reachProblems(all []steering.Reach) (problems []api.Problem) {
	for _, r := range all {
		if r.Foreign == "" {
			continue
		}
		text := fmt.Sprintf("the host %s has the address, so no node replies to ARP or neighbour discovery for it", r.Foreign)
		if len(r.Nodes) > 0 {
			text = fmt.Sprintf("the host %s has the address as well, so some clients reach that host", r.Foreign)
		}
		problems = append(problems, api.Problem{Subject: api.AboutVIP.Named(r.VIP.String()), Text: text,
			Do: "remove the address from that host (stop keepalived there, for example); lbd then claims it within seconds"})
	}
	return problems
}

// replyNotes returns a status note for each interface without XDP. On such an interface the supervisor process answers
// ARP and neighbour discovery, so a restart interrupts the replies.
func replyNotes(c *config.Config, f Fastpath) (notes []string) {
	if c.Announce.L2 == nil {
		return nil
	}
	for _, name := range c.Announce.L2.Interfaces {
		if mode := f.Interfaces[name]; mode == "" || mode == "off" {
			notes = append(notes,
				fmt.Sprintf("announce.l2: %s has no XDP program, "+
					"so a crash or restart of lbd interrupts the replies to ARP and neighbour discovery", name))
		}
	}
	return notes
}

func announceSamples(a Announcer) []stats.Sample {
	r := a.Report()
	states := map[steering.ClaimState]int{
		steering.ClaimProbing: 0, steering.ClaimReplying: 0, steering.ClaimYielding: 0, steering.ClaimConflict: 0,
	}
	for _, c := range r.Claims {
		states[c.State]++
	}
	all := []stats.Sample{{Name: "lbd_announce_conflicts_total", Value: float64(r.Conflicts)}}
	for state, count := range states {
		all = append(all, gauge("lbd_announce_vips", float64(count), "state", string(state)))
	}
	return all
}
