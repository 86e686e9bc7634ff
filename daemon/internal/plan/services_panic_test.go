package plan

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
)

func TestAServiceAppliesThePanicThresholdAsTheProxyDoes(t *testing.T) {
	t.Parallel()
	// A letter is a backend: up, down, down only for this node (x), drained and down (o), or a backup.
	for pool, want := range map[string]string{"udd": "udd", "uoood": "u", "uddb": "ub", "uudb": "uu", "dddb": "b", "uxxb": "u"} {
		p, f := &config.Pool{Name: "p", Panic: .5}, Observed{Health: map[terms.BackendID]terms.Health{}}
		f.Overrides.Backends, f.Disputes.Backends = map[terms.BackendID]state.Admin{}, map[terms.BackendID]bool{}
		for i, kind := range pool {
			b := &config.Backend{Address: "10.0.0." + string(rune('1'+i)) + ":80", Weight: 1, Backup: kind == 'b'}
			p.Backends = append(p.Backends, b)
			if id := b.ID(p.Name); kind != 'u' && kind != 'b' {
				f.Health[id], f.Overrides.Backends[id], f.Disputes.Backends[id] = terms.Down, state.Admin{Drain: kind == 'o'}, kind == 'x'
			}
		}
		got := ""
		for i, b := range serviceBackends(f, new(config.Service), p, func(*config.Backend) bool { return true }) {
			if b.TakesNew {
				got += pool[i : i+1]
			}
		}
		if got != want {
			t.Errorf("of %s, %s take new flows, want %s", pool, got, want)
		}
	}
}

func TestBusyAndUncheckedBackendsOfAServiceYieldButKeepTheirFlows(t *testing.T) {
	t.Parallel()
	const states = "?udb" // in the order of terms.Health
	for pool, want := range map[string]string{"ub?d": "u", "bbd": "bb", "??d": "??"} {
		p, f := &config.Pool{Name: "p", Check: new(config.Check)}, Observed{Health: map[terms.BackendID]terms.Health{}}
		for i, kind := range pool {
			p.Backends = append(p.Backends, &config.Backend{Address: fmt.Sprintf("10.0.0.%d:80", i+1), Weight: 1})
			f.Health[p.Backends[i].ID(p.Name)] = terms.Health(strings.IndexRune(states, kind))
		}
		for i, b := range serviceBackends(f, new(config.Service), p, func(*config.Backend) bool { return true }) {
			if b.TakesNew != (i < len(want)) || !b.KeepsFlows {
				t.Errorf("backend %d of %s: %+v", i, pool, b)
			}
		}
	}
}
