package driver

import (
	"strings"
	"testing"
)

func TestOnlyAWinBeyondTheSpreadIsBold(t *testing.T) {
	t.Parallel()
	for want, costs := range map[string][][]float64{
		"**20** (18 to 24) | 30 (25 to 35)":    {{24, 18, 20}, {25, 30, 35}},
		"20 (18 to 25) | 30 (25 to 35)":        {{18, 20, 25}, {25, 30, 35}},
		"30 (25 to 35) |  | **4.7** (0 to 12)": {{25, 30, 35}, nil, {0, 4.7, 12}},
		"20 | 30":                              {{20}, {30}},
		"20 (18 to 24) | ":                     {{18, 20, 24}, nil},
	} {
		if got := strings.Join(Compare(costs...), " | "); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
