package connpool

import (
	"math/rand/v2"
	"slices"
	"testing"
)

// Whatever has happened before, each of the lanes that keep waiting gets its share of the next turns.
func TestLanesThatWaitGetTheirShares(t *testing.T) {
	lanes := []Lane{LaneOf(NoPass, 0), LaneOf(NoPass, 1), LaneOf(NewPass, 0), LaneOf(OldPass, 1)}
	for seed := range uint64(200) {
		random := rand.New(rand.NewPCG(seed, 0))
		var turns turns
		serve := func(waiting []Lane) Lane {
			random.Shuffle(len(waiting), func(i, j int) { waiting[i], waiting[j] = waiting[j], waiting[i] })
			next := waiting[0]
			for _, l := range waiting[1:] {
				if turns.precedes(l, next) {
					next = l
				}
			}
			turns.take(next, Served)
			return next
		}
		for range random.IntN(5) {
			from := random.IntN(len(lanes))
			waiting := slices.Clone(lanes[from : from+1+random.IntN(len(lanes)-from)])
			for range random.IntN(500) {
				serve(waiting)
			}
		}
		got, waiting := map[Lane]int{}, slices.Clone(lanes)
		for range 140 {
			got[serve(waiting)]++
		}
		for i, want := range []int{10, 10, 40, 80} {
			if n := got[lanes[i]]; n < want-2 || n > want+2 {
				t.Fatalf("seed %d: got %v", seed, got)
			}
		}
	}
}
