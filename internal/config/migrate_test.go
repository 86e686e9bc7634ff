package config

import (
	"strings"
	"testing"
)

func TestAMigrationDropsOnlyTheRetiredValue(t *testing.T) {
	const block, flow = "listeners:\n  web:\n    bind: \":80\"\n", `listeners: { web: { bind: ":80" } }`
	for _, c := range []struct{ stored, want string }{
		{block + "    early_hints: h2\n", block + "\n"},
		{block + "    early_hints: h2", block},
		{block + "    early_hints: 'h2' # why\n", block + " # why\n"},
		{block + "    \"early_hints\":\n      h2\n    half_close: serve\n", block + "\n\n    half_close: serve\n"},
		{block + "    early_hints: |-\n      h2\n    half_close: serve\n", block + "\n\n    half_close: serve\n"},
		{"\ufefflisteners:\r\n  web:\r\n    early_hints: h2\r\n    bind: \":80\"\r\n",
			"listeners:\r\n  web:\r\n\r\n    bind: \":80\"\r\n"},
		{`listeners: { web: { bind: ":80", early_hints: h2 } }`, flow},
		{`listeners: { web: { early_hints: h2, bind: ":80" } }`, flow},
		{`{"listeners":{"web":{"bind":":80","early_hints":"h2"}}}`, `{"listeners":{"web":{"bind":":80"}}}`},
		{`listeners: { web: { bind: "${IP}:80", early_hints: h2, half_close: ${MODE:-serve} } }`,
			`listeners: { web: { bind: "${IP}:80", half_close: ${MODE:-serve} } }`},
		{
			"listeners:\n  a: { bind: \":80\", early_hints: &v h2 }\n  b: { bind: \":81\", early_hints: *v }\n" +
				"routes: [{ name: *v, respond: {} }]\n",
			"listeners:\n  a: { bind: \":80\" }\n  b: { bind: \":81\" }\nroutes: [{ name: h2, respond: {} }]\n",
		},
		{
			"pools: {}\n" + partPrefix + "\"a.yaml\"\n" + block + "    early_hints: h2\n",
			"pools: {}\n" + partPrefix + "\"a.yaml\"\n" + block + "\n",
		},
		{stored: block + "    early_hints: all # not h2\n"},
		{stored: block + "    early_hints: ${HINTS:-h2}\n"},
		{stored: block + "routes:\n  - respond:\n      body: |\n        early_hints: h2\n"},
		{stored: block + "    filters: [headers: { response: { set: { early_hints: h2 } } }]\n"},
	} {
		if c.want == "" {
			c.want = c.stored
		}
		got := Migrate([]byte(c.stored))
		if string(got) != c.want {
			t.Errorf("%q became %q, want %q", c.stored, got, c.want)
		}
		lookup := func(name string) (string, bool) { return map[string]string{"IP": "127.0.0.1"}[name], name == "IP" }
		if _, err := Parse(got, Options{Lookup: lookup, Stored: true}); err != nil {
			t.Errorf("%q: %v", got, err)
		}
	}
}

func TestAUsersFileWithARetiredValueGetsTheNewSpelling(t *testing.T) {
	_, err := Parse([]byte(`listeners: { web: { bind: ":80", early_hints: h2 } }`), Options{})
	if err == nil || !strings.Contains(err.Error(), "write navigations") {
		t.Errorf("got %v, want the new spelling", err)
	}
}
