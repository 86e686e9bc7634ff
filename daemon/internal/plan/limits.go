package plan

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/words"
)

// Refusals returns the limits of the fast path that a configuration exceeds, if each of its addresses has this many
// listening sockets. It uses the fields Config, Addresses and Listed. The errors name no file, because the objects may be in
// several, or in the shared configuration.
func Refusals(f Observed, slots int) (all config.Errors) {
	c := f.Config
	if c.Fastpath.Mode == terms.FastpathOff {
		return nil
	}
	binds := len(c.Listeners)
	if c.Cluster != nil && c.ConnectsNodes() {
		binds++
	}
	f.Sockets = slices.Repeat([]steering.SteeredBind{{Sockets: make([]int, slots)}}, binds)
	s, _ := planSteering(f, nil)
	for _, e := range s.Excesses() {
		all = append(all, config.Refusal(config.CodeRange, "", fmt.Sprintf("there are %d; %s", e.Have, e.Fix),
			"the fast path holds at most %d %s", e.Most, e.What))
	}
	return all
}

// cutDiscovered removes the discovered backends for which the fast path has no room, and returns a note about them.
// Services that need less than an equal share of the room lose nothing. The others keep their lowest addresses, whatever
// their health, so that all nodes keep the same backends.
func cutDiscovered(all []steering.SteeredService, c *config.Config) (notes []string) {
	if countBackends(all) <= steering.MaxServiceBackends {
		return nil
	}
	found := map[terms.BackendID]bool{}
	for _, p := range c.Pools {
		for _, b := range p.Backends {
			found[b.ID(p.Name)] = b.Found
		}
	}
	room, wanted, order := steering.MaxServiceBackends, make([]int, len(all)), make([]int, len(all))
	for i, s := range all {
		order[i] = i
		for _, b := range s.Backends {
			if found[b.ID] {
				wanted[i]++
			} else {
				room--
			}
		}
	}
	slices.SortStableFunc(order, func(a, b int) int { return cmp.Compare(wanted[a], wanted[b]) })
	var cut []string
	for done, i := range order {
		keep := min(wanted[i], max(room, 0)/(len(all)-done))
		room -= keep
		if keep < wanted[i] {
			cut = append(cut, fmt.Sprintf("%s uses %d of %d", all[i].Name, keep, wanted[i]))
		}
		all[i].Backends = slices.DeleteFunc(all[i].Backends, func(b steering.SteeredBackend) bool {
			if found[b.ID] {
				keep--
			}
			return found[b.ID] && keep < 0
		})
	}
	if cut == nil {
		return nil
	}
	return []string{fmt.Sprintf("services have room for %d backends in total, so some discovered backends get no flows: %s",
		steering.MaxServiceBackends, words.SomeOf(cut))}
}

func countBackends(all []steering.SteeredService) (n int) {
	for _, s := range all {
		n += len(s.Backends)
	}
	return n
}
