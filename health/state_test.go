package health

import (
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/cirque-lb/lb/internal/terms"
)

func TestRiseAndFall(t *testing.T) {
	for _, test := range []struct {
		name       string
		rise, fall int
		results    string // +: success, -: failure, ~: busy
		want       string // health after each result; ?: unknown, u: up, d: down, b: busy
	}{
		{"the first success is enough for up", 2, 3, "+", "u"},
		{"down after fall failures in a row", 2, 3, "+---", "uuud"},
		{"a success resets the count of failures", 2, 3, "+--+--+---", "uuuuuuuuud"},
		{"up after rise successes in a row", 2, 3, "---++", "??ddu"},
		{"a failure resets the count of successes", 2, 3, "---+-+-++", "??ddddddu"},
		{"unknown until fall failures", 2, 3, "--+", "??u"},
		{"rise and fall of one", 1, 1, "-+-+", "dudu"},
		{"busy follows fall and rise", 2, 3, "+~~~~++", "uuubbbu"},
		{"a busy backend dies", 2, 3, "~~~---", "??bbbd"},
		{"single errors under load are no death", 2, 3, "+~~-~--~", "uuubbbbb"},
		{"a backend that is down must pass", 2, 3, "---~~~~", "??ddddd"},
		{"zero counts as one", 0, 0, "-+", "du"},
	} {
		t.Run(test.name, func(t *testing.T) {
			var s state
			var got strings.Builder
			for _, r := range test.results {
				s = s.after(map[rune]terms.Health{'+': terms.Up, '-': terms.Down, '~': terms.Busy}[r], test.rise, test.fall)
				got.WriteByte("?udb"[s.health])
			}
			if got.String() != test.want {
				t.Errorf("%s: got %s, want %s", test.results, got.String(), test.want)
			}
		})
	}
}

// With any results, the state changes to down only with the fall-th failure in a row, and
// to up only with the rise-th success.
func TestAChangeNeedsResultsInARow(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		rise, fall := rapid.IntRange(1, 5).Draw(t, "rise"), rapid.IntRange(1, 5).Draw(t, "fall")
		results := rapid.SliceOf(rapid.Bool()).Draw(t, "results")
		var s state
		for i, ok := range results {
			before := s.health
			s = s.after(map[bool]terms.Health{true: terms.Up, false: terms.Down}[ok], rise, fall)
			row := 1
			for row <= i && results[i-row] == ok {
				row++
			}
			switch {
			case s.streak != row:
				t.Fatalf("result %d: streak %d, want %d", i, s.streak, row)
			case before == s.health:
			case s.health == terms.Down && row == fall && !ok:
			case s.health == terms.Up && ok && (row == rise || before == terms.Unknown):
			default:
				t.Fatalf("result %d: %v to %v after %d in a row", i, before, s.health, row)
			}
		}
	})
}
