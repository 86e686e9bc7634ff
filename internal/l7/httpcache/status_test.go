package httpcache

import (
	"testing"

	"github.com/cirque-lb/lb/internal/l7/structured"
)

func TestCacheStatusHasTheParametersOfRFC9211(t *testing.T) {
	for _, c := range []struct {
		status CacheStatus
		want   string
	}{
		{CacheStatus{Name: "edge", HasTTL: true, TTL: 376}, "edge; hit; ttl=376"},
		{CacheStatus{Name: "edge", Forward: ForwardURIMiss, Stored: true, Collapsed: true}, "edge; fwd=uri-miss; stored; collapsed"},
		{CacheStatus{Name: "edge", Forward: ForwardBypass, Detail: SetCookie}, "edge; fwd=bypass; detail=set_cookie"},
		{CacheStatus{Name: "edge", Forward: ForwardStale, ForwardStatus: 304, HasTTL: true, TTL: -5},
			"edge; fwd=stale; fwd-status=304; ttl=-5"},
		{CacheStatus{Name: `rack 1 "é"`}, `"rack 1 \"\""; hit`},
		{CacheStatus{}, `""; hit`},
		{CacheStatus{Name: "~\\\x1f\x7f"}, `"~\\"; hit`},
		{CacheStatus{Name: "~"}, `"~"; hit`},
		{CacheStatus{Name: "1a"}, `"1a"; hit`},
	} {
		got := string(c.status.Append(nil))
		if got != c.want {
			t.Errorf("%q, want %q", got, c.want)
		}
		if !structured.ParseList(got, func(structured.Value) {}) {
			t.Errorf("%q is no structured field", got)
		}
	}
}

func TestEveryReasonHasAName(t *testing.T) {
	seen := map[string]bool{"": true, "unknown": true}
	for _, r := range Reasons() {
		if seen[r.String()] {
			t.Errorf("reason %d: name %q", r, r)
		}
		seen[r.String()] = true
	}
	if next := Reason(len(reasonNames)); next.String() != "unknown" || next.Explain() == Signed.Explain() {
		t.Error("an undefined reason has a name")
	}
}
