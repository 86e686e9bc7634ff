package admin

import (
	"context"
	"fmt"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// staged is a node that reports whatever a test puts into its play.
type staged struct {
	*fake
	began time.Time

	mu   sync.Mutex // guards play
	play play
}

type play struct {
	status       Status
	backends     []Backend
	certificates []api.Certificate
	traffic      func(seconds float64) Traffic
	minutes      LastMinutes
	points       []Point
}

// newStaged returns a healthy node with one site and three backends.
func newStaged() *staged {
	s := &staged{fake: newFake(), began: time.Now()}
	s.play.status = Status{Node: "edge-1", State: "serving", Started: s.began, Nodes: []Node{{Name: "edge-1", Self: true, State: "serving"}},
		Listeners: []Listener{{Name: "web", Slots: 2, Live: 2}}, Pools: []Pool{{Name: "app", Backends: 3, Usable: 3}},
		Routes: []Route{{Index: 1, Label: "everything", Target: "pool app"}}}
	for _, address := range []string{"a", "b", "c"} {
		s.play.backends = append(s.play.backends, Backend{ID: "app/" + address + ":80", Pool: "app", State: "up"})
	}
	s.play.traffic = func(seconds float64) Traffic {
		return Traffic{Listeners: []TrafficCounters{counted("web", 20*seconds, 0, 0.002)}}
	}
	s.play.points = []Point{{Time: s.began.UnixMilli()}}
	return s
}

func counted(name string, requests, errors, latency float64) TrafficCounters {
	return TrafficCounters{Name: name, Requests: requests, Errors: errors,
		Latency: &Latency{Count: uint64(requests), Buckets: []LatencyBucket{{latency, uint64(requests)}}}}
}

// change must replace the slices of the play, because the dashboard may be reading them.
func (s *staged) change(f func(*play)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f(&s.play)
}

func (s *staged) now() play {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.play
}

func (s *staged) Status(context.Context) (Status, error) { return s.now().status, nil }
func (s *staged) Backends(context.Context) ([]Backend, error) {
	return slices.Clone(s.now().backends), nil
}
func (s *staged) LastMinutes(context.Context) (LastMinutes, error) { return s.now().minutes, nil }
func (s *staged) Cache(context.Context) (Cache, error)             { return Cache{Memory: 1 << 20}, nil }

func (s *staged) Certificates(context.Context) ([]api.Certificate, error) {
	return slices.Clone(s.now().certificates), nil
}

func (s *staged) Points(after int) ([]Point, int) {
	points := s.now().points
	return points[after:], len(points)
}

func (s *staged) Traffic(context.Context) (Traffic, error) { return s.trafficAt(time.Now()), nil }

func (s *staged) Earlier() (Counters, bool) {
	return Counters{Traffic: s.trafficAt(time.Now().Add(-rateWindow))}, true
}

func (s *staged) trafficAt(at time.Time) Traffic {
	t := s.now().traffic(at.Sub(s.began).Seconds() + 1000)
	t.Time, t.Node = at, "edge-1"
	return t
}

// withSites adds 600 quiet sites. Site 437 is slow and site 333 fails, but none has had a request in the last seconds.
func (p *play) withSites() {
	var routes, hosts []TrafficCounters
	p.status.Routes, p.minutes = nil, LastMinutes{Seconds: 200}
	for i := range 600 {
		host := siteName(i)
		p.status.Routes = append(p.status.Routes, Route{Index: i + 1, Label: "host " + host, Hosts: []string{host}, Target: "pool app"})
		recent := counted("host "+host, 10, map[int]float64{333: 10}[i], 0.002+map[int]float64{437: 3}[i])
		if i != 5 { // which has no latency to sort by
			p.minutes.Routes = append(p.minutes.Routes, recent)
		}
		routes, hosts = append(routes, counted(recent.Name, 500, 0, 0.002)), append(hosts, counted(host, 500, 0, 0.002))
	}
	listeners := p.traffic
	p.traffic = func(seconds float64) Traffic {
		t := listeners(seconds)
		t.Routes, t.Hosts = routes, slices.Clone(hosts)
		for i := range t.Hosts { // they overtake each other all the time
			t.Hosts[i].Requests += float64((i + 7*int(seconds)) % 50)
		}
		return t
	}
}

// helpers are functions for the expressions of the tests.
const helpers = `window.$ = (selector) => document.querySelector(selector);
	window.column = (table, title) => [...document.querySelectorAll("#" + table + "-table [data-head='" + title + "']")].map((td) => td.textContent);
	window.tile = (title) => [...document.querySelectorAll("#numbers dt")].find((dt) => dt.textContent === title).nextElementSibling;
	window.sort = (table, title) => [...document.querySelectorAll("#" + table + " th button")].find((e) => e.textContent === title).click();
	window.type = (text) => { $("#search").value = text; $("#search").dispatchEvent(new Event("input")) };
	window.inView = (e) => ((box) => box.height > 0 && box.top >= 0 && box.bottom <= innerHeight && box.right <= innerWidth)(e.getBoundingClientRect());
	window.looks = 0;
	window.EventSource = class extends EventSource { constructor(url) { super(url); this.addEventListener("look", () => looks++) } }`

// awaitLooks waits for n more updates of the page.
func (b *browser) awaitLooks(n int) {
	b.t.Helper()
	b.Run("looks = 0", nil)
	b.Until("the page has been updated", fmt.Sprint("looks >= ", n))
}

func (b *browser) resize(width, height int) {
	b.t.Helper()
	b.DevTools("Emulation.setDeviceMetricsOverride", map[string]any{"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false}, nil)
}

// The scenes share a browser, because its start takes longer than most of them.
func TestTheDashboardInScenes(t *testing.T) {
	testenv.SkipIfShort(t)
	b := newBrowser(t)
	b.DevTools("Page.addScriptToEvaluateOnNewDocument", map[string]any{"source": helpers}, nil)
	b.DevTools("Emulation.setTimezoneOverride", map[string]any{"timezoneId": "Asia/Tokyo"}, nil)
	for _, scene := range []func(*browser, *staged, func()){
		anOutageLeadsAndIsAlwaysInView, frozenWorkersAreAnOutage, certificatesShowTheirStates, theGraphsShowLonePointsPacketsAndGaps,
		theHistoryIsTrue, quietSitesAreRankedAndTheAddressKeepsTheChoices, aSearchSaysWhereItsHitsAre, aSelectionFreezesNothing,
		thePageStaysWhereItIs, backticksInAPatternStayText,
	} {
		node := newStaged()
		s := httptest.NewServer(ReadOnly(node, Options{}))
		t.Cleanup(func() { s.Listener.Close(); s.CloseClientConnections(); s.Close() })
		b.resize(1280, 900)
		scene(b, node, func() { b.open(s.URL + "/") })
	}
}

func anOutageLeadsAndIsAlwaysInView(b *browser, node *staged, open func()) {
	node.change(func(p *play) {
		p.withSites()
		p.status.Routes[437].Label = "shop"
		p.status.Problems = []api.Problem{{Subject: "config", Text: "is rejected"}, {Subject: "route shop", Text: "has errors", Pages: true}}
		for _, backend := range p.backends {
			p.status.Problems = append(p.status.Problems,
				api.Problem{Subject: api.AboutBackend.Named(backend.ID), Text: "has errors", PartOf: []api.Subject{"route shop"}})
		}
	})
	open()
	b.Until("the outage comes first", `$("#problem-list li").textContent.startsWith("route shop has errors")`)
	b.Until("backends that only fail are not green", `tile("Backends up").className === "bad" && $("#routes [data-head=Usable]").matches(".bad")`)
	b.Until("only the failing site is marked",
		`column("routes", "#")[0] === "438" && document.querySelectorAll("#routes .failing").length === 1`)
	for _, width := range []int{1280, 390} {
		b.resize(width, 800)
		b.Run(`$("#events").scrollIntoView({ behavior: "instant" })`, nil)
		b.Until("a red badge is in view", `scrollY > 500 && inView($("#state")) && $("#state").matches(".bad") && $("#state").textContent === "outage"`)
	}
}

func frozenWorkersAreAnOutage(b *browser, node *staged, open func()) {
	node.change(func(p *play) {
		p.status.Listeners = []Listener{{Name: "web", Slots: 2}}
		p.status.Problems = []api.Problem{{Subject: "workers", Kind: api.KindUnusable, Text: "are all stuck"}}
	})
	open()
	b.Until("no slot is ready", `$("#state").textContent === "outage" && column("exposed", "Ready")[0] === "0 of 2"`)
}

func certificatesShowTheirStates(b *browser, node *staged, open func()) {
	const day = 24 * time.Hour
	next := time.Date(2099, 1, 1, 20, 0, 0, 0, time.UTC)
	node.change(func(p *play) {
		add := func(left time.Duration, r *api.Renewal) {
			end := node.began.Add(left)
			p.certificates = append(p.certificates,
				api.Certificate{Listener: "tls", Serial: left.String(), NotBefore: end.Add(-90 * day), NotAfter: end, Renewal: r})
		}
		add(365*day, &api.Renewal{})
		add(366*day, &api.Renewal{Error: "NXDOMAIN"})
		add(20*time.Hour, nil)
		add(3*day-time.Hour, &api.Renewal{Issued: true, Error: "rate limited"})
		add(61*day, &api.Renewal{Issued: true, Next: next})
	})
	open()
	b.Until("each certificate has its state, and the dates are local", `[...document.querySelectorAll("#certificates tbody tr")]
		.map((tr) => [tr.cells[4].textContent, tr.cells[4].classList[1], tr.cells[5].textContent].join(" ")).join("|") ===
		"not issued bad by ACME|not issued bad failed: NXDOMAIN|19 h bad by its file|2 d warn failed: rate limited|" +
		"60 d good by ACME 2099-01-02 05:00:00"`)
}

func theGraphsShowLonePointsPacketsAndGaps(b *browser, node *staged, open func()) {
	node.change(func(p *play) {
		p.status.Summed, p.status.Unanswered, p.points = []string{"edge-1"}, []string{"edge-3"}, nil
		for i := range 12 {
			point := Point{Time: node.began.Add(time.Duration(i-12) * PointStep).UnixMilli(), Packets: map[string]float32{"pass": 900, "drop": 20}}
			if i%3 == 1 {
				point.Latency = []float32{.1, .1, .1}
			}
			p.points = append(p.points, point)
		}
	})
	open()
	b.Run(`window.isDrawn = (id, series, i) => ((u) => ((pixel) => Math.max(...pixel.slice(0, 3)) - Math.min(...pixel.slice(0, 3)) > 60)(
		u.ctx.getImageData(u.valToPos(u.data[0][i], "x", true), u.valToPos(u.data[series][i], "y", true), 1, 1).data))(graphs.charts[id].u)`, nil)
	b.Until("a latency without neighbours is drawn", `isDrawn("latency", 1, 4)`)
	b.Until("the packets have a line for each verdict", `$("#chart-packets").checkVisibility() &&
		/drop\s*20\s*pass\s*900/.test($("#chart-packets").innerText) && isDrawn("packets", 1, 5) && isDrawn("packets", 2, 5)`)
	b.Until("the page names the node without a past", `$("#gaps").innerText === "The graphs lack the traffic of edge-3."`)
}

func theHistoryIsTrue(b *browser, node *staged, open func()) {
	at := time.Date(2026, 1, 1, 20, 0, 0, 0, time.UTC)
	for i := range 2 {
		node.tell(terms.Event{Time: at.Add(time.Duration(2*i) * time.Minute), Kind: "backend.up", Subject: "app/a:80", Detail: "status 200"})
	}
	withListeners := func(hits float64, names ...string) func(*play) {
		return func(p *play) {
			p.traffic = func(seconds float64) (t Traffic) {
				for _, name := range names {
					t.Listeners = append(t.Listeners, counted(name, 20*seconds, 0, map[string]float64{"web": .002, "slow": 4.75}[name]))
				}
				t.Listeners[0].Cacheable, t.Listeners[0].Cached = hits, hits
				return t
			}
		}
	}
	node.change(withListeners(0, "web", "slow"))
	open()
	b.Until("both recoveries are listed with their dates", `column("events", "Time").join() === "2026-01-02 05:02:00,2026-01-02 05:00:00"`)
	b.Until("the node has its rate", `Math.round(column("nodes", "Requests/s")[0]) === 40`)
	node.change(withListeners(1, "web"))
	b.Until("a hit is shown", `tile("Cache hits").textContent === "100 %"`)
	var got string
	b.Run(`return Math.round(tile("Requests/s").textContent) + " " + tile("p99").textContent`, &got)
	if got != "20 2.0 ms" {
		b.t.Errorf("after the removal of a listener, the rate and p99 are %s", got)
	}
}

func quietSitesAreRankedAndTheAddressKeepsTheChoices(b *browser, node *staged, open func()) {
	node.change((*play).withSites)
	open()
	b.Run(`$("#over").value = "minutes"; $("#over").dispatchEvent(new Event("change")); sort("routes", "Errors/s")`, nil)
	b.Until("the failing site leads", `column("routes", "Route")[0] === "host site333.example" && column("routes", "Errors/s")[0] === "0.050"`)
	b.Run(`sort("routes", "p99"); sort("routes", "p99")`, nil)
	b.Until("a site without a latency comes last", `column("routes", "p99").every((text) => text === "2.0 ms")`)
	b.Run(`sort("routes", "p99"); sort("routes", "p99"); type("site4")`, nil)
	const isChosen = `column("routes", "Route")[0] === "host site437.example" && $("#search").value === "site4" && $("#over").value === "minutes" &&
		$("#routes [aria-sort=descending]").textContent === "p99" && /of 111 rows.*last 3 min/.test($("#routes-remark").textContent)`
	b.Until("the slow site leads", isChosen)
	b.Must("/refresh", map[string]any{}, nil)
	b.Until("a reload keeps the choices", isChosen)
	b.Run(`$("nav a[href='#hosts']").click(); type("nothing")`, nil)
	b.Until("nothing is found", `$("#hits").innerText === "No table has a match."`)
	b.Must("/back", map[string]any{}, nil)
	b.Until("the back button restores them", isChosen)
}

func aSearchSaysWhereItsHitsAre(b *browser, node *staged, open func()) {
	var many []string
	for i := range 40 {
		many = append(many, siteName(i))
	}
	node.change(func(p *play) {
		p.status.Routes = []Route{{Index: 1, Label: "many", Name: "many", Match: "host " + strings.Join(many, "|"), Hosts: many},
			{Index: 2, Label: "shops", Name: "shops", Match: "host *.shop.example|outlet.example",
				Hosts: []string{"*.shop.example", "outlet.example"}},
			{Index: 3, Label: "shops", Name: "shops", Match: "host ~^store", Hosts: []string{"~^store"}}}
		listeners := p.traffic
		p.traffic = func(seconds float64) Traffic {
			t := listeners(seconds)
			t.Routes = []TrafficCounters{counted("shops", 10*seconds, 5*seconds, .002)}
			return t
		}
	})
	open()
	b.Until("a route with many hosts stays small", `column("routes", "Route")[0].length < 100`)
	b.Until("only their own row has the errors of routes that share a name", `column("routes", "Errors/s").map(Math.round).join() === "NaN,5,NaN,NaN" &&
		[...document.querySelectorAll("#routes .failing")].map((tr) => tr.cells[1].textContent).join() === "shops: all 2 routes together"`)
	for host, want := range map[string][]string{"site39.example": {"1"}, "a.b.shop.example": {"-", "2"}, "store.example": {"-", "3"},
		"outlet.example": {"-", "2"}} {
		b.Run(fmt.Sprintf("type(%q)", host), nil)
		b.Until("the search finds "+host, fmt.Sprintf(`column("routes", "#").join() === %q && inView($("#hits")) &&
			$("#hits a[href='#routes']").textContent === "%d in Routes"`, strings.Join(want, ","), len(want)))
	}
}

func backticksInAPatternStayText(b *browser, node *staged, open func()) {
	const route = "route 'path ~^/(`a`|<b>)'"
	node.change(func(p *play) {
		p.status.Problems = []api.Problem{{Subject: route, Text: "has errors", Do: "fix it (`lbd validate`), and run `lbctl why`"}}
	})
	open()
	b.Until("only the commands are code", fmt.Sprintf(`$("#problem-list").innerText.startsWith(%q) &&
		[...document.querySelectorAll("#problems code")].map((e) => e.textContent).join() === "lbd validate,lbctl why"`, route))
}

func aSelectionFreezesNothing(b *browser, node *staged, open func()) {
	down := func(addresses ...string) func(*play) {
		return func(p *play) {
			p.status.Problems = nil
			for _, address := range addresses {
				p.status.Problems = append(p.status.Problems,
					api.Problem{Subject: api.AboutBackend.Named(address), Kind: "down", Text: "is down", Do: "lbctl backend drain " + address})
			}
		}
	}
	node.change(down("b"))
	open()
	b.Run(`getSelection().selectAllChildren($("#backends tbody tr:last-child td"))`, nil)
	node.change(func(p *play) { p.backends = append(slices.Clip(p.backends), Backend{ID: "app/d:80", State: "up"}) })
	b.Run(`sort("backends", "Backend"); sort("backends", "Backend")`, nil)
	b.Until("rows come and move around the selection",
		`column("backends", "Backend").join() === "app/d:80,app/c:80,app/b:80,app/a:80" && String(getSelection()) === "app/c:80"`)
	b.Run(`getSelection().selectAllChildren($("#problems code"))`, nil)
	node.change(down("a", "b"))
	b.Until("a command stays with its problem", `String(getSelection()) === "lbctl backend drain b" &&
		$("#problem-list").innerText === "backend a is down → lbctl backend drain a\nbackend b is down → lbctl backend drain b"`)
	b.Run(`getSelection().selectAllChildren(document.body)`, nil)
	node.change(func(p *play) {
		p.status.Pools, p.status.Problems = []Pool{{Name: "app", Backends: 3}}, []api.Problem{{Subject: "pool app", Text: "has no usable backend"}}
	})
	b.Until("selected text changes", `$("#state").textContent === "outage" && column("routes", "Usable")[0] === "0 of 3"`)
}

func thePageStaysWhereItIs(b *browser, node *staged, open func()) {
	node.change((*play).withSites)
	open()
	const view = `return [scrollY, $("#hosts .scroll").scrollTop, column("hosts", "Host").length].join(" ")`
	for width, rows := range map[int]int{1280: 50, 390: 10} {
		b.resize(width, 800)
		b.Until("the rows fit the screen", fmt.Sprint(`column("hosts", "Host").length === `, rows))
		b.awaitLooks(1)
		b.Run(`$("#hosts tbody tr:nth-child(6)").scrollIntoView({ behavior: "instant" }); $("#search").focus({ preventScroll: true })`, nil)
		var before, after string
		b.Run(view, &before)
		b.press(" ")
		b.awaitLooks(3)
		b.Run(view, &after)
		if after != before {
			b.t.Errorf("at a width of %d, the page has moved from %s to %s", width, before, after)
		}
	}
}
