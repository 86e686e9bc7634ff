package traffic

import (
	"context"
	"testing"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

func TestLargeProbesRaiseAProblemOnlyAfterThreeLossesInARow(t *testing.T) {
	var w ServiceWatch
	paths := map[terms.BackendID]steering.BackendPath{steering.PathID("web", "10.0.0.1:80"): {}}
	const rounds, want = "LL.LL?LLLL.", "........PP." // L is a loss, ? an error and P a problem
	got := ""
	for _, round := range rounds {
		w.probeSizes(t.Context(), paths, func(context.Context, steering.BackendPath) (int, bool, error) {
			if round == '?' {
				return 0, false, context.DeadlineExceeded
			}
			return 1500, round == 'L', nil
		})
		s := admin.Status{Services: []admin.Service{{Name: "web", Pool: "app"}}}
		w.AddTo(&s)
		if len(s.Problems) == 1 && s.Problems[0].Subject == "backend app/10.0.0.1:80" {
			got += "P"
		} else {
			got += "."
		}
	}
	if got != want {
		t.Errorf("the rounds %s give %s, want %s", rounds, got, want)
	}
}
