package supervisor

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/testing/porttest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// lingerSite is a supervisor with one worker, whose drain.timeout is over at once.
type lingerSite struct {
	*Supervisor
	t        *testing.T
	dir      string
	addr     string
	document string
}

func startLingerSite(t *testing.T) *lingerSite {
	port := porttest.Free(t)
	s := &lingerSite{t: t, dir: shortDir(t), addr: fmt.Sprintf("127.0.0.1:%d", port)}
	s.document = "drain: {timeout: 0s}\n" + strings.Replace(documentOn(port), "processes: 2", "processes: 1", 1)
	s.open()
	return s
}

func (s *lingerSite) open() {
	s.Supervisor = openSupervisor(s.t, s.dir)
	apply(s.t, s.Supervisor, update(1, s.document))
}

// leaveBehind sends a line on a new connection, and upgrades. It returns when the worker of the connection lingers.
func (s *lingerSite) leaveBehind(line string) (c *client, pid int) {
	s.t.Helper()
	c = dial(s.t, s.addr)
	c.send(line)
	c.receive()
	pid = c.hold().PID
	if err := s.Upgrade(s.t.Context(), ""); err != nil {
		s.t.Fatal(err)
	}
	until(s.t, "the old worker lingers", func() bool {
		s.Stats()
		return slices.ContainsFunc(s.Workers(), func(w api.Worker) bool { return w.PID == pid && w.State == "lingering" })
	})
	return c, pid
}

func (c *client) hold() answer {
	c.t.Helper()
	c.send("hold")
	return c.receive()
}

func (s *lingerSite) drainOf(pid int) stats.WorkerDrain {
	all := s.Stats().Drains
	if i := slices.IndexFunc(all, func(d stats.WorkerDrain) bool { return d.PID == pid }); i >= 0 {
		return all[i]
	}
	return stats.WorkerDrain{}
}

// wantEnded waits for the exit of a worker, whose only connection must end for a reason.
func (s *lingerSite) wantEnded(pid int, reason string) {
	s.t.Helper()
	until(s.t, "the old worker has exited", func() bool { return s.drainOf(pid).Exited })
	if h := s.drainOf(pid).Connections; h == nil || h.Ended[reason] != 1 || stats.Total(h.Ended) != 1 || len(h.Lingering) > 0 {
		s.t.Errorf("connections %+v, want one that ended as %q", h, reason)
	}
	if !slices.ContainsFunc(s.Stats().Samples, func(x stats.Sample) bool {
		return x.Name == "lbd_handover_ended_total" && x.Label("reason") == reason && x.Value == 1
	}) {
		s.t.Errorf("no metric counts one connection as %q", reason)
	}
}

func (s *lingerSite) wantEviction(why string) {
	s.t.Helper()
	until(s.t, "an event reports that "+why, func() bool {
		select {
		case e := <-s.Events():
			return e.Kind == "workers.evict" && strings.Contains(e.Detail, why)
		default:
			return false
		}
	})
}

func TestTheOldestOfFourLingeringSetsEnds(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	s := startLingerSite(t)
	_, oldest := s.leaveBehind("hold")
	var others []*client
	for range maxLingeringSets {
		if left := time.Until(s.drainOf(oldest).Until); left < 50*time.Minute {
			t.Fatalf("beside %d other sets, the oldest ends in %v", len(others), left)
		}
		c, _ := s.leaveBehind("hold")
		others = append(others, c)
	}
	s.wantEviction("more than 3 sets")
	s.wantEnded(oldest, stats.EndedEvicted)
	for _, c := range others {
		c.hold()
	}
}

func TestALackOfMemoryEndsTheOldestSetOnly(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	s := startLingerSite(t)
	large, oldest := s.leaveBehind("hold")
	small, _ := s.leaveBehind("hold")
	large.send("grow")
	s.wantEviction("limits.memory")
	s.wantEnded(oldest, stats.EndedEvicted)
	small.hold()
}

func TestALingeringWorkerFollowsTheConfigurationOrEnds(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	s := startLingerSite(t)
	_, dissenter := s.leaveBehind("dissent")
	c, pid := s.leaveBehind("hold")
	apply(t, s.Supervisor, update(2, s.document))
	until(t, "the old worker has the configuration", func() bool { return c.hold().Generation == 2 })
	s.wantEviction("cannot apply")
	until(t, "the other one has exited", func() bool { return s.drainOf(dissenter).Exited })

	apply(t, s.Supervisor, update(3, strings.Replace(s.document, "timeout: 0s", "timeout: 0s, linger: 0s", 1)))
	s.wantEviction("drain.linger was reduced")
	until(t, "the old worker has exited", func() bool { return s.drainOf(pid).Exited })
}

func TestAnOldWorkerFollowsTheConfigurationDuringALongDrainTimeout(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	s := startLingerSite(t)
	document := strings.Replace(s.document, "timeout: 0s", "timeout: 2h", 1)
	apply(t, s.Supervisor, update(2, document))
	c, _ := s.leaveBehind("hold")
	apply(t, s.Supervisor, update(3, document))
	until(t, "the old worker has the configuration", func() bool { return c.hold().Generation == 3 })
}

func TestTheCountsOfAWorkerThatEndsBetweenTwoSupervisorsRemain(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	s := startLingerSite(t)
	stays, staying := s.leaveBehind("hold")
	leaves, leaving := s.leaveBehind("hold")
	end := s.drainOf(staying).Until
	s.Close()
	leaves.send("bye")
	leaves.receive()
	if _, err := leaves.in.ReadByte(); err == nil {
		t.Fatal("the worker keeps the connection")
	}
	s.open()
	s.wantEnded(leaving, "closed")
	s.Close()
	s.open()
	s.wantEnded(leaving, "closed")
	if got := s.drainOf(staying).Until; got.Sub(end).Abs() > time.Second {
		t.Errorf("after two adoptions the worker lingers until %v, want %v", got, end)
	}
	stays.hold()
	s.mu.Lock()
	old := slices.Clone(s.draining)
	s.mu.Unlock()
	s.drain(old, s.drainTimeout(), 0)
	s.wantEnded(staying, stats.EndedDeadline)
}

func TestOldSetsLeaveQUICSocketsForTheNextUpgrade(t *testing.T) {
	now := time.Now()
	for threads, want := range map[int]bool{256: false, 257: true} {
		var old []*worker
		for number := range 2 {
			w := &worker{set: assemble(number, 1, threads, "", nil), drain: drainRecord{End: now.Add(time.Hour), LingerFrom: now}}
			w.setDatagrams(control.DatagramSockets{})
			old = append(old, w)
		}
		if got, _ := nextToEvict(old, assemble(2, 1, threads, "", nil), now); slices.Equal(got, old[:1]) != want {
			t.Errorf("%d threads: %d workers end", threads, len(got))
		}
	}
}

// logWatcher is a log that records whether a line contained a text.
type logWatcher struct {
	text string
	seen atomic.Bool
}

func (w *logWatcher) Write(line []byte) (int, error) {
	if strings.Contains(string(line), w.text) {
		w.seen.Store(true)
	}
	return len(line), nil
}

// A supervisor that finds only an old worker has no receiver for its connections until the first configuration.
func TestAnOldWorkerIsPairedWithTheWorkersThatAConfigurationStarts(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	s := startLingerSite(t)
	s.leaveBehind("hold")
	current := s.workers(s.current)[0]
	s.Close()
	killWorkers([]int{current.pid})
	until(t, "the current worker has exited", current.gone)

	// The workers of these tests cannot transfer connections, so each attempt to pair them leaves this error in the log.
	attempt := &logWatcher{text: "this worker cannot transfer connections"}
	sv := openSupervisor(t, s.dir, func(o *Options) { o.Log = slog.New(slog.NewTextHandler(attempt, nil)) })
	apply(t, sv, update(1, s.document))
	until(t, "the supervisor has tried to pair the old worker", attempt.seen.Load)
}
