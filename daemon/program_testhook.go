//go:build linux

package daemon

import (
	"cmp"
	"os"

	"github.com/cirque-lb/lb/daemon/internal/testhook"
)

func init() { testhook.Run = runInTest }

// runInTest is like Main, but leaves the process to the test: its signals, its arguments and its default logger.
func runInTest(given any, t *testhook.Test) error {
	p, err := newProgram(given.(Program))
	if err != nil {
		return err
	}
	p.test, p.isOneProcess = t, true
	if err := p.worker().Grants.Check(); err != nil {
		return err
	}
	return p.located(p.start(cmp.Or(p.compiledFile, t.File), nil, t.Signals))
}

// output returns the file to use for os.Stdout or os.Stderr.
func (p *program) output(standard *os.File) *os.File {
	if p.test != nil {
		return p.test.Output
	}
	return standard
}
