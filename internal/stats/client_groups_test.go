package stats

import (
	"math"
	"slices"
	"strings"
	"testing"
)

func TestTheGroupsOfAWorkerAreBoundedAndPrintable(t *testing.T) {
	bad := GroupLoad{Name: "\x1b[2J" + strings.Repeat("a", 9000), Requests: math.MaxUint64}
	c := Clients{Groups: map[string][]GroupLoad{ByAgent: slices.Repeat([]GroupLoad{bad}, 5000), "other": {bad}}, Total: bad}
	c.SanitizeGroups()
	sum := SumClients(c, c)
	got := sum.Groups[ByAgent]
	if len(c.Groups) != 1 || len(got) != 1 || strings.Contains(got[0].Name, "\x1b") || len(got[0].Name) > 2*MaxGroupName ||
		got[0].Requests != 800<<50 || sum.Total.Requests != 2<<50 {
		t.Errorf("got %+v", sum)
	}
}
