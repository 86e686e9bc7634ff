package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/bench/rig"
	"github.com/cirque-lb/lb/cluster"
	"github.com/cirque-lb/lb/l4/l4test"
)

const (
	vip       = "10.88.0.50"
	origin    = "10.88.0.100:8080" // at the client
	startTime = 90 * time.Second   // until the nodes serve, on a busy machine as well
	mtu       = 1600               // 1500 and the tunnel headers
)

// site is a bridge with three nodes and a client.
type site struct {
	network       *l4test.Network
	ca            *authority
	lan, client   *l4test.Namespace
	nodes         []*node
	router        *router // nil: the client is on the bridge
	bfd           bool    // between the router and the nodes
	static        bool    // the VIPs have static routes, and the nodes do not announce them
	vip, origin   string  // the origin runs at the client
	dir           string
	binary, lbctl string
}

// node is a host that runs lbd.
type node struct {
	*l4test.Namespace
	name, dir string
	daemon    *exec.Cmd
	ended     chan struct{} // closed when the daemon has exited
}

// newSite builds the network, with a router if it is named. After an error, the caller closes
// the part that exists.
func newSite(lbd, lbctl, router string) (*site, error) {
	s := &site{network: l4test.New(fmt.Sprint("cirque-edge-", os.Getpid())), vip: vip, origin: origin}
	var err error
	if s.dir, err = os.MkdirTemp("", "cirque-edge-"); err != nil {
		return s, err
	}
	if s.lbctl, err = filepath.Abs(lbctl); err != nil {
		return s, err
	}
	s.binary = filepath.Join(s.dir, "lbd") // workers without privileges can read it there
	text, err := os.ReadFile(lbd)
	if err != nil {
		return s, fmt.Errorf("%w (run make build first)", err)
	}
	if err := errors.Join(os.Chmod(s.dir, 0o755), os.WriteFile(s.binary, text, 0o755)); err != nil {
		return s, err
	}
	if s.lan, err = s.network.Namespace("lan"); err != nil {
		return s, err
	}
	if err := command(s.lan, "ip", "link add br0 up type bridge"); err != nil {
		return s, err
	}
	if router == "" {
		s.client, err = s.join("client", 100)
	} else {
		err = s.route(router)
	}
	if err != nil {
		return s, err
	}
	for i := range 3 {
		n := &node{name: fmt.Sprintf("edge-%d", i+1)}
		if n.Namespace, err = s.join(n.name, i+1); err != nil {
			return s, err
		}
		if router != "" {
			if err := command(n.Namespace, "ip", "route add default via "+routerLAN); err != nil {
				return s, err
			}
		}
		n.dir = filepath.Join(s.dir, n.name)
		s.nodes = append(s.nodes, n)
	}
	return s, nil
}

// pins returns the directory for the maps in the kernel. Other runs on this machine have others.
func (s *site) pins() string { return filepath.Join("/sys/fs/bpf", filepath.Base(s.dir)) }

// join connects a new host to the bridge. Connect turns on GRO at the port, without which the
// port drops the frames that XDP sends.
func (s *site) join(name string, address int) (*l4test.Namespace, error) {
	ns, err := s.network.Namespace(name)
	if err != nil {
		return nil, err
	}
	own := netip.MustParsePrefix(fmt.Sprintf("10.88.0.%d/24", address))
	err = s.network.Connect(l4test.End{In: s.lan, Name: name}, l4test.End{In: ns, Name: "eth0", Address: []netip.Prefix{own}}, mtu)
	if err == nil {
		err = command(s.lan, "ip", "link set %s master br0", name)
	}
	return ns, err
}

func command(in *l4test.Namespace, program, line string, a ...any) error {
	line = fmt.Sprintf(line, a...)
	if out, err := in.Command(program, strings.Fields(line)...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s %s: %w: %s", program, line, err, out)
	}
	return nil
}

// start runs lbd on all nodes, and configures them by one command.
func (s *site) start(ctx context.Context) error {
	key := cluster.NewKey().String() + "\n"
	announce := "l2: { interfaces: [eth0] }"
	if s.router != nil {
		announce = fmt.Sprintf("bgp: { as: 65011, peers: [{ address: %s, as: 65000, bfd: %t }] }", routerLAN, s.bfd)
	}
	if s.static {
		announce = ""
	}
	for i, n := range s.nodes {
		text := fmt.Sprintf(`
node: { name: %[1]s, data_dir: %[2]s/data, run_dir: %[2]s/run }
workers: { processes: 1, threads: 1 }
fastpath: { required: true, interfaces: [eth0], pins: %[3]s/%[1]s }
announce: { %[5]s }
cluster: { bind: "10.88.0.%[4]d:7946", join: ["10.88.0.1:7946", "10.88.0.2:7946", "10.88.0.3:7946"], key_file: %[2]s/key }
log: { access: "off" }
`, n.name, n.dir, s.pins(), i+1, announce)
		if err := errors.Join(os.Mkdir(n.dir, 0o755), os.WriteFile(filepath.Join(n.dir, "key"), []byte(key), 0o600), os.WriteFile(n.file(), []byte(text), 0o644), s.run(n)); err != nil {
			return err
		}
	}
	for _, n := range s.nodes {
		if err := rig.Until(ctx, startTime, func() error { return s.ctl(n, "config", "adopt") }); err != nil {
			return err
		}
	}
	return nil
}

// configure describes the whole site by one command, and returns when all nodes serve it with a
// certificate from the CA.
func (s *site) configure(ctx context.Context) error {
	objects := filepath.Join(s.dir, "site.yaml")
	text := fmt.Sprintf(`
acme: { directory: "https://%s:14000/dir", ca: %s }
listeners:
  web: { bind: "%[3]s:80" }
  tls: { bind: "%[3]s:443", protocol: https, tls: { certificates: [{ acme: [%[4]s] }] } }
routes: [{ pool: origin }]
pools: { origin: { backends: ["%[5]s"] } }
`, caAddress, s.ca.file, s.vip, strings.Join(names, ", "), s.origin)
	if err := os.WriteFile(objects, []byte(text), 0o644); err != nil {
		return err
	}
	began := time.Now()
	if err := s.ctl(s.nodes[0], "config", "apply", "-f", objects); err != nil {
		return err
	}
	err := rig.Until(ctx, startTime, func() error {
		for _, name := range names {
			if _, _, err := s.get(name); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	fmt.Printf("https://%s/ had a certificate %s after the configuration\n", names[0], time.Since(began).Round(10*time.Millisecond))
	return errors.Join(rig.Until(ctx, startTime, s.ready), s.checkOrders(1))
}

func (n *node) file() string { return filepath.Join(n.dir, "lbd.yaml") }

// status is the part of `lbctl status -o json` that the test uses.
type status struct {
	Nodes []struct{ Name, State string }
	VIPs  []struct{ Nodes []string }

	Routers []struct{ VIPs []string }
}

func (s *site) status(n *node) (found status, err error) {
	out, err := exec.Command(s.lbctl, "--addr", n.socket(), "status", "-o", "json").Output()
	if json.Unmarshal(out, &found) == nil { // the exit code reports problems
		return found, nil
	}
	return found, fmt.Errorf("lbctl status on %s: %w", n.name, err)
}

func (n *node) socket() string { return filepath.Join(n.dir, "run", "lbd.sock") }

func (s *site) run(n *node) error {
	log, err := os.OpenFile(filepath.Join(n.dir, "log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer log.Close()
	n.daemon = n.Command(s.binary, "run", "-c", n.file())
	n.daemon.Stdout, n.daemon.Stderr = log, log
	if err := n.daemon.Start(); err != nil {
		return err
	}
	ended := make(chan struct{})
	n.ended = ended
	go func() {
		_ = n.daemon.Wait()
		close(ended)
	}()
	return nil
}

// printLogs prints the end of each node's log, which close removes.
func (s *site) printLogs() {
	for _, n := range s.nodes {
		text, _ := os.ReadFile(filepath.Join(n.dir, "log")) // a node that never ran has none
		lines := strings.SplitAfter(string(text), "\n")
		fmt.Printf("log of %s:\n%s", n.name, strings.Join(lines[max(0, len(lines)-40):], ""))
	}
}

func (s *site) ctl(n *node, args ...string) error {
	out, err := exec.Command(s.lbctl, append([]string{"--addr", n.socket()}, args...)...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("lbctl %s on %s: %w: %s", strings.Join(args, " "), n.name, err, out)
	}
	return nil
}

// ready returns nil when every node lists three serving nodes, and one that answers ARP.
func (s *site) ready() error {
	if s.router != nil {
		if hops := s.router.hops(); len(hops) != len(s.nodes) {
			return fmt.Errorf("the router sends the VIP to %v", hops)
		}
	}
	for _, n := range s.nodes {
		status, err := s.status(n)
		if err != nil {
			return err
		}
		serving := 0
		for _, other := range status.Nodes {
			if other.State == "serving" {
				serving++
			}
		}
		if serving != len(s.nodes) || s.router == nil && !s.static && (len(status.VIPs) != 1 || len(status.VIPs[0].Nodes) != 1) {
			found, _ := json.Marshal(status.VIPs)
			return fmt.Errorf("%s finds %d serving nodes and the VIPs %s", n.name, serving, found)
		}
	}
	return nil
}

// owner returns the node that answers ARP for the VIP.
func (s *site) owner() (*node, error) {
	status, err := s.status(s.nodes[0])
	if err != nil {
		return nil, err
	}
	for _, n := range s.nodes {
		if len(status.VIPs) == 1 && len(status.VIPs[0].Nodes) > 0 && status.VIPs[0].Nodes[0] == n.name {
			return n, nil
		}
	}
	return nil, errors.New("no node answers ARP for the VIP")
}

// kill ends all processes of a node, as a power failure does.
func (s *site) kill(n *node) error {
	err := command(s.lan, "ip", "link set %s down", n.name)
	killProcesses(n.Namespace)
	return err
}

// killProcesses ends all processes in the namespace, workers without a supervisor as well.
func killProcesses(n *l4test.Namespace) {
	for range 20 {
		out, _ := exec.Command("ip", "netns", "pids", n.Name).Output()
		pids := strings.Fields(string(out))
		if len(pids) == 0 {
			return
		}
		for _, text := range pids {
			var pid int
			if _, err := fmt.Sscan(text, &pid); err == nil {
				_ = syscall.Kill(pid, syscall.SIGKILL) // it may have ended
			}
		}
		time.Sleep(50 * time.Millisecond)
	}
}

func (s *site) close() error {
	if s.ca != nil {
		s.ca.close()
	}
	for _, n := range s.nodes {
		killProcesses(n.Namespace)
	}
	if s.router != nil {
		killProcesses(s.router.Namespace)
	}
	return errors.Join(os.RemoveAll(s.pins()), s.network.Close(), os.RemoveAll(s.dir))
}
