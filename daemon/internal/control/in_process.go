package control

import "os"

// InProcess replaces the arguments and descriptors of a worker that runs as a goroutine of the supervisor's process.
// The supervisor closes Control, Access and Spool when the worker has returned.
type InProcess struct {
	Set, Threads int
	Control      *os.File // the listening control socket
	Access       *os.File // nil without an access log
	Spool        *os.File // nil if it cannot be created
	Stderr       *os.File
	Signals      <-chan os.Signal // SIGTERM and SIGKILL
}
