package daemon

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/terms"
)

func TestEjectionsAreReportedWhenTheyBeginWhenAllWorkersAgreeAndWhenTheyEnd(t *testing.T) {
	var got []string
	was := ejections{}
	for _, workers := range []int{0, 1, 1, 2, 1, 0, 0} {
		load := stats.BackendLoad{ID: terms.BackendID{Pool: "app", Address: "127.0.0.1:9001"}, Workers: 2, Ejecting: workers}
		if workers > 0 {
			load.Ejected = &stats.Ejection{Until: time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)}
		}
		now, events := was.changes([]stats.BackendLoad{load})
		for _, e := range events {
			got = append(got, e.Kind+" "+e.Subject+" "+e.Detail)
		}
		was = now
	}
	want := []string{
		"backend.ejected app/127.0.0.1:9001 by 1 of 2 workers until 2026-01-02T03:04:05Z",
		"backend.ejected app/127.0.0.1:9001 by 2 of 2 workers until 2026-01-02T03:04:05Z",
		"backend.returned app/127.0.0.1:9001 ",
	}
	if d := cmp.Diff(want, got); d != "" {
		t.Errorf("events (-want +got):\n%s", d)
	}
}
