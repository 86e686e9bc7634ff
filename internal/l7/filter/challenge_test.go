package filter

import (
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/config"
)

func TestAChallengeNeedsAQueueOrAnExemption(t *testing.T) {
	for _, c := range []struct{ listener, route, connections, want string }{
		{"", "filters: [challenge], pool: app", "adaptive: true", ""},
		{"", "filters: [challenge], pool: app", "requests: 4", ""},
		{"", "filters: [challenge], pool: app", "", "pool app has no queue"},
		{"", "filters: [challenge], split: { app: 1 }", "adaptive: true, wait: 0s", "pool app has no queue"},
		{"", "filters: [challenge], respond: { status: 204 }", "adaptive: true", "names none"},
		{"challenge", "pool: app", "", "no pool has a queue"},
		{"challenge", "pool: app", "per_backend: 4", ""},
		{"", "filters: [challenge: { always: true }], pool: app", "", "would lock search engines out"},
		{"", "filters: [{ challenge: { always: true }, unless: [] }], pool: app", "", ""},
		{"", "filters: [{ challenge: { always: true }, unless: { client: 192.0.2.0/24 } }], pool: app", "", ""},
	} {
		text := `listeners: { web: { bind: ":80", filters: [` + c.listener + "] } }\nroutes: [{ " + c.route + " }]\n" +
			"pools: { app: { connections: { " + c.connections + ` }, backends: ["10.0.1.1:80"] } }`
		_, err := config.Parse([]byte(text), config.Options{Filters: Check()})
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%+v: got %v", c, err)
		}
	}
}
