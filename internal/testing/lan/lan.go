// Package lan gives suites a network in which ARP, XDP and the loss of a host are real, which loopback cannot offer.
//
// The hosts are network namespaces on one bridge, 10.88.0.0/24, so it needs root. A suite describes its Site in a Plan,
// calls Visit, adds its backends, and calls Start. It operates the nodes through Node, and gets its clients from package flows.
package lan

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/cluster"
	"github.com/cirque-lb/lb/internal/testing/l4test"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/rig"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// Rights are what a LAN with nodes needs.
const Rights = testenv.BPF | testenv.Namespaces | testenv.Mounts | testenv.Sysctls

const mtu = 1600 // 1500 and the tunnel headers

// commandTime bounds a command on a node, which may wait for a drain.
const commandTime = 5 * time.Minute

// Nodes are the names of the nodes, in the order of their addresses.
var Nodes = []string{"edge-1", "edge-2", "edge-3"}

// LAN is a bridge with its hosts.
type LAN struct {
	Network *l4test.Network
	Bridge  *l4test.Namespace // its ports have the names of the hosts
	Dir     string            // has the binaries, and a directory and a log for each node
	Hosts   Hosts             // the kind of hosts that the Nodes run on; set it before Join
	Names   []string          // the nodes; Nodes by default

	// DefaultFastPath makes Install leave the choice of interfaces to lbd, and lets lbd start although XDP cannot attach.
	DefaultFastPath bool

	hosts map[string]*l4test.Namespace
	nodes map[string]*rig.Node
	key   cluster.Key
}

// New builds the bridge. The names of all namespaces begin with prefix. After an error, the caller
// closes the part that exists.
func New(prefix, lbd, lbctl string) (l *LAN, err error) {
	l, err = Empty(fmt.Sprint(prefix, "-", os.Getpid()))
	if err != nil {
		return l, err
	}
	err = errors.Join(rig.Install(l.Binary(), lbd), rig.Install(filepath.Join(l.Dir, "lbctl"), lbctl),
		rig.Install(l.Binary()+"-store", filepath.Join(filepath.Dir(lbd), "lbd-store")))
	if err != nil {
		return l, err
	}
	l.Bridge, err = l.Network.Namespace("lan")
	if err != nil {
		return l, err
	}
	return l, Command(l.Bridge, "ip", "link add br0 up type bridge")
}

// Empty is New without the bridge and the binaries, for a network that consists only of routed links. See NewHost and Uplink.
func Empty(prefix string) (l *LAN, err error) {
	l = &LAN{Network: l4test.New(prefix), Names: Nodes, key: cluster.NewKey()}
	l.hosts, l.nodes = map[string]*l4test.Namespace{}, map[string]*rig.Node{}
	if err := testenv.Check(Rights); err != nil {
		return l, err
	}
	l.Dir, err = os.MkdirTemp("", prefix+"-")
	if err != nil {
		return l, err
	}
	return l, os.Chmod(l.Dir, 0o755) // workers drop their privileges
}

// NewHost creates a host without links.
func (l *LAN) NewHost(name string) (*l4test.Namespace, error) {
	ns, err := l.Network.Namespace(name)
	if err != nil {
		return nil, err
	}
	n := rig.NewNode(l.Binary(), filepath.Join(l.Dir, name))
	n.Host, n.Timeout = ns, commandTime
	l.hosts[name], l.nodes[name] = ns, n
	return ns, nil
}

// Host returns the namespace of a host.
func (l *LAN) Host(name string) *l4test.Namespace { return l.hosts[name] }

// Uplink gives a host its own link to a router, and default routes over that link.
func (l *LAN) Uplink(kind Hosts, router, host l4test.End, mtu int) error {
	err := kind.Connect(l.Network, router, host, mtu)
	for _, gateway := range router.Address {
		err = errors.Join(err, Command(host.In, "ip", "route add default via %s", gateway.Addr()))
	}
	return err
}

// Binary returns the path of the copy of lbd, which workers without privileges can read.
func (l *LAN) Binary() string { return filepath.Join(l.Dir, "lbd") }

// Pins returns the directory for the maps in the kernel. Other runs on this machine have others.
func (l *LAN) Pins() string { return filepath.Join("/sys/fs/bpf", filepath.Base(l.Dir)) }

// Join connects a new host to the bridge. Connect turns on GRO at the port, without which the
// port drops the frames that XDP sends.
func (l *LAN) Join(name string, address int) (*l4test.Namespace, error) {
	ns, err := l.NewHost(name)
	if err != nil {
		return nil, err
	}
	port := l4test.End{In: l.Bridge, Name: name}
	err = l.kindOf(name).Connect(l.Network, port, end(ns, "eth0", Address(address).String()), mtu)
	if err == nil && l.kindOf(name) == TwoNetworks {
		err = ConnectPrivate(l.Network, port, ns, l.clusterAddress(address), mtu)
	}
	if err == nil {
		err = Command(l.Bridge, "ip", "link set %s master br0", name)
	}
	return ns, err
}

func (l *LAN) kindOf(host string) Hosts {
	if slices.Contains(l.Names, host) {
		return l.Hosts
	}
	return Plain
}

// clusterAddress returns the address of a node for gossip and tunnels.
func (l *LAN) clusterAddress(node int) netip.Addr {
	if l.Hosts == TwoNetworks {
		return netip.AddrFrom4([4]byte{10, 89, 0, byte(node)})
	}
	return Address(node)
}

// Install writes the settings of a node, with more sections such as announce.
func (l *LAN) Install(node string, address int, more string) error {
	dir := filepath.Join(l.Dir, node)
	fastPath := "required: true, interfaces: [eth0], "
	if l.DefaultFastPath {
		fastPath = ""
	}
	var seeds []string
	for i := range min(3, len(l.Names)) {
		seeds = append(seeds, fmt.Sprintf(`"%s:7946"`, l.clusterAddress(i+1)))
	}
	text := fmt.Sprintf(`
node: { name: %[1]s, data_dir: %[2]s/data, run_dir: %[2]s/run }
workers: { processes: 1, threads: 1 }
fastpath: { %[7]spins: %[3]s/%[1]s }
cluster: { bind: "%[4]s:7946", join: [%[6]s], key_file: %[2]s/key }
%[5]s
`, node, dir, l.Pins(), l.clusterAddress(address), more, strings.Join(seeds, ", "), fastPath)
	return errors.Join(l.Node(node).Configure(text), os.WriteFile(filepath.Join(dir, "key"), []byte(l.key.String()+"\n"), 0o600))
}

// Node returns the lbd of a host that has joined.
func (l *LAN) Node(host string) *rig.Node { return l.nodes[host] }

// PowerOn connects the link of a node, and starts lbd.
func (l *LAN) PowerOn(node string) error {
	if err := l.kindOf(node).SetLinks(l.Bridge, node, "up"); err != nil {
		return err
	}
	return l.Node(node).Start()
}

// CtlAll runs lbctl on all nodes at the same time.
func (l *LAN) CtlAll(args ...string) error {
	errs := make([]error, len(l.Names))
	var all sync.WaitGroup
	for i, n := range l.Names {
		all.Go(func() { errs[i] = l.Node(n).Ctl(args...) })
	}
	all.Wait()
	return errors.Join(errs...)
}

// Apply configures the whole cluster by one command.
func (l *LAN) Apply(objects string) error {
	file := filepath.Join(l.Dir, "site.yaml")
	return errors.Join(os.WriteFile(file, []byte(objects), 0o644), l.Node(l.Names[0]).Ctl("config", "apply", "-f", file))
}

// PowerOff cuts the link of a host, and ends all its processes.
func (l *LAN) PowerOff(host string) error {
	err := l.kindOf(host).SetLinks(l.Bridge, host, "down")
	KillProcesses(l.hosts[host])
	return err
}

// Close ends the processes of all hosts, and removes the network and Dir.
func (l *LAN) Close() error {
	if l.Dir == "" {
		return nil
	}
	for _, ns := range l.hosts {
		KillProcesses(ns)
	}
	return errors.Join(os.RemoveAll(l.Pins()), l.Network.Close(), os.RemoveAll(l.Dir))
}

// Command runs a program with the words of a formatted line. The error has its output.
func Command(in *l4test.Namespace, program, line string, a ...any) error {
	line = fmt.Sprintf(line, a...)
	if out, err := in.Command(program, strings.Fields(line)...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s %s: %w: %s", program, line, err, out)
	}
	return nil
}

// KillProcesses ends all other processes in the namespace, workers without a supervisor as well.
func KillProcesses(n *l4test.Namespace) {
	poll.Until(time.Second, 20*time.Millisecond, func() bool { // a supervisor may start a worker meanwhile
		pids := Processes(n)
		for _, pid := range pids {
			_ = syscall.Kill(pid, syscall.SIGKILL) // it may have ended
		}
		return len(pids) == 0
	})
}

// Processes lists the other processes in the namespace.
func Processes(n *l4test.Namespace) (pids []int) {
	out, _ := exec.Command("ip", "netns", "pids", n.Name).Output()
	for text := range strings.FieldsSeq(string(out)) {
		if pid, err := strconv.Atoi(text); err == nil && pid != os.Getpid() { // Namespace.Do may have moved the main thread
			pids = append(pids, pid)
		}
	}
	return pids
}
