package health

import (
	"errors"
	"os"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/health/internal/database"
	"github.com/cirque-lb/lb/internal/api"
)

// refusedError is a probe failure that the probe itself has classified.
type refusedError struct {
	error
	refusal api.Refusal
}

// timeoutError reports that a probe exceeded its check's timeout.
type timeoutError struct {
	error
	connected bool
}

// connectedError is a failure after the backend has accepted the connection.
type connectedError struct{ error }

func (e connectedError) Unwrap() error { return e.error }

// dialError describes a failure to open the connection of a probe.
func dialError(err error, timeout time.Duration) error {
	switch described := describeError("connect", err, timeout); {
	case lacksResource(err):
		return refusedError{described, api.NotProbed}
	case errors.Is(err, syscall.EAGAIN):
		return refusedError{errors.New("connect: the queue of the Unix socket is full"), api.Silent}
	case isTimeout(err):
		return timeoutError{error: described}
	default:
		return described
	}
}

// lacksResource reports whether a dial has failed because this node has no free port, descriptor or memory.
func lacksResource(err error) bool {
	var call *os.SyscallError
	if !errors.As(err, &call) {
		return false
	}
	switch call.Err {
	case syscall.EADDRNOTAVAIL:
		// From connect(2), this error means that no local port is free. From bind(2), it means that the node does not
		// have the pool's source address, which is not a shortage.
		return call.Syscall == "connect"
	case syscall.EADDRINUSE, syscall.EMFILE, syscall.ENFILE, syscall.ENOBUFS, syscall.ENOMEM:
		return true
	}
	return false
}

// refusalOf classifies the error of a probe. It may call Options.Served.
func (m *Monitor) refusalOf(t Target, err error) api.Refusal {
	var refused refusedError
	var timeout timeoutError
	asksAgent := t.address() != t.ID.Address
	switch {
	case errors.Is(err, database.ErrRole):
		return api.WrongRole
	case errors.As(err, new(database.FullError)):
		return api.Full
	case errors.As(err, &refused):
		return refused.refusal
	case !errors.As(err, &timeout):
	case asksAgent && t.ByRole && !t.Check.IsDatabase():
		// The probe went to an agent that manages the database, such as Patroni, and timed out. Client load does not
		// slow the agent down, so assume that it hangs, and count the backend as down rather than busy. A hung agent
		// cannot demote its database. Clients must therefore leave this database before another one becomes the
		// primary.
	case timeout.connected:
		return api.Silent
	// A full accept queue drops SYNs, which looks like a dead host. But this backend has recently served requests, so
	// it is alive.
	case !asksAgent && m.served(t.ID, t.Check.Timeout):
		return api.Backlogged
	}
	return 0
}
