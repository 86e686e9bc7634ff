package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/testing/certtest"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// lab is a topology with all its programs running.
type lab struct {
	*world
	smoke bool
	echo  bool   // the nodes have a TCP listener as well
	nat   bool   // and NAT services; only the holders of the lifetime test start
	lbd   string // the binary, in a directory that workers can read
	load  *loadClient

	certificate string // as in settings
	proxy       string // the program on the nodes
	proxies     proxies
	short       bool // as in flags
}

// Timeouts.
const (
	startTime  = 60 * time.Second
	settleTime = 30 * time.Second
	calmTime   = 2 * time.Minute // for the consistency table, on slow machines as well
)

// open starts the backends, the nodes and the load's process, and waits until the nodes agree.
func open(ctx context.Context, w *world, f flags) (*lab, error) {
	l := &lab{
		world: w, smoke: f.smoke, echo: f.consistency > 0, lbd: w.path("lbd"), certificate: w.path("site"), proxy: cmp.Or(f.proxy, "lbd"),
	}
	if f.lifetime > 0 {
		l.smoke, l.echo, l.nat = true, true, true
	}
	if err := certtest.SelfSigned(24*time.Hour, "lab.example").Write(w.Dir, "site"); err != nil {
		return nil, err
	}
	if err := errors.Join(rig.Install(l.lbd, f.lbd), rig.Install(w.path("lbctl"), f.lbctl)); err != nil {
		return nil, err
	}
	if err := l.startOrigins(); err != nil {
		return nil, err
	}
	if err := l.startNodes(ctx); err != nil {
		return nil, err
	}
	return l, l.startLoad(ctx)
}

func (l *lab) startOrigins() error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	for _, m := range l.role("backend") {
		if err := l.start(m, m.Name, self, "origin", m.Name, fmt.Sprintf("%s:%d", m.address(), originPort)); err != nil {
			return err
		}
	}
	return nil
}

func (l *lab) startNodes(ctx context.Context) error {
	if l.proxy != "lbd" {
		return l.startPeers(ctx)
	}
	l.proxies = daemons{l}
	var key [32]byte
	rand.Read(key[:])
	if err := os.WriteFile(l.path("cluster.key"), []byte(hex.EncodeToString(key[:])+"\n"), 0o600); err != nil {
		return err
	}
	for _, m := range l.role("node") {
		if err := l.node(m).Configure(string(l.config(m))); err != nil {
			return err
		}
	}
	for _, m := range l.firstNodes() {
		if err := l.startNode(m); err != nil {
			return err
		}
	}
	return l.until(ctx, startTime, "the nodes agree", l.agreed)
}

// firstNodes returns the nodes that open starts.
func (l *lab) firstNodes() []machine {
	if l.nat {
		return l.role("node")[:holders]
	}
	return l.role("node")
}

func (l *lab) startNode(m machine) error {
	n := l.node(m)
	if err := n.Start(); err != nil {
		return err
	}
	l.running[m.Name] = n.Supervisor
	return nil
}

func (l *lab) startLoad(ctx context.Context) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	socket := l.path("load.sock")
	if err := l.start(l.byName("client"), "load", self, "load", socket, l.VIP.String()); err != nil {
		return err
	}
	l.load = newLoadClient(socket)
	return l.until(ctx, settleTime, "the load takes orders", func() error { return l.load.do("/flows", order{}, nil) })
}

// agreed returns nil when every node lists every node as ready and with the same epoch, with
// all workers ready and all backends up. The configurations always differ, because responses
// contain the node's name.
func (l *lab) agreed() error {
	nodes := l.firstNodes()
	for _, m := range nodes {
		s, err := l.node(m).Status()
		if err != nil {
			return fmt.Errorf("%s: %w", m.Name, err)
		}
		in := 0
		self := slices.IndexFunc(s.Nodes, func(n admin.Node) bool { return n.Self })
		if self < 0 {
			return fmt.Errorf("%s does not see itself", m.Name)
		}
		for _, n := range s.Nodes {
			if n.Ready && n.Listed && n.Weight > 0 && n.View == s.Nodes[self].View {
				in++
			}
		}
		switch {
		case in != len(nodes):
			return fmt.Errorf("%s sees %d of %d nodes ready, listed and of one view", m.Name, in, len(nodes))
		case len(s.ReadyWorkers()) != l.processes():
			return fmt.Errorf("%s: not all workers are ready: %+v", m.Name, s.Workers)
		case slices.ContainsFunc(s.Pools, func(p admin.Pool) bool { return p.Usable < p.Backends }):
			return fmt.Errorf("%s: not all backends are usable: %+v", m.Name, s.Pools)
		}
	}
	return nil
}

// until repeats check until it returns nil, at most for the given time.
func (l *lab) until(ctx context.Context, limit time.Duration, what string, check func() error) error {
	err := rig.Until(ctx, limit, func() error {
		if err := check(); err != nil {
			return fmt.Errorf("%s: %w", what, err)
		}
		return nil
	})
	if err != nil {
		return errors.Join(err, l.dead())
	}
	return nil
}

// dead returns an error for each program that ended without a command.
func (l *lab) dead() (err error) {
	for _, name := range slices.Sorted(maps.Keys(l.running)) {
		select {
		case <-l.running[name].Ended:
			err = errors.Join(err, fmt.Errorf("%s ended (%s):\n%s", name, l.running[name].ProcessState, rig.LogTail(l.path(name+".log"))))
		default:
		}
	}
	return err
}

// processes and threads of each node's workers.
func (l *lab) processes() int { return 2 }

func (l *lab) threads() int {
	if l.smoke {
		return 1
	}
	return 2
}

// invite prints commands for a lab that is kept.
func (l *lab) invite() {
	m := l.role("node")[0]
	fmt.Printf(`
The lab stays up until Ctrl-C. From another shell, as root:
  nsenter --net=%[1]s curl -i http://%[2]s/whoami
  %[3]s --addr %[4]s status
  %[3]s --addr %[4]s explain 'tcp %[5]s:40000 > %[2]s'
  ls %[6]s   # configurations and logs
`, filepath.Join(netnsDir, l.namespace(l.byName("client"))), l.VIP, l.node(m).LBCtl, l.node(m).Socket(),
		l.byName("client").address(), l.Dir)
}
