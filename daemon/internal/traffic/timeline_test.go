package traffic

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/stats"
)

// workers serve a constant number of requests per second. A tenth fails, a quarter comes from the cache, and all take
// between 5 and 10 ms.
type workers struct {
	began time.Time
	rate  float64
	woken atomic.Int64
}

func (w *workers) Stats() stats.Stats {
	w.woken.Add(1)
	return w.at(time.Since(w.began))
}

func (w *workers) LastStats() stats.Stats { return w.at(time.Since(w.began).Truncate(3 * time.Second)) }

func (w *workers) at(age time.Duration) stats.Stats {
	n := w.rate * age.Seconds()
	latency := stats.Sample{Name: "lbd_request_duration_seconds", Labels: []string{"listener", "web"},
		Timing: &stats.Timing{First: slices.Index(stats.TimingBounds[:], .01), Counts: []uint64{uint64(.95 * n), uint64(.05 * n)}}}
	routes := stats.Breakdown{Total: uint64(n), Series: []stats.Series{{Name: "shop", Classes: [len(stats.CodeClasses)]uint64{2: uint64(n)}}}}
	return stats.Stats{Routes: routes, Backends: []stats.BackendLoad{{Requests: uint64(n)}}, Samples: []stats.Sample{latency,
		{Name: "lbd_requests_total", Labels: []string{"listener", "web", "code_class", "2xx"}, Value: .9 * n},
		{Name: "lbd_requests_total", Labels: []string{"listener", "web", "code_class", "5xx"}, Value: .1 * n},
		{Name: "lbd_request_errors_total", Labels: []string{"listener", "web"}, Value: .1 * n},
		{Name: "lbd_requests_total", Labels: []string{"listener", "(cache)", "code_class", "2xx"}, Value: n},
		{Name: "lbd_cache_requests_total", Labels: []string{"listener", "web", "result", "hit"}, Value: .25 * n},
		{Name: "lbd_cache_requests_total", Labels: []string{"listener", "web", "result", "miss"}, Value: .75 * n},
	}}
}

// record runs a recorder for a time, in a bubble of synctest.
func record(t *testing.T, file string, rate float64, d time.Duration) (*Timeline, *workers) {
	w := &workers{began: time.Now(), rate: rate}
	packets := func() []stats.Sample {
		return []stats.Sample{{Labels: []string{"reason", "own", "verdict", "pass"}, Value: 10 * rate * time.Since(w.began).Seconds()}}
	}
	r := NewTimeline(TimelineOptions{
		Workers: w, Packets: packets, File: file, HistoryFile: file + ".history", Now: time.Now, Log: slog.New(slog.DiscardHandler),
	})
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { r.Run(ctx, "", nil) })
	time.Sleep(d + time.Second)
	stop()
	running.Wait()
	return r, w
}

func TestTheRecorderKeepsTheRatesOfTheLastHour(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, _ := record(t, filepath.Join(t.TempDir(), "points"), 80, 70*time.Minute)
		points, last := r.Points(0)
		if len(points) != maxPoints {
			t.Fatalf("got %d points, want %d", len(points), maxPoints)
		}
		for i, got := range points {
			want := admin.Point{Time: time.Now().Add(-time.Second - span + time.Duration(i+1)*step).UnixMilli(),
				Requests: map[string]float32{"web": 80}, Errors: map[string]float32{"web": 8}, Packets: map[string]float32{"pass": 800},
				Latency: []float32{.0095, .0095, .0105}, HitRatio: new(float32(.25)), Classes: map[string]float32{"2xx": 72, "5xx": 8}}
			if d := cmp.Diff(want, got, cmpopts.EquateApprox(1e-4, 0)); d != "" {
				t.Fatalf("point %d (-want +got):\n%s", i, d)
			}
		}
		if got, _ := r.Points(last - 2); !cmp.Equal(got, points[maxPoints-2:]) {
			t.Errorf("got %d points after the third last one, want the last two", len(got))
		}
		if then, ok := r.Earlier(); !ok || time.Since(then.Time) != step+time.Second {
			t.Errorf("the earlier counters are %v old, want the second last ones", time.Since(then.Time))
		}
	})
}

func TestTheLastMinutesCoverBetweenHalfAndAllOfTheLongestWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for age, want := range map[time.Duration]time.Duration{
			time.Minute: time.Minute, 10 * time.Minute: admin.LongestWindow / 2, 10*time.Minute - step: admin.LongestWindow - step,
		} {
			time.Sleep(time.Until(time.Now().Truncate(step).Add(step)))
			r, _ := record(t, filepath.Join(t.TempDir(), "points"), 80, age)
			counts, length := r.LastMinutes()
			if n := uint64(80 * want.Seconds()); length != want || counts.Routes.Series[0].Requests() != n || counts.Backends[0].Requests != n {
				t.Errorf("after %v, got %+v in %v, want %d requests in %v", age, counts, length, n, want)
			}
		}
	})
}

// slowWorkers take longer for every second reply.
type slowWorkers struct{ workers }

func (w *slowWorkers) Stats() stats.Stats {
	defer time.Sleep(time.Duration(w.woken.Load()%2) * time.Second)
	return w.workers.Stats()
}

func TestSlowRepliesDoNotDistortTheRates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "points")
		r := NewTimeline(TimelineOptions{Workers: &slowWorkers{workers{began: time.Now(), rate: 80}}, File: file, HistoryFile: file + ".history",
			Packets: func() []stats.Sample { return nil }, Now: time.Now, Log: slog.New(slog.DiscardHandler)})
		ctx, stop := context.WithTimeout(t.Context(), time.Minute)
		defer stop()
		r.Run(ctx, "", nil)
		points, _ := r.Points(0)
		if len(points) == 0 || slices.ContainsFunc(points, func(p admin.Point) bool { return p.Requests["web"] != 80 }) {
			t.Errorf("got %+v, want 80 requests a second", points)
		}
	})
}

func TestTheRecorderWakesNoIdleWorker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, w := record(t, filepath.Join(t.TempDir(), "points"), 0, time.Minute)
		if points, _ := r.Points(0); len(points) != 12 || w.woken.Load() != 1 {
			t.Errorf("got %d points and %d requests to the workers, want 12 and the one at the start", len(points), w.woken.Load())
		}
	})
}

func TestTheNextRecorderContinuesTheFileUnlessItIsDamaged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "points")
		record(t, file, 80, 3*step)
		r, _ := record(t, file, 40, 2*step)
		if points, _ := r.Points(0); len(points) != 5 || points[2].Requests["web"] != 80 || points[3].Requests["web"] != 40 {
			t.Errorf("got %+v, want three points of the first recorder and two of the second", points)
		}
		if err := os.WriteFile(file, []byte(`[{"time":1},{"ti`), 0o600); err != nil {
			t.Fatal(err)
		}
		r, _ = record(t, file, 40, step)
		if points, _ := r.Points(0); len(points) != 1 {
			t.Errorf("got %d points after a damaged file, want 1", len(points))
		}
	})
}

func TestTheNextRecorderHasTheRequestsOfTheUnfinishedStep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "points")
		_, w := record(t, file, 80, 2*step+3*time.Second)
		want := w.Stats().Routes.Total
		next, _ := record(t, file, 0, step)
		var got uint64
		for _, n := range next.history.Routes["shop"].Requests {
			got += uint64(n)
		}
		if got != want {
			t.Errorf("the history has %d of %d requests", got, want)
		}
	})
}

func TestPointsStayInOrderIfTheClockIsSetBack(t *testing.T) {
	var r Timeline
	for _, at := range []int64{1000, 6000, 11000, 5000} {
		r.add(admin.Point{Time: at})
	}
	if got, _ := r.Points(0); !cmp.Equal(got, []admin.Point{{Time: 1000}, {Time: 5000}}) {
		t.Errorf("got %+v", got)
	}
}

func TestAPointNamesOnlyTheBusiestListeners(t *testing.T) {
	now := map[string]float64{}
	for i := range 101 {
		now[fmt.Sprint("l", i)] = float64(i)
	}
	if got := rates(now, nil, 1); len(got) != maxLines || got["l94"] != 94 || got[stats.Other] != 93*94/2 {
		t.Errorf("got %v, want l94 to l100 and the sum of the others", got)
	}
}
