package admin

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/testing/poll"
)

// hosting is a node with 2 000 sites and 4 000 backends, whose rates change with time. Site 1437 is slow, and site 1333 fails.
type hosting struct{ busy }

const sites = 2000

func siteName(i int) string { return fmt.Sprintf("site%d.example", i) }

func (h hosting) Status(ctx context.Context) (Status, error) {
	s, err := h.busy.Status(ctx)
	s.Routes, s.Pools = nil, nil
	for i := range sites {
		s.Routes = append(s.Routes, Route{Index: i + 1, Label: "host " + siteName(i), Target: fmt.Sprint("pool p", i)})
		s.Pools = append(s.Pools, Pool{Name: fmt.Sprint("p", i), Backends: 2, Usable: 2})
	}
	return s, err
}

func (h hosting) Backends(context.Context) (all []Backend, _ error) {
	for i := range 2 * sites {
		all = append(all, Backend{ID: fmt.Sprintf("p%d/10.0.%d.%d:80", i/2, i/250, i%250), State: "up", Check: "status 200", Since: time.Now()})
	}
	return all, nil
}

func (h hosting) Traffic(ctx context.Context) (Traffic, error) {
	t, err := h.busy.Traffic(ctx)
	t.Routes, t.Hosts = nil, nil
	s := time.Since(h.began).Seconds() + 10
	for i := range sites {
		n, seconds := s*s*float64(1+i%7), 0.002
		if i == 1437 {
			seconds = 3
		}
		c := TrafficCounters{Name: siteName(i), Requests: n, Latency: &Latency{Count: uint64(n), Buckets: []LatencyBucket{{seconds, uint64(n)}}}}
		if i == 1333 {
			c.Errors = n
		}
		t.Hosts = append(t.Hosts, c)
		c.Name = "host " + c.Name
		t.Routes = append(t.Routes, c)
	}
	return t, err
}

func (h hosting) Earlier() (Counters, bool) {
	t, _ := hosting{busy{h.fake, h.began.Add(rateWindow)}}.Traffic(context.Background())
	t.Time = t.Time.Add(-rateWindow)
	return Counters{Traffic: t}, true
}

func (h hosting) LastPoint(ctx context.Context) (Status, []Backend, Counters) {
	status, _ := h.Status(ctx)
	backends, _ := h.Backends(ctx)
	traffic, _ := h.Traffic(ctx)
	cache, _ := h.Cache(ctx)
	return status, backends, Counters{Traffic: traffic, Cache: cache}
}

func TestALookAtManySitesIsSmallAndFindsEachOfThem(t *testing.T) {
	o, err := (&dashboardCache{server: newAPI(hosting{newBusy()}, Options{}, everyUser)}).latest(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for query, want := range map[string]string{
		"": "site1333", "routes=-12&hosts=-9": "site1437", "routes=-6&hosts=-3": "site1333", "search=SITE1999+example": "site1999",
		"routes=99&hosts=x&rows=-1": "site1333",
	} {
		values, _ := url.ParseQuery(query)
		l := o.lookFor(selectionOf(values), nil)
		if route, host := l.Tables["routes"].Rows[0].Cells[1][0], l.Tables["hosts"].Rows[0].Key; route != "host "+want+".example" || route != "host "+host {
			t.Errorf("%s: the first rows are %s and %s, want %s", query, route, host, want)
		}
		if text, err := json.Marshal(l); err != nil || len(text) > 30_000*int(slowestRefresh/time.Second) {
			t.Errorf("%s: %d bytes, %v", query, len(text), err)
		}
	}
}

// stepping counts how often the dashboard would make a node ask its workers.
type stepping struct {
	hosting
	position, asked, reused int
}

func (s *stepping) Points(int) ([]Point, int) { return nil, s.position }

func (s *stepping) Traffic(ctx context.Context) (Traffic, error) {
	s.asked++
	return s.hosting.Traffic(ctx)
}

func (s *stepping) LastPoint(ctx context.Context) (Status, []Backend, Counters) {
	s.reused++
	return s.hosting.LastPoint(ctx)
}

func TestAPageOfALargeNodeUsesTheCountersOfItsPoints(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := &stepping{hosting: hosting{newBusy()}}
		looks := &dashboardCache{server: newAPI(node, Options{}, everyUser)}
		wait := func(d time.Duration) {
			for range d / refreshEvery {
				time.Sleep(refreshEvery)
				if _, err := looks.latest(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
		}
		for range 4 {
			node.position++
			wait(PointStep)
		}
		if node.asked != 1 || node.reused != 3 {
			t.Errorf("the workers were asked %d times, and %d points were used; want 1 and 3", node.asked, node.reused)
		}
		wait(PointStep)
		if node.asked != 2 {
			t.Errorf("the workers were asked %d times, although a point is missing", node.asked)
		}
	})
}

func TestAnOutageLooksDifferentFromADeadBackend(t *testing.T) {
	for want, s := range map[string]Status{
		"serving":  {State: "serving"},
		"degraded": {Problems: []api.Problem{{Subject: "backend app/a:80", Text: "is down"}}, Pools: []Pool{{Name: "app", Usable: 1}}},
		"outage":   {Problems: []api.Problem{{Subject: "pool app", Text: "has no usable backend"}}, Pools: []Pool{{Name: "app"}}},
	} {
		if got := newOverview(&scene{DashboardState: DashboardState{evidence: evidence{Status: s}}}).look.State[0]; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

func TestThePointsOfADeadNodeAreRemembered(t *testing.T) {
	now := time.Now().UnixMilli()
	var p PeerPoints
	p.remember("b", []Point{{Time: now - 4000_000}, {Time: now}})
	p.remember("c", []Point{{Time: now - 9000}, {Time: now - 4000}})
	p.complete(map[string][]Point{"b": {{Time: now}}, "c": {{Time: now - 4000}, {Time: now}}}, now)
	got := p.complete(map[string][]Point{}, 0)
	if !slices.EqualFunc(got["c"], []int64{now - 9000, now - 4000, now}, func(p Point, at int64) bool { return p.Time == at }) || len(got["b"]) != 1 {
		t.Errorf("got %v", got)
	}
}

func TestAPhoneKeepsItsPlaceAndItsSelectionAmongManySites(t *testing.T) {
	b := showDashboard(t, ReadOnly(hosting{newBusy()}, Options{}))
	b.Look("dashboard-sites-light", 1280, 900, "light")
	b.Look("dashboard-sites-phone", 390, 844, "dark")
	b.Until("a phone gets few rows", `document.querySelectorAll("#routes tbody tr").length === 10`)
	b.Until("the sort buttons fit a finger", `[...document.querySelectorAll("#routes th button")].every((e) => Math.min(e.offsetWidth, e.offsetHeight) >= 44)`)
	b.Run(`window.row = document.querySelector("#routes tbody tr:nth-child(8)");
		row.scrollIntoView({ behavior: "instant" });
		getSelection().selectAllChildren(row.cells[1]);
		window.before = { top: row.getBoundingClientRect().top, rate: row.cells[4].textContent, selected: String(getSelection()) }`, nil)
	b.Until("the row has changed in place", `row.isConnected && row.cells[4].textContent !== before.rate`)
	b.Until("it is still in view and selected",
		`Math.abs(row.getBoundingClientRect().top - before.top) < 2 && before.selected && String(getSelection()) === before.selected`)
	b.Run(`getSelection().empty(); const s = document.getElementById("search"); s.value = "site1999."; s.dispatchEvent(new Event("input"))`, nil)
	b.Until("the last site is found", `document.querySelector("#hosts tbody").innerText.startsWith("site1999.example")`)
}

func TestAnUpdateLaysOutThePageOnceAndNotForEachCell(t *testing.T) {
	b := showDashboard(t, ReadOnly(hosting{newBusy()}, Options{}))
	b.Until("the routes are shown", `window.cell = document.querySelector("#routes tbody tr:nth-child(8) td:nth-last-child(2)")`)
	b.DevTools("Performance.enable", map[string]any{}, nil) // which starts the count
	b.Run(`window.before = cell.textContent`, nil)
	b.Until("the page has changed", `cell.textContent !== before`)
	type metric struct {
		Name  string
		Value float64
	}
	var got struct{ Metrics []metric }
	b.DevTools("Performance.getMetrics", map[string]any{}, &got)
	if layouts := got.Metrics[slices.IndexFunc(got.Metrics, func(m metric) bool { return m.Name == "LayoutCount" })]; layouts.Value > 50 {
		t.Errorf("an update took %v layouts", layouts.Value)
	}
}

func TestAPageThatIsKeptForTheBackButtonClosesItsStream(t *testing.T) {
	var streams atomic.Int32
	h := ReadOnly(newBusy(), Options{})
	b := showDashboard(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/dashboard/stream" {
			streams.Add(1)
			defer streams.Add(-1)
		}
		h.ServeHTTP(w, r)
	}))
	b.Run(`dispatchEvent(new PageTransitionEvent("pagehide", { persisted: true }))`, nil)
	if !poll.Until(time.Minute, 50*time.Millisecond, func() bool { return streams.Load() == 0 }) {
		t.Fatal("the stream is still open")
	}
	b.Until("the values are marked as old", `document.body.classList.contains("stale")`)
	b.Run(`dispatchEvent(new PageTransitionEvent("pageshow", { persisted: true }))`, nil)
	b.Until("they are current again", `!document.body.classList.contains("stale")`)
}

// stalling passes nothing on while it is stalled, and keeps the connection open.
type stalling struct {
	http.ResponseWriter
	isStalled *atomic.Bool
	hasLost   bool
}

func (s *stalling) Write(p []byte) (int, error) {
	s.hasLost = s.hasLost || s.isStalled.Load()
	if s.hasLost {
		return len(p), nil
	}
	return s.ResponseWriter.Write(p)
}

func (s *stalling) Unwrap() http.ResponseWriter { return s.ResponseWriter }

func TestASilentStreamIsShownAndReplaced(t *testing.T) {
	var isStalled atomic.Bool
	h := ReadOnly(newBusy(), Options{})
	b := showDashboard(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h.ServeHTTP(&stalling{ResponseWriter: w, isStalled: &isStalled}, r)
	}))
	b.Run(`document.getElementById("nodes").scrollIntoView({ behavior: "instant" })`, nil)
	isStalled.Store(true)
	b.Until("a sign is in view, and the values are dimmed", `((box) => box.height > 0 && box.bottom <= innerHeight)(
		document.getElementById("contact").getBoundingClientRect()) && document.title.startsWith("no contact") &&
		getComputedStyle(document.getElementById("main")).opacity < 0.5`)
	b.Look("dashboard-stale", 1280, 900, "light")
	isStalled.Store(false)
	b.Until("a new stream has brought current values", `document.getElementById("contact").hidden && document.title.includes("edge-1")`)
}
