package registered

import (
	"fmt"
	"slices"
	"testing"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/terms"
)

func backend(pool string, n int) api.Registration {
	return api.Registration{ID: terms.BackendID{Pool: pool, Address: fmt.Sprint("10.0.0.1:", n)}, Weight: 1}
}

func TestAJoiningNodeAddsItsBackendsOnce(t *testing.T) {
	first, second := List{}.With(backend("app", 1)), List{}.With(backend("app", 2))
	stored := second.Offer(first.Offer(List{}, 1), 1)
	if len(stored.Backends) != 2 {
		t.Fatalf("the store has %v", stored.Backends)
	}
	stored = stored.Next(stored.Without(backend("app", 2).ID, "ann"), 1)
	if second.IsAheadOf(stored) || !second.Needs(stored) {
		t.Error("a node that has not saved the store's list would bring a removed backend back")
	}
	if alone := stored.With(backend("app", 3)); !alone.IsAheadOf(stored.Next(stored, 1)) {
		t.Error("a node that has left the cluster and returns would lose its change")
	}
}

func TestAJoiningNodeDoesNotBringBackARetiredBackend(t *testing.T) {
	retired, current, own := backend("app", 1), backend("app", 2), backend("app", 3)
	stored := List{}.With(retired).With(current).Offer(List{}, 1)
	stored = stored.Next(stored.Without(retired.ID, "ann"), 1)
	joining := List{}.With(retired).With(own)
	stored = joining.Offer(stored, 1)
	if want := []api.Registration{current, own}; !slices.Equal(stored.Backends, want) {
		t.Errorf("the store has %v, want %v", stored.Backends, want)
	}
	if !joining.Needs(stored) {
		t.Error("the node keeps its own list")
	}
}

func TestTheNewestListReplacesWhatAStoreHasLost(t *testing.T) {
	older := List{}.Next(List{}.With(backend("app", 1)), 1)
	newer := older.Next(older.Without(backend("app", 1).ID, "ann"), 1)
	stored := older.Offer(List{}, 2)
	if !newer.IsAheadOf(stored) || len(newer.Offer(stored, 2).Backends) != 0 {
		t.Error("the removal is lost")
	}
	if edited := stored.Next(stored.With(backend("app", 2)), 2); !newer.Needs(edited) {
		t.Error("a list of the lost store would replace a change in the new one")
	}
}

func TestAListGrowsOnlyToItsLimits(t *testing.T) {
	var all []api.Registration
	for i := range MaxTotal {
		all = append(all, backend(fmt.Sprint("pool", i/MaxPerPool), i))
	}
	onePool, full := List{}.WithMissing(all[:MaxPerPool]), List{}.WithMissing(all)
	tooLong := full.With(backend("pool0", MaxTotal)).With(backend("pool0", MaxTotal+1))
	for name, c := range map[string]struct {
		before, after List
		isAllowed     bool
	}{
		"up to both limits":   {List{}, full, true},
		"beyond a pool's":     {onePool, onePool.With(backend("pool0", MaxTotal)), false},
		"beside a full pool":  {onePool, onePool.With(backend("other", 1)), true},
		"beyond the total":    {full, full.With(backend("other", 1)), false},
		"shrinking, too long": {tooLong, tooLong.Without(all[0].ID, "ann"), true},
	} {
		if err := c.after.CheckGrowth(c.before); (err == nil) != c.isAllowed {
			t.Errorf("%s: %v", name, err)
		}
	}
}
