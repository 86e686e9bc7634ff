package config

import (
	"fmt"
	"strings"
	"testing"
)

func parsePool(t *testing.T, pool string) *Config {
	t.Helper()
	c, err := Parse([]byte("pools: { a: { "+pool+" } }"), Options{Host: testHost})
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestABackendOverridesTheEndpointOfTheCheckAndAnEditKeepsIt(t *testing.T) {
	text := []byte(`pools:
  a:
    check: { http: /primary, port: 8008 }
    backends: ["10.0.0.1:5432", { address: "10.0.0.2:5432", weight: 2, check_port: 8009, check_address: "2001:db8::2" }]
`)
	before, err := Parse(text, Options{Host: testHost})
	if err != nil {
		t.Fatal(err)
	}
	edited := *before.Pools[0].Backends[1]
	edited.Weight = 1
	if text, err = SetBackend(text, "a", edited); err != nil {
		t.Fatal(err)
	}
	after, err := Parse(text, Options{Host: testHost})
	if err != nil {
		t.Fatal(err)
	}
	for i, want := range []string{"invalid IP 8008", "2001:db8::2 8009"} {
		p := after.Pools[0]
		if c := p.Check.For(p.Backends[i]); fmt.Sprint(c.Address, c.Port) != want {
			t.Errorf("backend %d is checked at %v %d, want %s", i, c.Address, c.Port, want)
		}
	}
}

func TestDiffHidesTheSecretsOfChecks(t *testing.T) {
	for _, check := range []string{
		"http: /, headers: { authorization: %s }", "tcp: true, send: %s", "tcp: true, steps: [{ send_hex: %s }]",
		"mysql: { user: u, password: %s }", "postgres: { user: u, password: %s }", "redis: { password: %s }",
	} {
		pool := "backends: [], check: { " + check + " }"
		old, new := parsePool(t, fmt.Sprintf(pool, "abcdef01")), parsePool(t, fmt.Sprintf(pool, "abcdef02"))
		plain := parsePool(t, "backends: [], check: { tcp: true }")
		for _, changes := range [][]Change{Diff(old, new), Diff(plain, new), Diff(old, plain), Diff(nil, new)} {
			if len(changes) == 0 || strings.Contains(fmt.Sprint(changes), "abcdef") {
				t.Errorf("%s: the changes are %v, want some without the secret", check, changes)
			}
		}
	}
}

func TestSettingsThatHarmDatabasesAreNoted(t *testing.T) {
	const secure = "protocol: tls, tls: { certificates: [{ cert: a.pem, key: a.key }]"
	for _, c := range []struct{ listener, name, pool, want string }{
		{"protocol: tcp", "db", "backends: 10.0.0.1:3306, check: { tcp: true }", "block a node"},
		{"protocol: tcp", "galera", "backends: 10.0.0.1:4000, check: { tcp: true }", "block a node"},
		{"protocol: tcp", "galera", "backends: 10.0.0.1:3306, check: { tcp: true, port: 9200 }", ""},
		{"protocol: tcp", "db", "backends: 10.0.0.1:3306, check: { mysql: u }", ""},
		{secure + " }", "db", "backends: 10.0.0.1:5432", "default negotiation"},
		{secure + ", alpn: postgresql }", "db", "backends: 10.0.0.1:5432, check: { tcp: true }", ""},
	} {
		var notes Errors
		text := fmt.Sprintf(`{ listeners: { a: { bind: ":5432", %s, pool: %s } }, pools: { %[2]s: { %s } } }`, c.listener, c.name, c.pool)
		if _, err := Parse([]byte(text), Options{Host: testHost, Notes: &notes}); err != nil {
			t.Fatal(err)
		}
		if len(notes) != min(len(c.want), 1) || c.want != "" && !strings.Contains(notes[0].Message, c.want) {
			t.Errorf("%s: the notes are %v, want %q", text, notes, c.want)
		}
	}
}
