package supervisor

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// textOf formats an assignment as "0:0.0* 1:1.0": slot, worker and thread, with a star if the
// slot is live.
func textOf(d assignment) string {
	out := make([]string, len(d.live))
	for w, grants := range d.byWorker {
		for _, g := range grants {
			star := ""
			if d.live[g.Slot] {
				star = "*"
			}
			out[g.Slot] += fmt.Sprintf("%d:%d.%d%s", g.Slot, w, g.Thread, star)
		}
	}
	return strings.Join(out, " ")
}

func TestAssign(t *testing.T) {
	up := readiness{ready: true}
	for _, c := range []struct {
		name           string
		slots, threads int
		workers        []readiness
		want           string
	}{
		{"every thread serves its own slots", 4, 2, []readiness{up, up}, "0:0.0* 1:0.1* 2:1.0* 3:1.1*"},
		{"a dead worker's slots are spread over the other's threads", 4, 2, []readiness{{}, up}, "0:1.0 1:1.1 2:1.0* 3:1.1*"},
		{"several adopt before one adopts twice", 6, 2, []readiness{{}, up, up}, "0:1.0 1:2.0 2:1.0* 3:1.1* 4:2.0* 5:2.1*"},
		{"a thread that hangs loses its slot to another", 4, 2, []readiness{up, {ready: true, stuck: []bool{true, false}}},
			"0:0.0* 1:0.1* 2:0.0 3:1.1*"},
		{"slots of a larger set are served until they close", 4, 1, []readiness{up, up}, "0:0.0* 1:1.0* 2:0.0 3:1.0"},
		{"no thread serves: every slot stays live with its own thread", 4, 2, []readiness{{}, {}}, "0:0.0* 1:0.1* 2:1.0* 3:1.1*"},
		{"no thread serves and the set is smaller", 3, 1, []readiness{{}, {}}, "0:0.0* 1:1.0* "},
	} {
		if got := textOf(assign(c.slots, c.threads, c.workers)); got != c.want {
			t.Errorf("%s: %q, want %q", c.name, got, c.want)
		}
	}
}

// Invariant: while any thread serves, exactly one serving thread accepts on each slot, and
// a slot is live if and only if its own thread serves.
func TestEverySlotHasOneServingThread(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		threads := rapid.IntRange(1, 4).Draw(t, "threads")
		workers := make([]readiness, rapid.IntRange(1, 5).Draw(t, "workers"))
		serving := false
		for i := range workers {
			workers[i] = readiness{rapid.Bool().Draw(t, "ready"), rapid.SliceOfN(rapid.Bool(), 0, threads).Draw(t, "stuck")}
			for thread := range threads {
				serving = serving || workers[i].serves(thread)
			}
		}
		slots := rapid.IntRange(1, 20).Draw(t, "slots")
		d := assign(slots, threads, workers)
		served := make([]int, slots)
		for w, grants := range d.byWorker {
			for _, g := range grants {
				served[g.Slot]++
				home := g.Slot/threads == w && g.Slot%threads == g.Thread
				if serving && (!workers[w].serves(g.Thread) || home != d.live[g.Slot]) {
					t.Errorf("slot %d is given to thread %d of worker %d, live %v", g.Slot, g.Thread, w, d.live[g.Slot])
				}
			}
		}
		if serving && slices.ContainsFunc(served, func(n int) bool { return n != 1 }) {
			t.Errorf("times each slot is served: %v", served)
		}
	})
}
