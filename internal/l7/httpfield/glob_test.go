package httpfield

import (
	"regexp"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

func TestAPatternMatchesAsItsRegularExpressionDoes(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		pattern := rapid.StringMatching(`[aAb_*-]{0,5}`).Draw(t, "pattern")
		model := regexp.MustCompile("(?i)^" + strings.NewReplacer("*", ".*", "-", "[-_.]", "_", "[-_.]").Replace(pattern) + "$")
		for _, name := range rapid.SliceOfN(rapid.StringMatching(`[aAb._-]{0,5}`), 50, 50).Draw(t, "names") {
			if got := NewGlobs([]string{"other", pattern}).Matches(name); got != model.MatchString(name) {
				t.Fatalf("%q matches %q: %v", pattern, name, got)
			}
		}
	})
}
