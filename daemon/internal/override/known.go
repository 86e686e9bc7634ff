package override

import (
	"slices"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/terms"
)

// Known holds the backends that nobody has removed, and that therefore keep their overrides.
type Known struct {
	Config *config.Config
	// Unused has the registered backends that Config does not admit, sorted by terms.BackendID.Compare. They return when a
	// rollback admits them, and a disabled one must then get no traffic.
	Unused []terms.BackendID
}

// finder returns a function that says whether a backend is listed, was discovered, or is absent. Without a Config, finder
// returns nil.
func (k Known) finder() func(terms.BackendID) presence {
	if k.Config == nil {
		return nil
	}
	pools := map[string]map[string]presence{}
	return func(id terms.BackendID) presence {
		if p := k.Config.Pool(id.Pool); p != nil && pools[id.Pool] == nil {
			pools[id.Pool] = presenceByAddress(p)
		}
		found := pools[id.Pool][id.Address]
		if _, isUnused := slices.BinarySearchFunc(k.Unused, id, terms.BackendID.Compare); found == absent && isUnused {
			return listed
		}
		return found
	}
}

func presenceByAddress(p *config.Pool) map[string]presence {
	all := map[string]presence{}
	for _, b := range p.Backends {
		all[b.Address] = listed
		if b.Found && !b.Registered || b.Name != "" {
			all[b.Address] = discovered
		}
	}
	for _, name := range p.Names {
		all[name] = listed
	}
	return all
}
