package readiness

import (
	"maps"
	"slices"
	"strings"
	"testing"
)

func TestOutdatedMembersWithdrawWhileAnotherOneCanServe(t *testing.T) {
	for _, c := range []struct {
		faults []Check // one for each member: a, b and so on
		out    string
	}{
		{[]Check{"", configCheck}, "b"},
		{[]Check{"", configCheck, configCheck, configCheck, configCheck}, "bcde"},
		{[]Check{poolCheck + "app", configCheck, configCheck, configCheck}, "bcd"},
		{[]Check{linkCheck, configCheck}, "a"},
		{[]Check{configCheck, configCheck}, ""},
	} {
		all := reports{}
		for i, fault := range c.faults {
			r := report{Confirms: map[string][]Check{}}
			if fault != "" {
				r.Faults = map[Check]string{fault: ""}
			}
			for k, other := range c.faults {
				if other != fault {
					r.Confirms[string(rune('a'+k))] = []Check{other}
				}
			}
			all[string(rune('a'+i))] = r
		}
		if got := strings.Join(slices.Sorted(maps.Keys(decide(all))), ""); got != c.out {
			t.Errorf("with the faults %q, %q withdraw; want %q", c.faults, got, c.out)
		}
	}
}
