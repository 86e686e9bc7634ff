package admin

import (
	"bytes"
	"context"
	"math"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/browsertest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// hostile is the text of an attack on the page, in a host name, a response of a backend or
// the name of a node.
const hostile = `"><img src=x onerror=document.title='owned'><script>document.title='owned'</script>`

// busy is a node with load and trouble whose names are hostile.
type busy struct {
	*fake
	began time.Time
}

func newBusy() busy {
	b := busy{newFake(), time.Now()}
	for _, e := range []terms.Event{
		{Kind: "config.start", Subject: "41@edge-1", Detail: "the file configures listeners, routes, pools and services"},
		{Kind: "backend.down", Subject: "shop/10.0.1.2:8080", Detail: "status 503 " + hostile},
		{Kind: "epoch.created", Subject: "7@edge-2", Detail: "edge-3 joined"},
	} {
		e.Time = b.began
		b.tell(e)
	}
	return b
}

func (b busy) Status(context.Context) (Status, error) {
	long := b.began.Add(-26 * time.Hour)
	return Status{
		Node: "edge-1", Version: "1.4.0", Started: long, State: "serving", Generation: "42@edge-1",
		Owner: "file", File: "/etc/lbd/lbd.yaml",
		Fastpath: Fastpath{
			Wanted: "auto", Mode: "native", Interfaces: map[string]string{"eth0": "native"}, Epoch: "7@edge-2", View: 0xbeef,
		},
		Connections: 1204, Requests: 31,
		Listeners: []Listener{{Name: "web", Bind: "192.0.2.10:80", Protocol: "http", Scope: "vip", Slots: 4, Live: 4, Connections: 800},
			{Name: "tls", Bind: "192.0.2.10:443", Protocol: "https", Scope: "vip", Slots: 4, Live: 3, Connections: 404}},
		Services: []Service{{Name: "dns", Bind: "192.0.2.10:53", Protocol: "udp", Forward: "ipip", Pool: "dns", Backends: 2, Usable: 2}},
		Routes: []Route{{
			Index: 1, Label: "host shop.example, path /api/",
			Match: "host shop.example, *.shop.example; path /api/", Filters: []string{"rate_limit", "headers"},
			Target: "pool shop",
		},
			{Index: 2, Label: "host " + hostile, Match: "host " + hostile, Target: "split shop:90 canary:10"},
			{Index: 3, Label: "everything", Match: "everything", Target: "pool shop"}},
		Pools: []Pool{{Name: "shop", Balance: "least_request", Check: "http /healthz every 2s", Backends: 3, Usable: 2}},
		Workers: []api.Worker{{Name: "3.0", PID: 4711, State: "ready", Slots: []int{0, 1}, Version: "1.4.0", Since: long},
			{
				Name: "3.1", PID: 4712, State: "ready", Slots: []int{2, 3}, Version: "1.4.0", Since: long,
				Restarts: 1, Detail: "killed by signal 9",
			}},
		Nodes: []Node{{Name: "edge-1", Self: true, State: "serving", Weight: 4, View: 0xbeef, InSync: true, Listed: true},
			{Name: "edge-2", State: "serving", Weight: 4, View: 0xbeef, InSync: true, Listed: true, Address: "10.0.0.12"},
			{Name: hostile, State: "dead", Weight: 4, View: 0xbeee, Address: "10.0.0.13"}},
		Problems: []api.Problem{{Subject: "pool shop", Text: "has lost 1 of 3 backends", Do: "lbctl why backend shop/10.0.1.2:8080"},
			{Subject: "route everything", Text: "has errors", PartOf: []api.Subject{"pool shop"}},
			{Subject: "config", Text: "is refused", Do: "correct the file, then run `lbctl config reload` or SIGHUP"}},
		Store: &api.StoreStatus{Incarnation: 1, Quorum: true,
			Members: []api.StoreMember{{Node: "edge-1", Leader: true, Alive: true}, {Node: "edge-2", Alive: true}, {Node: hostile}}},
		Notes: []string{"the access log is off"}, Sources: []Source{}, Routers: []api.BGPPeer{}, VIPs: []steering.Reach{},
	}, nil
}

func (b busy) Backends(context.Context) ([]Backend, error) {
	since := b.began.Add(-3 * time.Minute)
	return []Backend{
		{ID: "shop/10.0.1.1:8080", Pool: "shop", State: "up", Weight: 1, Configured: 1, Active: 12, Check: "status 200", Since: since},
		{ID: "shop/10.0.1.2:8080", Pool: "shop", State: "down", Weight: 1, Configured: 1, Check: "status 503 " + hostile, Since: since},
		{ID: "shop/10.0.1.3:8080", Pool: "shop", State: "draining", Drain: true, Weight: 2, Configured: 1, Active: 3, Check: "status 200", Since: since},
		{ID: "db/10.0.4.2:5432", Pool: "db", State: "down", Standby: true, Weight: 1, Configured: 1, Check: "status 503", Since: since},
	}, nil
}

// Traffic returns the counters of a load that varies like a wave.
func (b busy) Traffic(context.Context) (Traffic, error) {
	s := time.Since(b.began).Seconds()
	flow := func(name string, rate float64) TrafficCounters {
		n := rate*s + rate/2*math.Sin(s)
		l := &Latency{Count: uint64(n), Sum: n * 0.004}
		for _, x := range []struct{ seconds, share float64 }{{0.001, 0.3}, {0.002, 0.25}, {0.005, 0.35}, {0.01, 0.08}, {0.055, 0.02}} {
			l.Buckets = append(l.Buckets, LatencyBucket{Seconds: x.seconds, N: uint64(n * x.share)})
		}
		return TrafficCounters{Name: name, Requests: n, Errors: n / 500, BytesIn: n * 300, BytesOut: n * 4000,
			Cacheable: n / 2, Cached: n * 0.4, Latency: l,
			Classes: map[string]float64{"2xx": n * 0.9, "4xx": n * 0.098, "5xx": n / 500}}
	}
	return Traffic{Time: time.Now(), Node: "edge-1", State: "serving",
		Listeners: []TrafficCounters{flow("web", 8000), flow("tls", 3000)},
		Routes:    []TrafficCounters{flow("everything", 4000), flow("host "+hostile, 7000), flow("(none)", 10)},
		Hosts:     []TrafficCounters{flow("*.shop.example", 7000), flow("*", 4000)},
		Backends:  []TrafficCounters{flow("shop/10.0.1.1:8080", 7000), flow("shop/10.0.1.3:8080", 4000)},
		Packets: []PacketCounter{{Reason: "own", Verdict: "pass", Count: 90000 * s},
			{Reason: "other_owner", Verdict: "forward", Count: 60000 * s},
			{Reason: "no_owner", Verdict: "drop", Count: 20 * s}}}, nil
}

// Points returns ten minutes of rates.
func (b busy) Points(after int) (points []Point, last int) {
	for i := after; i < 120; i++ {
		wave := float32(1 + math.Sin(float64(i)/8)/4)
		points = append(points, Point{Time: b.began.Add(time.Duration(i-120) * 5 * time.Second).UnixMilli(),
			Requests: map[string]float32{"web": 8000 * wave, "tls": 3000, hostile: 10}, Errors: map[string]float32{"web": 16 * wave},
			Packets: map[string]float32{"pass": 90000 * wave, "drop": 20}, Latency: []float32{.002, .005, .05 * wave},
			HitRatio: new(float32(.8)), Classes: map[string]float32{"2xx": 9000 * wave, "4xx": 700}})
		if i == 60 {
			points[len(points)-1].Change = "generation 42@edge-1 " + hostile
		}
	}
	return points, 120
}

func (b busy) Certificates(context.Context) ([]api.Certificate, error) {
	day := func(n time.Duration) time.Time { return b.began.Add(n * 24 * time.Hour) }
	return []api.Certificate{
		{Listener: "tls", Serial: "1", Names: []string{"shop.example"}, Issuer: "CN=R11", NotBefore: day(-30), NotAfter: day(60)},
		{Listener: "tls", Serial: "2", Names: []string{"old.example"}, Issuer: hostile, NotBefore: day(-91), NotAfter: day(-1)},
		{Listener: "tls", Serial: "3", Names: []string{"new.example"}, NotAfter: day(364), Renewal: &api.Renewal{Error: "NXDOMAIN"}},
	}, nil
}

// Cache returns the counters of a cache with a hit ratio of 80 %.
func (b busy) Cache(context.Context) (Cache, error) {
	s := time.Since(b.began).Seconds()
	return Cache{Memory: 248 << 20, Used: 96 << 20, Objects: 12040, EvictedBytes: 5 << 20,
		Traffic: []CacheTraffic{{Listener: "web", Pool: "shop",
			Requests: map[string]float64{"hit": 4000 * s, "miss": 700 * s, "pass": 300 * s},
			Bytes:    map[string]float64{"hit": 1e7 * s, "miss": 2e6 * s}}},
		Reasons: []CacheReason{{Reason: "set_cookie", Requests: 200 * s}, {Reason: hostile, Requests: 100 * s}}}, nil
}

func TestTheDashboardMayRunNothingButItself(t *testing.T) {
	h := ReadOnly(newBusy(), Options{})
	for path, kind := range map[string]string{
		"/": "text/html", "/dashboard/app.js": "text/javascript", "/dashboard/uplot.js": "text/javascript",
		"/dashboard/style.css": "text/css",
	} {
		w := httptest.NewRecorder()
		h.ServeHTTP(w, httptest.NewRequest("GET", path, nil))
		got := w.Header()
		if w.Code != http.StatusOK || !strings.HasPrefix(got.Get("Content-Type"), kind) ||
			got.Get("Content-Security-Policy") != policy || got.Get("X-Content-Type-Options") != "nosniff" {
			t.Errorf("GET %s: %d %v", path, w.Code, got)
		}
	}
	for _, path := range []string{"/dashboard/LICENSE.uplot", "/dashboard/none.js", "/dashboard/..%2fdashboard.go", "/index.html"} {
		w := httptest.NewRecorder()
		h.ServeHTTP(w, httptest.NewRequest("GET", path, nil))
		if w.Code == http.StatusOK {
			t.Errorf("GET %s: %d", path, w.Code)
		}
	}
	for _, file := range []string{"address.js", "app.js", "charts.js", "dom.js", "stream.js", "table.js", "index.html"} {
		text, err := dashboardFiles.ReadFile("dashboard/" + file)
		if err != nil {
			t.Fatal(err)
		}
		for _, never := range []string{"innerHTML", "outerHTML", "insertAdjacent", "document.write",
			"eval(", "new Function", " style=", "onclick", "//cdn", "https://"} {
			if bytes.Contains(text, []byte(never)) {
				t.Errorf("%s has %q", file, never)
			}
		}
	}
}

// countingStatus counts how often the state of the node is collected.
type countingStatus struct {
	Control
	asked atomic.Int64
}

func (c *countingStatus) Status(ctx context.Context) (Status, error) {
	c.asked.Add(1)
	return c.Control.Status(ctx)
}

func TestAllPagesShareOneLook(t *testing.T) {
	control := &countingStatus{Control: newBusy()}
	s := httptest.NewServer(ReadOnly(control, Options{}))
	defer s.Close()
	start := time.Now()
	const pages = 60
	for i := range pages {
		r, _ := http.NewRequestWithContext(t.Context(), "GET", s.URL+"/dashboard/stream", nil)
		res, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		if res.StatusCode != http.StatusOK {
			t.Fatalf("page %d: %d", i+1, res.StatusCode)
		}
	}
	if got, most := control.asked.Load(), 1+int64(time.Since(start)/(refreshEvery/2)); got > most {
		t.Errorf("%d pages collected the state %d times in %v, want at most %d", pages, got, time.Since(start), most)
	}
}

// browser is Chromium with steps for the dashboard.
type browser struct {
	*browsertest.Browser
	t *testing.T
}

func newBrowser(t *testing.T) *browser { return &browser{browsertest.Start(t), t} }

// open loads the dashboard until it has graphs, and makes their module the variable `graphs`.
func (b *browser) open(url string) {
	b.t.Helper()
	b.Must("/url", map[string]any{"url": url}, nil)
	b.Run("import('./dashboard/charts.js').then((m) => { window.graphs = m })", nil)
	b.Until("rates are shown", `window.graphs?.charts.requests && /\d/.test(document.querySelector("#numbers dd").textContent)`)
}

// showDashboard serves a dashboard, and opens it.
func showDashboard(t *testing.T, h http.Handler) *browser {
	testenv.SkipIfShort(t)
	b, s := newBrowser(t), httptest.NewServer(h)
	t.Cleanup(func() { s.Listener.Close(); s.CloseClientConnections(); s.Close() })
	b.open(s.URL + "/")
	return b
}

// press types a key, as WebDriver writes those that are no letters.
func (b *browser) press(key string) {
	b.t.Helper()
	b.Must("/actions", map[string]any{"actions": []any{map[string]any{"type": "key", "id": "keyboard",
		"actions": []any{map[string]string{"type": "keyDown", "value": key}, map[string]string{"type": "keyUp", "value": key}}}}}, nil)
}

const (
	tab   = "\ue004"
	enter = "\ue007"
)

// walk uses the page by keyboard only. It must reach every link, button and scrollable table,
// the focus must be visible, and each link must lead to its target.
func (b *browser) walk() {
	b.t.Helper()
	var want int
	b.Run("return document.querySelectorAll('a, .scroll, th button, summary').length", &want)
	reached := map[string]bool{}
	for range want + 5 {
		b.press(tab)
		var at struct {
			Name, Outline string
			Visible       bool
		}
		for end := time.Now().Add(10 * time.Second); time.Now().Before(end); time.Sleep(50 * time.Millisecond) { // it scrolls there
			b.Run(`const e = document.activeElement; if (e === document.body) return {};
				const box = e.getBoundingClientRect();
				return { name: [...document.querySelectorAll('a, .scroll, th button, summary')].indexOf(e) + " " + e.textContent.slice(0, 20), outline: getComputedStyle(e).outlineStyle,
					visible: box.right > 0 && box.bottom > 0 && box.top < innerHeight }`, &at)
			if at.Name == "" || at.Visible {
				break
			}
		}
		if at.Name == "" {
			break // the end of the page
		}
		if len(reached) == 0 && !strings.Contains(at.Name, "Skip to the content") {
			b.t.Errorf("the first stop is %q", at.Name)
		}
		if at.Outline == "none" || !at.Visible {
			b.t.Errorf("%q has the focus and does not show it: outline %s, on the screen: %v", at.Name, at.Outline, at.Visible)
		}
		reached[at.Name] = true
	}
	if len(reached) < want {
		b.t.Errorf("the Tab key reaches %d of %d: %v", len(reached), want, reached)
	}
	b.Run("document.querySelector('nav a[href=\"#backends\"]').focus()", nil)
	b.press(enter)
	b.Until("the link goes to the backends",
		"location.hash === '#backends' && document.getElementById('backends').getBoundingClientRect().top < innerHeight")
}

func TestTheDashboardAnswersTheFiveQuestionsAndRunsNoName(t *testing.T) {
	b := showDashboard(t, ReadOnly(newBusy(), Options{}))
	for table, want := range map[string][]string{
		"exposed":      {"web", "192.0.2.10:443", "3 of 4", "dns"},
		"numbers":      {"Cache hits\n80 %"},
		"traffic":      {"web", "tls", "hit ratio80", "tls3000", "4xx700", "The last was generation 42@edge-1"},
		"certificates": {"59 d", "expired", "not issued", "failed: NXDOMAIN"},
		"routes":       {"pool shop", "split shop:90", "2 of 3", "requests without a route"},
		"hosts":        {"*.shop.example", "hosts that no route names"},
		"backends":     {"shop/10.0.1.2:8080", "down", "status 503", "drained by an operator", "standby", "2 (configured 1)"},
		"cache":        {"shop", "80 %", "100.7 MB of 260.0 MB", "set_cookie"},
		"nodes":        {"edge-2", "in sync", "gets no traffic", "dead", "Store: quorum", "edge-1 leader", "voter down"},
		"events":       {"config.start", "backend.down"},
		"problems":     {"has lost 1 of 3 backends", "lbctl why"},
	} {
		var text string
		b.Run("return document.getElementById('"+table+"').innerText", &text)
		for _, w := range want {
			if !strings.Contains(text, w) {
				t.Errorf("%s does not say %q:\n%s", table, w, text)
			}
		}
	}

	var commands []string
	b.Run("return [...document.querySelectorAll('#problems code')].map(e => e.textContent)", &commands)
	if strings.Join(commands, "|") != "lbctl why backend shop/10.0.1.2:8080|lbctl config reload" {
		t.Errorf("commands in the problems: %q", commands)
	}

	var title string
	var images int
	b.Run("return document.title", &title)
	b.Run("return document.querySelectorAll('main img, main script').length", &images)
	if title != "degraded · edge-1 · Cirque" || images != 0 {
		t.Errorf("a hostile name became more than a text: title %q, %d elements", title, images)
	}
	var shown bool
	b.Run("return document.body.innerText.includes('<img src=x onerror=')", &shown)
	if !shown {
		t.Error("the hostile name is not shown as it is")
	}

	b.Until("a route has its target and its 4xx in one row",
		`/everything\tpool shop\t2 of 3(\t[\d.]+){3}\t0\t[1-9]/.test(document.getElementById("routes").innerText)`)
	b.Until("the epochs are omitted", `!document.getElementById("events").innerText.includes("epoch")`)
	b.Until("the change has a dark line",
		`((u) => u.ctx.getImageData(Math.round(u.valToPos(graphs.points[60].time / 1000, "x", true)), u.bbox.top, 1, u.bbox.height)
		.data.filter((v, i, all) => i % 4 === 2 && v < 80 && all[i + 1] > 100).length > 20)(graphs.charts.hits.u)`)

	b.walk()
	b.Run("document.getElementById('search').focus()", nil)
	for _, key := range "DB/" {
		b.press(string(key))
	}
	b.Until("the search leaves one backend and no route", `document.querySelectorAll("#backends tbody tr").length === 1 &&
		document.getElementById("backends").innerText.includes("db/10.0.4.2") && document.getElementById("routes").innerText.includes("nothing matches")`)
	b.Run("const s = document.getElementById('search'); s.value = ''; s.dispatchEvent(new Event('input'))", nil)
	b.Look("dashboard-light", 1280, 900, "light")
	b.Look("dashboard-dark", 1280, 900, "dark")
	b.Look("dashboard-phone", 390, 844, "light")
}

func TestTheDashboardMarksSortsAndFolds(t *testing.T) {
	b := showDashboard(t, ReadOnly(newBusy(), Options{}))
	b.Until("the failing backend and route are marked", `[...document.querySelectorAll("section:not(#nodes, #certificates) tr.failing td.wide:nth-child(-n+2)")]
		.map((td) => td.textContent).join() === "shop/10.0.1.2:8080,everything"`)
	b.Until("the note is folded", `document.getElementById("notes").innerText.trim() === "1 note"`)

	b.Run(`[...document.querySelectorAll("#backends th button")].find((e) => e.textContent === "Active").focus()`, nil)
	for _, want := range []string{"12,3,0,0", "0,0,3,12", "0,3,12,0"} {
		b.press(enter)
		b.Until("the next update has the order "+want,
			`[...document.querySelectorAll('#backends [data-head="Active"]')].map((td) => td.textContent).join() === "`+want+`"`)
	}

	b.DevTools("Emulation.setDeviceMetricsOverride", map[string]any{"width": 390, "height": 844, "deviceScaleFactor": 1, "mobile": true}, nil)
	b.Until("a phone hides no row", `innerWidth === 390 && [...document.querySelectorAll(".scroll")].every((e) => e.scrollHeight <= e.clientHeight)`)
}

// headings returns the titles of the sections, graphs, numbers and columns of the page, one per line.
// It omits the columns and the number of the cache, which a node without a cache does not draw, and the remark of a cluster.
func (b *browser) headings() (text string) {
	b.t.Helper()
	b.Run(`return [...document.querySelectorAll('nav a, h2, figcaption, #numbers dt, section:not(#cache) thead th')]
		.map(e => e.textContent.replace(", on the slowest node", "") + "\n").filter(t => t !== "Cache hits\n").join("")`, &text)
	return text
}

func TestThePictureInTheDocsHasTheHeadingsOfTheDashboard(t *testing.T) {
	testenv.NeedThorough(t, "TestTheDashboardAnswersTheFiveQuestionsAndRunsNoName")
	recorded, err := os.ReadFile(moduleRoot + "/docs/images/dashboard.txt")
	if err != nil {
		t.Fatal(err)
	}
	b := showDashboard(t, ReadOnly(newBusy(), Options{}))
	if diff := cmp.Diff(string(recorded), b.headings()); diff != "" {
		t.Errorf("run docs/pictures, because the headings have changed (-picture +dashboard):\n%s", diff)
	}
}

// TestPicturesOfALiveNode is a step of docs/pictures. It saves a picture of the dashboard at the
// URL in LIVE, and its headings, in the directory ARTEFACTS.
func TestPicturesOfALiveNode(t *testing.T) {
	url := os.Getenv("LIVE")
	if url == "" {
		t.Skip("LIVE names no dashboard")
	}
	b := newBrowser(t)
	b.open(url)
	b.Until("a minute of graphs", "graphs.points.length >= 12")
	b.Until("the node has no problem", "document.getElementById('problems').hidden")
	b.Run("document.getElementById('events').hidden = true", nil) // they only list the start of the cluster
	b.Look("dashboard", 1280, 900, "light")
	if err := os.WriteFile(filepath.Join(os.Getenv("ARTEFACTS"), "dashboard.txt"), []byte(b.headings()), 0o644); err != nil {
		t.Error(err)
	}
}
