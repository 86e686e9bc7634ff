package node

import (
	"fmt"
	"slices"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/words"
)

// differences lists the changes between two configurations, and says for each how it would disrupt clients.
func (lc *Lifecycle) differences(old, then running) []api.Difference {
	changes := config.Diff(old.withNames(), then.withNames())
	if len(changes) == 0 {
		return nil
	}
	loads := map[terms.BackendID]stats.BackendLoad{}
	// Fetch the backends' load only if a backend is removed. With 10 000 backends, fetching it costs as much as the
	// change itself.
	if slices.ContainsFunc(changes, removesBackend) {
		for _, l := range lc.host.Stats().Backends {
			loads[l.ID] = l
		}
		for id, name := range namedBackends(old.config) {
			loads[name] = stats.BackendLoad{Active: loads[name].Active + loads[id].Active}
		}
	}
	conceal := func(text string) string { return then.listed.ConcealText(old.listed.ConcealText(text)) }
	all := make([]api.Difference, len(changes))
	for i, c := range changes {
		all[i] = api.Difference{Path: conceal(c.Path), Text: conceal(c.String()), Breaks: breaks(c, loads)}
	}
	return all
}

func removesBackend(c config.Change) bool { return c.Kind == config.Removed && c.Backend != nil }

// breaks describes how a change would disrupt clients, or returns "".
func breaks(c config.Change, loads map[terms.BackendID]stats.BackendLoad) string {
	if !removesBackend(c) {
		return ""
	}
	if l := loads[*c.Backend]; l.Active > 0 {
		return fmt.Sprintf("removes a backend with %s in progress; run `lbctl backend drain %s --wait` first to let them finish",
			words.Plural(l.Active, "request"), c.Backend)
	}
	return ""
}
