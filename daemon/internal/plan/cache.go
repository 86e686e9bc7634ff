package plan

import (
	"github.com/cirque-lb/lb/internal/state"
)

// cacheSharing returns the nodes that share the HTTP cache or rate limits, or nil if this node shares neither.
//
// The cached responses are divided among the members in Nodes. The members in Others get no share, but still receive
// invalidations. These are mainly members that are draining (weight 0), or that seem dead but are still in the epoch.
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
