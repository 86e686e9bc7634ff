package daemon

import (
	"net/http"
	"net/http/cookiejar"
	"strings"
	"syscall"
	"testing"
	"time"
)

// newBrowser returns a client with cookies.
func newBrowser(t *testing.T) *http.Client {
	jar, err := cookiejar.New(nil)
	if err != nil {
		t.Fatal(err)
	}
	return &http.Client{Jar: jar, Timeout: 10 * time.Second}
}

func TestStickySessionsSurviveRestartsAndEndDuringADrain(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.replaceInFile("drain: { timeout: 5s }", "drain: { timeout: 1s }") // it does not limit sessions
	c := s.start()
	s.replaceInFile("app: {", "app: { sticky: { cookie: edge, drain_timeout: 10m },") // running workers must get the key
	if err := s.order("POST", "/v1/config/reload", ""); err != nil {
		t.Fatal(err)
	}
	browsers := map[*http.Client]string{}
	for range 8 {
		b := newBrowser(t)
		browsers[b] = text(b, s.url())
	}
	stay := func(when string) {
		t.Helper()
		for b, first := range browsers {
			for range 3 {
				if got := text(b, s.url()); got != first {
					t.Fatalf("%s, a client moved from %q to %q", when, first, got)
				}
			}
		}
	}
	stay("at first")
	c.Process.Signal(syscall.SIGTERM)
	s.until("it is gone", func() bool { return syscall.Kill(c.Process.Pid, 0) == syscall.ESRCH })
	s.start()
	stay("after a restart")

	began := time.Now()
	if err := s.drainBackend(0, true); err != nil {
		t.Fatal(err)
	}
	stay("at the start of a drain")
	if b := s.backend(0); b.State != "draining" {
		t.Errorf("the backend is %s, although it has sessions", b.State)
	}
	timeout := (time.Since(began) + 3*time.Second).Round(time.Second)
	s.replaceInFile("drain_timeout: 10m", "drain_timeout: "+timeout.String())
	if err := s.order("POST", "/v1/config/reload", ""); err != nil {
		t.Fatal(err)
	}
	s.until("the backend is drained", func() bool { return s.backend(0).State == "drained" })
	if after := time.Since(began); after < timeout {
		t.Errorf("the sessions ended after %s, before sticky.drain_timeout %s", after, timeout)
	}
	for b := range browsers {
		if got := text(b, s.url()); !strings.HasPrefix(got, "backend 1") {
			t.Errorf("after the drain, a client got %q", got)
		}
		browsers[b] = "backend 1\n"
	}
	if err := s.drainBackend(0, false); err != nil {
		t.Fatal(err)
	}
	stay("after the end of the drain")
}
