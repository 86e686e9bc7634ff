package filter

import (
	"encoding/json"
	"strings"
	"testing"
	"time"
)

func TestEveryClaimHasATextForAField(t *testing.T) {
	var claims map[string]any
	if err := json.Unmarshal([]byte(`{"realm": {"roles": ["a", 7, true]}, "a.b": "flat", "a": {"b": "nested", "c.d": {"e": "deep"}},
		"https://x.example/c": {"plan": "gold"}, "ldap": ["cn=ops,dc=x", "cn=b"], "dn": "cn=kim,dc=x", "name": " Zoë K ",
		"": {"x": 1}, "percent": "5% %2C", "objects": [{"a": 1}, 2]}`), &claims); err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{
		"realm.roles": "a,7,true", "a.b": "flat", "a.c.d.e": "deep", "https://x.example/c.plan": "gold",
		"realm.none": "", "dn.x": "", ".x": "", "realmxroles": "",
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

func TestAClaimIsEscapedWhereABackendWouldMisreadIt(t *testing.T) {
	for claim, want := range map[string]string{"a\x1f \x7f~": "a%1F %7F~", "%4": "%4", "%4g": "%4g", "%41": "%2541", "a41": "a41"} {
		if got := claimText(claim); got != want {
			t.Errorf("%q: got %q, want %q", claim, got, want)
		}
	}
}

func TestAllowancesAreBoundedAndExpire(t *testing.T) {
	var a allowances[int]
	end := time.Unix(100, 0)
	for i := range maxAllowances + 1 {
		a.add(i, allowance{until: end})
	}
	_, before := a.find(maxAllowances, end.Add(-1))
	_, after := a.find(maxAllowances, end)
	if len(a.all) != maxAllowances || !before || after {
		t.Errorf("the cache has %d entries; the last is valid before its end: %v, and at it: %v", len(a.all), before, after)
	}
}
