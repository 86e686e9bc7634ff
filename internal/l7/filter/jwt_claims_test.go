package filter

import (
	"encoding/json"
	"strings"
	"testing"
)

func TestEveryClaimHasATextForAField(t *testing.T) {
	var claims map[string]any
	if err := json.Unmarshal([]byte(`{"realm": {"roles": ["a", 7, true]}, "a.b": "flat", "a": {"b": "nested", "c.d": {"e": "deep"}},
		"https://x.example/c": {"plan": "gold"}, "ldap": ["cn=ops,dc=x", "cn=b"], "dn": "cn=kim,dc=x", "name": " Zoë K ",
		"percent": "5% %2C", "objects": [{"a": 1}, 2]}`), &claims); err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{
		"realm.roles": "a,7,true", "a.b": "flat", "a.c.d.e": "deep", "https://x.example/c.plan": "gold",
		"realm.none": "", "dn.x": "", "realmxroles": "",
		"ldap": "cn=ops%2Cdc=x,cn=b", "dn": "cn=kim,dc=x", "name": "%20Zoë K%20", "percent": "5% %252C", "objects": `[{"a":1},2]`,
	} {
		if got := claimText(findClaim(claims, name)); got != want {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
}

func TestLargeTokensTakeBoundedMemory(t *testing.T) {
	var a allowances[int]
	large := allowance{token: strings.Repeat("x", 1<<20)}
	for i := range 200 {
		a.add(i/2, large)
	}
	if want := maxAllowanceBytes >> 20; len(a.all) != want {
		t.Errorf("the cache has %d tokens of 1 MiB, want %d", len(a.all), want)
	}
}
