package driver

import "testing"

func TestTheIntervalOfAMedianHasTheRanksOfTheSignTest(t *testing.T) {
	for rounds, want := range map[int]int{0: 0, 5: 0, 6: 1, 8: 1, 9: 2, 12: 3, 21: 6, 100: 40} {
		if got := lowerRank(rounds); got != want {
			t.Errorf("%d rounds: rank %d, want %d", rounds, got, want)
		}
	}
}

func TestARatioComparesWithinRounds(t *testing.T) {
	reference := []float64{10, 100, 10, 100, 10, 100, 10, 100, 10}
	costs := []float64{9, 10, 8, 20, 7, 30, 6, 40, 5}
	for rounds, want := range map[int]string{0: "", 3: "0.80", 9: "0.50 (0.20 to 0.80)"} {
		if got := RatioInterval(costs, reference[:rounds]); got != want {
			t.Errorf("%d rounds: got %q, want %q", rounds, got, want)
		}
	}
}
