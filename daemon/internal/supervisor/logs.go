package supervisor

import (
	"errors"
	"fmt"
	"os"

	"github.com/cirque-lb/lb/daemon/internal/control"
)

// openAccess opens the configured access log, unless it is already open. It returns a function that restores the
// previous log. Workers never open the path themselves, but receive the descriptor.
//
// At startup, lbd carries on without a log that it cannot open. During a later configuration change, that failure is an
// error.
func (sv *Supervisor) openAccess(name string) (undo func(), err error) {
	sv.mu.Lock()
	before, was, wasErr := sv.access, sv.accessName, sv.accessErr
	sv.mu.Unlock()
	if before != nil && was == name {
		return func() {}, nil
	}
	file, err := sv.accessFile(name)
	unopened := err
	if err != nil && was == "" {
		sv.options.Log.Error("lbd starts without its access log", "err", err)
		// Use /dev/null as a placeholder, because a worker that starts without a log descriptor cannot be given one
		// later.
		file, err = sv.accessFile(os.DevNull)
	}
	if err != nil {
		return nil, err
	}
	set := func(file *os.File, name string, err error) {
		sv.mu.Lock()
		defer sv.mu.Unlock()
		sv.access, sv.accessName, sv.accessErr = file, name, err
	}
	set(file, name, unopened)
	return func() {
		set(before, was, wasErr)
		sv.closeLog(file)
	}, nil
}

// closeLog closes a log, unless it is stdout.
func (sv *Supervisor) closeLog(file *os.File) {
	if file != nil && file != sv.options.Stdout {
		file.Close()
	}
}

func (sv *Supervisor) accessFile(name string) (*os.File, error) {
	switch name {
	case "off", "":
		return nil, nil
	case "stdout":
		return sv.options.Stdout, nil
	}
	file, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o640)
	if err != nil {
		return nil, fmt.Errorf("log.access: %w", err)
	}
	return file, nil
}

// ReopenLogs opens the access log again after logrotate has moved the file, and sends the new descriptor to the
// workers.
func (sv *Supervisor) ReopenLogs() error {
	sv.mu.Lock()
	name, old := sv.accessName, sv.access
	sv.mu.Unlock()
	file, err := sv.accessFile(name)
	if err != nil {
		return err
	}
	sv.mu.Lock()
	sv.access, sv.accessErr = file, nil
	sv.mu.Unlock()
	wake(sv.changed)
	err = sv.sendLogs()
	if old != file {
		sv.closeLog(old)
	}
	return err
}

// sendLogs sends the current log descriptors to all workers. A worker that was started without an access log is not
// given one later, so it can skip the work of logging each request.
func (sv *Supervisor) sendLogs() error {
	sv.mu.Lock()
	access := sv.access
	sv.mu.Unlock()
	if access == nil {
		null, err := os.OpenFile(os.DevNull, os.O_WRONLY, 0)
		if err != nil {
			return err
		}
		defer null.Close()
		access = null
	}
	var errs []error
	for _, w := range sv.connected() {
		fds := []int{int(sv.stderr.Fd())}
		if w.access {
			fds = append(fds, int(access.Fd()))
		}
		_, err := w.conn.Quick(sv.ctx, control.OpLogs, control.LogsRequest{Access: w.access}, fds, nil)
		if err != nil && w.conn.Failure() == nil { // a worker that has just exited, for example after its drain, needs no logs
			errs = append(errs, fmt.Errorf("worker %s: %w", w.name(), err))
		}
	}
	return errors.Join(errs...)
}
