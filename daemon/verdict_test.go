package daemon

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// serveWith replaces the backends of a site by one server, and names its route.
func (s *site) serveWith(settings string, handle http.HandlerFunc) (backend string) {
	server := httptest.NewServer(handle)
	s.t.Cleanup(func() { server.CloseClientConnections(); server.Close() })
	backend = server.Listener.Addr().String()
	s.replaceInFile("  - pool: app", "  - { name: shop, pool: sick }")
	s.replaceInFile("pools:\n", fmt.Sprintf("pools:\n  sick: { %sbackends: [%q] }\n", settings, backend))
	return backend
}

func (s *site) problemTexts() (texts []string) {
	status, _ := admin.Dial(s.socket()).Status(s.t.Context())
	for _, p := range status.Problems {
		texts = append(texts, string(p.Subject)+" "+p.Text+"; "+strings.Join(p.Related, "; ")+": "+p.Do)
	}
	return texts
}

func (s *site) hasProblem(parts ...string) bool {
	return slices.ContainsFunc(s.problemTexts(), func(text string) bool {
		return !slices.ContainsFunc(parts, func(part string) bool { return !strings.Contains(text, part) })
	})
}

func (s *site) metricsPage() string { return text(s.admin(), "http://lbd/metrics") }

func TestStatusAndMetricsNameABackendThatPassesItsCheckAndFailsRequests(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newSite(t)
	var count atomic.Int64
	backend := s.serveWith("check: { http: /healthz }, ", func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/missing" {
			http.NotFound(w, r)
		} else if r.URL.Path == "/" && count.Add(1)%2 == 0 {
			w.WriteHeader(http.StatusBadGateway)
		}
	})
	s.replaceInFile("routes:\n", "routes:\n  - { match: { path: /closed }, respond: { status: 503 } }\n")
	s.start()
	for range 20 {
		s.request("a", "missing")
		s.request("a", "closed")
	}
	s.until("the requests are counted", func() bool { return strings.Contains(s.metricsPage(), `code_class="4xx",route="shop"} 20`) })
	if got := s.problemTexts(); got != nil {
		t.Errorf("404s and a configured 503 raise %q", got)
	}
	s.until("the status names route, backend and reason", func() bool {
		s.request("a", "")
		return s.hasProblem("route shop has errors", "status 502 at sick/"+backend, "lbctl why route shop", "backend sick/"+
			backend, "upstream_status")
	})
	page, labels := s.metricsPage(), fmt.Sprintf(`{backend=%q,pool="sick"`, backend)
	for _, want := range []string{`lbd_problem{subject="route shop"} 1`, "lbd_backend_requests_total" + labels,
		"lbd_backend_failures_total" + labels + `,reason="upstream_status"}`, "lbd_backend_first_byte_seconds_count" + labels} {
		if !strings.Contains(page, want) {
			t.Errorf("the metrics lack %s", want)
		}
	}
}

func TestStatusAndEventsNameTheEditAfterWhichARouteLostItsRequests(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newSite(t)
	s.replaceInFile("  - pool: app", "  - { name: shop, match: { host: [shop.example, 127.0.0.1] }, pool: app }")
	s.start()
	edit := func(from, to, event string) {
		s.replaceInFile(from, to)
		if err := s.order("POST", "/v1/config/reload", ""); err != nil {
			t.Fatal(err)
		}
		s.until("the route has the event "+event, func() bool {
			s.request("shop.example", "")
			return slices.Contains(s.eventKinds("route shop"), event)
		})
	}
	for range 50 {
		s.request("shop.example", "")
	}
	edit("shop.example", "shop.exmaple", "problem.start")
	if !s.hasProblem("route shop has lost its requests", "no_route", "after generation 2@") {
		t.Errorf("the problems are %q", s.problemTexts())
	}
	if all, err := admin.Dial(s.socket()).FailedRequests(t.Context()); err != nil || len(all) != 1 || all[0].Host != "shop.example" {
		t.Errorf("the failed requests are %#v, %v", all, err)
	}
	edit("shop.exmaple", "shop.example", "problem.end")

	s.replaceInFile("shop.example", "shop.exmaple")
	s.replaceInFile("\nlog:", "\ncache: { memory: 32MiB }\nlog:") // this needs new processes
	if _, err := admin.Dial(s.socket()).Reload(t.Context(), api.ChangeOptions{}); err != nil {
		t.Fatal(err)
	}
	s.until("the next supervisor names the edit", func() bool {
		s.request("shop.example", "")
		return s.hasProblem("route shop has lost its requests", "after generation 4@")
	})
}

func TestARouteKeepsItsProblemIfNewProcessesApplyItsRename(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newSite(t)
	s.serveWith("", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusInternalServerError) })
	s.start()
	s.until("the route has errors", func() bool {
		s.request("a", "")
		return s.hasProblem("route shop has errors")
	})
	s.replaceInFile("name: shop", "name: store")
	s.replaceInFile("\nlog:", "\ncache: { memory: 32MiB }\nlog:") // this needs new processes
	if _, err := admin.Dial(s.socket()).Reload(t.Context(), api.ChangeOptions{}); err != nil {
		t.Fatal(err)
	}
	s.until("the earlier errors have the new name", func() bool {
		return s.hasProblem("route store has errors") && !s.hasProblem("route shop")
	})
}

func TestStatusNamesAFullQueue(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newSite(t)
	s.serveWith("connections: { requests: 1, wait: 10ms }, ",
		func(http.ResponseWriter, *http.Request) { time.Sleep(100 * time.Millisecond) })
	s.start()
	s.until("the status names the pool", func() bool {
		var clients sync.WaitGroup
		for range 10 {
			clients.Go(func() { s.request("a", "") })
		}
		clients.Wait()
		return s.hasProblem("pool sick is overloaded", "route shop", "status 503 (overload)")
	})
}

func TestLatencyEndsAtTheFirstByte(t *testing.T) {
	t.Parallel()
	s, end := newSite(t), make(chan struct{})
	s.serveWith("", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		fmt.Fprint(w, ":\n\n")
		w.(http.Flusher).Flush()
		select {
		case <-end:
		case <-r.Context().Done():
		}
	})
	s.start()
	began := time.Now()
	res, err := http.Get(s.url())
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	firstByte := time.Since(began)
	time.Sleep(firstByte + 100*time.Millisecond)
	close(end)
	io.Copy(io.Discard, res.Body)
	var got *admin.Latency
	s.until("the stream is counted", func() bool {
		traffic, err := admin.Dial(s.socket()).Traffic(t.Context())
		if err == nil {
			got = traffic.Listeners[0].Latency
		}
		return got != nil && got.Count == 1
	})
	if got.Sum > (firstByte + 50*time.Millisecond).Seconds() {
		t.Errorf("the latency is %v s, but the client had the first byte after %v", got.Sum, firstByte)
	}
}

func TestLatencyOmitsTheUpload(t *testing.T) {
	t.Parallel()
	s, begun := newSite(t), make(chan struct{})
	s.serveWith("", func(_ http.ResponseWriter, r *http.Request) {
		close(begun)
		io.Copy(io.Discard, r.Body)
	})
	s.start()
	body, upload := io.Pipe()
	ended := make(chan time.Time, 1)
	go func() {
		io.WriteString(upload, "first")
		<-begun
		time.Sleep(200 * time.Millisecond)
		ended <- time.Now()
		upload.Close()
	}()
	res, err := http.Post(s.url(), "text/plain", body)
	if err != nil {
		t.Fatal(err)
	}
	res.Body.Close()
	waited := time.Since(<-ended)
	var counted []admin.TrafficCounters
	s.until("the listener, the route and the backend have counted the request", func() bool {
		traffic, _ := admin.Dial(s.socket()).Traffic(t.Context())
		counted = slices.DeleteFunc(slices.Concat(traffic.Listeners, traffic.Routes, traffic.Backends),
			func(c admin.TrafficCounters) bool { return c.Latency == nil || c.Latency.Count == 0 })
		return len(counted) == 3
	})
	for _, c := range counted {
		if c.Latency.Sum > (waited + 100*time.Millisecond).Seconds() {
			t.Errorf("the latency of %s is %v s, but the client waited %v after its upload", c.Name, c.Latency.Sum, waited)
		}
	}
}

func TestEventsSurviveAReboot(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newSite(t)
	daemon := s.start()
	if err := s.drainBackend(0, true); err != nil {
		t.Fatal(err)
	}
	daemon.Process.Signal(syscall.SIGTERM)
	s.until("lbd has ended", func() bool { return len(s.supervisors()) == 0 })
	if err := os.RemoveAll(filepath.Join(s.dir, "run")); err != nil {
		t.Fatal(err)
	}
	s.start()
	if got := s.eventKinds("app/" + s.pool[0]); !slices.Contains(got, "backend.drain") {
		t.Errorf("after the reboot the events of the backend are %v", got)
	}
}
