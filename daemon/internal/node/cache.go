package node

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/gossip"
	"github.com/cirque-lb/lb/internal/state"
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

// knowsCacheTopic is the call that asks a node whether its workers send their invalidations to the caller.
const knowsCacheTopic = "knows-cache"

const (
	cachePeersTime  = 2 * time.Second // how long a starting node waits for its peers to learn of its cache
	cachePeersPause = 50 * time.Millisecond
)

// runAwaitCachePeers lets a starting node accept connections once all live peers have the address of its cache, or after
// cachePeersTime. Gossip needs a round or more to bring them the address. Until then, a peer acknowledges a POST without
// telling this node, which would go on serving the response that the POST has changed.
func (n *Node) runAwaitCachePeers(ctx context.Context) {
	pause := func(ctx context.Context) bool {
		select {
		case <-ctx.Done():
			return false
		case <-time.After(cachePeersPause):
			return true
		}
	}
	for n.Snapshot().AwaitsSharedConfig { // the node publishes the address only afterwards
		if !pause(ctx) {
			return
		}
	}
	bounded, cancel := context.WithTimeout(ctx, cachePeersTime)
	defer cancel()
	for n.Snapshot().sharesCache { // a node without listeners publishes no address, so no peer could confirm it
		answers := n.askForChecks(bounded, knowsCacheTopic, n.booted.Node.Name)
		i := slices.IndexFunc(answers, func(p api.CheckProgress) bool { return p.State != api.CheckPassed })
		if i < 0 {
			break
		}
		if !pause(bounded) {
			if ctx.Err() != nil {
				return
			}
			n.log.Warn("a peer has not confirmed that it knows the cache of this node, so its invalidations may come late",
				"peer", answers[i].Node)
			break
		}
	}
	n.doUnlessStopped(func() {
		n.awaitsCachePeers = false
		n.opts.Supervisor.Hold(false)
	})
}

// replyKnowsCache answers api.CheckPassed if all workers send their invalidations to the node that the request names, or
// if this node shares no cache and so has none to send.
func (n *Node) replyKnowsCache(request []byte) ([]byte, error) {
	var name string
	if err := json.Unmarshal(request, &name); err != nil {
		return nil, err
	}
	answer := api.CheckProgress{State: api.CheckPassed}
	if s := n.Snapshot(); s.Config.Cache.Share {
		ctx, cancel := context.WithTimeout(context.Background(), cachePeersPause)
		defer cancel()
		if !listsCacheOf(s.State.Cache, name) || len(n.opts.Supervisor.AwaitState(ctx)) > 0 {
			answer.State = api.CheckWaiting
		}
	}
	return json.Marshal(answer)
}

func listsCacheOf(s *state.CacheSharing, node string) bool {
	return s != nil && slices.ContainsFunc(slices.Concat(s.Nodes, s.Others), func(c state.CacheNode) bool { return c.Name == node })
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
