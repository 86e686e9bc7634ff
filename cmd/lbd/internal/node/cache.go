package node

import (
	"context"
	"net/netip"

	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/internal/api"
)

// cachePart is the gossip record with the address at which a node serves the shared HTTP
// cache, and counts for the limits of the cluster.
const cachePart = "cache"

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
func cacheAddresses(cluster Cluster, c *config.Config) map[string]netip.AddrPort {
	if !c.ConnectsNodes() {
		return nil
	}
	addresses := map[string]netip.AddrPort{}
	for _, r := range cluster.Records(cachePart) {
		if a, err := netip.ParseAddrPort(string(r.Body)); err == nil {
			addresses[r.Member] = a
		}
	}
	return addresses
}

// PurgeCache removes stored responses; see purge.Purger.Purge.
func (n *Node) PurgeCache(ctx context.Context, c api.CachePurge) ([]api.NodeResult, error) {
	return n.purges.Purge(ctx, c)
}
