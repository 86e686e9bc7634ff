// Package lan runs a cluster of three nodes in network namespaces on one bridge, 10.88.0.0/24.
// The nodes have the addresses 1 to 3. It needs root. Start at New.
package lan

import (
	"encoding/json"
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
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/l4/l4test"
)

const mtu = 1600 // 1500 and the tunnel headers

// Nodes are the names of the nodes, in the order of their addresses.
var Nodes = []string{"edge-1", "edge-2", "edge-3"}

// LAN is a bridge with its hosts.
type LAN struct {
	Network *l4test.Network
	Bridge  *l4test.Namespace // its ports have the names of the hosts
	Dir     string            // has a directory for each node
	Hosts   Hosts             // of the Nodes; set it before Join

	hosts   map[string]*l4test.Namespace
	daemons map[string]Daemon
	key     cluster.Key
	lbctl   string
}

// New builds the bridge. The names of all namespaces begin with prefix. After an error, the caller
// closes the part that exists.
func New(prefix, lbd, lbctl string) (l *LAN, err error) {
	l = &LAN{Network: l4test.New(fmt.Sprint(prefix, "-", os.Getpid())), key: cluster.NewKey()}
	l.hosts, l.daemons = map[string]*l4test.Namespace{}, map[string]Daemon{}
	if l.Dir, err = os.MkdirTemp("", prefix+"-"); err != nil {
		return l, err
	}
	if l.lbctl, err = filepath.Abs(lbctl); err != nil {
		return l, err
	}
	for to, from := range map[string]string{l.Binary(): lbd, l.Binary() + "-store": filepath.Join(filepath.Dir(lbd), "lbd-store")} {
		text, err := os.ReadFile(from)
		if err != nil {
			return l, fmt.Errorf("%w (run make build first)", err)
		}
		if err := errors.Join(os.Chmod(l.Dir, 0o755), os.WriteFile(to, text, 0o755)); err != nil {
			return l, err
		}
	}
	if l.Bridge, err = l.Network.Namespace("lan"); err != nil {
		return l, err
	}
	return l, Command(l.Bridge, "ip", "link add br0 up type bridge")
}

// Binary returns the path of the copy of lbd, which workers without privileges can read.
func (l *LAN) Binary() string { return filepath.Join(l.Dir, "lbd") }

// pins returns the directory for the maps in the kernel. Other runs on this machine have others.
func (l *LAN) pins() string { return filepath.Join("/sys/fs/bpf", filepath.Base(l.Dir)) }

// Join connects a new host to the bridge. Connect turns on GRO at the port, without which the
// port drops the frames that XDP sends.
func (l *LAN) Join(name string, address int) (*l4test.Namespace, error) {
	ns, err := l.Network.Namespace(name)
	if err != nil {
		return nil, err
	}
	l.hosts[name] = ns
	own := netip.MustParsePrefix(fmt.Sprintf("10.88.0.%d/24", address))
	port := l4test.End{In: l.Bridge, Name: name}
	err = l.kindOf(name).Connect(l.Network, port, l4test.End{In: ns, Name: "eth0", Address: []netip.Prefix{own}}, mtu)
	if err == nil && l.kindOf(name) == TwoNetworks {
		err = ConnectPrivate(l.Network, port, ns, l.clusterAddress(address), mtu)
	}
	if err == nil {
		err = Command(l.Bridge, "ip", "link set %s master br0", name)
	}
	return ns, err
}

func (l *LAN) kindOf(host string) Hosts {
	if slices.Contains(Nodes, host) {
		return l.Hosts
	}
	return Plain
}

// clusterAddress returns the address of a node for gossip and tunnels.
func (l *LAN) clusterAddress(node int) netip.Addr {
	if l.Hosts == TwoNetworks {
		return netip.AddrFrom4([4]byte{10, 89, 0, byte(node)})
	}
	return netip.AddrFrom4([4]byte{10, 88, 0, byte(node)})
}

// Install writes the settings of a node, with more sections such as announce.
func (l *LAN) Install(node string, address int, more string) error {
	dir := filepath.Join(l.Dir, node)
	text := fmt.Sprintf(`
node: { name: %[1]s, data_dir: %[2]s/data, run_dir: %[2]s/run }
workers: { processes: 1, threads: 1 }
fastpath: { required: true, interfaces: [eth0], pins: %[3]s/%[1]s }
cluster: { bind: "%[4]s:7946", join: ["%[6]s:7946", "%[7]s:7946", "%[8]s:7946"], key_file: %[2]s/key }
%[5]s
`, node, dir, l.pins(), l.clusterAddress(address), more, l.clusterAddress(1), l.clusterAddress(2), l.clusterAddress(3))
	return errors.Join(os.Mkdir(dir, 0o755), os.WriteFile(filepath.Join(dir, "key"), []byte(l.key.String()+"\n"), 0o600),
		os.WriteFile(filepath.Join(dir, "lbd.yaml"), []byte(text), 0o644))
}

// A Daemon is a program that Start has started.
type Daemon struct {
	*exec.Cmd
	Ended <-chan struct{} // closed when it has exited
}

// Daemon returns the last lbd that PowerOn has started on a node.
func (l *LAN) Daemon(node string) Daemon { return l.daemons[node] }

// PowerOn connects the link of a node, and starts lbd.
func (l *LAN) PowerOn(node string) (err error) {
	if err := l.kindOf(node).SetLinks(l.Bridge, node, "up"); err != nil {
		return err
	}
	d := Daemon{Cmd: l.hosts[node].Command(l.Binary(), "run", "-c", filepath.Join(l.Dir, node, "lbd.yaml"))}
	d.Ended, err = Start(d.Cmd, filepath.Join(l.Dir, node+".log"))
	l.daemons[node] = d
	return err
}

// Start starts a program whose output is appended to a file. The channel is closed when it has exited.
func Start(c *exec.Cmd, file string) (<-chan struct{}, error) {
	log, err := os.OpenFile(file, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return nil, err
	}
	defer log.Close()
	c.Stdout, c.Stderr = log, log
	if err := c.Start(); err != nil {
		return nil, err
	}
	ended := make(chan struct{})
	go func() {
		_ = c.Wait()
		close(ended)
	}()
	return ended, nil
}

// Ctl runs lbctl on a node.
func (l *LAN) Ctl(node string, args ...string) error {
	if out, err := l.CtlCommand(node, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("lbctl %s on %s: %w: %s", strings.Join(args, " "), node, err, out)
	}
	return nil
}

// CtlAll runs lbctl on all nodes at the same time.
func (l *LAN) CtlAll(args ...string) error {
	errs := make([]error, len(Nodes))
	var all sync.WaitGroup
	for i, n := range Nodes {
		all.Go(func() { errs[i] = l.Ctl(n, args...) })
	}
	all.Wait()
	return errors.Join(errs...)
}

// Apply configures the whole cluster by one command.
func (l *LAN) Apply(objects string) error {
	file := filepath.Join(l.Dir, "site.yaml")
	return errors.Join(os.WriteFile(file, []byte(objects), 0o644), l.Ctl(Nodes[0], "config", "apply", "-f", file))
}

// CopyLogs copies the files *.log of a directory to another one, which it creates.
func CopyLogs(to, from string) error {
	logs, _ := filepath.Glob(filepath.Join(from, "*.log"))
	err := os.MkdirAll(to, 0o755)
	for _, file := range logs {
		text, unread := os.ReadFile(file)
		err = errors.Join(err, unread, os.WriteFile(filepath.Join(to, filepath.Base(file)), text, 0o644))
	}
	return err
}

// Status decodes the output of `lbctl status -o json` into a structure.
func (l *LAN) Status(node string, into any) error {
	out, err := l.CtlCommand(node, "status", "-o", "json").Output()
	if invalid := json.Unmarshal(out, into); invalid != nil { // the exit code also reports problems
		return fmt.Errorf("lbctl status on %s: %w", node, errors.Join(err, invalid))
	}
	return nil
}

// CtlCommand prepares lbctl for a node.
func (l *LAN) CtlCommand(node string, args ...string) *exec.Cmd {
	return exec.Command(l.lbctl, append([]string{"--addr", l.Socket(node)}, args...)...)
}

// Socket returns the path of a node's admin socket.
func (l *LAN) Socket(node string) string { return filepath.Join(l.Dir, node, "run", "lbd.sock") }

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
	return errors.Join(os.RemoveAll(l.pins()), l.Network.Close(), os.RemoveAll(l.Dir))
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
