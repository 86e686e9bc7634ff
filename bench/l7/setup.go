package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// The proxy under test has one core for itself; load and origin share another.
const proxyCore, loadCore = 0, 1

type bench struct {
	dir     string
	proxies map[string]*proxy
	started []*rig.Daemon
	logs    bool       // the proxies that start now write an access log
	beside  [][]string // the rows of the table with CPU times
	peaks   [][]string // the rows of the table with rates
	asked   int        // number of status requests to the origin
}

// proxy is one of the running programs.
type proxy struct {
	name  string
	ports map[string]int // by listener
	pid   int            // the root of its process tree
}

func (p *proxy) url(on string) string {
	scheme := "http"
	if on == onTLS || on == onRSA {
		scheme = "https"
	}
	return fmt.Sprintf("%s://127.0.0.1:%d", scheme, p.ports[on])
}

// served returns a proxy with free ports.
func served(name string, on ...string) *proxy {
	p := &proxy{name: name, ports: map[string]int{}}
	for _, kind := range on {
		p.ports[kind] = int(netip.MustParseAddrPort(rig.FreeAddr()).Port())
	}
	return p
}

// setUp starts the origin and every proxy that is installed. The caller closes
// the bench, also after an error.
func setUp(ctx context.Context, p plan) (*bench, error) {
	b, err := setUpOrigins()
	if err != nil {
		return b, err
	}
	err = errors.Join(b.startCompared(p), b.add(b.startRelay(ctx)), b.add(b.startLogging(p.lbd)))
	if err == nil && *pingora {
		err = b.addPingora(ctx)
	}
	return b, err
}

// startCompared starts the builds of lbd, and the peers that have an access log.
func (b *bench) startCompared(p plan) error {
	err := errors.Join(b.add(b.startLBD("lbd", p.lbd)), b.add(b.startNginx()), b.add(b.startHAProxy()), b.add(b.startH2O()))
	if err == nil && p.older != "" {
		err = b.add(b.startLBD(older, p.older))
	}
	return err
}

// startWithLogs is the start of a row in which those proxies write their logs.
func (b *bench) startWithLogs(_ context.Context, p plan) error {
	b.logs = true
	defer func() { b.logs = false }()
	return b.startCompared(p)
}

// setUpOrigins is setUp without proxies.
func setUpOrigins() (*bench, error) {
	dir, err := os.MkdirTemp("", "lbd-bench-")
	if err != nil {
		return &bench{}, err
	}
	b := &bench{dir: dir, proxies: map[string]*proxy{}}
	if os.Getuid() == 0 { // for workers and peers without privileges
		os.Chmod(dir, 0o755)
	}
	if err := b.certificates(); err != nil {
		return b, err
	}
	origin, err := b.startOrigin()
	if err != nil {
		return b, fmt.Errorf("origin (nginx, of the package nginx-light): %w", err)
	}
	b.proxies[origin.name] = origin
	return b, b.add(b.startRPCOrigin())
}

// add adds a started proxy to the comparison. It omits a proxy that is not installed.
func (b *bench) add(p *proxy, err error) error {
	if errors.Is(err, exec.ErrNotFound) {
		log.Printf("skipped: %v", err)
		return nil
	}
	if err != nil {
		return fmt.Errorf("%s: %w", p.name, err)
	}
	b.proxies[p.name] = p
	return nil
}

// end ends all started programs except the first ones.
func (b *bench) end(first int) {
	var all sync.WaitGroup
	for _, d := range b.started[first:] {
		all.Go(func() { d.Stop(5 * time.Second) })
	}
	all.Wait()
	b.started = b.started[:first]
}

func (b *bench) close() {
	b.end(0)
	if b.dir != "" {
		os.RemoveAll(b.dir)
	}
}

// lookPath finds a program in PATH or in /usr/sbin.
func lookPath(name string) (string, error) {
	path, err := exec.LookPath(name)
	if err == nil {
		return filepath.Abs(path)
	}
	if path, inSbin := exec.LookPath("/usr/sbin/" + name); inSbin == nil {
		return path, nil
	}
	return "", err
}

func (b *bench) file(name, content string) string {
	path := filepath.Join(b.dir, name)
	if err := os.WriteFile(path, []byte(content), 0o644); err != nil {
		log.Fatal(err)
	}
	return path
}

// cpuOf returns the CPU time of a process and its descendants.
func cpuOf(root int) rig.Usage {
	pids := rig.Family(root)
	return rig.Usage{Total: rig.CPUOf(pids), User: rig.UsageOf(pids).User}
}

// start runs a program on the given core until close, and waits for the ports of p.
func (b *bench) start(p *proxy, core int, command ...string) (*proxy, error) {
	path, err := lookPath(command[0])
	if err != nil {
		return p, err
	}
	c := rig.Pin(core, exec.Command(path, command[1:]...))
	c.Dir = b.dir
	output := filepath.Join(b.dir, fmt.Sprintf("%s.%d.log", filepath.Base(path), len(b.started)))
	started, err := rig.StartDaemon(c, output)
	if err != nil {
		return p, err
	}
	b.started = append(b.started, started)
	for _, port := range p.ports {
		if err := rig.AwaitListener(fmt.Sprint("127.0.0.1:", port)); err != nil {
			return p, fmt.Errorf("%w; its output:\n%s", err, rig.LogTail(output))
		}
	}
	p.pid = c.Process.Pid
	return p, nil
}
