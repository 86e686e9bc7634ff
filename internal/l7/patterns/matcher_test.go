package patterns

import (
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func randomExpression(r *rand.Rand, depth int) string {
	atoms := []string{"a", "b", "K", "/", ".", "(?s:.)", "[a-k]", "[^/]", `\d`, `\n`, "^", "$",
		`\z`, "", "é", "(?i:k)", `\b`, "(?m:$)", `[^\s\S]`}
	if depth == 0 {
		return atoms[r.IntN(len(atoms))]
	}
	a, b := randomExpression(r, r.IntN(depth)), randomExpression(r, depth-1)
	return []string{a + b, a + b, a + b, "(" + a + "|" + b + ")", "(" + b + ")*", "(?:" + b + ")+?", "(" + b +
		")?", "(" + b + "){2,3}"}[r.IntN(8)]
}

func TestAMatcherAgreesWithPackageRegexp(t *testing.T) {
	seed := testenv.Seed()
	r, pieces := rand.New(rand.NewPCG(seed, 0)), []string{"a", "a", "b", "b", "k", "K", "/", "7", "\n", "é", "\u212a", "\xff"}
	const expressions = 5000
	automata := 0
	for range expressions {
		m, err := Compile(randomExpression(r, r.IntN(7)), 0)
		if err != nil {
			continue
		}
		for i := range 40 {
			text := ""
			for range r.IntN(7) {
				text += pieces[r.IntN(len(pieces)-i%2*3)]
			}
			if got, want := m.MatchString(text), m.Regexp.MatchString(text); got != want {
				t.Fatalf("seed %d: %q in %q: got %t, want %t", seed, m, text, got, want)
			}
		}
		if m.automaton.Load() != nil {
			automata++
		}
	}
	if automata < expressions/2 {
		t.Errorf("only %d expressions have an automaton", automata)
	}
}

func TestALargeAutomatonIsNotBuilt(t *testing.T) {
	for expression, want := range map[string]bool{`^/api/v\d+/(users|groups)/[^/]+$`: true, `[ab]*a[ab]{20}$`: false, `^a{300}`: false} {
		m, _ := Compile(expression, 0)
		if text := strings.Repeat("a", 300); m.MatchString(text) != m.Regexp.MatchString(text) || (m.automaton.Load() != nil) != want {
			t.Errorf("%s: has an automaton: %t", expression, m.automaton.Load() != nil)
		}
	}
}

// One request can run every expression of a configuration, and its event loop serves nothing else meanwhile.
func TestARequestBuildsFewAutomata(t *testing.T) {
	var all []*Matcher
	for rank, expression := range numbered(`^tenant%04d-\d+$`, 200) {
		m, _ := Compile(expression, rank)
		all = append(all, m)
	}
	for request := 1; request <= len(all)/ranksPerCall; request++ {
		built := 0
		for rank, m := range all {
			if got := m.MatchString("tenant0100-7"); got != (rank == 100) {
				t.Fatalf("request %d: %s: got %t", request, m, got)
			}
			if m.automaton.Load() != nil {
				built++
			}
		}
		if built != request*ranksPerCall {
			t.Fatalf("%d automata after %d requests, want %d for each", built, request, ranksPerCall)
		}
	}
}

func FuzzMatcher(f *testing.F) {
	f.Add(`^(?i)(Bearer|Token) .+$`, "bearer x")
	f.Fuzz(func(t *testing.T, expression, text string) {
		if m, err := Compile(expression, 0); err == nil && m.MatchString(text) != m.Regexp.MatchString(text) {
			t.Errorf("%q in %q differs from package regexp", expression, text)
		}
	})
}
