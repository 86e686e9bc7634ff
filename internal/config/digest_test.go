package config

import (
	"strings"
	"testing"
)

func TestDigestsDifferInTheObjectsThatClientsCanTellApart(t *testing.T) {
	const text = `
protect: { block: [192.0.2.0/24] }
listeners: { web: { bind: "10.0.0.1:80" } }
routes: [{ match: { path: /a, header: { x-a: b } }, respond: { status: 403 } }, { pool: app }]
pools: { app: { bind: 10.0.0.1, backends: ["10.0.1.1:80", "10.0.1.2:80"] } }
`
	for _, c := range []struct{ old, new, want string }{
		{"routes:", "# a comment\nroutes:", ""},
		{"10.0.0.1", "10.0.0.2", ""},
		{`"10.0.1.1:80", "10.0.1.2:80"`, `"10.0.1.2:80", "10.0.1.1:80"`, ""},
		{"10.0.1.2", "10.0.1.3", "pools.app"},
		{"403", "404", "routes"},
		{"x-a: b", "x-a: c", "routes"},
		{"/24", "/25", "protect"},
	} {
		one, err := Parse([]byte(text), Options{Host: testHost})
		other, err2 := Parse([]byte(strings.ReplaceAll(text, c.old, c.new)), Options{Host: testHost})
		if err != nil || err2 != nil {
			t.Fatal(err, err2)
		}
		got := ""
		for path, digest := range one.Digests() {
			if other.Digests()[path] != digest {
				got += path
			}
		}
		if got != c.want {
			t.Errorf("%s for %s: %q differs, want %q", c.new, c.old, got, c.want)
		}
	}
}
