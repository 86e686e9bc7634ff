package handler

import (
	"cmp"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
)

// relateProblems groups the problems that one fault causes. Each group has a main problem, which carries the cause and
// the fix. The other problems name it in their PartOf field.
//
// A pool without a usable backend leads its backends, and the later pools that have lost the same server. Otherwise the
// first backend that is down leads the others of its pool that fail in the same way, and the same server in other pools.
//
// When a failing discovery source leaves pools empty, the source has the main problem.
func relateProblems(s *admin.Status) {
	unusable := map[string]*api.Problem{}
	for i, p := range s.Problems {
		if pool, ok := p.Subject.Name(api.AboutPool); ok && p.Kind == api.KindUnusable {
			unusable[pool] = &s.Problems[i]
		}
	}
	firstBackend, firstPool := firsts{}, firsts{}
	for i, p := range s.Problems {
		id, ok := p.Subject.Backend()
		if !ok || p.Kind == "" {
			continue
		}
		result := strings.ReplaceAll(p.Text, id.Address, "")
		causes := []api.Subject{firstBackend.of(id.Pool, result, p.Subject), firstBackend.of(id.Address, result, p.Subject)}
		if pool := unusable[id.Pool]; pool != nil {
			causes = []api.Subject{pool.Subject}
			pool.PartOf = append(pool.PartOf, firstPool.of(id.Address, result, pool.Subject))
		}
		s.Problems[i].PartOf = causes
	}
	for _, source := range s.Sources {
		for _, name := range source.Pools {
			if pool := unusable[name]; pool != nil && source.Error != "" && !hasBackendsThatFail(pool) {
				pool.PartOf = append(pool.PartOf, api.AboutDiscovery.Named(source.Name))
			}
		}
	}
}

// hasBackendsThatFail reports whether relateProblems has found a failing backend in a pool.
func hasBackendsThatFail(pool *api.Problem) bool {
	return slices.ContainsFunc(pool.PartOf, func(cause api.Subject) bool { _, isPool := cause.Name(api.AboutPool); return isPool })
}

// firsts remembers the first subject with each result in each group.
type firsts map[[2]string]api.Subject

func (f firsts) of(group, result string, subject api.Subject) api.Subject {
	key := [2]string{group, result}
	f[key] = cmp.Or(f[key], subject)
	return f[key]
}

// addFrozenWorkers corrects the status of a node whose workers are all stuck. Their slots stay in use then, because no
// other worker could take the connections, but they accept none.
func addFrozenWorkers(s *admin.Status) {
	has := func(state string) bool {
		return slices.ContainsFunc(s.Workers, func(w api.Worker) bool { return w.State == state })
	}
	keepsAllSlots := slices.ContainsFunc(s.Listeners, func(l admin.Listener) bool { return l.Slots > 0 && l.Live == l.Slots })
	if !has("stuck") || has("ready") || !keepsAllSlots {
		return
	}
	for i := range s.Listeners {
		s.Listeners[i].Live = 0
	}
	for i, p := range s.Problems {
		if _, isWorker := p.Subject.Name(api.AboutWorker); isWorker {
			s.Problems[i].PartOf = []api.Subject{"workers"}
		}
	}
	s.Problems = append(s.Problems, api.Problem{Subject: "workers", Kind: api.KindUnusable, Text: "are all stuck, and accept no connections",
		Do: "check the log; lbd restarts them automatically"})
}
