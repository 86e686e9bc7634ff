package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/testing/l4test"
	"github.com/cirque-lb/lb/internal/testing/lan"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	vip       = "10.88.0.50"
	origin    = "10.88.0.100:8080" // at the client
	startTime = 90 * time.Second   // until the nodes serve, on a busy machine as well
)

// names are the domains of the site. Both have the address of the VIP.
var names = []string{"shop.example", "www.shop.example"}

// site is a bridge with three nodes and a client.
type site struct {
	*lan.LAN
	ca          *lan.CA
	client      *l4test.Namespace
	nodes       []*node
	router      *router // nil: the client is on the bridge
	bfd         bool    // between the router and the nodes
	static      bool    // the VIPs have static routes, and the nodes do not announce them
	vip, origin string  // the origin runs at the client
}

// node is a host that runs lbd.
type node struct {
	*l4test.Namespace
	lbd  *rig.Node
	name string
}

// visit builds the network, with a router if it is named, and starts the origin. It removes both when
// use has returned. After an error it keeps the logs.
func visit(lbd, lbctl, router string, use func(*site) error) (err error) {
	s := &site{vip: vip, origin: origin}
	s.LAN, err = lan.New("cirque-edge", lbd, lbctl)
	defer func() {
		if err != nil {
			err = errors.Join(fmt.Errorf("%w; the logs are in %s", err, *keptLogs), rig.CopyLogs(*keptLogs, s.Dir))
		}
		err = errors.Join(err, s.Close())
	}()
	if err != nil {
		return err
	}
	s.Hosts = hosts
	fmt.Printf("hosts: %s\n", hosts)
	if err := s.build(router); err != nil {
		return err
	}
	backend, err := serveOrigin(s.client, s.origin)
	if err != nil {
		return err
	}
	defer backend.Close()
	return use(s)
}

func (s *site) build(router string) (err error) {
	if router == "" {
		s.client, err = s.Join("client", 100)
	} else {
		err = s.route(router)
	}
	if err != nil {
		return err
	}
	for i, name := range lan.Nodes {
		n := &node{name: name}
		n.Namespace, err = s.Join(n.name, i+1)
		if err != nil {
			return err
		}
		if router != "" {
			if err := lan.Command(n.Namespace, "ip", "route add default via "+routerLAN); err != nil {
				return err
			}
		}
		n.lbd = s.Node(name)
		s.nodes = append(s.nodes, n)
	}
	return nil
}

// start runs lbd on all nodes, and configures them by one command.
func (s *site) start(ctx context.Context) error {
	announce := "l2: { interfaces: [eth0] }"
	if s.router != nil {
		announce = fmt.Sprintf("bgp: { as: 65011, peers: [{ address: %s, as: 65000, bfd: %t }] }", routerLAN, s.bfd)
	}
	settings := `log: { access: "off" }`
	if !s.static {
		settings += "\nannounce: { " + announce + " }"
	}
	for i, n := range s.nodes {
		if err := errors.Join(s.Install(n.name, i+1, settings), s.PowerOn(n.name)); err != nil {
			return err
		}
	}
	for _, n := range s.nodes {
		if err := rig.Until(ctx, startTime, func() error { return n.lbd.Ctl("config", "adopt") }); err != nil {
			return err
		}
	}
	return nil
}

// configure describes the whole site by one command, and returns when all nodes serve it with a
// certificate from the CA.
func (s *site) configure(ctx context.Context) error {
	text := fmt.Sprintf(`
acme: { directory: %q, ca: %s }
listeners:
  web: { bind: "%[3]s:80" }
  tls: { bind: "%[3]s:443", protocol: https, tls: { certificates: [{ acme: [%[4]s] }] } }
routes: [{ pool: origin }]
pools: { origin: { backends: ["%[5]s"] } }
`, s.ca.Directory, s.ca.File, s.vip, strings.Join(names, ", "), s.origin)
	began := time.Now()
	if err := s.Apply(text); err != nil {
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

// ready returns nil when every node lists three serving nodes, and one that answers ARP.
func (s *site) ready() error {
	if s.router != nil {
		if hops := s.router.hops(); len(hops) != len(s.nodes) {
			return fmt.Errorf("the router sends the VIP to %v", hops)
		}
	}
	for _, n := range s.nodes {
		status, err := n.lbd.Status()
		if err != nil {
			return err
		}
		if !status.AllServe(len(s.nodes)) || s.router == nil && !s.static && (len(status.VIPs) != 1 || len(status.VIPs[0].Nodes) != 1) {
			return fmt.Errorf("%s has the nodes %+v and the VIPs %+v", n.name, status.Nodes, status.VIPs)
		}
	}
	return nil
}

// owner returns the node that answers ARP for the VIP.
func (s *site) owner() (*node, error) {
	status, err := s.nodes[0].lbd.Status()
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
