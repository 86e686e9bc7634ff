package state

import (
	"slices"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/terms"
)

func TestBusyAndUncheckedBackendsServeOnlyIfNoneIsUp(t *testing.T) {
	t.Parallel()
	plain, role := Policy{HasCheck: true}, Policy{HasCheck: true, AwaitsCheck: true}
	first := Policy{HasCheck: true, AwaitsCheck: true, OneAtATime: true}
	keeps := first
	keeps.KeepsPrimary = true
	for _, test := range []struct {
		policy   Policy
		backends string
		want     []int
		rank     Availability
	}{
		{plain, "up, busy, unknown, down", []int{0}, Available},
		{plain, "busy, busy, unknown, down", []int{0, 1}, Degraded},
		{plain, "busy, up ejected", []int{0, 1}, Degraded},
		{plain, "busy, up backup", []int{1}, Available},
		{plain, "busy, up drained", []int{0}, Degraded},
		{plain, "unknown, up drained, down", []int{0}, Available},
		{plain, "unknown, unknown backup", []int{0}, Available},
		{Policy{HasCheck: true, Panic: .5}, "up, down, unknown", []int{0}, Available},
		{plain, "up refused, up", []int{1}, Available},
		{plain, "up refused, up refused, busy, unknown", []int{0, 1}, Available},
		{plain, "up refused, up backup", []int{0}, Available},
		{Policy{HasCheck: true, Panic: .6}, "up refused, up, up backup", []int{1}, Available},
		{first, "up refused serves, up", []int{0}, Available},
		{plain, "up undrained, up", []int{1}, Available},
		{plain, "up undrained, up backup", []int{1}, Available},
		{plain, "up undrained, busy", []int{1}, Degraded},
		{plain, "up undrained, down", []int{0}, Degraded},
		{first, "up undrained, up serves", []int{1}, Available},
		{role, "up undrained", nil, Unavailable},
		{role, "busy, unknown", []int{0}, Degraded},
		{role, "up, unknown serves", []int{0, 1}, Available},
		{first, "busy serves, up", []int{1}, Available},
		{first, "busy, busy serves, down", []int{1}, Degraded},
		{first, "busy backup, busy, busy", []int{1}, Degraded},
		{first, "up, up serves", []int{0}, Available},
		{keeps, "up, up serves", []int{1}, Available},
		{keeps, "up serves, up backup primary", []int{1}, Available},
		{keeps, "up, busy primary", []int{1}, Degraded},
		{keeps, "up, unknown primary serves", []int{1}, Available},
		{keeps, "up, unknown primary", nil, Unavailable},
		{keeps, "up, busy, down primary", nil, Unavailable},
	} {
		var backends []Backend
		for text := range strings.SplitSeq(test.backends, ", ") {
			is := func(word string) bool { return strings.Contains(text, word) }
			b := Backend{
				Weight: 1, Backup: is("backup"), Ejected: is("ejected"), Serves: is("serves"), Primary: is("primary"),
				Admin: Admin{Drain: is(" drained")},
			}
			if is("refused") {
				b.Recheck = AfterRefusal
			} else if is("undrained") {
				b.Recheck = BeforeUse
			}
			if err := b.Health.UnmarshalText([]byte(strings.Fields(text)[0])); err != nil {
				t.Fatal(err)
			}
			backends = append(backends, b)
		}
		if s := Select(test.policy, backends); !slices.Equal(s.Selected, test.want) || s.Availability() != test.rank {
			t.Errorf("%+v: selected %v with the rank %d", test, s.Selected, s.Availability())
		}
	}
}

func TestASilentNewBackendYieldsToABusyOneThatHasPassed(t *testing.T) {
	old, fresh := Backend{Weight: 1, Health: terms.Busy}, Backend{Weight: 1, Health: terms.Busy, Recheck: BeforeUse}
	for _, p := range []Policy{{HasCheck: true}, {HasCheck: true, Panic: 0.5}} {
		if got := Select(p, []Backend{fresh, old}).Selected; !slices.Equal(got, []int{1}) {
			t.Errorf("%+v: selected %v, want only the old backend", p, got)
		}
		if got := Select(p, []Backend{fresh, fresh}).Selected; len(got) != 2 {
			t.Errorf("%+v: a node that starts in an overload selected %v, want both", p, got)
		}
	}
}
