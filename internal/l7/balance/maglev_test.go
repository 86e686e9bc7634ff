package balance

import "testing"

func TestAPackedTableHoldsEveryIndex(t *testing.T) {
	for _, n := range []int{1, 2, 3, 4, 5, 16, 17, 256, 257, maxCandidates} {
		table := newPackedTable(n)
		for slot := range uint32(tableSize) {
			table.set(slot, int(slot)%n)
		}
		for slot := range uint32(tableSize) {
			if got := table.at(slot); got != int(slot)%n {
				t.Fatalf("%d indices: slot %d has %d", n, slot, got)
			}
		}
	}
}

func TestASmallMaglevPoolFillsItsTableAtTheFirstPick(t *testing.T) {
	candidates := []Candidate{{Name: "a", Weight: 1}, {Name: "b", Weight: 1}}
	built := testing.AllocsPerRun(5, func() { newMaglev(candidates, Options{}) })
	used := testing.AllocsPerRun(5, func() { newMaglev(candidates, Options{}).Pick(PickOptions{}) })
	if built >= used {
		t.Errorf("building allocates %v times, and %v times with a pick", built, used)
	}
}
