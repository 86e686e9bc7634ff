package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// A command is a task of an operator. Each one concerns the pool of site 0.
type command string

const (
	drain        command = "drain a backend"
	undrain      command = "undrain it"
	list         command = "list all backends"
	status       command = "show the status"
	add          command = "add a backend"
	waitingDrain command = "a waiting drain"
)

// An operator runs the commands of one program.
type operator struct {
	*rig.Running
	hosting hosting
	haproxy bool
	added   int // backends
}

// run returns when a command has ended, or ctx. The result is the CPU time of the tool.
func (o *operator) run(ctx context.Context, c command) (time.Duration, error) {
	if c == add {
		o.added++
	}
	if o.haproxy {
		return 0, o.runInHAProxy(ctx, c)
	}
	first := "p0/" + o.hosting.backend(0, 1)
	lbctl := o.Node().CtlCommand(ctx, map[command][]string{
		drain:        {"backend", "drain", first},
		undrain:      {"backend", "undrain", first},
		list:         {"backend", "list"},
		status:       {"status"},
		add:          {"backend", "add", "p0/" + o.newestBackend()},
		waitingDrain: {"backend", "drain", first, "--wait"},
	}[c]...)
	out, err := lbctl.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s: %w: %.1000s", lbctl, err, out)
	}
	if lbctl.ProcessState == nil {
		return 0, err
	}
	return lbctl.ProcessState.UserTime() + lbctl.ProcessState.SystemTime(), err
}

func (o *operator) newestBackend() string { return o.hosting.backend(0, 2+o.added) }

// runInHAProxy uses HAProxy's sockets without a tool. It adds a backend by a reload, because "add server" would not last.
func (o *operator) runInHAProxy(ctx context.Context, c command) error {
	if c == add {
		text, err := os.ReadFile(o.File)
		if err != nil {
			return err
		}
		const pool = "backend p0\n"
		edited := strings.Replace(string(text), pool, fmt.Sprintf("%s  server new%d %s\n", pool, o.added, o.newestBackend()), 1)
		if err := os.WriteFile(o.File, []byte(edited), 0o644); err != nil {
			return err
		}
		return ask(ctx, o.hosting.masterSocket(), "reload; quit", "Success=1")
	}
	exchange := map[command]struct{ line, reply string }{
		drain:        {"set server p0/a state drain", ""},
		undrain:      {"set server p0/a state ready", ""},
		list:         {"show stat", "# pxname"},
		status:       {"show info", "Name: HAProxy"},
		waitingDrain: {"set server p0/a state maint; wait 2m srv-removable p0/a", "Done."},
	}[c]
	return ask(ctx, filepath.Join(o.hosting.dir, "admin.sock"), exchange.line, exchange.reply)
}

func (h hosting) masterSocket() string { return filepath.Join(h.dir, "master.sock") }

// ask sends a line to a socket of HAProxy. The reply must begin with want, or be empty like it.
func ask(ctx context.Context, socket, line, want string) error {
	c, err := new(net.Dialer).DialContext(ctx, "unix", socket)
	if err != nil {
		return err
	}
	defer c.Close()
	defer context.AfterFunc(ctx, func() { c.Close() })()
	if _, err := io.WriteString(c, line+"\n"); err != nil {
		return err
	}
	text, err := io.ReadAll(c)
	if err != nil {
		return err
	}
	if reply := strings.TrimSpace(string(text)); !strings.HasPrefix(reply, want) || want == "" && reply != "" {
		return fmt.Errorf("%s: %.1000s", line, reply)
	}
	return nil
}
