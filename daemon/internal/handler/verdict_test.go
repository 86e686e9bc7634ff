package handler

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/stats"
)

// A batch is a number of equal requests of the route shop to a backend of the pool app.
type batch struct {
	backend string
	n       uint64
	seconds float64
	fails   bool
}

// readingAfter returns the counters after some batches.
func readingAfter(at time.Duration, batches ...[]batch) Reading {
	r, route := Reading{time: time.Unix(1, 0).Add(at)}, stats.Series{Name: "shop"}
	for _, b := range slices.Concat(batches...) {
		bucket, _ := slices.BinarySearch(stats.TimingBounds[:], b.seconds)
		l := stats.BackendLoad{ID: lb.BackendID{Pool: "app", Address: b.backend}, Requests: b.n, Latency: &stats.Timing{Counts: make([]uint64, len(route.Buckets))}}
		l.Latency.Counts[bucket] = b.n
		route.Buckets[bucket] += b.n
		route.Classes[2] += b.n
		if b.fails {
			l.Failures, l.Reasons = b.n, map[lb.Reason]uint64{lb.UpstreamReset: b.n}
			r.stats.Failures = append(r.stats.Failures, stats.Failure{Count: b.n, Cause: stats.Cause{Route: "shop", Pool: "app", Backend: b.backend, Status: 502, Reason: lb.UpstreamReset}})
		}
		r.stats.Backends = append(r.stats.Backends, l)
	}
	r.stats.Routes.Series = []stats.Series{route}
	return r
}

func TestTheVerdictFollowsTheTraffic(t *testing.T) {
	fast := func(n uint64) []batch { return []batch{{"a", n, .002, false}, {"b", n, .002, false}} }
	for _, c := range []struct {
		name                  string
		past, earlier, recent []batch // before the long window, in it, and in the short one
		want                  []string
	}{
		{"healthy", fast(100), fast(100), fast(20), nil},
		{"a few errors", nil, fast(1000), append(fast(200), batch{"a", 6, .002, true}), nil},
		{"errors begin", nil, fast(1000), append(fast(20), batch{"a", 10, .002, true}), []string{
			"route shop has errors: 10 of 50 requests failed in the last 10s, 10 of them with status 502 (upstream_reset) at app/a",
			"backend app/a has errors: 10 of 30 requests failed in the last 10s, most with upstream_reset"}},
		{"errors at a low rate", nil, append(fast(5), batch{"a", 5, .002, true}), fast(1), []string{"route shop has errors: 5 of 17", "backend app/a has errors"}},
		{"errors have ended", nil, append(fast(50), batch{"a", 50, .002, true}), fast(20), nil},
		{"old errors", []batch{{"a", 50, .002, true}}, nil, nil, nil},
		{"one backend is far faster", fast(100), fast(100), []batch{{"a", 6, .3, false}, {"b", 40, .002, false}}, nil},
		{"some expensive requests", fast(100), fast(100), append(fast(20), batch{"a", 10, 3, false}), nil},
		{"all become slow", fast(100), fast(100), []batch{{"a", 6, 2, false}, {"b", 6, 2, false}}, []string{"route shop is slow: most responses begin after more than 1s instead of 2.5ms"}},
		{"long polls", []batch{{"a", 9, 20, false}}, nil, []batch{{"a", 6, 20, false}, {"b", 6, 20, false}}, nil},
	} {
		now := readingAfter(time.Minute, c.past, c.earlier, c.recent)
		got := trafficProblems(windowOf(now, readingAfter(50*time.Second, c.past, c.earlier)), windowOf(now, readingAfter(0, c.past)),
			[]admin.Backend{{ID: "app/a", Pool: "app", Address: "a"}, {ID: "app/b", Pool: "app", Address: "b"}})
		same := len(got) == len(c.want)
		for i := 0; same && i < len(got); i++ {
			same = strings.HasPrefix(got[i].Subject+" "+got[i].Text, c.want[i])
		}
		if !same {
			t.Errorf("%s: got %+v, want %q", c.name, got, c.want)
		}
	}
}

func TestABackendIsSlowIfTheBalancerHasFoundItSlow(t *testing.T) {
	for _, c := range []struct {
		slowness int
		seconds  float64
		problems int
	}{{5, .3, 1}, {0, .3, 0}, {2, .3, 0}, {5, .04, 0}} {
		now := readingAfter(time.Minute, []batch{{"a", 2, c.seconds, false}})
		now.stats.Backends[0].Slowness = c.slowness
		got := slowBackends(windowOf(now, readingAfter(0)), []admin.Backend{{ID: "app/a", Pool: "app", Address: "a"}})
		if len(got) != c.problems {
			t.Errorf("%+v: got %+v", c, got)
		}
	}
}
