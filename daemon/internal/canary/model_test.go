package canary

import (
	"maps"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/cirque-lb/lb/internal/api"
)

// A canary gets requests only after a restart or promotion whose node had received every rollback. The clocks
// of the nodes differ, and a node may return with an earlier state.
func TestARollbackWinsOverEveryDecisionThatMissedIt(t *testing.T) {
	type known struct {
		Decision
		rollbacks map[int]bool // received
		reopened  []int        // the rollbacks that each received restart or promotion followed, as a bit set
	}
	merge := func(a, b known) known {
		all := map[int]bool{}
		maps.Copy(all, a.rollbacks)
		maps.Copy(all, b.rollbacks)
		return known{a.merge(b.Decision), all, append(a.reopened[:len(a.reopened):len(a.reopened)], b.reopened...)}
	}
	bits := func(k known) (set int) {
		for i := range k.rollbacks {
			set |= 1 << i
		}
		return set
	}
	rapid.Check(t, func(t *rapid.T) {
		first := known{Decision: start(0, nil)}
		nodes, earlier, rollbacks := []known{first, first, first}, []known{first}, 0
		for range rapid.IntRange(1, maxRollbacks).Draw(t, "steps") {
			n := &nodes[rapid.IntRange(0, 2).Draw(t, "node")]
			switch action := rapid.SampledFrom([]string{"rollback", "restart", "promote", "pause", "receive", "receive", "reset"}).Draw(t,
				"action"); action {
			case "receive":
				*n = merge(*n, earlier[len(earlier)-1-rapid.IntRange(0, len(earlier)-1).Draw(t, "age")])
			case "reset":
				*n = earlier[rapid.IntRange(0, len(earlier)-1).Draw(t, "image")]
			default:
				next, _ := n.commanded(action, "ann", time.Unix(rapid.Int64Range(1e9, 1e9+100).Draw(t, "clock"), 0))
				change := known{Decision: next}
				if action == "rollback" {
					change.rollbacks, rollbacks = map[int]bool{rollbacks: true}, rollbacks+1
				} else if action != "pause" {
					change.reopened = []int{bits(*n)}
				}
				*n = merge(*n, change)
				if !n.equal(next) {
					t.Fatalf("%s has no effect: %+v", action, n.Decision)
				}
			}
			earlier = append(earlier, *n)
			reopened := len(n.rollbacks) == 0
			for _, set := range n.reopened {
				reopened = reopened || set == bits(*n)
			}
			if !reopened && n.State != api.CanaryRolledBack {
				t.Fatalf("a rollback is lost: %+v", n.Decision)
			}
		}
		for range 2 {
			for i := range nodes {
				for _, o := range nodes {
					nodes[i].Decision = nodes[i].merge(o.Decision)
				}
			}
		}
		if !nodes[0].equal(nodes[1].Decision) || !nodes[0].equal(nodes[2].Decision) {
			t.Fatalf("the nodes disagree: %+v", nodes)
		}
	})
}
