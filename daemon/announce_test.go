package daemon

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cirque-lb/lb/cluster"
	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// lan has three nodes and a client on one bridge, without a router. The nodes reply for two
// VIPs.
type lan struct {
	*vipRack
	nic map[string]string // node by the MAC address of its interface
}

const (
	lanVIP  = "10.77.0.50"
	lanVIP6 = "fd00:77::50"
)

func newLAN(t *testing.T) *lan {
	t.Helper()
	testenv.Need(t, testenv.Network|testenv.BPF)
	testenv.NeedPrograms(t, "ethtool")
	l := &lan{&vipRack{t: t, hub: newNamespace(t)}, map[string]string{}}
	// Without an address of its own, the bridge has that of a port, and changes it when the port leaves.
	l.hub.do("ip link set lo up && ip link add br0 address 02:00:00:00:00:fe type bridge && ip addr add 10.77.0.254/24 dev br0 && ip addr add fd00:77::254/64 dev br0 nodad && ip link set br0 up && ethtool -K br0 tx off >/dev/null")
	return l
}

func (l *lan) startNodes() {
	l.t.Helper()
	key := cluster.NewKey()
	for i := range 3 {
		l.hosts = append(l.hosts, l.newNode(i, key))
	}
	l.start()
	l.until("the nodes are one cluster", l.apart)
}

// newNode returns a node with its interface and its configuration. A port of a bridge needs
// GRO to accept the frames that XDP sends.
func (l *lan) newNode(i int, key cluster.Key) *host {
	l.t.Helper()
	h, pins := namespaceHost(l.t, i)
	dir := h.dir
	mac := fmt.Sprintf("02:00:00:00:00:%02x", i+1)
	l.nic[mac] = h.name
	l.hub.do("ip link add p%d type veth peer name eth0 address %s netns %d && ip link set p%d master br0 up && ethtool -K p%d tx off gro on >/dev/null", i, mac, h.space.pid, i, i)
	h.space.do("ip link set lo up && ethtool -K eth0 gro on >/dev/null && ip addr add 10.77.0.%d/24 dev eth0 && ip addr add fd00:77::%d/64 dev eth0 nodad && ip link set eth0 up", i+1, i+1)
	h.enter = []string{"nsenter", "-n", "-t", fmt.Sprint(h.space.pid), "--"}
	text := fmt.Sprintf(`
node: { name: %[1]s, run_dir: %[3]s/run, data_dir: %[3]s/data }
workers: { processes: 1, threads: 1 }
announce: { l2: { interfaces: [eth0] } }
fastpath: { required: true, pins: %[4]s }
log: { access: "off" }
cluster: { name: lan, bind: "10.77.0.%[2]d:7946", join: ["10.77.0.1:7946"], key_file: %[3]s/key }
listeners: { web: { bind: "%[5]s:80" }, web6: { bind: "[%[6]s]:80" } }
routes: [{ respond: { status: 200, body: %[1]s } }]
`, h.name, i+1, dir, pins, lanVIP, lanVIP6)
	if err := errors.Join(os.WriteFile(h.file(), []byte(text), 0o600),
		os.WriteFile(filepath.Join(dir, "key"), []byte(key.String()+"\n"), 0o600)); err != nil {
		l.t.Fatal(err)
	}
	l.t.Cleanup(func() { h.killSupervisors(); h.killWorkers() })
	return h
}

// request sends a request, after the client has forgotten the MAC addresses of the VIPs. It
// returns the node that replied to the lookup, and the one that served.
func (l *lan) request(vip string) (found, served string, err error) {
	l.hub.do("ip neigh flush dev br0")
	ctx, cancel := context.WithTimeout(l.t.Context(), 5*time.Second)
	defer cancel()
	c, err := l.hub.dial(ctx, "tcp", net.JoinHostPort(vip, "80"))
	if err != nil {
		return "", "", err
	}
	defer c.Close()
	c.SetDeadline(time.Now().Add(5 * time.Second))
	fmt.Fprint(c, "GET / HTTP/1.0\r\n\r\n")
	response, err := io.ReadAll(c)
	_, body, _ := strings.Cut(string(response), "\r\n\r\n")
	return l.neighbour(vip), body, err
}

// neighbour returns the node whose MAC address the client has for a VIP.
func (l *lan) neighbour(vip string) string {
	out, _ := exec.Command("nsenter", "-n", "-t", fmt.Sprint(l.hub.pid), "--", "ip", "neigh", "show", vip).Output()
	if words := strings.Fields(string(out)); len(words) > 4 {
		return l.nic[words[4]]
	}
	return ""
}

// await waits until requests to both VIPs succeed, and returns the nodes that reply for them.
func (l *lan) await(what string, accept func(node string) bool) (owners [2]string) {
	l.t.Helper()
	began := time.Now()
	l.until(what, func() string {
		for i, vip := range []string{lanVIP, lanVIP6} {
			node, _, err := l.request(vip)
			if err != nil || !accept(node) {
				return fmt.Sprintf("%s: found %q, %v", vip, node, err)
			}
			owners[i] = node
		}
		return ""
	})
	l.t.Logf("%s after %s: %v", what, time.Since(began).Round(10*time.Millisecond), owners)
	return owners
}

func (l *lan) host(name string) *host {
	return l.hosts[slices.IndexFunc(l.hosts, func(h *host) bool { return h.name == name })]
}

func anyNode(node string) bool { return node != "" }

// settle waits until all nodes agree for some seconds about which node replies for each VIP.
func (l *lan) settle() (owners []string) {
	l.t.Helper()
	var since time.Time
	l.until("one node replies for each VIP", func() string {
		for _, h := range l.hosts {
			now := strings.Fields(l.repliers(h))
			if len(now) != 2 || strings.Contains(strings.Join(now, ""), "+") || !slices.Equal(now, owners) {
				owners, since = now, time.Now()
			}
		}
		if time.Since(since) < 3*time.Second {
			return fmt.Sprint(owners)
		}
		return ""
	})
	return owners
}

func (l *lan) repliers(h *host) string {
	var all []string
	for _, r := range h.status().VIPs {
		all = append(all, strings.Join(r.Nodes, "+"))
	}
	return strings.Join(all, " ")
}

func (l *lan) expect(what string, owners []string) {
	l.t.Helper()
	if now := l.settle(); !slices.Equal(now, owners) {
		l.t.Errorf("%s: the owners are %v, want %v", what, now, owners)
	}
}

func TestOneNodeRepliesForAVIPAndAllServeIt(t *testing.T) {
	t.Parallel()
	testenv.NeedThorough(t, "TestTheAddressOfAForeignHostStaysThere")
	l := newLAN(t)
	l.startNodes()
	l.await("the VIPs are found", anyNode)
	owners := l.settle()
	served := map[string]bool{}
	for range 40 {
		_, node, err := l.request(lanVIP)
		if err != nil {
			t.Fatal(err)
		}
		served[node] = true
	}
	if len(served) != 3 {
		t.Errorf("of three nodes, these served: %v", served)
	}

	drained := l.host(owners[0])
	if err := drained.api().DrainNode(t.Context(), admin.DrainRequest{Drain: true}, api.ChangeOptions{}); err != nil {
		t.Fatal(err)
	}
	l.await("another node has the VIPs of a drained one", func(node string) bool { return node != "" && node != drained.name })
	if err := drained.api().DrainNode(t.Context(), admin.DrainRequest{}, api.ChangeOptions{}); err != nil {
		t.Fatal(err)
	}
	l.expect("the node has its VIPs again", owners)

	cut := l.host(owners[0])
	l.hub.do("ip link set p%d nomaster", slices.Index(l.hosts, cut))
	l.expectTakeover("another node has the VIPs of one that is cut off", cut)
	if _, _, err := l.request(lanVIP); err != nil { // the client now has the MAC address of another node
		t.Error(err)
	}
	l.hub.do("ip link set p%d master br0", slices.Index(l.hosts, cut))
	l.expect("one node replies after the partition", owners)
	l.until("the client has the MAC address of the owner, without a lookup", func() string {
		return differentFrom(owners[0], l.neighbour(lanVIP))
	})

	dead := l.host(owners[0])
	dead.killSupervisors()
	dead.killWorkers()
	l.expectTakeover("another node has the VIPs of a dead one", dead)
}

// takeoverLimit is the longest time in which new connections to the VIPs may fail after the node
// that replies for them died, on a busy host. make e2e SUITE=edge measures the time.
const takeoverLimit = 20 * time.Second

// expectTakeover opens connections to the VIPs after a node died, until all succeed. Half of the
// clients have the MAC addresses of the VIPs, and the others look them up.
func (l *lan) expectTakeover(what string, dead *host) {
	l.t.Helper()
	var failed time.Duration // when the last failed attempt began
	var why error
	began := time.Now()
	for n := 0; time.Since(began) < failed+3*time.Second && failed < time.Minute; n++ {
		if n%4 == 0 {
			l.hub.do("ip neigh flush dev br0")
		}
		at := time.Since(began)
		if err := l.connect([]string{lanVIP, lanVIP6}[n%2]); err != nil {
			failed, why = at, err
		}
		time.Sleep(10 * time.Millisecond)
	}
	l.t.Logf("%s after %s; before: %v", what, failed.Round(10*time.Millisecond), why)
	if failed > takeoverLimit {
		l.t.Errorf("%s: connections failed for %s, want at most %s", what, failed, takeoverLimit)
	}
	for _, vip := range []string{lanVIP, lanVIP6} {
		if node, _, err := l.request(vip); err != nil || node == "" || node == dead.name {
			l.t.Errorf("%s: %q replied to a lookup of %s, %v", what, node, vip, err)
		}
	}
}

func (l *lan) connect(vip string) error {
	ctx, cancel := context.WithTimeout(l.t.Context(), 300*time.Millisecond) // before TCP repeats the SYN
	defer cancel()
	c, err := l.hub.dial(ctx, "tcp", net.JoinHostPort(vip, "80"))
	if err != nil {
		return err
	}
	return c.Close()
}

func differentFrom(want, got string) string {
	if got == want {
		return ""
	}
	return fmt.Sprintf("got %q, want %q", got, want)
}

func TestRepliesForAVIPContinueWithoutASupervisor(t *testing.T) {
	t.Parallel()
	testenv.NeedThorough(t, "TestTheAddressOfAForeignHostStaysThere")
	l := newLAN(t)
	l.startNodes()
	l.await("the VIPs are found", anyNode)
	owners := l.settle()
	owner := l.host(owners[0])
	for _, pid := range owner.supervisors() {
		syscall.Kill(pid, syscall.SIGKILL)
	}
	killed := time.Now()
	for range 20 {
		node, _, err := l.request(lanVIP)
		early := time.Since(killed) < 500*time.Millisecond // before another node replies as well
		if err != nil || early && node != owner.name {
			t.Errorf("%s after the supervisor of %s was killed: found %q, %v", time.Since(killed), owner.name, node, err)
		}
	}
	owner.daemon = owner.start()
	l.until("the nodes are one cluster again", l.apart)
	l.expect("the owner is the same", owners)

	done := make(chan error, 1)
	go func() { done <- owner.api().Upgrade(t.Context(), admin.UpgradeRequest{}, api.ChangeOptions{}) }()
	for lookups := 0; ; lookups++ {
		for _, vip := range []string{lanVIP, lanVIP6} {
			if _, _, err := l.request(vip); err != nil {
				t.Errorf("lookup %d of %s during an upgrade: %v", lookups, vip, err)
			}
		}
		select {
		case err := <-done:
			if err != nil {
				t.Errorf("the upgrade ended after %d lookups: %v", lookups, err)
			}
			return
		default:
		}
	}
}

func TestTheAddressOfAForeignHostStaysThere(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Parallel()
	l := newLAN(t)
	keepalived := newNamespace(t)
	l.hub.do("ip link add old type veth peer name eth0 address 02:00:00:00:00:99 netns %d && ip link set old master br0 up", keepalived.pid)
	keepalived.do("ip link set lo up && ip link set eth0 up && ip addr add %s/24 dev eth0 && ip addr add %s/64 dev eth0 nodad",
		lanVIP, lanVIP6)
	l.startNodes()
	l.until("the conflicts are reported", func() string {
		var problems []string
		for _, p := range l.hosts[0].status().Problems {
			if strings.HasPrefix(string(p.Subject), "VIP ") && strings.Contains(p.Text, "02:00:00:00:00:99") {
				problems = append(problems, string(p.Subject))
			}
		}
		return differentFrom("VIP "+lanVIP+" VIP "+lanVIP6, strings.Join(problems, " "))
	})
	if r := l.repliers(l.hosts[0]); strings.TrimSpace(r) != "" {
		t.Errorf("%s reply although another host has the addresses", r)
	}
	keepalived.do("ip addr flush dev eth0")
	l.await("the nodes have the VIPs", anyNode)
}

// The state of /readyz also decides about the weight, the replies to ARP and the routes of a node.
func TestANodeWhoseWorkersAllHangIsNotReady(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.start()
	status := func() admin.Status {
		found, _ := admin.Dial(s.socket()).Status(t.Context()) // until tries again
		return found
	}
	s.until("the node serves", func() bool { return status().State == "serving" })
	workers := status().Workers
	signal := func(which syscall.Signal) {
		for _, w := range workers {
			syscall.Kill(w.PID, which)
		}
	}
	signal(syscall.SIGSTOP)
	defer signal(syscall.SIGCONT)
	s.until("the node is not ready", func() bool { return status().State == "not ready" })
	signal(syscall.SIGCONT)
	s.until("the node serves again", func() bool { return status().State == "serving" })
}
