package daemon

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync/atomic"
	"testing"
)

func TestAHealthyPatroniClusterHasNoProblem(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	var never, leaderDead, spareDead atomic.Bool
	member := func(role string, dead *atomic.Bool) *httptest.Server {
		m := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if dead.Load() {
				panic(http.ErrAbortHandler)
			}
			if r.URL.Path != role {
				w.WriteHeader(http.StatusServiceUnavailable)
			}
		}))
		t.Cleanup(m.Close)
		return m
	}
	leader, replica, spare := member("/primary", &leaderDead), member("/replica", &never), member("/replica", &spareDead)
	text := fmt.Sprintf(`
node: { name: test, run_dir: %[1]s/run, data_dir: %[1]s/data }
workers: { processes: 1, threads: 1 }
fastpath: { mode: "off" }
listeners: { web: { bind: "127.0.0.1:%[2]d" } }
routes: [{ match: { path: /read }, pool: replicas }, pool: leader]
pools:
  leader: { balance: first, check: { http: /primary, interval: 100ms }, backends: [%[3]q, %[4]q, %[5]q] }
  replicas: { check: { http: /replica, interval: 100ms }, backends: [%[3]q, %[4]q, %[5]q] }
`, s.dir, s.port, leader.Listener.Addr(), replica.Listener.Addr(), spare.Listener.Addr())
	if err := os.WriteFile(s.file(), []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	client := s.admin()
	defer client.CloseIdleConnections()
	count := func(path, text string) int {
		res, err := client.Get("http://lbd" + path)
		if err != nil {
			return -1
		}
		defer res.Body.Close()
		body, _ := io.ReadAll(res.Body)
		return strings.Count(string(body), text)
	}
	await := func(what string, standbys, problems int) {
		s.until(what, func() bool {
			return count("/metrics", "lbd_backend_standby{") == standbys && count("/v1/status", "is down: ") == problems
		})
	}
	s.start()
	await("no member is a problem", 3, 0)
	spareDead.Store(true)
	await("a dead standby is one in both pools", 2, 2)
	leaderDead.Store(true)
	await("without a writer, all that fail are", 0, 5)
}
