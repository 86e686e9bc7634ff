package main

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/config"
)

// Exit codes. Scripts depend on them.
const (
	exitOK          = 0
	exitError       = 1
	exitUsage       = 2
	exitRejected    = 3 // invalid configuration
	exitTimeout     = 4 // --wait timed out, or the outcome of a change is unknown
	exitConflict    = 5 // the object does not exist, or its state does not allow the change
	exitMissing     = 6 // missing privilege or kernel feature
	exitUnreachable = 7
	exitDegraded    = 8
	exitNoQuorum    = 9  // nothing was changed
	exitDiffers     = 10 // used only by config diff
)

// usage is an error in the command line.
type usage struct{ error }

// timeout reports that the time limit of --wait has passed.
type timeout struct{ error }

// postponed reports a change that lbd cannot make now. The operator can try again later.
type postponed struct{ rejection *admin.Error }

func (p postponed) Error() string { return p.rejection.Error() }

// degraded is returned when the command has already printed the problems, and only the exit code remains to be set.
type degraded struct{}

func (degraded) Error() string { return "degraded" }

// differs is returned when `lbctl config diff` has found and printed differences.
type differs struct{}

func (differs) Error() string { return "differs" }

// missing reports a missing privilege or kernel feature.
type missing struct{ error }

// explainFailure prints an error and what the operator should do next, and returns the exit code.
func (c *ctl) explainFailure(cmd *cobra.Command, err error) int {
	var (
		rejected    *admin.Error
		unreachable *admin.Unreachable
		misused     usage
		late        timeout
		absent      missing
		busy        postponed
	)
	switch {
	case err == nil:
		return exitOK
	case errors.As(err, &degraded{}):
		return exitDegraded
	case errors.As(err, &differs{}):
		return exitDiffers
	case errors.As(err, &misused):
		c.printError("lbctl: %v", err)
		if cmd.HasSubCommands() {
			c.printError("  run %s --help for the list of commands", cmd.CommandPath())
		} else {
			c.printError("  usage: %s (see --help)", cmd.UseLine())
		}
		return exitUsage
	case errors.As(err, &late):
		c.printError("lbctl: %v", err)
		return exitTimeout
	case errors.As(err, &busy):
		c.explainRejection(busy.rejection)
		return exitConflict
	case errors.As(err, &absent):
		c.printError("lbctl: %v", err)
		return exitMissing
	case errors.As(err, &config.Errors{}):
		c.printError("%v", err)
		return exitRejected
	case errors.As(err, &rejected):
		return c.explainRejection(rejected)
	case errors.Is(err, context.Canceled):
		c.printError("lbctl: interrupted")
		return exitError
	case errors.As(err, &unreachable):
		return c.explainUnreachable(unreachable)
	}
	c.printError("lbctl: %v", err)
	return exitError
}

func (c *ctl) explainRejection(e *admin.Error) int {
	if len(e.Errors) > 0 {
		c.printError("%s", e.Detail) // the text already includes positions and excerpts
	} else {
		c.printError("lbctl: %v", e)
	}
	if len(e.Workers) > 1 {
		c.showBuilt(c.errs, e.Workers)
	}
	if e.Hint != "" {
		c.printError("  %s", e.Hint)
	}
	switch e.Code {
	case admin.CodeRejected, admin.CodeWorkers:
		return exitRejected
	case admin.CodeOwnedByFile, admin.CodeNotFound, admin.CodeConflict, admin.CodeOtherNode:
		return exitConflict
	case admin.CodeMissing:
		return exitMissing
	case admin.CodeLate, admin.CodeUnknown:
		return exitTimeout
	case admin.CodeNoQuorum:
		return exitNoQuorum
	case admin.CodeRequest:
		return exitUsage
	}
	return exitError
}

const seeJournal = "check its log with `journalctl -u lbd`"

func (c *ctl) explainUnreachable(u *admin.Unreachable) int {
	c.printError("lbctl: %v", u)
	switch {
	case errors.Is(u, fs.ErrPermission):
		c.printError("  run lbctl as root, or add your user to the group %s", admin.Group)
		return exitMissing
	case errors.Is(u, fs.ErrNotExist):
		c.printError("  start lbd, or set the path of its admin.socket with --addr or LBCTL_ADDR")
		c.printError("  if lbd does not start, %s", seeJournal)
	case errors.Is(u, syscall.ECONNREFUSED):
		c.printError("  the socket exists, but no process listens on it: start lbd, or %s", seeJournal)
	case errors.Is(u, context.DeadlineExceeded), errors.Is(u, os.ErrDeadlineExceeded):
		c.printError("  lbd does not respond; %s", seeJournal)
	}
	return exitUnreachable
}
