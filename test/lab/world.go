package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/testing/l4test"
	"github.com/cirque-lb/lb/internal/testing/lan"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// world is a topology made of namespaces, with the processes in them.
//
// Invariant: everything that it makes has its prefix, or is in its directory or namespaces, so
// that Close, or a later run, can remove all of it.
type world struct {
	*topology
	*lan.LAN
	prefix  string
	running map[string]*rig.Daemon // by name
}

func newWorld(t *topology, prefix string) (*world, error) {
	network, err := lan.Empty(prefix)
	if err != nil {
		return nil, errors.Join(err, network.Close())
	}
	return &world{topology: t, LAN: network, prefix: prefix, running: map[string]*rig.Daemon{}}, nil
}

func (w *world) namespace(m machine) string { return w.prefix + "-" + m.Name }

func (w *world) path(elements ...string) string {
	return filepath.Join(append([]string{w.Dir}, elements...)...)
}

// build makes the namespaces, links and routes, and sets the kernel's parameters.
func (w *world) build() error {
	for _, m := range w.Machines {
		if _, err := os.Stat(filepath.Join(netnsDir, w.namespace(m))); err == nil {
			return fmt.Errorf("namespace %s exists: another lab runs, or one was cut short (remove it by `go run ./test/lab -down`)",
				w.namespace(m))
		}
	}
	steps := []func() error{w.mountBPF, w.makeNamespaces, w.makeLinks, w.setMachines, func() error { return w.announce(0) }}
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

// mountBPF mounts bpffs for the pins. Without it the lab runs, and lbd reports the reason.
func (w *world) mountBPF() error {
	const bpffs = "/sys/fs/bpf"
	var fs unix.Statfs_t
	if unix.Statfs(bpffs, &fs) == nil && fs.Type == unix.BPF_FS_MAGIC {
		return nil
	}
	if err := unix.Mount("bpf", bpffs, "bpf", 0, "mode=0700"); err != nil {
		fmt.Printf("no bpffs, so no fast path: %v\n", err)
	}
	return nil
}

func (w *world) makeLinks() error {
	for _, m := range w.Machines {
		if m.Role == "router" {
			continue
		}
		mtu, kind := 1500, lan.Plain
		if m.Role == "node" {
			mtu, kind = w.MTU, w.kind
		}
		own := l4test.End{In: w.Host(m.Name), Name: m.uplink(), Address: m.cidr(m.address())}
		router := l4test.End{In: w.Host(w.router().Name), Name: m.downlink(), Address: m.cidr(m.gateway())}
		if err := w.Uplink(kind, router, own, mtu); err != nil {
			return err
		}
		if kind == lan.TwoNetworks {
			if err := lan.ConnectPrivate(w.Network, router, own.In, w.clusterAddress(m), mtu); err != nil {
				return err
			}
		}
	}
	return nil
}

// setLinks sets all links of a node "up" or "down".
func (w *world) setLinks(m machine, state string) error {
	return w.kind.SetLinks(w.Host(w.router().Name), m.downlink(), state)
}

// sysctls are the parameters of the kernel by role. They omit IPv6, so that the lab runs without it.
var sysctls = map[string]map[string]string{
	// Policy 1 would use the sender's skb->hash, which a veth preserves, and which changes with every
	// retransmission. 0x37 selects the addresses, the protocol and the ports.
	"router": {"net.ipv4.ip_forward": "1", "net.ipv4.conf.all.rp_filter": "0", "net.ipv4.conf.default.rp_filter": "0",
		"net.ipv4.fib_multipath_hash_policy": "3", "net.ipv4.fib_multipath_hash_fields": "0x37"},
	// The client opens tens of thousands of connections from one address.
	"client": {"net.ipv4.ip_local_port_range": "1024 65535", "net.ipv4.ip_local_reserved_ports": "2000-2999", "net.ipv4.tcp_tw_reuse": "1"},
	"node":   {"net.core.somaxconn": "4096", "net.ipv4.conf.all.rp_filter": "0"},
}

func (w *world) setMachines() (err error) {
	for _, m := range w.Machines {
		for name, value := range sysctls[m.Role] {
			err = errors.Join(err, w.Host(m.Name).Sysctl(name, value))
		}
	}
	return err
}

// announce routes the VIP at equal cost to all nodes except the given ones. A shift moves every
// flow to another next hop, as the reconvergence of a real router can.
func (w *world) announce(shift int, without ...string) error {
	var hops strings.Builder
	nodes := slices.DeleteFunc(w.role("node"), func(m machine) bool { return slices.Contains(without, m.Name) })
	for i := range nodes {
		fmt.Fprintf(&hops, " nexthop via %s", nodes[(i+shift)%len(nodes)].address())
	}
	return w.ip(w.router(), "route replace %s/32%s", w.VIP.Addr(), hops.String())
}

// start runs a program on a machine; its output goes to a log.
func (w *world) start(m machine, name string, argv ...string) error {
	return w.startCommand(m, name, exec.Command(argv[0], argv[1:]...))
}

func (w *world) startCommand(m machine, name string, cmd *exec.Cmd) error {
	var p *rig.Daemon
	if err := w.Host(m.Name).Do(func() (err error) { p, err = rig.StartDaemon(cmd, w.path(name+".log")); return err }); err != nil {
		return fmt.Errorf("start %s: %w", name, err)
	}
	w.running[name] = p
	return nil
}

// kill sends SIGKILL to a process that start began, and waits for its end.
func (w *world) kill(name string) error {
	p := w.running[name]
	if p == nil {
		return fmt.Errorf("kill %s: not running", name)
	}
	delete(w.running, name)
	return p.End(syscall.SIGKILL, settleTime)
}

// demolish removes the remains of another run: the namespaces whose names begin with the prefix, their processes, the
// pins and the files.
func demolish(prefix string) error {
	var errs []error
	names, _ := filepath.Glob(filepath.Join(netnsDir, prefix+"-*"))
	for _, path := range names {
		lan.KillProcesses(&l4test.Namespace{Name: filepath.Base(path)})
		errs = append(errs, netns.DeleteNamed(filepath.Base(path)))
	}
	for _, parent := range []string{"/sys/fs/bpf", os.TempDir()} {
		dirs, _ := filepath.Glob(filepath.Join(parent, prefix+"-*"))
		for _, dir := range dirs {
			errs = append(errs, os.RemoveAll(dir))
		}
	}
	return errors.Join(errs...)
}

// byName finds a machine.
func (t *topology) byName(name string) machine {
	i := slices.IndexFunc(t.Machines, func(m machine) bool { return m.Name == name })
	return t.Machines[i]
}

const netnsDir = "/run/netns"

// ip runs iproute2 on a machine, with the arguments of a format string.
func (w *world) ip(m machine, line string, a ...any) error {
	return lan.Command(w.Host(m.Name), "ip", line, a...)
}

func (w *world) makeNamespaces() error {
	for _, m := range w.Machines {
		if _, err := w.NewHost(m.Name); err != nil {
			return err
		}
	}
	return nil
}
