package config

import (
	"strings"
	"testing"
	"unicode/utf8"
)

func TestALabelHasNoSecretAndTellsTenantsApart(t *testing.T) {
	r := &Route{Pool: "a", Line: 7}
	r.Match.Host, r.Match.Path = []string{"shop.example"}, []string{"/api"}
	if got, want := MatchLabel(r), "host shop.example, path /api"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	r.Match.Header = map[string]Values{"x-token": {"secret"}}
	if got, want := MatchLabel(r), "host shop.example, path /api, header x-token (pool a)"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestLongLabelsAreShortenedAndStayDistinct(t *testing.T) {
	var a, b Route
	a.Match.Path, b.Match.Path = []string{"/" + strings.Repeat("é", 200) + "a"}, []string{"/" + strings.Repeat("é", 200) + "b"}
	if x, y := MatchLabel(&a), MatchLabel(&b); x == y || len(x) > maxLabel || !utf8.ValidString(x) {
		t.Errorf("got %q and %q", x, y)
	}
}
