package route

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
)

func TestAnotherSpellingOfAParameterMeetsGuardsAndGrantsNothing(t *testing.T) {
	for _, others := range []int{0, 2 * fewRoutes} { // a large group of routes has an index
		var routes strings.Builder
		for i := range others {
			fmt.Fprintf(&routes, "{ match: { query: { n: '%d' } }, pool: app }, ", i)
		}
		expectRoutes(t, `
			{ match: { query: { debug: "1" } }, filters: [guard], pool: app },
			{ match: { query: { "a_b[c]": true } }, filters: [guard], pool: app },
			{ match: { query: { staff: "1" } }, filters: [grant], pool: app },
			{ match: { query: { beta: "1" } }, pool: other }, `+routes.String()+`{ pool: app }`, map[string]int{
			"/?debug=1": 0, "/?DEBUG=1": 0, "/?debug[]=1": 0, "/?debug%5Bx%5D=1": 0, "/?+debug=1": 0, "/?debug%00x=1": 0,
			"/?x;Debug=1": 0, "/?debug=2&DEBUG=1": 0, "/?a_b[c][]": 1, "/?a.b[c]": 1, "/?DEBUG[]=1": rejected,
			"/?DEBUG=2": 4 + others, "/?debugs=1": 4 + others, "/?x[debug]=1": 4 + others,
			"/?staff=1": 2, "/?STAFF=1": rejected, "/?staff[]=1": rejected, "/?staff=1&STAFF=2": rejected,
			"/?beta=1": 3, "/?BETA=1": 4 + others, "/?+beta=1": 4 + others,
		})
	}
}

// ASP.NET finds only debug, although no reading that treats all spellings alike meets the condition.
func TestMixedSpellingsDoNotAvoidAGuard(t *testing.T) {
	c := conditionFrom(t, `when: { query: { debug: true, safe: false } }`, config.Authorizes)
	if got := outcome(c, "/?DEBUG&safe[]", false); got != "runs" {
		t.Errorf("got %q", got)
	}
}
