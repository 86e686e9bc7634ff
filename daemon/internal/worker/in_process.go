package worker

import (
	"net"
	"os"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/control"
)

// RunInProcess is like Main, for a worker that shares the supervisor's process. It changes nothing that applies to the
// whole process, such as the user or the confinement, and releases what an exit would release.
func (pr Program) RunInProcess(given control.InProcess) int {
	id := arguments{set: given.Set, processes: 1, threads: given.Threads, owner: os.Geteuid(), access: given.Access != nil}
	p := pr.newIdle(id, given.Stderr)
	p.inProcess = &given
	socket, err := net.FileListener(given.Control)
	if err == nil {
		defer socket.Close()
		p.server, err = pr.New(Start{Name: id.name(), Threads: id.threads, Log: p.log, Access: given.Access, Spool: given.Spool})
	}
	if err != nil {
		p.log.Error("the worker cannot start", "err", err)
		return 1
	}
	defer p.release()
	return p.run(socket.(*net.UnixListener), given.Signals)
}

func (p *process) release() {
	select {
	case <-p.ended:
	case <-time.After(exitGrace): // a filter blocks its event loop
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.sockets.closeAll()
	if p.supervisor != nil {
		p.supervisor.Close()
		p.supervisor = nil
	}
}
