package urlquery

import (
	"net/url"
	"pgregory.net/rapid"
	"testing"
)

func TestDecodingAgreesWithNetURLAndSurvivesAStrayPercent(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		text := rapid.StringMatching(`([a2+=]|%[0-9a-fA-F]{2})*`).Draw(t, "text")
		stray := rapid.SampledFrom([]string{"", "%", "%4", "%zz"}).Draw(t, "stray")
		want, err := url.QueryUnescape(text)
		if got := Decode(text + stray); err != nil || got != want+stray {
			t.Fatalf("got %q, want %q (%v)", got, want+stray, err)
		}
		p := Parameter{Name: text}
		if _, all := p.HasName(want); !all {
			t.Fatalf("it is not the name %q", want)
		}
		if some, _ := p.HasName(want + "a"); some {
			t.Fatal("it is also a longer name")
		}
	})
}
