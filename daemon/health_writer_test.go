package daemon

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
)

func TestAFailoverDuringARestartLeavesNoWriteForTheOldWriter(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	var hangs atomic.Bool
	old := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/primary" && hangs.Load() {
			<-r.Context().Done()
		}
		fmt.Fprint(w, "old")
	}))
	t.Cleanup(old.Close)
	text := fmt.Sprintf(`
node: { name: test, run_dir: %[1]s/run, data_dir: %[1]s/data }
workers: { processes: 1, threads: 1 }
fastpath: { mode: "off" }
listeners: { web: { bind: "127.0.0.1:%[2]d" } }
routes: [pool: db]
pools: { db: { balance: first, check: { http: /primary, interval: 10m, timeout: 1m }, backends: [%[3]q] } }
`, s.dir, s.port, old.Listener.Addr())
	if err := os.WriteFile(s.file(), []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	get := func() string {
		res, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true}}).Get(s.url())
		if err != nil {
			return err.Error()
		}
		defer res.Body.Close()
		body, _ := io.ReadAll(res.Body)
		return fmt.Sprint(res.StatusCode, " ", string(body))
	}
	c := s.start()
	s.until("the writer serves", func() bool { return get() == "200 old" })
	hangs.Store(true)
	c.Process.Signal(syscall.SIGTERM)
	s.until("lbd has ended", func() bool { return syscall.Kill(c.Process.Pid, 0) == syscall.ESRCH })
	s.start()
	if got := get(); !strings.HasPrefix(got, "503") {
		t.Errorf("before its check has passed, the saved writer responds: %s", got)
	}
}
