package main

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/porttest"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// place has the directory, ports and backend of a subject.
type place struct {
	dir     string
	at      ports
	backend *rig.Origin
	echo    *rig.Origin // for TCP
	log     string      // file with the output of the subject
}

func newPlace() (*place, error) {
	dir, err := os.MkdirTemp("", "lbd-chaos")
	if err != nil {
		return nil, err
	}
	p := &place{dir: dir, log: cmp.Or(*logTo, filepath.Join(dir, "proxy.log"))}
	if err := os.Chmod(dir, 0o755); err != nil { // for workers without privileges
		return nil, err
	}
	p.backend, err = rig.HTTPOrigin(newBackend())
	if err != nil {
		return nil, err
	}
	p.echo, err = rig.TCPOrigin(serveEcho)
	if err != nil {
		return nil, err
	}
	for _, port := range []*int{&p.at.web, &p.at.tls, &p.at.raw} {
		*port, err = porttest.Select()
		if err != nil {
			return nil, err
		}
	}
	return p, certtest.SelfSigned(24*time.Hour, domain).Write(dir, "cert")
}

func (p *place) ports() ports { return p.at }

// close ends all processes that use the files of the place.
func (p *place) close() {
	running := map[int]bool{}
	for end := time.Now().Add(3 * time.Second); ; time.Sleep(100 * time.Millisecond) {
		for _, pid := range p.processes() {
			running[pid] = true
		}
		maps.DeleteFunc(running, func(pid int, _ bool) bool { return !alive(pid) })
		if len(running) == 0 || time.Now().After(end) {
			break
		}
		for pid := range running {
			syscall.Kill(pid, syscall.SIGTERM) // the second one ends lbd immediately
		}
	}
	for pid := range running {
		syscall.Kill(pid, syscall.SIGKILL)
	}
	p.backend.Close()
	p.echo.Close()
	os.RemoveAll(p.dir)
}

// processes lists the processes with the directory in their arguments, and their children.
func (p *place) processes() (pids []int) {
	all, _ := filepath.Glob("/proc/[0-9]*/cmdline")
	for _, file := range all {
		if args, _ := os.ReadFile(file); bytes.Contains(args, []byte(p.dir)) {
			pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(file)))
			pids = append(pids, rig.Family(pid)...)
		}
	}
	return pids
}

// site is an lbd with its configuration.
type site struct {
	*place
	node *rig.Node
}

// kind is a defect of a program. If served is set, the defect shows only after the program has
// begun to take over.
type kind struct {
	name, script string
	served       bool
}

var broken = []kind{
	{"exits at once", "exit 1", false},
	{"hangs", `[ "$1" = preflight ] && exec sleep 60`, false},
	{"refuses the configuration", `[ "$1" = preflight ] && { echo "lbd.yaml:1:1: no" >&2; exit 3; }`, false},
	{"speaks another version", `[ "$1" = preflight ] && { echo '{"version":"next","handover":99,"control":99}'; exit 0; }`, false},
	{"dies while it takes over", `[ "$1" = run ] && kill -9 $$`, true},
}

func newSite(lbd string) (*site, error) {
	p, err := newPlace()
	if err != nil {
		return nil, err
	}
	p.at.quic = p.at.tls
	s := &site{place: p, node: rig.NewNode(filepath.Join(p.dir, "lbd"), p.dir)}
	s.node.Log = p.log
	if err := rig.Install(s.node.Binary, lbd); err != nil {
		return nil, err
	}
	return s, s.configure(0)
}

// events makes every fifth upgrade one to a broken program, or one whose first worker is killed
// while it receives connections.
func (s *site) events(p plan, random *rand.Rand, l *load) []event {
	var all []event
	for i := range p.upgrades {
		switch n := i / 5 % (len(broken) + 1); {
		case i%5 < 4:
			all = append(all, event{"upgrade", func() error { return s.node.BeginUpgrade(s.node.Binary) }})
		case n < len(broken):
			all = append(all, event{"upgrade to what " + broken[n].name, func() error { return s.refuse(broken[n]) }})
		default:
			all = append(all, event{"upgrade to what dies half way", func() error { return s.dieHalfWay(l) }})
		}
	}
	for range p.kills {
		n := random.IntN(2)
		all = append(all, event{"kill a worker", func() error { return s.node.ReplaceWorker(n, 2, l.took) }})
	}
	for range p.supervisors {
		all = append(all, event{"kill the supervisor", s.killSupervisor})
	}
	for range p.reloads {
		n := random.IntN(1000)
		all = append(all, event{"reload", func() error { return s.reload(n) }})
	}
	return all
}

func (s *site) configure(n int) error {
	text := fmt.Sprintf(`
node: { name: chaos, run_dir: %[1]s/run, data_dir: %[1]s/data }
workers: { processes: 2, threads: 2 }
fastpath: { mode: "off" }
log: { access: "off" }
drain: { timeout: 30s }
listeners:
  web: { bind: "127.0.0.1:%[2]d" }
  tls: { bind: "127.0.0.1:%[3]d", protocol: https, http3: true, tls: { certificates: [{ cert: %[1]s/cert.pem, key: %[1]s/cert.key }] } }
  raw: { bind: "127.0.0.1:%[4]d", protocol: tcp, pool: echo }
routes:
  - match: { path: /generation-%[5]d }
    respond: { status: 410 }
  - pool: app
pools:
  echo: { backends: [%[7]q] }
  app: { backends: [%[6]q], connections: { per_backend: 100000 } }
`, s.dir, s.at.web, s.at.tls, s.at.raw, n, s.backend.Addr, s.echo.Addr)
	return s.node.Configure(text)
}

// start runs a supervisor, which adopts running workers.
func (s *site) start() error {
	if err := s.node.Start(); err != nil {
		return err
	}
	return s.settle()
}

const settleTime = 60 * time.Second

// settle waits until two workers are ready and none drains.
func (s *site) settle() error { return s.node.AwaitReady(2) }

// refuse upgrades to a broken program, and verifies that the upgrade fails and lbd serves on.
func (s *site) refuse(k kind) error {
	path := filepath.Join(s.dir, "broken")
	text := "#!/bin/sh\n" + k.script + "\nexec " + s.node.Binary + " \"$@\"\n"
	if err := os.WriteFile(path, []byte(text), 0o755); err != nil {
		return err
	}
	err := s.node.BeginUpgrade(path)
	if k.served {
		return err
	}
	if err == nil {
		return fmt.Errorf("it was not refused")
	}
	return nil
}

// enough is the number of connections that a new worker has when it is killed.
const enough = 10

// dieHalfWay kills the first new worker of an upgrade while it receives connections.
func (s *site) dieHalfWay(l *load) error {
	boss := s.supervisor()
	before := rig.Children(boss)
	upgraded := make(chan error, 1)
	go func() { upgraded <- s.node.BeginUpgrade(s.node.Binary) }()
	for end := time.Now().Add(settleTime); time.Now().Before(end); {
		for _, pid := range rig.Children(boss) {
			cmd, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
			if slices.Contains(before, pid) || !bytes.Contains(cmd, []byte("\x00worker\x00")) {
				continue
			}
			if ports, _ := rig.ClientPorts(pid); len(ports) < enough {
				continue
			}
			return errors.Join(rig.KillWorker(pid, l.took), <-upgraded)
		}
		select {
		case err := <-upgraded:
			return err // the upgrade ended before a connection moved
		case <-time.After(time.Millisecond):
		}
	}
	return errors.New("no connection came to a new worker")
}

// supervisor returns the process ID of the current supervisor.
func (s *site) supervisor() (pid int) {
	text, _ := os.ReadFile(filepath.Join(s.dir, "run", "lock"))
	fmt.Sscan(string(text), &pid)
	return pid
}

// killSupervisor kills the supervisor and starts another one.
func (s *site) killSupervisor() error {
	pid := s.supervisor()
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
		return err
	}
	poll.Until(settleTime, time.Millisecond, func() bool { return syscall.Kill(pid, 0) != nil })
	return s.start()
}

func (s *site) reload(n int) error {
	if err := s.configure(n); err != nil {
		return err
	}
	return s.node.Change("/v1/config/reload", "")
}

func (p *place) tail() string { return rig.LogTail(p.log) }
