package lan

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/testing/l4test"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// These addresses are the same in every site.
const (
	VIP          = "10.88.0.50"  // is free in the LAN, for nodes that announce it by ARP
	RoutedVIP    = "192.0.2.10"  // is in no network, so only routes lead to it
	Gateway      = "10.88.0.254" // belongs to the router
	RoutedClient = "10.91.0.100" // belongs to the client behind the router
)

const (
	clientHost, routerHost = 100, 254
	adoptTime              = 2 * time.Minute
)

// A Plan describes a site.
type Plan struct {
	Name       string // begins the names of its namespaces and its directory
	LBD, LBCtl string // the binaries; by default, lbctl is beside lbd
	Logs       string // the directory that keeps the logs after a failure
	Nodes      int    // 3 by default
	Hosts      Hosts
	Routed     bool // the client is behind a router; otherwise it is host 100 of the LAN
	IPv6       bool // all hosts have IPv6 too
}

// A Site is a LAN with nodes and a client. The nodes are the hosts 1, 2 and so on.
//
//	client -- router --+-- edge-1, edge-2, ...
//	                   +-- the backends that a suite adds with AddHost
type Site struct {
	*LAN
	Client *l4test.Namespace
	Router *l4test.Namespace // nil unless the plan is Routed

	plan Plan
}

// Visit builds a site, calls use, and removes the site.
func Visit(p Plan, use func(*Site) error) (err error) {
	s, err := Build(p)
	if err != nil {
		return err
	}
	defer func() { err = s.Finish(err) }()
	return use(s)
}

// Build connects the hosts of a site, and starts no program. Unless it fails, the caller ends with Finish or Close.
func Build(p Plan) (*Site, error) {
	l, err := New(p.Name, p.LBD, cmp.Or(p.LBCtl, filepath.Join(filepath.Dir(p.LBD), "lbctl")))
	s := &Site{LAN: l, plan: p}
	if err == nil {
		err = s.connect()
	}
	if err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return s, nil
}

func (s *Site) connect() (err error) {
	s.Hosts, s.Names = s.plan.Hosts, nil
	for i := range cmp.Or(s.plan.Nodes, len(Nodes)) {
		s.Names = append(s.Names, fmt.Sprint("edge-", i+1))
		if _, err := s.AddHost(s.Names[i], i+1); err != nil {
			return err
		}
	}
	if !s.plan.Routed {
		s.Client, err = s.AddHost("client", clientHost)
		return err
	}
	s.Router, err = s.AddHost("router", routerHost)
	if err != nil {
		return err
	}
	s.Client, err = s.NewHost("client")
	if err != nil {
		return err
	}
	near, far := end(s.Router, "client", "10.91.0.254"), end(s.Client, "eth0", RoutedClient)
	if s.plan.IPv6 {
		near.Address = append(near.Address, netip.MustParsePrefix("2001:db8:1::1/64"))
		far.Address = append(far.Address, netip.MustParsePrefix("2001:db8:1::2/64"))
	}
	return errors.Join(s.Router.Router(), s.Uplink(Plain, near, far, 1500))
}

func end(in *l4test.Namespace, card, address string) l4test.End {
	return l4test.End{In: in, Name: card, Address: []netip.Prefix{netip.MustParsePrefix(address + "/24")}}
}

// Address returns the IPv4 address of the host with this number.
func Address(host int) netip.Addr { return netip.AddrFrom4([4]byte{10, 88, 0, byte(host)}) }

// Address6 returns the IPv6 address of the host with this number.
func Address6(host int) netip.Addr { return netip.MustParseAddr(fmt.Sprint("fd88::", host)) }

// AddHost is Join, and adds the IPv6 address and the default routes that the plan calls for.
func (s *Site) AddHost(name string, number int) (*l4test.Namespace, error) {
	host, err := s.Join(name, number)
	if err != nil {
		return nil, err
	}
	gateways := []netip.Addr{Address(routerHost)}
	if s.plan.IPv6 {
		gateways = append(gateways, Address6(routerHost))
		err = Command(host, "ip", "address add %s/64 dev eth0 nodad", Address6(number))
	}
	if s.plan.Routed && number != routerHost {
		for _, gateway := range gateways {
			err = errors.Join(err, Command(host, "ip", "route add default via %s", gateway))
		}
	}
	return host, err
}

// AddBackend is AddHost, and installs the agent, so that the host can reply from the VIPs directly.
func (s *Site) AddBackend(number int, vips ...string) (*l4test.Namespace, error) {
	name := fmt.Sprint("backend-", number)
	host, err := s.AddHost(name, number)
	if err != nil {
		return nil, err
	}
	return host, Command(host, s.Binary(), "agent -i eth0 --vip %s --from 10.88.0.0/24 --pins %s/%s --run-dir %s/%[3]s",
		strings.Join(vips, ","), s.Pins(), name, s.Dir)
}

// Plug gives a host another card, and connects it to the port HOST-BRIDGE of another bridge. The first call creates that bridge.
func (s *Site) Plug(host, card, address, bridge string) error {
	return plug(s.Network, bridge, l4test.End{In: s.Bridge, Name: host + "-" + bridge}, end(s.Host(host), card, address), mtu)
}

// Spread lets the router send a VIP to the nodes with these numbers. Another order moves flows to other nodes.
func (s *Site) Spread(vip netip.Addr, nodes ...int) error {
	address := Address
	if vip.Is6() {
		address = Address6
	}
	var hops []netip.Addr
	for _, node := range nodes {
		hops = append(hops, address(node))
	}
	return s.Router.Route(netip.PrefixFrom(vip, vip.BitLen()), hops...)
}

// InstallAll is Install for every node.
func (s *Site) InstallAll(more string) (err error) {
	for i, name := range s.Names {
		err = errors.Join(err, s.Install(name, i+1, more))
	}
	return err
}

// Start is InstallAll, and powers the nodes on. It does not wait for them: see Ready.
func (s *Site) Start(more string) error {
	err := s.InstallAll(more)
	for _, name := range s.Names {
		err = errors.Join(err, s.PowerOn(name))
	}
	return err
}

// StartShared is Start, and lets the nodes adopt the shared configuration, which Apply then changes.
func (s *Site) StartShared(ctx context.Context, more string) error {
	if err := s.Start(more); err != nil {
		return err
	}
	for _, name := range s.Names {
		if err := rig.Until(ctx, adoptTime, func() error { return s.Node(name).Ctl("config", "adopt") }); err != nil {
			return err
		}
	}
	return nil
}

// Ready returns nil if the status of every node lists all nodes as serving, and meets the further conditions.
func (s *Site) Ready(conditions ...func(rig.Status) bool) error {
	for _, name := range s.Names {
		now, err := s.Node(name).Status()
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		ready := now.AllServe(len(s.Names))
		for _, holds := range conditions {
			ready = ready && holds(now)
		}
		if !ready {
			return fmt.Errorf("%s has the nodes %+v, the VIPs %+v and the problems %+v", name, now.Nodes, now.VIPs, now.Problems)
		}
	}
	return nil
}

// HasOneOwner is a condition for Ready: there is one VIP, and one node replies to ARP for it.
func HasOneOwner(s rig.Status) bool { return len(s.VIPs) == 1 && len(s.VIPs[0].Nodes) == 1 }

// HasServices is a condition for Ready: the configuration with the L4 services has arrived.
func HasServices(s rig.Status) bool { return len(s.Services) > 0 }

// Owner asks the first node which node replies to ARP for the VIP.
func (s *Site) Owner() (string, error) {
	now, err := s.Node(s.Names[0]).Status()
	if err != nil {
		return "", err
	}
	if !HasOneOwner(now) {
		return "", fmt.Errorf("not exactly one node replies to ARP: %+v", now.VIPs)
	}
	return now.VIPs[0].Nodes[0], nil
}

// Finish removes the site, and adds its own errors to the result of the suite. After a failure, it first saves the logs.
func (s *Site) Finish(result error) error {
	if result != nil && s.plan.Logs != "" {
		result = errors.Join(fmt.Errorf("%w; the logs are in %s", result, s.plan.Logs), rig.CopyLogs(s.plan.Logs, s.Dir))
	}
	return errors.Join(result, s.Close())
}
