package supervisor

import (
	"net"
	"slices"
	"testing"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// Only the end of the process closes the connections of a hanging event loop. The worker
// drains, so that the connections of its other threads end normally, and a new worker
// starts.
func TestAWorkerWithAHangingThreadIsReplaced(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	sv, addr := started(t)
	c := dial(t, addr)
	c.send("hang")
	pid := c.receive().PID
	until(t, "two others serve and it drains", func() bool {
		workers := sv.Workers()
		return len(workers) == 3 && isReady(workers[0]) && isReady(workers[1]) && workers[2].PID == pid &&
			workers[2].State == string(draining)
	})
	for range 20 {
		if got := request(t, addr); got.PID == pid {
			t.Fatal("it takes new connections")
		}
	}
	c.send("hold")
	if got := c.receive(); got.PID != pid {
		t.Errorf("pid %d answers who was there, want %d", got.PID, pid)
	}
}

func TestAThreadHangsIfItIsStuckTwice(t *testing.T) {
	long := (stuckTimeout + time.Second).Milliseconds()
	for _, c := range []struct {
		name   string
		beats  []int64
		before []bool
		stuck  []bool
		hangs  bool
	}{
		{"all turn", []int64{3, 400}, nil, []bool{false, false}, false},
		{"one is stuck", []int64{3, 2000}, []bool{false, true}, []bool{false, true}, false},
		{"the machine stood still", []int64{long, long}, []bool{false, false}, []bool{true, true}, false},
		{"one hangs", []int64{3, long}, []bool{false, true}, []bool{false, true}, true},
	} {
		if stuck, hangs := stuckThreads(c.beats, c.before); !slices.Equal(stuck, c.stuck) || hangs != c.hangs {
			t.Errorf("%s: stuck %v, hangs %v", c.name, stuck, hangs)
		}
	}
}

func TestLogsAreReopenedAlthoughAnOldWorkerHasJustExited(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	sv := openSupervisor(t, shortDir(t))
	w := &worker{set: assemble(1, 1, 1, "lbd", nil), conn: control.NewConn(new(net.UnixConn))}
	w.conn.Close()
	close(w.conn.Ended)
	setDraining := func(all ...*worker) {
		sv.mu.Lock()
		defer sv.mu.Unlock()
		sv.draining = all
	}
	setDraining(w)
	defer setDraining()
	if err := sv.ReopenLogs(); err != nil {
		t.Error(err)
	}
}

// The connection of a killed worker ends before the process does. The supervisor must
// report a crash, not a lost worker.
func TestACrashIsReportedAlthoughTheConnectionEndsFirst(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	sv := openSupervisor(t, shortDir(t))
	w := &worker{set: assemble(1, 1, 1, "lbd", nil), exited: make(chan struct{}), phase: ready, conn: control.NewConn(new(net.UnixConn))}
	w.conn.Close()
	close(w.conn.Ended)
	time.AfterFunc(20*time.Millisecond, func() { close(w.exited) })
	sv.ping(w)
	if w.phase != ready || w.unresponsive {
		t.Errorf("it is %s (%s), mute %v", w.phase, w.detail, w.unresponsive)
	}
}
