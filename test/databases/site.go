package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	patience   = 2 * time.Minute
	guide      = "docs/guides/recipes.md"
	python     = "/usr/bin/python3" // has the modules of Debian's packages
	asPostgres = "setpriv --reuid postgres --regid postgres --clear-groups "
)

// site has the programs of one recipe. After an error, its methods do nothing.
type site struct {
	ctx     context.Context
	dir     string // working directory of all commands
	servers []*exec.Cmd
	hosts   []*exec.Cmd // the servers that ignore SIGTERM
	nodes   []*rig.Node // commands go to the last one
	passed  int
	err     error
}

func newSite(ctx context.Context) *site {
	s := &site{ctx: ctx}
	s.dir, s.err = os.MkdirTemp("", "databases-")
	s.do("chmod 777 . && ip link set lo up && for a in 192.0.2.10 $(seq -f 10.0.4.%g 7); do ip address replace $a/32 dev lo; done")
	return s
}

func (s *site) close() {
	for _, n := range s.nodes {
		n.Supervisor.Stop(10 * time.Second)
	}
	for _, c := range s.hosts {
		if c.Process != nil {
			_ = c.Process.Kill() // it may have ended
		}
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

func (s *site) write(name, text string) {
	if s.err == nil {
		s.err = os.WriteFile(filepath.Join(s.dir, name), []byte(text), 0o644)
	}
}

// setHosts replaces /etc/hosts until undo is called. It formats a line for each number from 1 to count.
func (s *site) setHosts(format string, count int) (undo func()) {
	text := "127.0.0.1 localhost\n"
	for n := 1; n <= count; n++ {
		text += fmt.Sprintf(format+"\n", n)
	}
	s.write("hosts", text)
	s.do("mount --bind hosts /etc/hosts")
	return func() { s.do("umount /etc/hosts") }
}

// postgresBin returns the directory of the server programs of PostgreSQL.
func (s *site) postgresBin() string {
	if found, _ := filepath.Glob("/usr/lib/postgresql/*/bin"); len(found) > 0 {
		return found[0]
	}
	s.err = errors.New("the server is missing (apt install postgresql)")
	return ""
}

// serve starts a server, whose output is appended to NAME.log.
func (s *site) serve(name, command string) *exec.Cmd {
	c := s.command("exec " + command + " >>" + name + ".log 2>&1")
	c.Cancel = func() error { return c.Process.Signal(syscall.SIGTERM) } // its children would survive SIGKILL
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

// startLBD runs lbd with two workers. A listener must be bound to {port}, which becomes the result.
// {dir} has cert.pem and cert.key.
func (s *site) startLBD(config string) (port string) {
	_, port, _ = strings.Cut(rig.FreeAddr(), ":")
	s.err = cmp.Or(s.err, certtest.SelfSigned(24*time.Hour, "lab.example").Write(s.dir, "cert"))
	config = strings.NewReplacer("{port}", port, "{dir}", s.dir).Replace(config)
	if n := s.startNode("workers: { processes: 2, threads: 1 }\n" + config); s.err == nil {
		s.err = n.AwaitReady(2)
	}
	return port
}

// startNode runs a new lbd, and returns when it lists its backends.
func (s *site) startNode(config string) *rig.Node {
	binary, err := filepath.Abs("bin/lbd") // scripts run in another directory
	s.err = cmp.Or(s.err, err)
	if s.err != nil {
		return nil
	}
	n := rig.NewNode(binary, filepath.Join(s.dir, fmt.Sprint("lbd", len(s.nodes))))
	settings := fmt.Sprintf("node: { data_dir: %s/data, run_dir: %[1]s/run }\nfastpath: { mode: off }\n", n.Dir)
	s.err = errors.Join(n.Configure(settings+config), n.Start())
	if s.err != nil {
		return nil
	}
	s.nodes = append(s.nodes, n)
	s.await(s.lbctl("backend list"), "(?m)^\\w+/")
	return n
}

// startRecipe runs a new lbd with the configuration under a heading of the guide. That ends with its pools, which morePools continues.
func (s *site) startRecipe(heading, morePools string) *rig.Node {
	if s.err != nil {
		return nil
	}
	page, err := os.ReadFile(guide)
	found := regexp.MustCompile("(?s)\n## " + heading + "\n.*?```yaml\n(.*?)```").FindSubmatch(page)
	if found == nil {
		s.err = errors.Join(fmt.Errorf("%s has no configuration under %q", guide, heading), err)
		return nil
	}
	return s.startNode(string(found[1]) + strings.TrimPrefix(morePools, "\n"))
}

// lbctl returns a script that runs lbctl.
func (s *site) lbctl(args string) string {
	if s.err != nil {
		return ""
	}
	return s.nodes[len(s.nodes)-1].CtlCommand(s.ctx).String() + " " + args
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
	s.step(claim, s.lbctl("backend list -o wide"), "(?m)^"+id+`( \(.*\))? +`+state+" .*"+result)
}

// once is a step whose script must succeed and match a pattern at the first attempt.
func (s *site) once(claim, script, pattern string) {
	if got := s.do(script); s.err == nil && !regexp.MustCompile(pattern).MatchString(got) {
		s.err = fmt.Errorf("%s printed %q, want %s", script, got, pattern)
	}
	s.step(claim, "true", "")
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
