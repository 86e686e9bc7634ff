package route

import (
	"slices"
	"sync"

	"github.com/cirque-lb/lb/internal/config"
)

// PoolGroups tells which routes lead to the same application. Pools that share a backend form one group. With a nil
// *PoolGroups, each pool is a group of its own.
type PoolGroups struct {
	leaders func() map[string]string // for each pool, the one that stands for its group
}

// GroupPools returns the groups of a configuration. They are computed at their first use, which most nodes never make.
func GroupPools(c *config.Config) *PoolGroups {
	return &PoolGroups{sync.OnceValue(func() map[string]string {
		leaders, owners := make(map[string]string, len(c.Pools)), map[string]string{}
		leaderOf := func(pool string) string {
			for leaders[pool] != pool {
				leaders[pool] = leaders[leaders[pool]]
				pool = leaders[pool]
			}
			return pool
		}
		for _, p := range c.Pools {
			leaders[p.Name] = p.Name
			for _, b := range p.Backends {
				if owner, isListed := owners[b.Address]; isListed {
					leaders[leaderOf(p.Name)] = leaderOf(owner)
				}
				owners[b.Address] = p.Name
			}
		}
		for pool := range leaders {
			leaders[pool] = leaderOf(pool)
		}
		return leaders
	})}
}

// overlap reports whether two routes can reach the same backend, folder or handler.
func (g *PoolGroups) overlap(a, b *Rule) bool {
	if a.respondsItself() || b.respondsItself() {
		return false
	}
	if a.hasDestinationOf(b) || sameFolder(a.Config, b.Config) {
		return true
	}
	theirs := g.groupsOf(b.Config)
	return slices.ContainsFunc(g.groupsOf(a.Config), func(group string) bool { return slices.Contains(theirs, group) })
}

func (g *PoolGroups) groupsOf(r *config.Route) (all []string) {
	if r.Pool != "" {
		all = append(all, r.Pool)
	}
	for _, s := range r.Split {
		all = append(all, s.Pool)
	}
	for i := 0; g != nil && i < len(all); i++ {
		all[i] = g.leaders()[all[i]]
	}
	return all
}

// hasDestinationOf reports whether two routes that serve content choose among the same backends, or have the same folder
// and no pool.
func (r *Rule) hasDestinationOf(other *Rule) bool {
	const selecting = config.Picks | config.SelectsPool
	a, b := r.Config, other.Config
	hasSamePools := a.Pool == b.Pool && slices.Equal(a.Split, b.Split) && r.includes(other, selecting) && other.includes(r, selecting)
	return hasSamePools && (a.HasPool() || a.Files == nil && b.Files == nil || sameFolder(a, b))
}

func sameFolder(a, b *config.Route) bool {
	return a.Files != nil && b.Files != nil && a.Files.Folder == b.Files.Folder
}
