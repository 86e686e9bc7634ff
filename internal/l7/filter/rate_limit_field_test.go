package filter

import (
	"errors"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/testing/proxytest"
	"github.com/cirque-lb/lb/l7"
)

func TestSpellingsOfAFieldShareALimit(t *testing.T) {
	for _, more := range []string{"", ", in_flight: 9"} {
		p := proxytest.Start(t, All, strings.ReplaceAll(`
routes:
  - { match: { path: /key }, filters: [rate_limit: { per_second: 0.001, by: "header:x-key"MORE }], respond: { body: ok } }
  - { filters: [rate_limit: { per_second: 0.001, by: "header:authorization"MORE }], respond: { body: ok } }`, "MORE", more))
		for _, c := range []struct {
			path   string
			fields []string
			status int
		}{
			{"/key", []string{"X-Key", "k"}, 200},
			{"/key", []string{"X-Key", "k", "X-Key", "k"}, 429},
			{"/key", []string{"X-Key", "k, k,"}, 429},
			{"/key", []string{"X.Key", "k"}, 429},
			{"/key", []string{"X-Key", "other", "X-Key", "k"}, 400},
			{"/key", []string{"X-Key", "k", "X-Key", "other"}, 400},
			{"/key", []string{"X-Key", "other", "X.Key", "k"}, 400},
			{"/key", []string{"X-Key", "K"}, 200},
			{"/key", []string{"X-Key", "a b"}, 200},
			{"/key", []string{"X-Key", "a \t b"}, 429},
			{"/key", []string{"X-Key", "b a"}, 200},
			{"/", []string{"Authorization", "Bearer t"}, 200},
			{"/", []string{"Authorization", "bEARER \t t"}, 429},
			{"/", []string{"Authorization", "Bearer t 1"}, 429},
			{"/", []string{"Authorization", "Token t"}, 429},
			{"/", []string{"Authorization", "Bearer u"}, 200},
		} {
			if got := get(t, p.URL+c.path, c.fields...).StatusCode; got != c.status {
				t.Errorf("%q%s: got %d, want %d", c.fields, more, got, c.status)
			}
		}
	}
}

func TestALimitOfTheClusterRejectsDifferentValuesOfAField(t *testing.T) {
	f := limit(t, `{ per_second: 1, by: "header:x-key", over: cluster }`)
	r := stock.Unpack(f).Rate(&l7.Session{
		Request: &l7.Request{Header: l7.Header{{Name: "x-key", Value: "a"}, {Name: "x-key", Value: "b"}}},
	})
	if e := new(l7.Error); !errors.As(r.Err, &e) || e.Status != 400 {
		t.Errorf("got %+v", r)
	}
}

func TestSpellingsOfBase64HaveOneKey(t *testing.T) {
	const token = "Bearer eyJhIjoxfQ.eyJiIjoxfQ.0123456789012345678901234567890123456789012345678"
	f, seen := newFieldKey(new(stock.Counts), "authorization"), map[uint64]bool{}
	for _, spellings := range [][]string{
		{"Basic dTpwdw==", "Basic dTpwdx==", "Basic dTpwdw", "Basic dT.pwdw==="},
		{"Basic dTpweA=="},
		{token + "A", token + "P", token + "A=="},
		{token + "Q"},
		{"Bearer opaqueA"},
		{"Bearer opaqueB"},
	} {
		key := f.ofValue(spellings[0])
		if seen[key] {
			t.Errorf("%s has the key of other credentials", spellings[0])
		}
		seen[key] = true
		for _, s := range spellings {
			if f.ofValue(s) != key {
				t.Errorf("%s and %s have different keys", s, spellings[0])
			}
		}
	}
	if n := testing.AllocsPerRun(10, func() { f.ofValue(token) }); n > 0 {
		t.Errorf("a key needs %v allocations", n)
	}
}
