package patterns

import (
	"math/rand/v2"
	"strings"
	"testing"
)

func randomExpression(r *rand.Rand, depth int) string {
	atoms := []string{"a", "b", "K", "/", ".", "(?s:.)", "[a-k]", "[^/]", `\d`, `\n`, "^", "$", `\z`, "", "é", "(?i:k)", `\b`, "(?m:$)", `[^\s\S]`}
	if depth == 0 {
		return atoms[r.IntN(len(atoms))]
	}
	a, b := randomExpression(r, r.IntN(depth)), randomExpression(r, depth-1)
	return []string{a + b, a + b, a + b, "(" + a + "|" + b + ")", "(" + b + ")*", "(?:" + b + ")+?", "(" + b + ")?", "(" + b + "){2,3}"}[r.IntN(8)]
}

func TestAMatcherAgreesWithPackageRegexp(t *testing.T) {
	seed := rand.Uint64()
	r, pieces := rand.New(rand.NewPCG(seed, 0)), []string{"a", "a", "b", "b", "k", "K", "/", "7", "\n", "é", "\u212a", "\xff"}
	const expressions = 5000
	automata := 0
	for range expressions {
		m, err := Compile(randomExpression(r, r.IntN(7)))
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
		if m.automaton != nil {
			automata++
		}
	}
	if automata < expressions/2 {
		t.Errorf("only %d expressions have an automaton", automata)
	}
}

func TestALargeAutomatonIsNotBuilt(t *testing.T) {
	for expression, want := range map[string]bool{`^/api/v\d+/(users|groups)/[^/]+$`: true, `[ab]*a[ab]{20}$`: false, `^a{300}`: false} {
		m, _ := Compile(expression)
		if text := strings.Repeat("a", 300); m.MatchString(text) != m.Regexp.MatchString(text) || (m.automaton != nil) != want {
			t.Errorf("%s: has an automaton: %t", expression, m.automaton != nil)
		}
	}
}

func FuzzMatcher(f *testing.F) {
	f.Add(`^(?i)(Bearer|Token) .+$`, "bearer x")
	f.Fuzz(func(t *testing.T, expression, text string) {
		if m, err := Compile(expression); err == nil && m.MatchString(text) != m.Regexp.MatchString(text) {
			t.Errorf("%q in %q differs from package regexp", expression, text)
		}
	})
}
