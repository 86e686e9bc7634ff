package daemon

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/porttest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// backend returns the status of a backend of the site.
func (s *site) backend(i int) (b admin.Backend) {
	all, err := admin.Dial(s.socket()).Backends(s.t.Context())
	if err != nil {
		return b
	}
	for _, b = range all {
		if b.ID == "app/"+s.pool[i] {
			return b
		}
	}
	return admin.Backend{}
}

func (s *site) drainBackend(i int, drain bool) error {
	return admin.Dial(s.socket()).SetBackendOverride(s.t.Context(),
		api.BackendOverride{ID: terms.BackendID{Pool: "app", Address: s.pool[i]}, Drain: &drain}, api.ChangeOptions{})
}

// A draining backend gets no new requests. Its open requests and proxied connections are
// counted and can finish until drain.timeout and drain.linger. Then lbd closes the rest, and only those of
// this backend.
func TestABackendDrainsToItsDeadline(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	raw := porttest.Free(t)
	s.replaceInFile("drain: { timeout: 5s }", "drain: { timeout: 10m }")
	s.replaceInFile("listeners:\n", fmt.Sprintf("listeners:\n  raw: { bind: \"127.0.0.1:%d\", protocol: tcp, pool: app }\n", raw))
	s.start()
	open := func(port int, say string, n int) (all []net.Conn) {
		for range n {
			c, err := net.Dial("tcp", fmt.Sprintf("127.0.0.1:%d", port))
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { c.Close() })
			fmt.Fprint(c, say)
			all = append(all, c)
		}
		return all
	}
	open(s.port, "GET /never HTTP/1.1\r\nHost: a\r\n\r\n", 6)
	await := func(n int) int { // returns how many the first backend has
		s.until("all are in progress", func() bool { return int(s.backend(0).Active+s.backend(1).Active) == n })
		return int(s.backend(0).Active)
	}
	requests := await(6)
	var first []net.Conn // the TCP connections of the first backend
	for total, had := 6, requests; len(first) < 3 || s.backend(1).Active == 0; {
		c := open(raw, "", 1)
		total++
		if await(total) > had {
			first, had = append(first, c...), had+1
		}
		if total == 100 {
			t.Fatalf("the first backend has %d of %d", had, total)
		}
	}
	if requests == 0 {
		t.Fatal("the first backend has no request")
	}
	before := s.backend(0).Active
	id := "app/" + s.pool[0]
	if err := s.drainBackend(0, true); err != nil {
		t.Fatal(err)
	}
	for range 10 {
		if got := text(http.DefaultClient, s.url()); got != "backend 1\n" {
			t.Fatalf("a request after the drain got %q", got)
		}
	}
	s.until("it drains with all that is in progress", func() bool { b := s.backend(0); return b.State == "draining" && b.Active == before })
	for _, c := range first[:2] {
		c.Close()
	}
	s.until("those that finish are counted down", func() bool { return s.backend(0).Active == before-2 })
	others := s.backend(1).Active
	s.shortenDrain(0)
	s.until("only the requests outlast drain.timeout", func() bool { return int(s.backend(0).Active) == requests })
	s.replaceInFile("drain: { timeout:", "drain: { linger: 0s, timeout:")
	s.ctl(0, "config", "reload")
	s.until("the remaining requests are aborted", func() bool { b := s.backend(0); return b.Active == 0 && b.State == "drained" })
	if b := s.backend(1); b.Active != others {
		t.Errorf("the other backend has %d in progress, %d before", b.Active, others)
	}
	s.until("an event reports it", func() bool { return slices.Contains(s.eventKinds(id), "backend.empty") })
	want := []string{"backend.drain", "backend.drain-overdue", "backend.drain-overdue", "backend.empty"}
	if !slices.Equal(s.eventKinds(id), want) {
		t.Errorf("events %v, want %v", s.eventKinds(id), want)
	}
	if err := s.drainBackend(0, false); err != nil {
		t.Fatal(err)
	}
	s.until("it gets requests again", func() bool { return strings.HasPrefix(text(http.DefaultClient, s.url()), "backend 0") })
}

// When the drain returns, every worker has applied it, even one that was busy. So an operator
// can stop the backend as soon as one reading shows no request in progress.
func TestNoRequestReachesABackendAfterItsDrain(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newSite(t)
	var stopped atomic.Bool
	var late atomic.Int64
	b := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if stopped.Load() {
			late.Add(1)
		}
		fmt.Fprintln(w, "backend 0")
	}))
	t.Cleanup(b.Close)
	s.pool[0] = b.Listener.Addr().String()
	s.configure("")
	s.start()
	load := s.load(8)
	pids := s.pids()
	for i := range testenv.Amount(20, 4) {
		resumed := pause(t, pids[i%2], 100*time.Millisecond)
		if err := s.drainBackend(0, true); err != nil {
			t.Fatal(err)
		}
		var requests sync.WaitGroup
		for range 16 {
			requests.Go(func() {
				if got := text(http.DefaultClient, s.url()); got != "backend 1\n" {
					t.Errorf("a request after drain %d got %q", i, got)
				}
			})
		}
		requests.Wait()
		<-resumed
		s.until("no request is in progress", func() bool { b := s.backend(0); return b.Drain && b.Active == 0 })
		stopped.Store(true)
		time.Sleep(10 * time.Millisecond)
		stopped.Store(false)
		if err := s.drainBackend(0, false); err != nil {
			t.Fatal(err)
		}
	}
	load.endUnfailed(t)
	if n := late.Load(); n > 0 {
		t.Errorf("%d requests reached the drained backend after it was empty", n)
	}
}

// pause stops a process for a while.
func pause(t *testing.T, pid int, d time.Duration) (resumed <-chan struct{}) {
	t.Helper()
	if err := poll.Stop(pid); err != nil {
		t.Fatal(err)
	}
	done := make(chan struct{})
	time.AfterFunc(d, func() {
		defer close(done)
		if err := unix.Kill(pid, unix.SIGCONT); err != nil {
			t.Error(err)
		}
	})
	return done
}

// An upgrade replaces the workers and then the supervisor, while both sets serve.
func TestADrainDuringAnUpgradeReachesOldAndNewWorkers(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newSite(t)
	s.start()
	load := s.load(8)
	drain := func(drain bool) {
		t.Helper()
		s.until("the drain is applied", func() bool {
			err := s.drainBackend(0, drain)
			var unreachable *admin.Unreachable
			var e *admin.Error
			if errors.As(err, &unreachable) || errors.As(err, &e) && (e.Code == admin.CodeRestart || e.Code == admin.CodeBusy ||
				e.Code == admin.CodeLate && strings.Contains(e.Detail, "lbd stopped")) {
				return false // the supervisor is being replaced
			}
			if err != nil {
				t.Fatal(err)
			}
			return true
		})
	}
	upgrade := make(chan error, 1)
	go func() {
		upgrade <- admin.Dial(s.socket()).Upgrade(t.Context(), admin.UpgradeRequest{}, api.ChangeOptions{})
	}()
	left := testenv.Amount(10, 3) // drains after the upgrade
	for upgraded := false; left > 0; {
		select {
		case err := <-upgrade:
			if err != nil {
				t.Fatal(err)
			}
			upgraded = true
		default:
		}
		if upgraded {
			left--
		}
		drain(true)
		for range 8 {
			if got := text(http.DefaultClient, s.url()); got != "backend 1\n" {
				t.Fatalf("a request after the drain got %q", got)
			}
		}
		drain(false)
		time.Sleep(*loadPause)
	}
	load.endUnfailed(t)
}

func TestAWorkerThatDoesNotApplyADrainIsNamed(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	s := newSite(t)
	s.start()
	load := s.load(4)
	defer load.end()
	pids := s.pids()
	if err := poll.Stop(pids[1]); err != nil {
		t.Fatal(err)
	}
	err := s.drainBackend(0, true)
	var e *admin.Error
	if !errors.As(err, &e) || e.Code != admin.CodeLate || !strings.Contains(e.Detail, fmt.Sprintf("(pid %d)", pids[1])) ||
		strings.Contains(e.Detail, fmt.Sprint(pids[0])) {
		t.Errorf("error %v, want %s with pid %d only", err, admin.CodeLate, pids[1])
	}
	if !s.backend(0).Drain {
		t.Error("the drain was not saved")
	}
	if err := unix.Kill(pids[1], unix.SIGCONT); err != nil {
		t.Fatal(err)
	}
	if err := s.drainBackend(0, true); err != nil {
		t.Errorf("after the worker continued: %v", err)
	}
}
