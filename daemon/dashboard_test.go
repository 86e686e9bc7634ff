package daemon

import (
	"bufio"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cirque-lb/lb/internal/testing/browsertest"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/porttest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// request sends a request for a host, and returns the status, or 0 after an error.
func (s *site) request(host, path string) int {
	r, _ := http.NewRequest("GET", s.url()+path, nil)
	r.Host, r.Close = host, true
	res, err := http.DefaultClient.Do(r)
	if err != nil {
		return 0
	}
	defer res.Body.Close()
	io.Copy(io.Discard, res.Body)
	return res.StatusCode
}

var breakdownLine = regexp.MustCompile(`(?m)^lbd_(?:route|host)_requests_total\{code_class="(\w+)",(\w+)="(.*)"\} (\d+)$`)

// awaitBreakdown waits until /metrics has exactly these requests by route and by host.
func (s *site) awaitBreakdown(want map[string]int) {
	s.t.Helper()
	got := map[string]int{}
	defer func() {
		if d := cmp.Diff(want, got); d != "" {
			s.t.Errorf("requests (-want +got):\n%s", d)
		}
	}()
	s.until("the metrics have all requests", func() bool {
		res, err := s.admin().Get("http://lbd/metrics")
		if err != nil {
			return false
		}
		defer res.Body.Close()
		text, _ := io.ReadAll(res.Body)
		clear(got)
		for _, m := range breakdownLine.FindAllStringSubmatch(string(text), -1) {
			got[m[2]+"="+m[3]+" "+m[1]], _ = strconv.Atoi(m[4])
		}
		return maps.Equal(got, want)
	})
}

// upgradeWorkers replaces workers and supervisor, and waits until the old workers have ended.
func (s *site) upgradeWorkers(supervisor *os.Process) {
	s.t.Helper()
	old := s.pids()
	supervisor.Signal(syscall.SIGUSR2)
	s.until("only new workers are left", func() bool {
		now, replaced := s.pids(), strings.Contains(s.out.String(), "msg=node.supervisor ")
		return replaced && len(now) == 2 && !slices.Contains(old, now[0]) && !slices.Contains(old, now[1])
	})
}

const shopRoutes = `  - { match: { host: [shop.example], path: /broken }, respond: { status: 503 } }
  - { match: { host: ["*.example", "*.shop.example"], path: /api }, pool: app }`

func TestMetricsOfRoutesAndHostsHaveOnlyConfiguredLabelsAndSurviveChanges(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.configure(shopRoutes)
	c := s.start()
	want := map[string]int{}
	round := func() {
		t.Helper()
		for i := range 10 {
			s.request("SHOP.example.:80", "broken")
			s.request("shop.example", "")
			s.request(fmt.Sprintf("user%d.shop.example", i), "api")
			s.request(fmt.Sprintf("invented%d.test", i), "api")
		}
		for name, n := range map[string]int{
			"route=host shop.example, path /broken 5xx": 10, "route=host *.example|*.shop.example, path /api 2xx": 10,
			"route=everything 2xx":  20,
			"host=shop.example 5xx": 10, "host=shop.example 2xx": 10, "host=*.shop.example 2xx": 10, "host=* 2xx": 10,
		} {
			want[name] += n
		}
		s.awaitBreakdown(want)
	}
	round()

	s.configure("  - { match: { path: /new }, respond: { status: 410 } }\n" + shopRoutes)
	if err := s.order("POST", "/v1/config/reload", ""); err != nil {
		t.Fatal(err)
	}
	round()

	s.upgradeWorkers(c.Process)
	round()
}

// steadyLoad sends 80 requests per second until the test ends: 8 that fail, 16 for a cached response and 56 others.
func (s *site) steadyLoad() {
	paths := []string{"broken", "logo", "logo", "", "", "", "", "", "", ""}
	var clients sync.WaitGroup
	s.t.Cleanup(clients.Wait)
	for first := range 20 {
		clients.Go(func() {
			ticker := time.NewTicker(time.Second / 4)
			defer ticker.Stop()
			for i := first; s.t.Context().Err() == nil; i++ {
				s.request("shop.example", paths[i%len(paths)])
				<-ticker.C
			}
		})
	}
}

// awaitPoints waits until the node has n points with requests. It reads only the start of the stream, so that no page is open.
func (s *site) awaitPoints(page string, n int) {
	s.t.Helper()
	if !poll.Until(2*time.Minute, time.Second, func() bool {
		res, err := http.Get("http://" + page + "/dashboard/stream")
		if err != nil {
			return false
		}
		defer res.Body.Close()
		lines := bufio.NewScanner(res.Body)
		for lines.Scan() && lines.Text() != "event: look" {
			if lines.Text() == "event: points" && lines.Scan() {
				return strings.Count(lines.Text(), `"requests"`) >= n
			}
		}
		return false
	}) {
		s.t.Fatalf("the node has fewer than %d points", n)
	}
}

// firstView is what the page shows when it first shows anything.
type firstView struct {
	Numbers                 map[string]string
	Hosts, Routes, Backends string
	Times, Rates            []float64 // the points of the request graph; 0 in a gap
	Drawn                   bool      // the graph has a line
}

const recordFirstView = `new MutationObserver((_, observer) => {
	if (!document.querySelector("#numbers dd")) return;
	observer.disconnect();
	const text = (id) => document.getElementById(id).innerText;
	const numbers = Object.fromEntries([...document.querySelectorAll("#numbers div")].map((d) => [...d.children].map((e) => e.textContent)));
	const view = { numbers, hosts: text("hosts"), routes: text("routes-table"), backends: text("backends") };
	import("/dashboard/charts.js").then(async ({ charts }) => {
		[view.times, view.rates] = charts.requests.u.data;
		await new Promise((resolve) => setTimeout(resolve));
		const c = document.querySelector("#chart-requests canvas"), pixels = c.getContext("2d").getImageData(0, 0, c.width, c.height).data;
		view.drawn = pixels.some((red, i) => i % 4 === 0 && pixels[i + 3] > 200 && pixels[i + 2] - red > 100); // blue
		window.firstView = view;
	});
}).observe(document, { childList: true, subtree: true })`

// openDashboard opens the dashboard until its first view has about the rates of steadyLoad, which a busy host may delay.
func openDashboard(t *testing.T, b *browsertest.Browser, page string) (v firstView) {
	t.Helper()
	between := func(text string, low, high float64) bool {
		n, err := strconv.ParseFloat(strings.TrimSuffix(text, " %"), 64)
		return err == nil && low <= n && n <= high
	}
	if !poll.Until(2*time.Minute, time.Second, func() bool {
		b.Must("/url", map[string]any{"url": "http://" + page + "/"}, nil)
		b.Until("the page shows something", "window.firstView")
		v = firstView{}
		b.Run("return window.firstView", &v)
		return between(v.Numbers["Requests/s"], 50, 100) && v.Numbers["Errors/s"] == "0" && // a configured 503 is no error
			between(v.Numbers["Cache hits"], 90, 100)
	}) {
		t.Fatalf("the first view has the numbers %v, want 80 requests per second, no errors and nearly only hits", v.Numbers)
	}
	return v
}

func TestTheFirstViewOfTheDashboardHasRatesAndHistory(t *testing.T) {
	t.Parallel()
	testenv.NeedThorough(t, "the tests of the dashboard in package admin")
	b, s := browsertest.Start(t), newSite(t)
	b.DevTools("Page.addScriptToEvaluateOnNewDocument", map[string]any{"source": recordFirstView}, nil)
	page := fmt.Sprintf("127.0.0.1:%d", porttest.Free(t))
	s.configure(shopRoutes + "\n  - { match: { path: /logo }, filters: [ cache: { ttl: 1h } ], pool: app }")
	s.show(page, "")
	c := s.start()
	s.steadyLoad()
	s.awaitPoints(page, 2)

	v := openDashboard(t, b, page)
	if len(v.Rates) < 2 || slices.Max(v.Rates) == 0 || !v.Drawn {
		t.Fatalf("the graph has the rates %v; drawn: %v", v.Rates, v.Drawn)
	}
	const rate, errors, none, latency = `\t[1-9][\d.]*\t[\d.]+\t[\d.]+\t0\t0`, `\t[1-9][\d.]*`, `\t0`, `\t[\d.]+ (µs|ms|s)`
	for row, text := range map[string]string{
		`shop\.example` + rate + errors + latency:                                    v.Hosts,
		`host shop\.example, path /broken\trespond 503\t-` + rate + errors + latency: v.Routes,
		`everything\tpool app\t2 of 2` + rate + none + latency:                       v.Routes,
		`\tup\tthe pool has no health check`:                                         v.Backends,
		`^2 of 2$`:                                                                   v.Numbers["Backends up"],
	} {
		if !regexp.MustCompile(row).MatchString(text) {
			t.Errorf("no %s in:\n%s", row, text)
		}
	}
	b.Look("dashboard-first-view", 1280, 900, "light")

	killed := s.pids()[0]
	syscall.Kill(killed, syscall.SIGKILL)
	s.until("the worker is replaced", func() bool {
		return len(slices.DeleteFunc(s.workers(), func(w workerStatus) bool { return w.PID == killed || w.State != "ready" })) == 2
	})
	s.upgradeWorkers(c.Process)
	after := openDashboard(t, b, page)
	if n := len(v.Times); len(after.Times) < n || !slices.Equal(after.Times[:n], v.Times) || !slices.Equal(after.Rates[:n], v.Rates) {
		t.Errorf("after a crash of a worker and an upgrade, the graph has %v, which does not continue %v", after.Rates, v.Rates)
	}
}
