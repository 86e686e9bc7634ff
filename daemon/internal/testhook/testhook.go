// Package testhook lets package daemontest run a program, without adding a name to the API of package daemon.
package testhook

import "os"

// Test describes one run of a program in a test's process.
type Test struct {
	File    string         // the configuration file of a program without a Config
	Output  *os.File       // replaces stdout and stderr
	Signals chan os.Signal // replaces the signals of the process
	Serving chan struct{}  // closed when the program serves
}

// Run runs a daemon.Program until it ends. Package daemon sets it on Linux.
var Run func(program any, t *Test) error
