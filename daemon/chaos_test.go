package daemon

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/testing/porttest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// A supervisor that dies at any moment of an upgrade or a reload leaves one
// worker set that serves, and the next supervisor finds which.
func TestASupervisorMayDieAtAnyMoment(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	seed := testenv.Seed()
	random := rand.New(rand.NewPCG(seed, 0))
	t.Logf("seed %d", seed)
	s := newSite(t)
	c := s.start()
	l := s.load(4)
	for range testenv.Amount(12, 3) {
		signal := []syscall.Signal{syscall.SIGUSR2, syscall.SIGHUP}[random.IntN(2)]
		if signal == syscall.SIGHUP {
			s.configure("  - match: { path: /" + string(rune('a'+random.IntN(26))) + " }\n    respond: { status: 410 }")
		}
		c.Process.Signal(signal)
		// The moment is the test: an upgrade takes about 100 ms here.
		<-time.After(time.Duration(random.IntN(150)) * time.Millisecond)
		c = s.restart(c)
		s.until("one worker set of two serves", func() bool {
			ready := 0
			for _, w := range s.workers() {
				if w.State == "ready" {
					ready++
				}
			}
			return ready == 2
		})
	}
	s.until("old worker sets are gone", func() bool { return len(s.pids()) == 2 })
	l.endUnfailed(t)
}

// A child process that a killed supervisor was starting keeps its descriptors for a moment.
// The next supervisor waits for them.
func TestAStartOutlastsTheChildOfAKilledSupervisor(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	address := fmt.Sprintf("127.0.0.1:%d", porttest.Free(t))
	text, err := os.ReadFile(s.file())
	if err != nil {
		t.Fatal(err)
	}
	text = fmt.Appendf(text, "admin: { http: %q }\n", address)
	if err := errors.Join(os.WriteFile(s.file(), text, 0o644), os.Mkdir(filepath.Join(s.dir, "data"), 0o700),
		os.Mkdir(filepath.Join(s.dir, "run"), 0o755)); err != nil {
		t.Fatal(err)
	}
	lock, err := os.Create(filepath.Join(s.dir, "data", "lock"))
	if err == nil {
		err = unix.Flock(int(lock.Fd()), unix.LOCK_EX)
	}
	if err != nil {
		t.Fatal(err)
	}
	held := []io.Closer{lock}
	for network, address := range map[string]string{"unix": s.socket(), "tcp": address} {
		l, err := net.Listen(network, address)
		if err != nil {
			t.Fatal(err)
		}
		held = append(held, l)
	}
	go func() {
		for _, h := range held { // one after the other: each is waited for
			<-time.After(200 * time.Millisecond)
			h.Close()
		}
	}()
	s.start()
}

func TestAKilledWorkerFailsOnlyWhatItHadAccepted(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	const clients = 8
	kills := testenv.Amount(4, 2)
	s := newSite(t)
	s.start()
	l := s.load(clients)
	for i := range kills {
		victim := s.pids()[i%2]
		sent := l.sent.Load()
		s.until("there is load", func() bool { return l.sent.Load() > sent+100 })
		syscall.Kill(victim, syscall.SIGKILL)
		s.until("it is replaced", func() bool {
			now := s.workers()
			return len(now) == 2 && now[0].State == "ready" && now[1].State == "ready" && now[i%2].PID != victim
		})
	}
	l.end()
	// Every client has one request under way when a worker dies.
	if l.refused.Load() > 0 || l.failed.Load() > int64(clients*kills) {
		t.Errorf("%d of %d requests failed, %d of them to connect; the first: %v",
			l.failed.Load(), l.sent.Load(), l.refused.Load(), l.first)
	}
	t.Logf("%d kills: %d requests, %d failed, none to connect", kills, l.sent.Load(), l.failed.Load())
}

// restart kills the supervisor and starts another.
func (s *site) restart(c *exec.Cmd) *exec.Cmd {
	s.t.Helper()
	c.Process.Kill()
	s.until("it is gone", func() bool { return syscall.Kill(c.Process.Pid, 0) == syscall.ESRCH })
	s.killSupervisors() // the standby of an upgrade would take over
	return s.start()
}
