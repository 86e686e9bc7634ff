package node

import (
	"context"
	"errors"
	"maps"
	"net/netip"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/gossip"
)

// cacheTopic carries one address for each node. Peers connect to that address to use the shared HTTP cache and the
// counters for cluster-wide limits.
var cacheTopic = gossip.Topic[netip.AddrPort]{Spec: gossip.PeerAddress}

// publishCache publishes this node's address if it shares its cache or limits, and withdraws the address otherwise.
func (n *Node) publishCache(shares bool) {
	var err error
	if shares {
		c := n.running.config
		address := c.Cluster.CacheBind()
		if address.Addr().IsUnspecified() {
			address = netip.AddrPortFrom(c.Node.Address, address.Port())
		}
		err = cacheTopic.Publish(n.opts.Cluster, address)
	} else {
		err = cacheTopic.Withdraw(n.opts.Cluster)
	}
	if err != nil {
		n.log.Warn("other nodes use neither the HTTP cache nor the limits of this node", "err", err)
	}
}

// cacheAddresses returns the published addresses, by node.
func (n *Node) cacheAddresses(c *config.Config) map[string]netip.AddrPort {
	if !c.ConnectsNodes() {
		return nil
	}
	addresses := gossip.ByMember(cacheTopic.ReadCached(n.opts.Cluster, &n.observed.addresses))
	maps.DeleteFunc(addresses, func(_ string, a netip.AddrPort) bool { return !a.IsValid() })
	return addresses
}

// PurgeCache removes stored responses; see purge.Purger.Purge.
func (n *Node) PurgeCache(ctx context.Context, c api.CachePurge) ([]api.NodeResult, error) {
	if err := n.AwaitServing(ctx); err != nil {
		return nil, err
	}
	results, err := n.purges.Purge(ctx, c)
	if errors.Is(ctx.Err(), context.Canceled) {
		return nil, errStopping
	}
	return results, err
}
