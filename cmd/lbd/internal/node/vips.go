package node

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/steering"
)

// A node that lacks a VIP cannot take its connections from peers. New connections then stay on
// the node that receives them, until every member has the VIP. Later segments are first looked
// up on that node, for as long as a drain may last. These connections depend on the choice of
// the router, so the delay of gossip alone must not cause this state.

// spreadTime is how long peers count as having a VIP that is new in the cluster. Until a
// peer has it, connections of its rows fail to open, as they did before the change.
const spreadTime = 2 * time.Second

// vipsPart is the gossip record with the VIPs that a node serves.
const vipsPart = "vips"

// publishVIPs publishes the VIPs that this node serves. A node that is neither ready nor a
// member has no record, because the epoch in which it joins may reach peers before its next one.
func (n *Node) publishVIPs(d Desired) {
	vips := []steering.VIP{} // an empty list is published as well
	if d.Ready {
		for _, v := range d.Steering.VIPs {
			if !slices.Contains(d.Withdrawn, v) {
				vips = append(vips, v)
			}
		}
	} else {
		vips = append(vips, natVIPs(d.Steering.Services)...) // they need no worker
	}
	body, err := json.Marshal(vips)
	if !d.Ready && !isMember(d.Steering) {
		body = nil
	}
	if err == nil {
		err = n.o.Cluster.Publish(vipsPart, body, false)
	}
	if err != nil {
		n.log.Warn("publish the VIPs of this node", "err", err)
	}
}

func isMember(s steering.Steering) bool {
	return slices.ContainsFunc(currentMembers(s.Epochs), func(m steering.Member) bool { return m.Name == s.Self })
}

// noteAddedVIPs starts spreadTime for the VIPs that no node had at the last call, and reports
// whether there are any. A VIP that a peer has served for longer has clients, whose connections
// must not go to nodes that lack it.
func (n *Node) noteAddedVIPs(own []steering.VIP, served map[string][]steering.VIP) (added bool) {
	before := n.knownVIPs
	n.knownVIPs = make(map[steering.VIP]bool, len(before))
	for _, vips := range append(slices.Collect(maps.Values(served)), own) {
		for _, v := range vips {
			n.knownVIPs[v] = true
			if before != nil && !before[v] {
				added = n.addedVIPs.keep(n.o.Now().Add(spreadTime), v) || added
			}
		}
	}
	return added
}

// servedVIPs returns the published VIPs of each node, by name.
func (n *Node) servedVIPs() map[string][]steering.VIP {
	served := map[string][]steering.VIP{}
	for _, s := range n.o.Cluster.Records(vipsPart) {
		var vips []steering.VIP
		if json.Unmarshal(s.Body, &vips) == nil { // ignore another format of another version
			served[s.Member] = vips
		}
	}
	return served
}

// missingAt returns the living members that lack each VIP. A member without a record is
// joining or has an older version, and counts as having all.
func missingAt(f Observed, vips []steering.VIP) map[steering.VIP][]string {
	found := map[steering.VIP][]string{}
	for _, p := range f.Peers {
		served, published := f.Served[p.Name]
		if p.Self || !p.Listed || p.State != api.PeerAlive || !published {
			continue
		}
		for _, v := range vips {
			if !slices.Contains(served, v) {
				found[v] = append(found[v], p.Name)
			}
		}
	}
	return found
}

// planVIPs marks the VIPs whose new connections stay on the receiving node.
func planVIPs(f Observed, withdrawn []steering.VIP, s *steering.Steering) (notes []string) {
	notes = planFailover(f, withdrawn, s)
	lack := missingAt(f, s.VIPs)
	for _, v := range s.VIPs {
		switch {
		case slices.Contains(withdrawn, v): // no connection begins on this node
		case lack[v] != nil && !slices.Contains(f.AddedVIPs, v):
			s.LocalOnly = append(s.LocalOnly, v)
			notes = append(notes, fmt.Sprintf("VIP %s is not configured on %s, so each node serves the new connections that it receives", v, strings.Join(lack[v], ", ")))
		case slices.Contains(f.RecentlyLocalOnly, v):
			s.RecentlyLocalOnly = append(s.RecentlyLocalOnly, v)
		}
	}
	return notes
}

// reportLocalOnly records an event for each VIP that enters or leaves this state.
func (n *Node) reportLocalOnly(vips []steering.VIP) {
	for _, v := range vips {
		if !slices.Contains(n.applied.Steering.LocalOnly, v) {
			n.event(lb.Event{Kind: "vip.partial", Subject: v.String(), Detail: "not configured on every node: each node serves the new connections that it receives"})
		}
	}
	for _, v := range n.applied.Steering.LocalOnly {
		if !slices.Contains(vips, v) {
			n.event(lb.Event{Kind: "vip.complete", Subject: v.String()})
		}
	}
}

// deadPeers returns the members that are dead according to gossip and send no heartbeat
// replies, so that no connection is left there. Gossip alone only removes their new
// connections, because a restarting supervisor is no dead node.
func deadPeers(f Observed) (names, notes []string) {
	for _, p := range f.Peers {
		if p.Self || p.State == api.PeerAlive {
			continue
		}
		if slices.Contains(f.Silent, p.Address) {
			names = append(names, p.Name)
		} else if f.Clustered && listedEver(f.Epochs, p.Name) && f.Fastpath != "off" && p.State == api.PeerDead {
			workers := "its workers do not respond"
			if slices.Contains(f.Serving, p.Address) {
				workers = "its workers serve"
			}
			notes = append(notes, fmt.Sprintf("node %s does not answer gossip, but its fast path responds and %s, so it keeps its open connections", p.Name, workers))
		}
	}
	return names, notes
}

func listedEver(epochs []steering.Epoch, name string) bool {
	return slices.ContainsFunc(epochs, func(e steering.Epoch) bool {
		return slices.ContainsFunc(e.Members, func(m steering.Member) bool { return m.Name == name })
	})
}

// servingPeers returns the peers whose event loops run. The status shows it, but no
// decision depends on it, because a worker with a hanging loop still has connections.
func (n *Node) servingPeers() []netip.Addr {
	if n.o.Datapath == nil {
		return nil
	}
	return n.o.Datapath.ServingPeers()
}

// silentPeers returns the peers that send no heartbeat replies.
func (n *Node) silentPeers() []netip.Addr {
	if n.o.Datapath == nil {
		return nil
	}
	return n.o.Datapath.SilentPeers()
}
