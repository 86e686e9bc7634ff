package plan

import (
	"cmp"
	"slices"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/state"
)

// A database that restarts after a failover claims to be the primary until it is demoted, and then discards its writes.
// No check can tell it from the elected one. So the nodes remember the primary that serves, and replace it only
// when it passes the check on none of them.

// Primary is the backend that gets the writes of a pool on one node.
type Primary struct {
	Address string `json:"address"`
	Name    string `json:"name,omitempty"`   // the host name, by which it keeps its place at a new address
	Term    uint64 `json:"term"`             // grows with each replacement
	Passes  bool   `json:"passes,omitempty"` // it is up on that node, and not drained
	// Contested: another backend passed when this one last did. That is no successor, so it does not replace a busy primary.
	Contested bool `json:"contested,omitempty"`
}

// Primaries has the primary of each pool with config.Pool.KeepsPrimary that has ever had one.
type Primaries map[string]Primary

// NextPrimaries returns the successor of f.Primaries. peers has those of the other live nodes.
func NextPrimaries(f Observed, peers []Primaries) Primaries {
	next, s := Primaries{}, &state.State{Health: f.Health, Up: f.Up, Admin: f.Overrides.Backends}
	for _, p := range f.Config.Pools {
		if !p.KeepsPrimary() {
			continue
		}
		if primary := nextPrimary(p, factsOf(p, s), f.Primaries[p.Name], peers); primary.Address != "" {
			next[p.Name] = primary
		}
	}
	return next
}

func nextPrimary(p *config.Pool, facts []state.Backend, own Primary, peers []Primaries) Primary {
	passes := func(i int) bool { return i >= 0 && facts[i].Health == lb.Up && facts[i].Verdict() == state.Usable }
	own.Passes = passes(own.indexIn(p))
	claims := []Primary{own}
	for _, peer := range peers {
		claims = append(claims, peer[p.Name])
	}
	best := strongest(p, claims)
	i, term := best.indexIn(p), best.Term
	contested := own.Contested && i == own.indexIn(p)
	// Usable includes a primary without a result, for which the pool waits.
	if stays := best.Passes || i >= 0 && (facts[i].Verdict() == state.Usable || contested && facts[i].Verdict() == state.Busy); !stays {
		if first := state.Select(state.PolicyOf(p), facts).Selected; len(first) > 0 && passes(first[0]) {
			i, term = first[0], max(term, own.Term)+1
		}
	}
	if i < 0 {
		return own // discovery may list it again
	}
	if passes(i) {
		contested = false
		for other := range facts {
			contested = contested || other != i && passes(other)
		}
	}
	return Primary{Address: p.Backends[i].Address, Name: p.Backends[i].Name, Term: term, Passes: passes(i), Contested: contested}
}

// strongest returns the claim whose backend serves on the most nodes, and among these the newest one. It ignores
// backends that the pool lacks, and returns zero without others.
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

// addresses returns state.State.Primaries.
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
