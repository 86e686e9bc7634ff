package supervisor

import (
	"encoding/json"
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/cirque-lb/lb/daemon/internal/control"
)

// A worker on a busy machine may reply late. The supervisor tries again instead of killing
// it.
func TestAWorkerWithLateRepliesIsAdopted(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	sv := openSupervisor(t, shortDir(t))
	path := filepath.Join(sv.options.RunDir, "worker-7-0.sock")
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for late := true; ; late = false {
			u, err := l.AcceptUnix()
			if err != nil {
				return
			}
			answerAll(control.NewConn(u), late)
		}
	}()
	w, err := sv.reach(t.Context(), path)
	if err != nil || w.hello.Set != 7 {
		t.Fatalf("set %d, %v", w.hello.Set, err)
	}
	w.worker.conn.Close()
	w.worker.pidfd.Close()
}

// answerAll is a worker that always replies to hello, and to other requests only if late is
// false.
func answerAll(c *control.Conn, late bool) {
	hello, _ := json.Marshal(control.HelloReply{Protocol: control.Protocol, Set: 7, Processes: 1, Threads: 1, PID: os.Getpid()})
	for {
		m, err := c.Receive()
		if err != nil {
			return
		}
		control.CloseAll(m.Fds)
		switch {
		case m.Op == control.OpHello:
			_ = c.Send(control.Message{ID: m.ID, Body: hello}, nil, nil)
		case !late:
			_ = c.Send(control.Message{ID: m.ID}, nil, nil)
		}
	}
}
