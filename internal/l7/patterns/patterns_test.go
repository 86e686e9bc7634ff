package patterns

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// candidates returns the results of a search, sorted and without duplicates.
func candidates(s *Set, text string) []int {
	var all []int
	q := s.Search(text)
	for i := q.Next(); i >= 0; i = q.Next() {
		all = append(all, i)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// expression draws a regular expression over a small alphabet, so that many texts over
// the same alphabet match.
func expression(t *rapid.T, depth int) string {
	if depth == 0 || rapid.IntRange(0, 2).Draw(t, "literal") == 0 {
		return rapid.SampledFrom([]string{"a", "ab", "abc", "/", "/abc/", "bca", "k", "sab", "K",
			"\u212a", "[ab]", "[^a]", ".", `\d`, `\.`, "é", `\x{fffd}`, `\b`}).Draw(t, "text")
	}
	sub := func() string { return expression(t, depth-1) }
	switch rapid.IntRange(0, 7).Draw(t, "operator") {
	case 0:
		return "(" + sub() + "|" + sub() + ")"
	case 1:
		return "(?:" + sub() + ")" + rapid.SampledFrom([]string{"*", "+", "?", "{2}", "{0,2}", "{1,3}"}).Draw(t, "times")
	case 2:
		return "(?i:" + sub() + ")"
	case 3:
		return "^" + sub()
	case 4:
		return "(" + sub() + ")$"
	}
	return sub() + sub()
}

func TestASearchReturnsEveryMatchingExpression(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		expressions := make([]string, rapid.IntRange(1, 40).Draw(t, "expressions"))
		for i := range expressions {
			expressions[i] = expression(t, 3)
		}
		s, err := New(expressions)
		if err != nil {
			t.Fatal(err)
		}
		for range 20 {
			text := strings.Join(rapid.SliceOfN(rapid.SampledFrom([]string{"a", "b", "c", "A", "B",
				"abc", "/", "k", "K", "s", "S", "\u017f", "\u212a", ".", "1", "é", "\xff", "`", "@"}), 0, 12).Draw(t, "text"), "")
			got := candidates(s, text)
			for i, e := range expressions {
				if regexp.MustCompile(e).MatchString(text) && !slices.Contains(got, i) {
					t.Fatalf("%q matches %q, but is no candidate", e, text)
				}
			}
		}
	})
}

// numbered returns expressions of one form, with different numbers.
func numbered(form string, n int) []string {
	all := make([]string, n)
	for i := range all {
		all[i] = fmt.Sprintf(form, i)
	}
	return all
}

func TestFewOfManyExpressionsAreCandidates(t *testing.T) {
	for _, c := range []struct{ form, text string }{
		{`^/service-%04d/[a-z]+/\d+$`, "/service-0999/users/17"},
		{`/item%04d(/edit)?$`, "/shop/item0999/edit"},
		{`(?i)^/Section-%04d/`, "/section-0999/x"},
		{`^/(en|de)/page%04d\.html`, "/de/page0999.html"},
		{`^/v[12]/(users|people)%04d/`, "/v1/people0999/"},
	} {
		s, err := New(numbered(c.form, 1000))
		if err != nil {
			t.Fatal(err)
		}
		const few = 20
		if got := candidates(s, c.text); !slices.Contains(got, 999) || len(got) > few {
			t.Errorf("%s: %s has %d candidates; want at most %d, with 999", c.form, c.text, len(got), few)
		}
		if got := candidates(s, "/nothing/of/the/kind"); len(got) > few {
			t.Errorf("%s: %d candidates for a path that none matches; want at most %d", c.form, len(got), few)
		}
	}
}

func TestNewRejectsInvalidExpressions(t *testing.T) {
	if _, err := New([]string{"a", "("}); err == nil {
		t.Error("no error for an open parenthesis")
	}
}

// A path can repeat the literal text of an expression many times. The expression must not
// run each time.
func TestRepeatedTextReturnsACandidateOnce(t *testing.T) {
	s, err := New(numbered("x%04dx", 1000))
	if err != nil {
		t.Fatal(err)
	}
	q, n := s.Search(strings.Repeat("x0999x", 2000)), 0
	for i := q.Next(); i >= 0; i = q.Next() {
		n++
	}
	if n != 1 {
		t.Errorf("%d candidates, want 1", n)
	}
}

func BenchmarkSearch(b *testing.B) {
	text := "/service-0999/users/17"
	for _, n := range []int{1, 10, 1000, 10_000} {
		s, err := New(numbered(`^/service-%04d/[a-z]+/\d+$`, n))
		if err != nil {
			b.Fatal(err)
		}
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				q := s.Search(text)
				for q.Next() >= 0 {
				}
			}
		})
	}
}
