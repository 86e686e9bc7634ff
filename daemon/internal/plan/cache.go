package plan

import (
	"github.com/cirque-lb/lb/internal/state"
)

// cacheSharing returns the nodes that share the HTTP cache or rate limits, or nil if this node shares neither. A member
// with weight 0 is draining, so it owns no responses but still receives invalidations. A member that seems dead is
// treated in the same way until an epoch removes that member.
func cacheSharing(f Observed) *state.CacheSharing {
	if !f.Clustered || !f.Config.ConnectsNodes() || f.Config.Cluster == nil {
		return nil
	}
	s := &state.CacheSharing{Self: f.Config.Node.Name, Bind: f.Config.Cluster.CacheBind(), Secrets: f.CacheSecrets}
	for _, p := range f.Peers {
		address, shares := f.CacheAddresses[p.Name]
		switch {
		case !shares || !p.State.Serves() && !p.Listed:
		case p.State.Serves() && p.Listed && p.Weight > 0:
			s.Nodes = append(s.Nodes, state.CacheNode{Name: p.Name, Address: address, Weight: p.Weight})
		default:
			s.Others = append(s.Others, state.CacheNode{Name: p.Name, Address: address})
		}
	}
	return s
}

// SharesCache reports whether other nodes can use this node's cache and limits. The result is false until the node is
// ready, because a record published any earlier would not be gossiped again soon.
func (d *Desired) SharesCache() bool { return d.Ready && !d.Stalled && d.State.Cache != nil }
