package plan

import (
	"github.com/cirque-lb/lb/internal/state"
)

// cacheSharing returns the nodes that share the HTTP cache or limits; nil: this node shares
// neither. Members with the weight 0 drain, and own no responses, but get invalidations. So does a member that
// seems dead, until an epoch removes it.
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

// SharesCache reports whether other nodes can use the cache and the limits. The record about it waits until the
// node is ready, because gossip does not repeat an earlier one soon.
func (d *Desired) SharesCache() bool { return d.Ready && !d.Stalled && d.State.Cache != nil }
