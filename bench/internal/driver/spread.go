package driver

import (
	"fmt"
	"slices"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// Spread formats the median of some rounds with the lowest and the highest one, such as "23 (22 to 24)". A single round
// has no range, and the result for no rounds is empty.
func Spread(rounds []float64) string { return spread(rounds, "") }

// Compare returns the Spread of each subject's costs. It makes a median bold only if the win exceeds the spread: the
// worst of that subject's rounds is lower than the best round of every other subject. A single round never wins.
func Compare(costs ...[]float64) []string {
	cells := make([]string, len(costs))
	for i, own := range costs {
		others := slices.Concat(slices.Concat(costs[:i]...), slices.Concat(costs[i+1:]...))
		if len(own) > 1 && len(others) > 0 && slices.Max(own) < slices.Min(others) {
			cells[i] = spread(own, "**")
		} else {
			cells[i] = Spread(own)
		}
	}
	return cells
}

func spread(rounds []float64, emphasis string) string {
	if len(rounds) == 0 {
		return ""
	}
	median := emphasis + number(rig.Median(rounds)) + emphasis
	if len(rounds) == 1 {
		return median
	}
	return fmt.Sprintf("%s (%s to %s)", median, number(slices.Min(rounds)), number(slices.Max(rounds)))
}

// number keeps two significant digits of a value from 1 to 10.
func number(value float64) string {
	if value > 0 && value < 10 {
		return fmt.Sprintf("%.1f", value)
	}
	return fmt.Sprintf("%.0f", value)
}
