package clientip

import (
	"slices"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/l7/h1"
)

func TestWhoMaySendAFieldDoesNotDependOnTheOtherFields(t *testing.T) {
	// Each value lists where the field survives: s from a stranger, p from a proxy, t in trailers.
	const always = "A: spt|X-Usex: spt|X-User: -|x_user: -|Authorization: sp|X-Country: p|X.Country: -|X-Real-IP: p|X_Real_IP: -|" +
		"X-Forwarded-Proto: p|X_Forwarded_For: -|"
	for header, lines := range map[string]string{
		"":                "X-Forwarded-For: p|Forwarded: p|X-Visitor: spt",
		"X-Forwarded-For": "X-Forwarded-For: p|Forwarded: p",
		"x-visitor":       "X-Forwarded-For: -|Forwarded: -|X-Visitor: p|X_Visitor: -",
		"x_visitor":       "X-Visitor: -|X_Visitor: p",
	} {
		c := Cleaner{Proxies: trusting(t, header)}
		c.Reserve([]string{"x-user", "authorization"}, []string{"x-country"})
		if !c.IsIdentity("X_User") || c.IsIdentity("authorization") || c.IsIdentity("x-country") {
			t.Error("x-user is not the only identity")
		}
		all := fieldsOf(always + lines)
		for i := range all {
			rotated := func() []h1.Field { return slices.Concat(all[i:], all[:i]) }
			for place, got := range map[string][]h1.Field{
				"s": c.Head("web", stranger, rotated()), "p": c.Head("web", proxy, rotated()), "t": c.Trailers(stranger, rotated()),
			} {
				want := slices.DeleteFunc(rotated(), func(f h1.Field) bool { return !strings.Contains(f.Value, place) })
				if !slices.Equal(got, want) {
					t.Errorf("header %q, place %s: got %v, want %v", header, place, got, want)
				}
			}
		}
	}
}

func TestOnlyTheLastSchemeAndHostOfAProxyCount(t *testing.T) {
	c := Cleaner{Proxies: trusting(t, "")}
	for _, name := range []string{"X-Forwarded-Proto", "X-Forwarded-Host"} {
		got := c.Head("web", proxy, fieldsOf("A: 1|"+name+": forged|"+name+": real|B: 2"))
		if !slices.Equal(got, fieldsOf("A: 1|"+name+": real|B: 2")) {
			t.Errorf("got %v", got)
		}
	}
}

func TestAListenerDiscardsTheFieldsThatItsFiltersOverwrite(t *testing.T) {
	c := Cleaner{Proxies: trusting(t, "")}
	c.Discard("web", []string{"role", "x-*", "user-agent"}, nil)
	c.Discard("web", nil, []string{"x-read"})
	const kept = "A: 1|Roles: 1|X-Read: 1|User-Agent: 1|X-Forwarded-For: 1"
	const sent = "Role: 1|X-Debug: 1|" + kept
	for listener, want := range map[string]string{"web": kept, "other": sent} {
		if got := c.Head(listener, proxy, fieldsOf(sent)); !slices.Equal(got, fieldsOf(want)) {
			t.Errorf("%s: got %v, want %s", listener, got, want)
		}
	}
	if got := new(Cleaner).Head("web", proxy, fieldsOf("A: 1|Forwarded: 1")); len(got) != 1 {
		t.Errorf("without trusted proxies: got %v", got)
	}
}
