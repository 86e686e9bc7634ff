package app

import (
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"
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
			"route=host shop.example, path /broken 5xx": 10, "route=host *.example|*.shop.example, path /api 2xx": 10, "route=everything 2xx": 20,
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
	if _, err := os.Stat(filepath.Join(s.dir, "run", "timeline.json")); err != nil {
		t.Errorf("the upgrade passed no graphs on: %v", err)
	}
}
