package plan

import (
	"cmp"
	"slices"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
)

// An old primary database that restarts after a failover still claims to be the primary. When that database is demoted,
// any writes that it accepted are discarded. No health check can tell the old primary from the newly elected one. The
// nodes therefore remember which primary they use, and replace that primary only when it fails the check on all nodes.
//
// A check for any role also passes a standby. A standby has no writes to lose, so it gives way to the pool's first choice.

// Primary is the backend to which one node sends a pool's writes.
type Primary struct {
	Address string `json:"address"`
	Name    string `json:"name,omitempty"`   // host name, so that the backend stays the primary if its address changes
	Term    uint64 `json:"term"`             // grows with each replacement
	Passes  bool   `json:"passes,omitempty"` // the node sees the backend as up, and the backend is not drained
	// Contested is set if, when the primary last passed its check, a rival backend passed too. The rival cannot be a
	// newly elected successor, because it claimed the role while the primary still worked. A contested primary is
	// therefore not replaced just for being busy.
	Contested bool `json:"contested,omitempty"`
}

// Primaries maps a pool's name to its primary. The map covers the pools with config.Pool.KeepsPrimary that have ever
// had a primary.
type Primaries map[string]Primary

// NextPrimaries selects each pool's primary, starting from this node's previous choices in f.Primaries. peers holds the
// choices of the other live nodes.
func NextPrimaries(f Observed, peers []Primaries) Primaries {
	next, s := Primaries{}, &state.State{Health: f.Health, Up: f.Up, Admin: f.Overrides.Backends}
	for _, p := range f.Config.Pools {
		if !p.KeepsPrimary() {
			continue
		}
		if primary := nextPrimary(p, s.BackendsOf(p), f.ReadOnly[p.Name], f.Primaries[p.Name], peers); primary.Address != "" {
			next[p.Name] = primary
		}
	}
	return next
}

func nextPrimary(p *config.Pool, facts []state.Backend, readOnly []string, own Primary, peers []Primaries) Primary {
	passes := func(i int) bool { return i >= 0 && facts[i].Health == terms.Up && facts[i].Verdict() == state.Usable }
	first := -1 // the pool's first choice, if that passes the check
	if selected := state.Select(state.PolicyOf(p), facts).Selected; len(selected) > 0 && passes(selected[0]) {
		first = selected[0]
	}
	givesWay := func(i int) bool {
		return i >= 0 && first >= 0 && i != first && slices.Contains(readOnly, p.Backends[i].Address)
	}
	own.Passes = passes(own.indexIn(p)) && !givesWay(own.indexIn(p))
	claims := []Primary{own}
	for _, peer := range peers {
		claims = append(claims, peer[p.Name])
	}
	best := strongest(p, claims)
	i, term := best.indexIn(p), best.Term
	contested := own.Contested && i == own.indexIn(p)
	// Keep the primary in any of these cases:
	//   - It passes the check on some node.
	//   - It is usable on this node. That includes a primary that still awaits its first check result.
	//   - It is only busy, and Primary.Contested is set.
	//
	// None of them counts on a node where the primary gives way.
	holds := i >= 0 && !givesWay(i) && (facts[i].Verdict() == state.Usable || contested && facts[i].Verdict() == state.Busy)
	if !best.Passes && !holds && first >= 0 {
		i, term = first, max(term, own.Term)+1
	}
	if i < 0 {
		// No backend qualifies. Keep the previous primary, because discovery may list it again.
		return own
	}
	if passes(i) {
		contested = false
		for other := range facts {
			contested = contested || other != i && passes(other)
		}
	}
	return Primary{Address: p.Backends[i].Address, Name: p.Backends[i].Name, Term: term, Passes: passes(i) && !givesWay(i),
		Contested: contested}
}

// strongest picks one of the primaries that the nodes have chosen (their claims). It prefers the backend that passes
// the check on the most nodes, and then the highest term. It ignores backends that are not in the pool, and returns the
// zero value if none is left.
func strongest(p *config.Pool, claims []Primary) Primary {
	claims = slices.DeleteFunc(claims, func(c Primary) bool { return c.indexIn(p) < 0 })
	if len(claims) == 0 {
		return Primary{}
	}
	votes := map[string]int{}
	for _, c := range claims {
		if c.Passes {
			votes[c.Address]++
		}
	}
	best := slices.MaxFunc(claims, func(a, b Primary) int {
		return cmp.Or(cmp.Compare(votes[a.Address], votes[b.Address]), cmp.Compare(a.Term, b.Term), cmp.Compare(b.Address, a.Address))
	})
	best.Passes = votes[best.Address] > 0
	return best
}

// indexIn returns the index of the primary among the backends of a pool, or -1.
func (c Primary) indexIn(p *config.Pool) int {
	i := slices.IndexFunc(p.Backends, func(b *config.Backend) bool { return b.Address == c.Address })
	if i < 0 && c.Name != "" {
		return slices.IndexFunc(p.Backends, func(b *config.Backend) bool { return b.Name == c.Name })
	}
	return i
}

// addresses returns the address of each pool's primary, by pool name.
func (all Primaries) addresses() map[string]string {
	if len(all) == 0 {
		return nil
	}
	addresses := make(map[string]string, len(all))
	for pool, p := range all {
		addresses[pool] = p.Address
	}
	return addresses
}
