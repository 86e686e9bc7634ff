package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

const patience = 2 * time.Minute

// site has the programs of one recipe. After an error, its methods do nothing.
type site struct {
	ctx     context.Context
	dir     string // working directory of all commands
	servers []*exec.Cmd
	lbd     *rig.Running
	passed  int
	err     error
}

func newSite(ctx context.Context) *site {
	s := &site{ctx: ctx}
	s.dir, s.err = os.MkdirTemp("", "databases-")
	s.do("chmod 777 . && ip link set lo up")
	return s
}

func (s *site) close() {
	if s.lbd != nil {
		s.lbd.Stop()
	}
	rig.Terminate(10*time.Second, s.servers...)
	if s.err == nil {
		s.err = os.RemoveAll(s.dir)
	}
}

func (s *site) command(script string) *exec.Cmd {
	c := exec.CommandContext(s.ctx, "sh", "-c", script)
	c.Dir = s.dir
	return c
}

// do runs a script that must succeed, and returns its output.
func (s *site) do(script string) string {
	if s.err != nil {
		return ""
	}
	out, err := s.command(script).CombinedOutput()
	if err != nil {
		s.err = fmt.Errorf("%s: %w: %s", script, err, out)
	}
	return strings.TrimSpace(string(out))
}

// serve starts a server, whose output goes to NAME.log.
func (s *site) serve(name, command string) *exec.Cmd {
	c := s.command("exec " + command + " >" + name + ".log 2>&1")
	if s.err == nil {
		s.err = c.Start()
	}
	if s.err == nil {
		s.servers = append(s.servers, c)
	}
	return c
}

func (s *site) kill(server *exec.Cmd) {
	if s.err == nil {
		s.err = server.Process.Kill()
	}
}

// startLBD runs lbd. A listener must be bound to {port}, which becomes the result.
func (s *site) startLBD(config string) (port string) {
	if s.err != nil {
		return ""
	}
	proxy := rig.LBDWith(2, config)
	if s.lbd, s.err = proxy.Start(""); s.err != nil {
		return ""
	}
	_, port, _ = strings.Cut(s.lbd.Addr, ":")
	return port
}

// lbctl returns a script that runs lbctl.
func (s *site) lbctl(args string) string {
	if s.err != nil {
		return ""
	}
	var program string
	program, s.err = filepath.Abs("bin/lbctl")
	return fmt.Sprintf("%s --addr %s/run/lbd.sock %s", program, s.lbd.Dir, args)
}

// await repeats a script until its output matches a pattern.
func (s *site) await(script, pattern string) {
	if s.err != nil {
		return
	}
	s.err = rig.Until(s.ctx, patience, func() error {
		out, _ := s.command(script).CombinedOutput() // some scripts are expected to fail
		if !regexp.MustCompile(pattern).Match(out) {
			return fmt.Errorf("%s printed %q, want %s", script, out, pattern)
		}
		return nil
	})
}

// step is an await that counts in the result.
func (s *site) step(claim, script, pattern string) {
	s.await(script, pattern)
	if s.err == nil {
		s.passed++
		fmt.Println("  ok:", claim)
	}
}

// backend is a step that waits for the state of a backend and the result of its check.
func (s *site) backend(claim, id, state, result string) {
	s.step(claim, s.lbctl("backend list -o wide"), "(?m)^"+id+" +"+state+" .*"+result)
}

// always is a step whose script must print the same text ten times, without a second attempt.
func (s *site) always(claim, script, want string) {
	for range 10 {
		if got := s.do(script); s.err == nil && got != want {
			s.err = fmt.Errorf("%s printed %q, want %q", script, got, want)
		}
	}
	s.step(claim, "true", "")
}
