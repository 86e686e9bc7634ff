package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/testing/flows"
	"github.com/cirque-lb/lb/internal/testing/l4test"
	"github.com/cirque-lb/lb/internal/testing/lan"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	vip       = lan.VIP
	origin    = "10.88.0.100:8080" // at the client
	startTime = 90 * time.Second   // until the nodes serve, on a busy machine as well
)

// names are the domains of the site. Both have the address of the VIP.
var names = []string{"shop.example", "www.shop.example"}

// site is a bridge with three nodes and a client.
type site struct {
	*lan.Site
	ca          *lan.CA
	nodes       []*node
	router      *router // nil unless the nodes announce the VIP by BGP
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

// visit builds a site, starts the origin, and calls use.
func visit(plan lan.Plan, use func(*site) error) error {
	fmt.Printf("hosts: %s\n", plan.Hosts)
	return lan.Visit(plan, func(built *lan.Site) error {
		s := &site{Site: built, vip: vip, origin: origin}
		if plan.Routed {
			s.vip, s.origin = routedVIP, routedOrigin
		}
		for _, name := range s.Names {
			s.nodes = append(s.nodes, &node{s.Host(name), s.Node(name), name})
		}
		backend, err := flows.ServeOrigin(s.Client, s.origin)
		if err != nil {
			return err
		}
		defer backend.Close()
		return use(s)
	})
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
	return s.StartShared(ctx, settings)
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
	if s.router != nil || s.static {
		return s.Ready()
	}
	return s.Ready(lan.HasOneOwner)
}

// owner returns the node that answers ARP for the VIP.
func (s *site) owner() (*node, error) {
	name, err := s.Owner()
	if err != nil {
		return nil, err
	}
	return s.nodes[slices.Index(s.Names, name)], nil
}
