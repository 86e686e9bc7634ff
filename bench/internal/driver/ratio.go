package driver

import (
	"fmt"
	"math"
	"slices"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// Ratio returns the median of the ratios within rounds, in which a change in the host's speed cancels out. It returns 0
// unless both subjects have rounds.
func Ratio(costs, reference []float64) float64 {
	all := ratios(costs, reference)
	if len(all) == 0 {
		return 0
	}
	return rig.Median(all)
}

// RatioInterval formats Ratio with its confidence interval of at least 95 %, such as "0.61 (0.58 to 0.64)". Fewer than six
// rounds give no interval.
func RatioInterval(costs, reference []float64) string {
	text, all := Cell("%.2f", Ratio(costs, reference)), ratios(costs, reference)
	if rank := lowerRank(len(all)); rank > 0 {
		text += fmt.Sprintf(" (%.2f to %.2f)", all[rank-1], all[len(all)-rank])
	}
	return text
}

// ratios returns the sorted ratios within rounds.
func ratios(costs, reference []float64) (all []float64) {
	for i := range min(len(costs), len(reference)) {
		all = append(all, costs[i]/reference[i])
	}
	slices.Sort(all)
	return all
}

// lowerRank returns which of n sorted values begins the interval for their median, from 1, or 0 if there is none. Each value
// is below the true median with a probability of one half, so the number of such values is binomial.
func lowerRank(n int) (rank int) {
	const tail = 0.025
	exactly := math.Pow(0.5, float64(n)) // the probability that exactly rank values are below
	for atMost := exactly; atMost <= tail && rank < n/2; atMost += exactly {
		rank++
		exactly *= float64(n-rank+1) / float64(rank)
	}
	return rank
}
