package node

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
)

func TestTheOverrideOfANameAppliesToItsOldAndNewAddresses(t *testing.T) {
	resolved := func(address string) *config.Config {
		return &config.Config{Pools: []*config.Pool{{Name: "app", Names: []string{"a:80", "b:80", "none:80"},
			Backends: []*config.Backend{{Address: address, Name: "a:80"}, {Address: "10.0.0.9:80", Name: "b:80"}}}}}
	}
	id := func(address string) terms.BackendID { return terms.BackendID{Pool: "app", Address: address} }
	saved := map[terms.BackendID]state.Admin{id("a:80"): {Drain: true}, id("10.0.0.1:80"): {Weight: new(7)}, id("none:80"): {Disable: true}}
	want := map[terms.BackendID]state.Admin{
		id("10.0.0.1:80"): {Drain: true, Weight: new(7)}, id("10.0.0.2:80"): {Drain: true}, id("none:80"): {Disable: true},
	}
	if d := cmp.Diff(want, byAddress(saved, resolved("10.0.0.1:80"), resolved("10.0.0.2:80"))); d != "" {
		t.Errorf("-want +got:\n%s", d)
	}
}
