package balance

import (
	"fmt"
	"math"
	"testing"
)

func TestRendezvousMovesOnlyTheKeysOfACandidateThatLeaves(t *testing.T) {
	all := []Candidate{{Name: "a", Weight: 1}, {Name: "b", Weight: 2}, {Name: "c", Weight: 1}, {Name: "d"}}
	before, after := NewRendezvous(all), NewRendezvous(append(all[:0:0], all[0], all[1]))
	const keys = 100_000
	var shares [4]int
	for i := range keys {
		key := Hash(fmt.Sprint("http://shop.example/", i))
		was, is := before.Pick(key), after.Pick(key)
		shares[was]++
		if was != 2 && was != is {
			t.Fatalf("key %d moved from %d to %d", i, was, is)
		}
	}
	for i, want := range []float64{0.25, 0.5, 0.25, 0} {
		if got := float64(shares[i]) / keys; math.Abs(got-want) > 0.01 {
			t.Errorf("candidate %s has %.3f of the keys, want %.2f", all[i].Name, got, want)
		}
	}
	if got := NewRendezvous(all[3:]).Pick(1); got != -1 {
		t.Errorf("with weight 0 only, Pick returned %d", got)
	}
}
