// Package daemontest runs a whole program in a test, with its health checks, its Pools and its life cycle:
//
//	func TestGreet(t *testing.T) {
//		p := daemontest.Start(t, program())
//		res, err := http.Get(p.URL + "/path")
//		...
//	}
//
// The real supervisor and worker run in the test's process, so breakpoints, coverage and -race work, and tests can run
// in parallel. Their log is part of the test's output.
//
// One process cannot show everything: see LBD_ONE_PROCESS at [daemon.Program]. A test does not notice a path that is
// missing from Program.Read, or a variable that Pools and a handler would not share. It also has no fast path.
//
// Before 1.0, the changelog lists each incompatible change to this package.
// On other systems than Linux, it skips the test.
package daemontest

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/daemon"
	"github.com/cirque-lb/lb/daemon/internal/testhook"
	"github.com/cirque-lb/lb/internal/testing/porttest"
)

// Proxy is a program that serves until the test ends.
type Proxy struct {
	URL    string            // of the HTTP or HTTPS listener whose name comes first, such as http://127.0.0.1:20400
	Addrs  map[string]string // the address of each listener, by its name
	Socket string            // the path of the admin API, for lbctl --addr; it also serves /metrics

	stop func()
}

// Stop drains and ends the program, as Ctrl-C does, and returns after Program.Stop. The end of the test also calls it.
func (p *Proxy) Stop() { p.stop() }

// Start runs a program that has a Config, and returns when it serves. Any error fails the test.
//
// Each listener gets a free loopback port instead of its addresses, and a Config without listeners gets one named web.
// The node's directories are temporary, and Config.Admin does not apply.
func Start(t testing.TB, program daemon.Program) *Proxy {
	t.Helper()
	if program.Config == nil {
		t.Fatal("the program has no Config; use daemontest.StartFile")
	}
	p, dir := newProxy(t)
	c := *program.Config
	c.Node.RunDir, c.Node.DataDir = dir, filepath.Join(dir, "data")
	c.Admin, c.Fastpath = config.AdminSettings{}, config.FastpathSettings{Mode: "off"}
	c.Workers.Processes, c.Workers.Threads = 1, cmp.Or(c.Workers.Threads, 2)
	c.Listeners = maps.Clone(c.Listeners)
	if len(c.Listeners) == 0 {
		c.Listeners = map[string]config.Listener{"web": {}}
	}
	for _, name := range slices.Sorted(maps.Keys(c.Listeners)) {
		l, address := c.Listeners[name], porttest.Address(t)
		l.Bind = []string{address}
		c.Listeners[name], p.Addrs[name] = l, address
		scheme := cmp.Or(l.Protocol, "http")
		if l.Protocol == "" && l.TLS != nil {
			scheme = "https"
		}
		if p.URL == "" && strings.HasPrefix(scheme, "http") {
			p.URL = scheme + "://" + address
		}
	}
	program.Config = &c
	p.run(t, program, "")
	return p
}

// StartFile is like Start, for a program that reads a configuration file with the given text. StartFile adds the sections
// node, workers, fastpath and listeners, with one listener named web. Other files need absolute names.
func StartFile(t testing.TB, program daemon.Program, text string) *Proxy {
	t.Helper()
	if program.Config != nil {
		t.Fatal("the program has a Config; use daemontest.Start")
	}
	p, dir := newProxy(t)
	address, file := porttest.Address(t), filepath.Join(dir, "lbd.yaml")
	p.URL, p.Addrs["web"] = "http://"+address, address
	text += fmt.Sprintf(`
node: { run_dir: %q, data_dir: %q }
workers: { processes: 1, threads: 2 }
fastpath: { mode: "off" }
listeners: { web: { bind: %q } }
`, dir, filepath.Join(dir, "data"), address)
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	p.run(t, program, file)
	return p
}

func newProxy(t testing.TB) (p *Proxy, dir string) {
	t.Helper()
	if testhook.Run == nil {
		t.Skip("the daemon needs Linux")
	}
	dir, err := os.MkdirTemp("", "lbd") // the path of t.TempDir may be too long for a socket
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return &Proxy{Addrs: map[string]string{}, Socket: filepath.Join(dir, "lbd.sock")}, dir
}

func (p *Proxy) run(t testing.TB, program daemon.Program, file string) {
	t.Helper()
	test := &testhook.Test{File: file, Output: newLog(t), Signals: make(chan os.Signal, 16), Serving: make(chan struct{})}
	stopped := make(chan error, 1)
	if stop := program.Stop; stop != nil {
		program.Stop = func(ctx context.Context) error {
			err := stop(ctx)
			stopped <- err
			return err
		}
	}
	ended := make(chan error, 1)
	go func() { ended <- testhook.Run(program, test) }()
	select {
	case err := <-ended:
		t.Fatal(err)
	case <-test.Serving:
	}
	p.stop = sync.OnceFunc(func() {
		test.Signals <- os.Interrupt
		if err := <-ended; err != nil {
			t.Error(err)
		}
		select {
		case err := <-stopped:
			if err != nil {
				t.Error("Program.Stop failed: ", err)
			}
		default:
			if program.Stop != nil {
				t.Error("Program.Stop has panicked, or has not returned within Config.Drain.Timeout")
			}
		}
	})
	t.Cleanup(p.stop)
}

// newLog returns a file whose content becomes output of the test when that ends.
func newLog(t testing.TB) *os.File {
	t.Helper()
	f, err := os.OpenFile(filepath.Join(t.TempDir(), "log"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		f.Close()
		text, _ := os.ReadFile(f.Name()) // the test's result does not depend on its log
		_, _ = t.Output().Write(text)
	})
	return f
}
