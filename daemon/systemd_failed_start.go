//go:build linux

package daemon

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/node"
	"github.com/cirque-lb/lb/daemon/internal/supervisor"
	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
)

// failedStartPause is how long a supervisor that cannot start waits before it exits and systemd starts the next one.
const failedStartPause = 5 * time.Second

// pauseAfterFailedStart looks after what an earlier supervisor has left in the systemd unit, if anything. For
// failedStartPause, it tells the clients of the admin socket why lbd does not start, and obeys `systemctl stop`. It returns
// the cause, or nil after such a stop. A stop that arrives between two supervisors is left to lbd-stop.service.
func (p *program) pauseAfterFailedStart(file string, cause error, signals <-chan os.Signal) error {
	_, anotherRuns := errors.AsType[*supervisor.LockedError](cause)
	if cause == nil || os.Getenv("NOTIFY_SOCKET") == "" || anotherRuns || errors.Is(cause, node.ErrLocked) {
		return cause
	}
	text, _ := p.originOf(file).ReadMain() // without a text, the default applies
	runDir := p.originOf(file).RunDir(text)
	if len(p.storedSockets) == 0 && !supervisor.HasWorkers(runDir) {
		return cause
	}
	defer p.storedSockets.rejectCommands(cause).Close()
	for over := time.After(failedStartPause); ; {
		select {
		case <-over:
			return cause
		case s := <-signals:
			if !p.endsOn(s) {
				continue
			}
			if systemdJob(context.Background()) != "stop" {
				return cause
			}
			return endUnit(runDir)
		}
	}
}

// rejectCommands responds to each request on the stored admin socket with the cause of the failed start. systemd keeps
// that socket open, so its clients would otherwise wait in vain.
func (s storedSockets) rejectCommands(cause error) *http.Server {
	problem := &admin.Error{
		Status: http.StatusServiceUnavailable, Code: admin.CodeRestart,
		Detail: "lbd cannot start: " + api.Public(cause), Hint: "see `journalctl -u " + ownUnit() + "`; systemd keeps trying",
	}
	server := &http.Server{ReadTimeout: failedStartPause, Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		admin.WriteError(w, problem)
	})}
	for name, fd := range s {
		if !strings.HasPrefix(name, storedName("admin", "")) {
			continue
		}
		if l := inheritListener(fd, name, name); l != nil {
			go func() { _ = server.Serve(l) }() // ends with Close
		}
	}
	return server
}

// endUnit sends SIGTERM to all processes of the unit, and waits for the workers. They exit within drain.timeout, and
// TimeoutStopSec bounds the wait as well.
func endUnit(runDir string) error {
	// systemctl runs inside the unit and gets the signal too, so only an exit status of its own is a failure.
	err := exec.Command("systemctl", "kill", ownUnit()).Run()
	if exit, ran := errors.AsType[*exec.ExitError](err); err != nil && (!ran || exit.Exited()) {
		return fmt.Errorf("end the workers with systemctl kill: %w; run `lbd detach`", err)
	}
	for supervisor.HasWorkers(runDir) {
		time.Sleep(50 * time.Millisecond)
	}
	return nil
}
