package admin

import (
	"context"
	"encoding/json"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/verdict"
)

func TestAnOutageThatPagesIsOneInTheSumOfNodes(t *testing.T) {
	state := DashboardState{evidence: evidence{Recent: &verdict.Report{Outages: []verdict.Outage{{Pages: true}}}}}
	state.Recent.Outages[0].Place.Route = "shop"
	text, _ := json.Marshal(state)
	sum, err := sums[dashboardState]([]answer[json.RawMessage]{{node: "a", value: text}, {node: "b", value: []byte("{}")}}, nil)
	if err != nil {
		t.Fatal(err)
	}
	if got := newOverview(&scene{DashboardState: sum.(DashboardState)}).look.State[0]; got != "outage" {
		t.Errorf("the badge says %s", got)
	}
}

func TestEarlierCountersOfDifferentAgesAreNotAddedUp(t *testing.T) {
	now := time.Now()
	readAgo := func(age time.Duration) answer[Counters] {
		return answer[Counters]{value: Counters{Traffic: Traffic{Time: now.Add(-age)}}}
	}
	for age, isValid := range map[time.Duration]bool{time.Second: false, 4900 * time.Millisecond: true} {
		if got := sumEarlier([]answer[Counters]{readAgo(age), readAgo(5 * time.Second)}, nil); got.Traffic.Time.IsZero() == isValid {
			t.Errorf("counters that are %v and 5s old have a sum from %v", age, got.Traffic.Time)
		}
	}
}

func TestThePointThatANodeMissesInItsUpgradeIsNoDip(t *testing.T) {
	pointsAt := func(steps ...int64) (a answer[[]Point]) {
		for _, step := range steps {
			a.value = append(a.value, Point{Time: step * PointStep.Milliseconds(), Requests: map[string]float32{"web": 10}})
		}
		return a
	}
	got := sumPoints([]answer[[]Point]{pointsAt(1, 2, 4), pointsAt(1, 2, 3, 4)})
	if len(got) != 3 || slices.ContainsFunc(got, func(p Point) bool { return p.Requests["web"] != 20 }) {
		t.Errorf("got %+v", got)
	}
}

func TestTheLastMinutesKeepTheRateOfANodeThatCoversLessTime(t *testing.T) {
	over := func(seconds float64) answer[LastMinutes] {
		return answer[LastMinutes]{value: LastMinutes{Seconds: seconds, Routes: []TrafficCounters{{Name: "shop", Requests: 3 * seconds}}}}
	}
	if got := sumLastMinutes([]answer[LastMinutes]{over(10), over(200), over(0)}, nil); got.Seconds != 200 || got.Routes[0].Requests != 1200 {
		t.Errorf("got %+v, want 6 requests a second", got)
	}
}

func TestANodeWithoutTheLastMinutesIsNamedTooOld(t *testing.T) {
	old := httptest.NewServer(http.HandlerFunc(notFoundReadOnly))
	defer old.Close()
	client := DialWith("old", func(context.Context) (net.Conn, error) { return net.Dial("tcp", old.Listener.Addr().String()) })
	if _, err := client.LastMinutes(t.Context()); err == nil || !strings.Contains(err.Error(), "too old") {
		t.Errorf("got %v", err)
	}
}

func TestTheGapsOfTheGraphsNameNodesWithoutAPast(t *testing.T) {
	now := time.Now()
	ago := func(d time.Duration) []Point { return []Point{{Time: now.Add(-d).UnixMilli()}} }
	var p PeerPoints
	p.remember("dead", ago(30*time.Minute))
	p.remember("rebooted", ago(time.Minute))
	p.complete(map[string][]Point{"forgotten": ago(0)}, 0) // an open page asks only for the newest points
	got := p.gaps(ago(30*time.Minute), []string{"self", "rebooted"}, []string{"dead", "forgotten"})
	if want := []string{"forgotten", "rebooted before " + clockTime(now.Add(-time.Minute))}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestTheHitRatioOfAQuietSiteOutlastsItsLastRequest(t *testing.T) {
	now := time.Now()
	with := func(at time.Time, hits float64) Counters {
		return Counters{Traffic: Traffic{Time: at, Listeners: []TrafficCounters{{Name: "web", Cacheable: hits, Cached: hits}}},
			Cache: Cache{Memory: 1, Traffic: []CacheTraffic{{Requests: map[string]float64{"hit": hits}}}}}
	}
	o := newOverview(&scene{DashboardState: DashboardState{Counters: with(now, 5)}, before: with(now.Add(-rateWindow), 5),
		longBefore: with(now.Add(-time.Minute), 1)})
	if !slices.Contains(o.look.Numbers, headline{"Cache hits", shownCell{"100 %"}}) || o.tables["cache"].rows[0].cells[2].value != 1 {
		t.Errorf("got %v and %v", o.look.Numbers, o.tables["cache"].rows)
	}
}

func TestOneFailingSiteDoesNotMarkTheOthersOfItsPool(t *testing.T) {
	status := Status{Pools: []Pool{{Name: "app", Backends: 1, Usable: 1}},
		Routes:   []Route{{Label: "blog", Target: "pool app"}, {Label: "shop", Target: "pool app"}},
		Problems: []api.Problem{{Subject: "route shop", Text: "has errors", Related: []string{"backend app/a:80 has errors"}}}}
	rows := newOverview(&scene{DashboardState: DashboardState{evidence: evidence{Status: status},
		Backends: []Backend{{ID: "app/a:80", Pool: "app", State: "up"}}}}).tables["routes"].rows
	const usable = 3
	if blog, shop := rows[0], rows[1]; blog.isFailing || blog.cells[usable].tone != warn || !shop.isFailing || shop.cells[usable].tone != bad {
		t.Errorf("got %+v", rows)
	}
}

func TestAReplacedCertificateIsNotMarked(t *testing.T) {
	now := time.Now()
	until := func(end time.Time) api.Certificate {
		return api.Certificate{Listener: "tls", Names: []string{"a.example"}, NotBefore: end.AddDate(0, -3, 0), NotAfter: end}
	}
	s := scene{DashboardState: DashboardState{Counters: Counters{Traffic: Traffic{Time: now}},
		Certificates: []api.Certificate{until(now.Add(time.Hour)), until(now.AddDate(0, 2, 0))}}}
	const left = 4
	if old := s.certificates().rows[0]; old.isFailing || old.cells[left].text != "replaced" {
		t.Errorf("got %+v", old)
	}
}
