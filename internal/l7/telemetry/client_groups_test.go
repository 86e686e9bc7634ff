package telemetry

import (
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/stats"
)

func TestRareSlowRequestsLeadTheGroupsOfAFlood(t *testing.T) {
	const seconds, perSecond = 100, 5000
	var g Groups
	now, samples := time.Unix(6000, 0), 0
	for i := range seconds * perSecond {
		now = now.Add(time.Second / perSecond)
		name, atBackend := "", time.Millisecond
		if i%1000 == 0 {
			name, atBackend = "slow", time.Second
		} else if i%2 == 0 {
			name = "frequent"
		}
		if times := g.Sample(atBackend, now); times > 0 {
			if name == "" {
				name = fmt.Sprint("unique ", i)
			}
			g.Count(&GroupNames{name}, &Record{Status: 200}, atBackend, times, now)
			samples++
		}
	}
	report := g.Report(now)
	top := report.Groups[stats.ByAgent]
	if want := (stats.GroupLoad{Name: "slow", Requests: 500, BackendMicros: 500e6}); top[0] != want {
		t.Errorf("got %+v, want %+v", top[0], want)
	}
	// The standard deviation is below 2.5 %.
	if top[1].Name != "frequent" || math.Abs(float64(top[1].Requests)/249500-1) > .15 || math.Abs(float64(report.Total.Requests)/5e5-1) > .15 {
		t.Errorf("got %+v of %+v, want half of 500 000 requests", top[1], report.Total)
	}
	if size := len(g.minutes[1].tables[0].entries); samples > seconds*130 || size == 0 || size > maxGroupEntries {
		t.Errorf("%d samples were taken, and a table has %d entries", samples, size)
	}
	if later := g.Report(now.Add(3 * time.Minute)); later.Groups != nil || later.Total.Requests > 0 {
		t.Errorf("after three minutes, %+v remains", later)
	}
}

func TestNewGroupsShareTheirAllocations(t *testing.T) {
	var table groupTable
	names := make([]string, 10*maxGroupEntries)
	for i := range names {
		names[i] = fmt.Sprint("group ", i)
	}
	n := testing.AllocsPerRun(5, func() {
		for _, name := range names {
			table.add(name, stats.GroupLoad{Requests: 1})
		}
	})
	if n > float64(len(names))/20 {
		t.Errorf("%v allocations for %d groups", n, len(names))
	}
}

func TestAPathsGroupHidesItsQueryAndItsIDs(t *testing.T) {
	for target, want := range map[string]string{
		"/": "/", "/search?q=a/b&token=x": "/search", "/ada/engine/commit/0a1b2c": "/ada/engine/commit/*", "/api/v1/users/": "/api/v1/users/",
		"/users/7/edit": "/users/*/edit", "/reset/Xk3fQ9aa": "/reset/*", "/cart;jsessionid=abc": "/*", "/u/ada@shop.example": "/u/*",
		"/(S(abc))/page": "/*/page", "/s/abcdefghijklmnopqrstuvwxyz": "/s/*", "*": "*",
	} {
		if got := string(AppendPathGroup(nil, target)); got != want {
			t.Errorf("%s: got %q, want %q", target, got, want)
		}
	}
}

func BenchmarkGroupsAt30000RequestsPerSecond(b *testing.B) {
	var g Groups
	now, o := time.Unix(6000, 0), &Record{Status: 200}
	for b.Loop() {
		now = now.Add(time.Second / 30000)
		if times := g.Sample(time.Millisecond, now); times > 0 {
			name := fmt.Sprint(now.Nanosecond())
			g.Count(&GroupNames{name, string(AppendPathGroup(nil, "/a/b/c/d")), name, name, name}, o, time.Millisecond, times, now)
		}
	}
}
