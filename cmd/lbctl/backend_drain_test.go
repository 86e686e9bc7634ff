package main

import (
	"fmt"
	"testing"

	"github.com/cirque-lb/lb/internal/api"
)

func TestADrainIsOverWhenEveryLiveNodeIsEmpty(t *testing.T) {
	for _, c := range []struct {
		other, only, want string
	}{
		{api.DrainEmpty, "", `"3 requests in progress on a" [] <nil>`},
		{api.DrainEmpty, "b", `"" [] <nil>`},
		{api.DrainBusy, "b", `"sticky sessions continue on b" [] <nil>`},
		{api.DrainPending, "", `"3 requests in progress on a; not confirmed by b" [] <nil>`},
		{api.DrainUnreachable, "", `"3 requests in progress on a" [b] <nil>`},
		{api.DrainUnreachable, "b", `"not confirmed by b" [] <nil>`},
		{api.DrainNone, "a", `"3 requests in progress on a" [] <nil>`},
		{api.DrainNone, "", "\"\" [] the drain of app/x was cancelled on b; `lbctl why backend app/x` shows the last changes"},
	} {
		left, unreachable, err := drainLeft("app/x", c.only,
			[]api.DrainProgress{{Node: "a", State: api.DrainBusy, Active: 3}, {Node: "b", State: c.other}})
		if got := fmt.Sprintf("%q %v %v", left, unreachable, err); got != c.want {
			t.Errorf("b is %s, --node %q: got %s, want %s", c.other, c.only, got, c.want)
		}
	}
}

func TestADrainNamesTheConnectionsThatNoNodeCounts(t *testing.T) {
	left, _, _ := drainLeft("app/x", "", []api.DrainProgress{{Node: "a", State: api.DrainBusy, Uncounted: true}})
	if want := "connections of an L4 service may continue until drain.timeout"; left != want {
		t.Errorf("got %q, want %q", left, want)
	}
}
