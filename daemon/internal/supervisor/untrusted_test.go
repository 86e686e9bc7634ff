package supervisor

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/testing/porttest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// misbehave is a worker that a supervisor cannot adopt. It prints a line when it has begun.
func misbehave(kind string) {
	if err := unix.Listen(control.FDControl, 16); err != nil {
		panic(err)
	}
	if kind == "deaf" {
		unix.Shutdown(control.FDControl, unix.SHUT_RD)
		fmt.Println("begun")
		time.Sleep(time.Minute)
		os.Exit(1)
	}
	l, err := net.FileListener(os.NewFile(control.FDControl, "control"))
	if err != nil {
		panic(err)
	}
	time.AfterFunc(time.Minute, func() { os.Exit(1) })
	hello := control.HelloReply{Protocol: control.Protocol, Processes: 1, Threads: 1, PID: os.Getpid(), Active: true, Generation: 1}
	switch kind {
	case "protocol":
		hello.Protocol = 99
	case "pid":
		hello.PID = 1
	}
	fmt.Println("begun")
	for u, err := l.Accept(); err == nil; u, err = l.Accept() {
		c := control.NewConn(u.(*net.UnixConn))
		for m, err := c.Receive(); err == nil; m, err = c.Receive() {
			reply := control.Message{ID: m.ID}
			if kind == "fault" || m.Op == control.OpConfig {
				reply.Fault = &control.Fault{Text: "no"}
			}
			c.Send(reply, hello, nil)
		}
	}
	os.Exit(1)
}

// abandoned returns a worker that misbehaves, in the run directory of a supervisor that has ended.
func abandoned(t *testing.T, kind string) (dir string, w *worker) {
	t.Helper()
	t.Setenv("LBD_WORKER_TEST", kind)
	dir = shortDir(t)
	sv := openSupervisor(t, dir)
	set, err := newWorkerSet(1, sv.options.Binary, config.WorkerSettings{Processes: 1, Threads: 1})
	if err == nil {
		w, err = sv.spawn(set, 0, nil)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { w.signal(unix.SIGKILL); set.binary.Close() })
	until(t, "the worker has begun", func() bool { return startOutput(w.startLog) != "" })
	sv.Close()
	t.Setenv("LBD_WORKER_TEST", "")
	return dir, w
}

func TestAWorkerThatResistsItsAdoptionIsReplaced(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	for _, kind := range []string{"deaf", "protocol", "pid", "fault", "stateless"} {
		t.Run(kind, func(t *testing.T) {
			dir, w := abandoned(t, kind)
			sv := openSupervisor(t, dir)
			until(t, "the worker has exited", w.gone)
			apply(t, sv, update(1, documentOn(porttest.Free(t))))
			request(t, sv.Sockets()[0].Bind.String())
		})
	}
}

func TestKillAllFindsAWorkerWithoutItsSocket(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	dir, w := abandoned(t, "deaf")
	if !HasWorkers(dir) {
		t.Error("HasWorkers misses the worker")
	}
	if killed, err := KillAll(dir); killed != 1 || err != nil {
		t.Fatalf("%d killed, %v", killed, err)
	}
	until(t, "the worker has exited", w.gone)
}

func TestAWorkerThatStartedWithAnUnsupportedProtocolContinues(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	dir, w := abandoned(t, "protocol")
	r := w.record
	r.Protocol = 99
	new(Supervisor).saveRecord(recordPath(w.socket), r)
	if _, err := openWhenUnlocked(t, testOptions(dir, testLog())); !errors.Is(err, errForeign) || w.gone() {
		t.Errorf("got %v; the worker has exited: %v", err, w.gone())
	}
}

func TestALaterProcessWithTheRecordedPIDIsNotKilled(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	dir, w := abandoned(t, "deaf")
	time.Sleep(20 * time.Millisecond) // start times have a resolution of 10 ms
	other := exec.Command("sleep", "60")
	if err := other.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { other.Process.Kill(); other.Wait() })
	r := w.record
	r.PID = other.Process.Pid
	new(Supervisor).saveRecord(recordPath(w.socket), r)
	if HasWorkers(dir) {
		t.Error("HasWorkers takes the process for a worker")
	}
	if killed, err := KillAll(dir); killed != 0 || err != nil {
		t.Errorf("%d killed, %v", killed, err)
	}
}

func TestStoppedListeningSocketsAreRepaired(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	for _, when := range []string{"with a supervisor", "before an adoption"} {
		t.Run(when, func(t *testing.T) {
			sv, addr := started(t)
			workers := pids(sv.Workers())
			copies := duplicateSockets(t, sv)
			if when == "before an adoption" {
				sv.Close()
			}
			for _, fd := range copies {
				unix.Shutdown(fd, unix.SHUT_RD)
				unix.Shutdown(fd, unix.SHUT_RD) // see listen.disconnect
			}
			if when == "before an adoption" {
				sv = openSupervisor(t, sv.options.RunDir)
			}
			reported := func() bool {
				return slices.ContainsFunc(sv.Notes(), func(line string) bool {
					return strings.Contains(line, "restarted the sockets of "+addr)
				})
			}
			until(t, "the status reports the repair", reported)
			until(t, "all sockets listen", func() bool {
				return !slices.ContainsFunc(copies, func(fd int) bool {
					on, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_ACCEPTCONN)
					return on == 0
				})
			})
			for range 20 {
				if got := request(t, addr); !slices.Contains(workers, got.PID) {
					t.Fatalf("pid %d responded, want one of %v", got.PID, workers)
				}
			}
			if err := sv.Upgrade(t.Context(), ""); err != nil || reported() {
				t.Errorf("after an upgrade (%v), the status has %q", err, sv.Notes())
			}
		})
	}
}

func TestAnAdoptedWorkerCannotRejectAConfigurationThatAnotherOneBuilds(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	dir, document := shortDir(t), documentOn(porttest.Free(t))
	sv := openSupervisor(t, dir)
	apply(t, sv, update(1, document))
	addr := sv.Sockets()[0].Bind.String()
	c := dial(t, addr)
	c.send("dissent")
	pid := c.receive().PID
	c.conn.Close()
	sv.Close()

	sv = openSupervisor(t, dir)
	apply(t, sv, update(2, document))
	until(t, "two other workers serve", func() bool {
		workers := sv.Workers()
		return len(workers) == 2 && workers[0].PID != pid && workers[1].PID != pid
	})
}
