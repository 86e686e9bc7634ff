package node

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/words"
)

// differences returns the changes, and checks which of the affected objects are in use.
func (lc *Lifecycle) differences(old, then running) []api.Difference {
	changes := append(config.Diff(old.withNames(), then.withNames()), reorderings(old.listed, then.listed)...)
	if len(changes) == 0 {
		return nil
	}
	loads := map[lb.BackendID]stats.BackendLoad{}
	if slices.ContainsFunc(changes, removesBackend) { // the counters of 10 000 backends cost as much as the change
		for _, l := range lc.host.Stats().Backends {
			loads[l.ID] = l
		}
		for id, name := range namedBackends(old.config) {
			loads[name] = stats.BackendLoad{Active: loads[name].Active + loads[id].Active}
		}
	}
	all := make([]api.Difference, len(changes))
	for i, c := range changes {
		all[i] = api.Difference{Path: c.Path, Text: c.String(), Breaks: breaks(c, loads)}
	}
	return all
}

// reorderings returns the pools with balance: first whose backends have another order, which diff.Between ignores.
func reorderings(old, then *config.Config) (all []config.Change) {
	common := func(p, other *config.Pool) string {
		var addresses []string
		for _, b := range p.Backends {
			if backend(other, b.Address) != nil {
				addresses = append(addresses, b.Address)
			}
		}
		return strings.Join(addresses, ", ")
	}
	for _, p := range then.Pools {
		if !p.OneAtATime() {
			continue
		}
		if was := old.Pool(p.Name); was != nil && was != p && common(was, p) != common(p, was) {
			all = append(all, config.Change{Kind: config.Changed, Path: "pools." + p.Name + ".backends", Old: common(was, p), New: common(p, was)})
		}
	}
	return all
}

func removesBackend(c config.Change) bool { return c.Kind == config.Removed && c.Backend != nil }

// breaks returns the effect of a change on clients.
func breaks(c config.Change, loads map[lb.BackendID]stats.BackendLoad) string {
	if !removesBackend(c) {
		return ""
	}
	if l := loads[*c.Backend]; l.Active > 0 {
		return fmt.Sprintf("removes a backend with %s in progress; run `lbctl backend drain %s --wait` first to let them finish", words.Plural(l.Active, "request"), c.Backend)
	}
	return ""
}
