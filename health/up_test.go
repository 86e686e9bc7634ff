package health

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/terms"
)

func TestResultsFollowRandomChangesAndRebuildOnlyTheChangedPool(t *testing.T) {
	run(t, 0, func(f *fakeBackends, m *Monitor, _ func() []Change) {
		random := rand.New(rand.NewPCG(1, 2))
		steady := testTarget("steady:1")
		steady.ID.Pool = "steady"
		f.set("steady:1", 200)
		m.Update([]Target{steady})
		after(time.Second)
		_, first := m.Results()
		var all []Target
		for i := range 6 {
			all = append(all, testTarget(fmt.Sprint("a:", i+1)))
		}
		for step := range 200 {
			switch random.IntN(3) {
			case 0:
				listed := slices.DeleteFunc(slices.Clone(all), func(Target) bool { return random.IntN(4) == 0 })
				m.UpdateExcept(listed, map[string]bool{"steady": true})
			case 1:
				f.set(all[random.IntN(len(all))].ID.Address, []int{200, 200, 429, 500}[random.IntN(4)])
			}
			after(time.Duration(random.IntN(3)) * time.Second)
			failing, up := m.Results()
			for _, target := range all {
				id := target.ID
				if want := m.Health()[id]; up[id.Pool].Contains(id.Address) != (want == terms.Up) || failing[id].Fails() != want.Fails() {
					t.Fatalf("step %d: Results does not have %v as %v", step, id, want)
				}
			}
			if &up["steady"][0] != &first["steady"][0] {
				t.Fatalf("step %d has rebuilt the set of a pool that did not change", step)
			}
		}
	})
}
