//go:build linux

package daemon

import (
	"net/netip"

	"github.com/cirque-lb/lb/daemon/internal/plan"
	"github.com/cirque-lb/lb/internal/announce/l2"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/terms"
)

// openAnnouncer prepares to answer ARP and neighbour discovery for VIPs, starting with the VIPs that the previous
// process answered for. The result is nil if announce.l2 is not set.
func (d *daemon) openAnnouncer() *l2.Announcer {
	held := d.repliesFor()
	if d.config.Announce.L2 == nil {
		if len(held) > 0 {
			if err := d.replyFor(nil); err != nil {
				d.log.Warn("stop announcing the VIPs of the previous lbd", "err", err)
			}
		}
		return nil
	}
	return l2.Open(l2.Options{
		Interfaces: d.config.Announce.L2.Interfaces, Held: held, ReplyFor: d.replyFor,
		Note: func(e terms.Event) { d.node.Note(e) }, Log: d.log,
		Node: d.config.Node.Name, Standing: d.standing, Rank: plan.Rank,
	})
}

// standing returns what the announcer needs to settle a conflict with a peer.
func (d *daemon) standing() l2.Standing {
	if d.readiness == nil {
		return l2.Standing{}
	}
	r := d.readiness.Faults()
	s := l2.Standing{Faults: r.Score, Unlinked: r.Link, Peers: map[string]l2.Contact{}}
	contacts := map[api.PeerState]l2.Contact{api.PeerAlive: l2.Gossips, api.PeerUnresponsive: l2.Unresponsive, api.PeerDead: l2.Dead}
	for _, p := range d.cluster.Roster() { // Peers lacks the nodes that were dead when this process started
		if contact, isMember := contacts[p.State]; isMember && !p.Self {
			s.Peers[p.Name] = contact
		}
	}
	return s
}

func (d *daemon) repliesFor() []netip.Addr {
	if d.datapath == nil {
		return nil
	}
	vips, err := d.datapath.RepliesFor()
	if err != nil {
		d.log.Warn("announce the VIPs of the previous lbd again", "err", err)
	}
	return vips
}

// replyFor tells the BPF programs which VIPs to answer for on each interface. Without a datapath, only the announcer
// answers.
func (d *daemon) replyFor(vips map[int][]netip.Addr) error {
	if d.datapath == nil {
		return nil
	}
	return d.datapath.ReplyFor(vips)
}
