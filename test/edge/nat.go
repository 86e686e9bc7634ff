package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/testing/flows"
	"github.com/cirque-lb/lb/internal/testing/l4test"
	"github.com/cirque-lb/lb/internal/testing/lan"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

var natVIPs = []netip.AddrPort{netip.MustParseAddrPort("192.0.2.7:7"), netip.MustParseAddrPort("[2001:db8::7]:7")}

const backendHost = 200

// natSite has NAT services and no listeners. Its router spreads flows by ECMP, and the
// backends are three ports of a host that has neither an agent nor a route to the client.
type natSite struct {
	*site
	load *natLoad
}

// lanAddresses returns the IPv4 and the IPv6 address of a host on the bridge.
func lanAddresses(host int) []netip.Addr {
	return []netip.Addr{lan.Address(host), lan.Address6(host)}
}

var shortNATSteps = []string{"ECMP reorders the nodes", "a node drains, ECMP omits it", "the node returns", "a node dies"}

// prove upgrades the nodes to lbd, and later to other.
func (s *natSite) prove(ctx context.Context, lbd, other string) error {
	if err := s.begin(ctx, lbd); err != nil {
		return err
	}
	s.load = startNATLoad(s.Client)
	defer s.load.Stop()
	last := s.nodes[2]
	steps := []natStep{
		{"nothing changes", func() error { return s.show(ctx) }, nil},
		{"ECMP reorders the nodes", func() error { return s.spread(3, 1, 2) }, nil},
		{"a backend is added", func() error { return s.apply(7001, 7002, 7003) }, nil},
		{"a backend drains", func() error {
			return s.drain(last, func(e l4test.Echo) bool { return e.Server.String() == "10.88.0.200:7001" },
				"backend", "drain", "v4/10.88.0.200:7001")
		}, nil},
		{"a backend is removed", func() error { return s.apply(7002, 7003) }, nil},
		{"its drain.timeout passes", func() error { return last.lbd.Ctl("backend", "drain", "v6/[fd88::200]:7001", "--wait") },
			func(f flows.Loss) bool { return f.Server.Port() == 7001 }},
		{"a node drains, ECMP omits it", func() error {
			return errors.Join(s.spread(1, 2), s.drain(last, atLastNode, "node", "drain"))
		}, nil},
		{"the node returns", func() error { return errors.Join(last.lbd.Ctl("node", "undrain"), s.spread(2, 3, 1)) }, nil},
		{"all nodes are upgraded", func() error { return s.upgradeTo(lbd) }, nil},
		{"the same with other maps", func() error { return s.upgradeTo(other) }, nil},
		{"a supervisor is killed", func() error { return s.restartSupervisor(ctx) }, nil},
		{"a node dies", func() error { return errors.Join(s.spread(1, 2), s.PowerOff(last.name)) }, lostWithLastNode},
	}
	if *short {
		steps = slices.DeleteFunc(steps, func(s natStep) bool { return !slices.Contains(shortNATSteps, s.name) })
	}
	for _, step := range steps {
		if err := s.load.measure(ctx, step); err != nil {
			return fmt.Errorf("%s: %w", step.name, err)
		}
	}
	fmt.Printf("no TCP connection and no datagram lost unless a node died or its backend was removed, in %d steps\n", len(steps))
	return nil
}

// lostWithLastNode includes single datagrams of other nodes, because those of a moved row may visit
// the dead node until its death is detected.
func lostWithLastNode(f flows.Loss) bool {
	return atLastNode(f.Echo) || f.LocalAddr().Network() == "udp" && errors.Is(f.Err, os.ErrDeadlineExceeded)
}

func atLastNode(e l4test.Echo) bool { return slices.Contains(lanAddresses(3), e.Source.Addr()) }

func (s *natSite) begin(ctx context.Context, lbd string) error {
	s.static = true
	if err := s.connect(); err != nil {
		return err
	}
	if err := s.start(ctx); err != nil {
		return err
	}
	if !*short {
		if err := s.upgradeTo(lbd); err != nil {
			return err
		}
	}
	if err := s.apply(7001, 7002); err != nil {
		return err
	}
	return rig.Until(ctx, startTime, s.ready)
}

// connect adds the backends, which serve until the process ends.
func (s *natSite) connect() error {
	host, err := s.AddHost("backend", backendHost)
	if err != nil {
		return err
	}
	errs := []error{lan.Command(host, "ip", "-4 route del default"), lan.Command(host, "ip", "-6 route del default")}
	for _, address := range lanAddresses(backendHost) {
		for port := range uint16(3) {
			_, err := host.ServeEcho(netip.AddrPortFrom(address, 7001+port))
			errs = append(errs, err)
		}
	}
	return errors.Join(append(errs, s.spread(1, 2, 3))...)
}

// spread routes the VIPs to these nodes.
func (s *natSite) spread(nodes ...int) error {
	return errors.Join(s.Spread(natVIPs[0].Addr(), nodes...), s.Spread(natVIPs[1].Addr(), nodes...))
}

// apply configures the services with backends at these ports.
func (s *natSite) apply(ports ...uint16) error {
	services, pools := "services:\n", "pools:\n"
	for version, name := range []string{"v4", "v6"} {
		var backends []string
		for _, port := range ports {
			backends = append(backends, fmt.Sprintf("%q", netip.AddrPortFrom(lanAddresses(backendHost)[version], port)))
		}
		pools += fmt.Sprintf("  %s: { check: { tcp: true }, backends: [%s] }\n", name, strings.Join(backends, ", "))
		for _, protocol := range []string{"tcp", "udp"} {
			services += fmt.Sprintf("  %s-%s: { bind: %q, protocol: %[1]s, forward: nat, idle_timeout: 8s, pool: %[2]s }\n",
				protocol, name, natVIPs[version])
		}
	}
	return s.Apply(services + pools)
}

// show prints the reports of lbctl about the services and about one flow.
func (s *natSite) show(ctx context.Context) error {
	e, err := s.Client.DialEcho("udp", natVIPs[0], natTimeout)
	if err != nil {
		return err
	}
	defer e.Close()
	if err := errors.Join(s.load.settle(ctx), e.Exchange(1, natTimeout)); err != nil {
		return err
	}
	owner := s.nodes[e.Source.Addr().As4()[3]-1]
	for _, args := range [][]string{{"service", "list"}, {"explain", fmt.Sprintf("udp %s > %s", e.LocalAddr(), natVIPs[0])}} {
		out, err := owner.lbd.CtlOutput(args...)
		fmt.Printf("%s$ lbctl %s\n%s\n", owner.name, strings.Join(args, " "), out)
		if err != nil {
			return err
		}
	}
	return nil
}

// drain verifies that a drain waits for its flows, and that it ends after their clients close them.
// The wait is longer than nodes keep an epoch that no flow needs.
func (s *natSite) drain(n *node, held func(l4test.Echo) bool, args ...string) error {
	ended := make(chan error, 1)
	go func() { ended <- n.lbd.Ctl(append(args, "--wait")...) }()
	select {
	case err := <-ended:
		return errors.Join(errors.New("the drain ended while it had flows"), err)
	case <-time.After(20 * time.Second):
	}
	s.load.reopen.Store(&held)
	defer s.load.reopen.Store(nil)
	select {
	case err := <-ended:
		return err
	case <-time.After(startTime):
		return errors.New("the drain did not end after its flows")
	}
}

func (s *natSite) upgradeTo(daemon string) error {
	err := rig.Install(s.Binary(), daemon)
	for _, n := range s.nodes {
		err = errors.Join(err, n.lbd.Ctl("upgrade", "--wait"))
	}
	return err
}

func (s *natSite) restartSupervisor(ctx context.Context) error {
	n := s.nodes[0]
	return errors.Join(n.lbd.Supervisor.Process.Kill(), s.load.settle(ctx), s.PowerOn(n.name), rig.Until(ctx, startTime, s.ready))
}
