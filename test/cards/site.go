package main

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/cirque-lb/lb/internal/netdev"
	"github.com/cirque-lb/lb/internal/testing/l4test"
	"github.com/cirque-lb/lb/internal/testing/lan"
	"github.com/cirque-lb/lb/internal/testing/poll"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

const patience = time.Minute // by the clock of the guest, which counts instructions

var (
	nodeAddress    = netip.MustParseAddr("10.88.0.1")
	backendAddress = netip.MustParseAddr("10.88.0.21")
	vip            = netip.MustParseAddr("10.88.0.50")
	ports          = map[string]uint16{"listener": 80, "nat": 81, "gue": 82, "ipip": 83, "l2": 84}
)

// site is a switch with the backend. The client is the bridge of the switch.
type site struct {
	*lan.LAN
	backend *l4test.Namespace
}

// newSite uses only the cards that the setups need, so the machine may lack the others.
func newSite(setups []setup) (s *site, err error) {
	s = new(site)
	s.LAN, err = lan.New("cards", *lbd, filepath.Join(filepath.Dir(*lbd), "lbctl"))
	if err != nil {
		return nil, err
	}
	s.backend, err = s.Network.Namespace("backend")
	if err != nil {
		return nil, err
	}
	uses := func(card int) bool {
		return slices.ContainsFunc(setups, func(one setup) bool { return one.card == card })
	}
	for card := backendCard; card < fixedGRO; card++ {
		if card != backendCard && !uses(card) {
			continue
		}
		if err := move(1, card, s.Bridge, portOf(card)); err != nil {
			return nil, err
		}
	}
	errs := []error{move(0, backendCard, s.backend, "eth0")}
	if uses(igb) { // for spreadsTunnel; the default is one queue per CPU
		errs = append(errs, lan.Command(s.backend, "ethtool", "-L eth0 combined 2"))
	}
	errs = append(errs,
		ip(s.backend, "link set eth0 mtu 9000 up", "address add "+backendAddress.String()+"/24 dev eth0"),
		ip(s.Bridge, "link set "+portOf(backendCard)+" mtu 9000 master br0 up", "address add 10.88.0.100/24 dev br0"),
		awaitCarrier(s.backend))
	for _, port := range ports {
		_, err := s.backend.ServeEcho(netip.AddrPortFrom(netip.IPv4Unspecified(), port))
		errs = append(errs, err)
	}
	return s, errors.Join(errs...)
}

func portOf(card int) string { return fmt.Sprint("port", card) }

// move gives a namespace a card (side 0) or the port at the other end of its cable (side 1).
func move(side, card int, to *l4test.Namespace, name string) error {
	all, err := net.Interfaces()
	for _, i := range all {
		if i.HardwareAddr.String() == fmt.Sprintf("52:54:00:00:%02x:%02x", side, card) {
			return lan.Command(to, "nsenter", "-t 1 -n ip link set %s netns %s name %s", i.Name, to.Name, name)
		}
	}
	return errors.Join(fmt.Errorf("card %d is missing; start this program by test/cards/run", card), err)
}

func ip(in *l4test.Namespace, commands ...string) error {
	batch := in.Command("ip", "-batch", "-")
	batch.Stdin = strings.NewReader(strings.Join(commands, "\n") + "\n")
	if out, err := batch.CombinedOutput(); err != nil {
		return fmt.Errorf("ip %q: %w: %s", commands, err, out)
	}
	return nil
}

func awaitCarrier(in *l4test.Namespace) error {
	return in.Do(func() error {
		if !poll.Until(patience, 100*time.Millisecond, func() bool {
			l, err := netlink.LinkByName("eth0")
			return err == nil && netdev.HasCarrier(l) && l.Attrs().OperState != netlink.OperDown
		}) {
			return fmt.Errorf("%s gets no link", in.Name)
		}
		return nil
	})
}

// keepingLink returns an error if the card of a host loses its link during an action.
func keepingLink(in *l4test.Namespace, action func() error) error {
	losses := func() (string, error) {
		out, err := in.Command("ip", "netns", "exec", in.Name, "cat", "/sys/class/net/eth0/carrier_down_count").Output()
		return strings.TrimSpace(string(out)), err
	}
	before, err := losses()
	if err := errors.Join(err, action()); err != nil {
		return err
	}
	after, err := losses()
	if err == nil && after != before {
		err = fmt.Errorf("carrier_down_count rose from %s to %s", before, after)
	}
	return err
}

func (s *site) startAgent() error {
	return keepingLink(s.backend, func() error {
		return lan.Command(s.backend, s.Binary(),
			"agent -i eth0 --vip %s --from 10.88.0.0/24 --pins %s/agent --run-dir %s/agent", vip, s.Pins(), s.Dir)
	})
}

type node struct {
	*rig.Node
	setup
	site *site
	ns   *l4test.Namespace
}

func (s *site) newNode(one setup) *node {
	n := &node{Node: rig.NewNode(s.Binary(), filepath.Join(s.Dir, one.name)), setup: one, site: s}
	n.Timeout = patience
	return n
}

// inlet returns the interface that has the address of the node.
func (n *node) inlet() string {
	if n.above != "" {
		return "upper"
	}
	return "eth0"
}

// connect gives the node its card, and connects that to the switch.
func (n *node) connect() (err error) {
	n.ns, err = n.site.Network.Namespace(n.name)
	if err != nil {
		return err
	}
	n.Host = n.ns
	port := portOf(n.card)
	near := []string{fmt.Sprintf("link set eth0 mtu %d up", n.mtu)}
	far := []string{"link set " + port + " mtu 9000 up"}
	if n.above != "" {
		near = append(near, "link add name upper up "+n.above)
	}
	switch {
	case strings.Contains(n.above, "bridge"):
		near = append(near, "link set eth0 master upper")
	case strings.Contains(n.above, "vlan"):
		far, port = append(far, "link add name tagged up "+strings.Replace(n.above, "eth0", port, 1)), "tagged"
	}
	far = append(far, "link set "+port+" master br0")
	if n.card == fixedGRO {
		far = nil
	}
	near = append(near, fmt.Sprintf("address add %s/24 dev %s", nodeAddress, n.inlet()))
	far = append(far, fmt.Sprint("link set br0 mtu ", n.mtu-60), "neighbour flush all") // the largest packets that fit into a tunnel
	return errors.Join(move(0, n.card, n.ns, "eth0"), ip(n.ns, near...), ip(n.site.Bridge, far...),
		ip(n.site.backend, "neighbour flush all"), awaitCarrier(n.ns))
}

func (n *node) start() error {
	err := n.Configure(fmt.Sprintf(`
node: { name: %[1]s, data_dir: %[2]s/data, run_dir: %[2]s/run }
workers: { processes: 1, threads: 1 }
log: { access: "off" }
fastpath: { required: true, interfaces: [%[3]s], pins: %[4]s/%[1]s }
announce: { l2: { interfaces: [%[3]s] } }
listeners:
  listener: { bind: "%[5]s:80", protocol: tcp, pool: app }
services:
  nat: { bind: "%[5]s:81", forward: nat, pool: app }
  gue: { bind: "%[5]s:82", pool: app }
  ipip: { bind: "%[5]s:83", forward: ipip, pool: app }
  l2: { bind: "%[5]s:84", forward: l2, pool: app }
pools:
  app: { backends: ["%[6]s:80"] }
`, n.name, n.Dir, n.inlet(), n.site.Pins(), vip, backendAddress))
	if err := errors.Join(err, n.Start(), n.AwaitReady(1)); err != nil {
		return fmt.Errorf("%w\n%s", err, n.log())
	}
	status, err := n.Status()
	if err == nil && status.Fastpath.Mode != n.mode {
		err = fmt.Errorf("the fast path is %+v", status.Fastpath)
	}
	return err
}

func (n *node) log() string {
	text, _ := os.ReadFile(n.Log) // it is empty before the start
	return string(text)
}

// restart kills lbd with its workers, which leaves the programs attached, and starts it again.
func (n *node) restart() error {
	lan.KillProcesses(n.ns)
	return n.start()
}

func (n *node) detach() error {
	lan.KillProcesses(n.ns)
	return lan.Command(n.ns, n.Binary, "detach -c %s", n.File)
}

// remove returns the card, and disconnects its port.
func (n *node) remove() error {
	errs := []error{n.detach()}
	if n.above != "" {
		errs = append(errs, ip(n.ns, "link delete upper"))
	}
	if strings.Contains(n.above, "vlan") {
		errs = append(errs, ip(n.site.Bridge, "link delete tagged"))
	}
	if n.card != fixedGRO {
		errs = append(errs, ip(n.site.Bridge, "link set "+portOf(n.card)+" nomaster down"))
	}
	return errors.Join(append(errs, ip(n.ns, fmt.Sprint("link set eth0 netns 1 name card", n.card)))...)
}
