package httpmsg

import (
	"strings"
	"testing"

	"github.com/cirque-lb/lb/l7"
)

func TestAPrivateResponseKeepsOnlyTheDirectivesForBrowsers(t *testing.T) {
	for before, want := range map[string]string{
		"":                                       "private",
		"PUBLIC, max-age=600, s-maxage=9":        "private, max-age=600",
		`private="a, b", no-cache="c, public"`:   `private, no-cache="c, public"`,
		"no-store|public,, immutable|s-maxage=1": "private, no-store, immutable",
	} {
		h := l7.Header{{Name: "CDN-Cache-Control", Value: "max-age=9"},
			{Name: "cloudflare-cdn-cache-control", Value: "max-age=9"}, {Name: "Surrogate-Control", Value: "max-age=9"}}
		for value := range strings.SplitSeq(before, "|") {
			h.Add("cache-control", value)
		}
		MakePrivate(&h)
		if len(h) != 1 || h.Get("cache-control") != want {
			t.Errorf("%s: got %v, want %s", before, h, want)
		}
	}
}
