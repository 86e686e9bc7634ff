package node

import (
	"net/netip"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/state"
)

// cachePart is the gossip record with the address at which a node serves the shared HTTP
// cache, and counts for the limits of the cluster.
const cachePart = "cache"

// sharesCache reports whether other nodes can use the cache and the limits. The record about it waits until the
// node is ready, because gossip does not repeat an earlier one soon.
func (d *Desired) sharesCache() bool { return d.Ready && d.State.Cache != nil }

// publishCache publishes whether this node shares its cache or limits. A node that does not publishes
// nothing.
func (n *Node) publishCache(shares bool) {
	var body []byte
	if shares {
		c := n.running.config
		address := c.Cluster.CacheBind()
		if address.Addr().IsUnspecified() {
			address = netip.AddrPortFrom(c.Node.Address, address.Port())
		}
		body = []byte(address.String())
	}
	if err := n.o.Cluster.Publish(cachePart, body, false); err != nil {
		n.log.Warn("other nodes use neither the HTTP cache nor the limits of this node", "err", err)
	}
}

// cacheAddresses returns the published addresses, by node.
func (n *Node) cacheAddresses() map[string]netip.AddrPort {
	if !n.running.config.ConnectsNodes() {
		return nil
	}
	addresses := map[string]netip.AddrPort{}
	for _, r := range n.o.Cluster.Records(cachePart) {
		if a, err := netip.ParseAddrPort(string(r.Body)); err == nil {
			addresses[r.Member] = a
		}
	}
	return addresses
}

// cacheSharing returns the nodes that share the HTTP cache or limits; nil: this node shares
// neither. Members with the weight 0 drain, and own no responses, but get invalidations.
func cacheSharing(f Observed) *state.CacheSharing {
	if !f.Clustered || !f.Config.ConnectsNodes() || f.Config.Cluster == nil {
		return nil
	}
	s := &state.CacheSharing{Self: f.Config.Node.Name, Bind: f.Config.Cluster.CacheBind(), Secrets: f.CacheSecrets}
	for _, p := range f.Peers {
		address, shares := f.CacheAddresses[p.Name]
		switch {
		case !shares || p.State != api.PeerAlive:
		case p.Listed && p.Weight > 0:
			s.Nodes = append(s.Nodes, state.CacheNode{Name: p.Name, Address: address, Weight: p.Weight})
		default:
			s.Others = append(s.Others, state.CacheNode{Name: p.Name, Address: address})
		}
	}
	return s
}
