package node

import (
	"context"
	"maps"

	"github.com/cirque-lb/lb/daemon/internal/plan"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/gossip"
	"github.com/cirque-lb/lb/internal/terms"
)

const primariesFile = "primaries.json" // in data_dir

var primariesTopic = gossip.Topic[plan.Primaries]{Spec: gossip.Primaries}

// primaries holds the result of plan.NextPrimaries, which is gossiped to the other nodes and saved for the next
// process. Owned by the loop in Node.Run.
type primaries struct {
	current   plan.Primaries
	published plan.Primaries
	peers     gossip.Cache[plan.Primaries]
	unsaved   chan plan.Primaries // holds the newest value until runSavePrimaries takes it
}

func (n *Node) loadPrimaries() (warning string) {
	n.primaries.unsaved = make(chan plan.Primaries, 1)
	warning = n.dataDir.Load(primariesFile, &n.primaries.current)
	if warning != "" {
		warning += "; if two databases claim to be the primary, the first one of the list may serve"
	}
	return warning
}

// updatePrimaries selects the primaries for the observed health, and returns them.
func (n *Node) updatePrimaries(f plan.Observed) plan.Primaries {
	p := &n.primaries
	f.Primaries = p.current
	if n.opts.Monitor != nil {
		f.ReadOnly = n.readOnlyBackends(f.Config)
	}
	next := plan.NextPrimaries(f, n.primariesOfPeers())
	if n.opts.Cluster != nil && !maps.Equal(next, p.published) {
		p.published = next
		if err := primariesTopic.Publish(n.opts.Cluster, next); err != nil {
			n.log.Warn("other nodes may select other primaries", "err", err)
		}
	}
	if maps.Equal(next, p.current) {
		return p.current
	}
	for pool, primary := range next {
		if primary.Address != p.current[pool].Address {
			n.event(terms.Event{Kind: "pool.primary", Subject: pool, Detail: primary.Address})
		}
	}
	select {
	case <-p.unsaved:
	default:
	}
	p.unsaved <- next
	p.current = next
	return next
}

func (n *Node) readOnlyBackends(c *config.Config) map[string][]string {
	all := map[string][]string{}
	for _, p := range c.Pools {
		if p.KeepsPrimary() {
			all[p.Name] = n.opts.Monitor.ReadOnly(p.Name)
		}
	}
	return all
}

func (n *Node) primariesOfPeers() (all []plan.Primaries) {
	if n.opts.Cluster == nil {
		return nil
	}
	for _, m := range primariesTopic.ReadCached(n.opts.Cluster, &n.primaries.peers) {
		if m.Alive && m.Member != n.booted.Node.Name {
			all = append(all, m.Value)
		}
	}
	return all
}

// runSavePrimaries writes primariesFile in the background, so that a slow disk never delays a failover.
func (n *Node) runSavePrimaries(ctx context.Context) {
	for ctx.Err() == nil || len(n.primaries.unsaved) > 0 {
		select {
		case <-ctx.Done():
		case all := <-n.primaries.unsaved:
			if err := n.dataDir.Save(primariesFile, all); err != nil {
				n.log.Warn("after a restart, a previous primary may get writes if it still claims that role", "err", err)
			}
		}
	}
}
