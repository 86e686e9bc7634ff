package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// A site is a cluster with its applications.
type site struct {
	dir      string
	ledger   *ledger
	random   *rand.Rand
	nodes    []*node
	gateway  *rig.Origin
	apps     []*application
	backends []*backend // all that were ever started
	pools    int        // counts the pools, to name them
	isShared bool
	drained  *node // gets neither requests nor commands; may be nil

	registering string // the name of the pool whose backends are registered instead of listed, if any
	commit      int    // appears in the text, so that a deploy changes it
}

type node struct {
	*rig.Node
	name, settings string
	web, raw       string // the addresses of its listeners
	source         string // the address from which it connects to backends

	inService sync.RWMutex // clients hold it for reading during a request, and a script for writing while the node is drained
}

// Command implements rig.Host. All nodes run on one host, so a variable gives each its own addresses.
func (n *node) Command(program string, args ...string) *exec.Cmd {
	c := exec.Command(program, args...)
	c.Env = append(os.Environ(), "WEB="+n.web, "RAW="+n.raw, "SOURCE="+n.source)
	return c
}

// An application is what one route or listener serves.
type application struct {
	name         string
	route        string // its keys other than the pool; empty for the TCP listener
	poolSettings string
	layout
}

// A layout is the part of the configuration that deploys change. A pool without a name does not exist.
type layout struct {
	live   pool
	canary pool // gets a share of the requests
	idle   pool // gets no requests
}

type pool struct {
	name     string
	backends []*backend
}

func (p pool) id(b *backend) string { return p.name + "/" + b.address }

func (p pool) with(more ...*backend) pool { return pool{p.name, slices.Concat(p.backends, more)} }

func (p pool) without(b *backend) pool {
	return pool{p.name, slices.DeleteFunc(slices.Clone(p.backends), func(other *backend) bool { return other == b })}
}

func (p pool) canServe() bool { return slices.ContainsFunc(p.backends, (*backend).canServe) }

func (l layout) listed() []*backend {
	return slices.Concat(l.live.backends, l.canary.backends, l.idle.backends)
}

const workers = 2

func (s *site) start(nodes int) (err error) {
	s.gateway, err = rig.HTTPOrigin(&http.Server{Handler: http.HandlerFunc(s.ledger.authorise)})
	if err != nil {
		return err
	}
	s.apps = []*application{
		{name: "shop", route: "match: { path: /shop }, filters: [cache]", poolSettings: "buffer: true, sticky: { cookie: s, drain_timeout: 1s },"},
		{name: "api", route: "match: { path: /api }, filters: [forward_auth: { pool: gateway, path: / }]"},
		{name: "calls", route: "match: { path: /grpc.health.v1.Health }", poolSettings: "protocol: grpc,"},
		{name: "raw"},
	}
	for _, a := range s.apps {
		a.live = s.newPool(a).with(s.newBackend(0), s.newBackend(0))
	}
	for _, program := range []string{"lbd", "lbctl", "lbd-store"} {
		err = errors.Join(err, rig.Install(filepath.Join(s.dir, program), filepath.Join(filepath.Dir(*binary), program)))
	}
	key, keyErr := exec.Command(filepath.Join(s.dir, "lbctl"), "cluster", "key", "new").Output()
	if err := errors.Join(err, keyErr, os.Chmod(s.dir, 0o755), os.WriteFile(filepath.Join(s.dir, "cluster.key"), key, 0o600),
		certtest.SelfSigned(30*24*time.Hour, "127.0.0.1").Write(s.dir, "site")); err != nil {
		return err
	}
	var gossip []string
	for range nodes {
		gossip = append(gossip, rig.FreeAddr())
	}
	for i := range nodes {
		if err := s.startNode(i, gossip); err != nil {
			return err
		}
	}
	return rig.Until(context.Background(), time.Minute, s.checkMembers)
}

func (s *site) startNode(i int, gossip []string) error {
	n := &node{name: fmt.Sprint("edge-", i+1), web: rig.FreeAddr(), raw: rig.FreeAddr(), source: fmt.Sprint("127.0.9.", i+1)}
	n.Node = rig.NewNode(filepath.Join(s.dir, "lbd"), filepath.Join(s.dir, n.name))
	n.Host = n
	n.settings = fmt.Sprintf(`node: { name: %s, address: 127.0.0.1, run_dir: %[2]s/run, data_dir: %[2]s/data }
workers: { processes: %d, threads: 1 }
fastpath: { mode: "off" }
cache: { memory: 16MiB }
`, n.name, n.Dir, workers)
	if len(gossip) > 1 {
		n.settings += fmt.Sprintf("cluster: { bind: %q, join: [\"%s\"], key_file: %s/cluster.key }\n", gossip[i], strings.Join(gossip, `", "`), s.dir)
	}
	if err := errors.Join(n.Configure(n.settings+s.objects()), n.Start()); err != nil {
		return err
	}
	s.nodes = append(s.nodes, n)
	return n.AwaitReady(workers)
}

func (s *site) checkMembers() error {
	for _, n := range s.nodes {
		out, err := n.CtlOutput("node", "list")
		if err != nil || len(s.nodes) > 1 && strings.Count(string(out), "in sync") < len(s.nodes) {
			return errors.Join(err, fmt.Errorf("%s lacks a peer:\n%s", n.name, out))
		}
	}
	return nil
}

func (s *site) stop() {
	for _, n := range s.nodes {
		n.Supervisor.Kill()
	}
	for _, b := range s.backends {
		b.kill()
	}
	if s.gateway != nil {
		s.gateway.Close()
	}
}

func (s *site) newPool(a *application) pool {
	s.pools++
	return pool{name: fmt.Sprint(a.name, "-", s.pools)}
}

func (s *site) newBackend(readyAfter time.Duration) *backend {
	b := &backend{address: rig.FreeAddr(), ledger: s.ledger}
	s.backends = append(s.backends, b)
	s.restart(b, readyAfter)
	return b
}

func (s *site) restart(b *backend, readyAfter time.Duration) {
	listensEarly := s.chance(2)
	log.Printf("  %s is ready in %v; answers 503 until then: %v", b.address, readyAfter, listensEarly)
	b.restart(readyAfter, listensEarly)
}

// objects returns the listeners, routes and pools of the configuration.
func (s *site) objects() string {
	listeners := fmt.Sprintf(`listeners:
  web: { bind: "${WEB}", protocol: https, http3: true, tls: { certificates: [{ cert: %[1]s/site.pem, key: %[1]s/site.key }] } }
`, s.dir)
	routes, pools := fmt.Sprintf("routes: # commit %d\n", s.commit), fmt.Sprintf("pools:\n  gateway: { backends: [%q] }\n", s.gateway.Addr)
	for _, a := range s.apps {
		switch {
		case a.route == "":
			listeners += fmt.Sprintf("  raw: { bind: \"${RAW}\", protocol: tcp, pool: %s }\n", a.live.name)
		case a.canary.name == "":
			routes += fmt.Sprintf("  - { %s, pool: %s }\n", a.route, a.live.name)
		default:
			routes += fmt.Sprintf("  - { %s, split: { %s: 60, %s: 40 }, promote: { release: %[3]s } }\n", a.route, a.live.name, a.canary.name)
		}
		for _, p := range []pool{a.live, a.canary, a.idle} {
			var addresses []string
			for _, b := range p.backends {
				if b.settings == "" {
					addresses = append(addresses, `"`+b.address+`"`)
				} else {
					addresses = append(addresses, fmt.Sprintf("{ address: %q, %s }", b.address, b.settings))
				}
			}
			backends := "backends: [" + strings.Join(addresses, ", ") + "]"
			if p.name == s.registering {
				backends = "register: { networks: 127.0.0.0/8, ports: 1024-65535 }"
			}
			if p.name != "" {
				pools += fmt.Sprintf("  %s: { %s bind: \"${SOURCE}\", check: { http: /health }, %s }\n", p.name, a.poolSettings, backends)
			}
		}
	}
	return listeners + routes + pools
}

// ctl runs a command on any node that is in service, and reports whether it has succeeded. See ctlOn.
func (s *site) ctl(mustSucceed bool, args ...string) bool {
	nodes := slices.DeleteFunc(slices.Clone(s.nodes), func(n *node) bool { return n == s.drained })
	return s.ctlOn(nodes[s.random.IntN(len(nodes))], mustSucceed, args...)
}

// awaitHealth waits until a node lists a backend with a health such as "busy".
func (s *site) awaitHealth(n *node, p pool, b *backend, health string) {
	err := rig.Until(context.Background(), time.Minute, func() error {
		out, err := n.CtlOutput("backend", "list", "--pool", p.name)
		for line := range strings.Lines(string(out)) {
			// The node's own view comes first, as in "down; up on edge-2".
			if rest, ok := strings.CutPrefix(line, p.id(b)+" "); ok && strings.HasPrefix(strings.TrimSpace(rest), health) {
				return nil
			}
		}
		return errors.Join(err, fmt.Errorf("%s does not list %s as %s:\n%s", n.name, b.address, health, out))
	})
	if err != nil {
		s.ledger.fault("%v", err)
	}
}

// ctlOn runs a command. Unless it must succeed, it may fail, but only for lack of a working backend.
func (s *site) ctlOn(n *node, mustSucceed bool, args ...string) bool {
	s.ledger.commands++
	err := n.Ctl(args...)
	switch text := fmt.Sprint(err); {
	case err == nil:
		log.Printf("  %s: %s", n.name, strings.Join(args, " "))
	case mustSucceed || !strings.Contains(text, "usable backend") && !strings.Contains(text, "has not passed its check"):
		s.ledger.fault("a command has failed for no reason: %v", err)
	default:
		s.ledger.rejected++
		log.Printf("  %v", err)
	}
	return err == nil
}

// change gives an application another layout, and reports whether lbd has accepted it. It uses the command, if there is one,
// with a shared configuration, and mostly does so for the backends in a single node's file.
func (s *site) change(a *application, next layout, command ...string) bool {
	old, isSafe := a.layout, next.live.canServe() || next.canary.canServe()
	a.layout = next
	for _, b := range next.listed() {
		b.setRemoved(time.Time{})
	}
	if !s.publish(isSafe, command) {
		a.layout = old
		return false
	}
	for _, b := range old.listed() {
		if !slices.Contains(next.listed(), b) {
			b.setRemoved(time.Now())
		}
	}
	return true
}

func (s *site) publish(mustSucceed bool, command []string) bool {
	editsFile := len(s.nodes) == 1 && command != nil && command[0] == "backend"
	if s.isShared && command != nil || editsFile && (s.registering != "" || slices.Contains(command, "--wait") || !s.chance(4)) {
		return s.ctl(mustSucceed, command...)
	}
	if s.isShared {
		file := filepath.Join(s.dir, "objects.yaml")
		s.write(file, s.objects())
		return s.ctl(mustSucceed, "config", "apply", "-f", file)
	}
	for i, n := range s.nodes {
		running, err := os.ReadFile(n.File)
		if err != nil {
			s.ledger.fault("%v", err)
		}
		s.write(n.File, n.settings+s.objects())
		if !s.ctlOn(n, mustSucceed || i > 0, "config", "reload") {
			s.write(n.File, string(running)) // otherwise lbd would not edit the file
			return false
		}
	}
	return true
}

func (s *site) write(file, text string) {
	if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
		s.ledger.fault("%v", err)
	}
}
