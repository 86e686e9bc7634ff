package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"syscall"
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/link"

	"github.com/cirque-lb/lb/internal/testing/flows"
	"github.com/cirque-lb/lb/internal/testing/lan"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	vip       = lan.VIP
	gateway   = lan.Gateway
	origin    = "10.90.0.100:8080"
	unchecked = "10.90.0.100:8081"

	settings = `
log: { access: "off" }
announce: { l2: { interfaces: [eth0] } }
listeners: { web: { bind: "` + vip + `:80" } }
routes: [{ pool: %s }]
services: { nat: { bind: "` + vip + `:81", protocol: tcp, forward: nat, pool: app } }
pools:
  app: { check: { tcp: true }, backends: ["` + origin + `"] }
  unchecked: { backends: ["` + unchecked + `"] }
`
)

// site has three nodes in three networks.
type site struct {
	*lan.Site
	foreign link.Link // an XDP program of other software
}

// visit calls use with a site whose listener has this pool.
func visit(ctx context.Context, lbd, lbctl, pool string, use func(*site) error) error {
	plan := lan.Plan{Name: "cirque-faults", LBD: lbd, LBCtl: lbctl, Logs: keptLogs, Hosts: lan.TwoNetworks, Routed: true}
	return lan.Visit(plan, func(built *lan.Site) error {
		s := &site{Site: built}
		backend, err := s.addOrigin()
		if err != nil {
			return err
		}
		defer backend.Close()
		s.DefaultFastPath = true
		if err := s.Start(fmt.Sprintf(settings, pool)); err != nil {
			return err
		}
		if err := rig.Until(ctx, patience, s.ready); err != nil {
			return err
		}
		time.Sleep(5 * time.Second) // a node confirms no fault of a peer in its first seconds
		return use(s)
	})
}

// addOrigin starts the backend in a third network.
func (s *site) addOrigin() (*http.Server, error) {
	host, err := s.NewHost("origin")
	if err != nil {
		return nil, err
	}
	err = s.Plug("origin", "eth0", "10.90.0.100", "back")
	for i, name := range s.Names {
		err = errors.Join(err, s.Plug(name, "eth2", fmt.Sprint("10.90.0.", i+1), "back"),
			s.Host(name).Sysctl("net.ipv4.conf.all.rp_filter", "2")) // as the package does
	}
	if err != nil {
		return nil, err
	}
	return flows.ServeOrigin(host, origin, unchecked)
}

// ready returns nil when every node lists three serving nodes, one replies to ARP, and requests succeed.
func (s *site) ready() error {
	if err := s.Ready(lan.HasOneOwner); err != nil {
		return err
	}
	_, proxied := s.client(listenerPort).Try()
	_, translated := s.client(natPort).Try()
	return errors.Join(proxied, translated)
}

// problem returns the line about a node that the status of every node has.
func (s *site) problem(node, reason string) (line string, err error) {
	for _, name := range s.Names {
		now, err := s.Node(name).Status()
		if err != nil {
			return "", err
		}
		if len(now.Problems) == 0 || string(now.Problems[0].Subject) != "node "+node || !strings.Contains(now.Problems[0].Text, reason) {
			return "", fmt.Errorf("%s has the problems %+v", name, now.Problems)
		}
		line = string(now.Problems[0].Subject) + " " + now.Problems[0].Text
	}
	return line, nil
}

// filtered returns a fault in which a switch drops the packets that match: those that leave it for the node (egress), or that
// come from the node (ingress). NODE in the name of the port stands for the node.
func filtered(port, direction, match string) func(*site, string, bool) error {
	return func(s *site, node string, broken bool) error {
		dev := strings.ReplaceAll(port, "NODE", node)
		if !broken {
			return lan.Command(s.Bridge, "tc", "qdisc del dev %s clsact", dev)
		}
		const drop = "action mirred egress redirect dev lo" // more kernels have this action than "drop"
		return errors.Join(lan.Command(s.Bridge, "tc", "qdisc add dev %s clsact", dev),
			lan.Command(s.Bridge, "tc", "filter add dev %s %s protocol ip u32 match ip %s %s", dev, direction, match, drop))
	}
}

// occupyXDP restarts a node with another program at its public interface, or removes that program.
func (s *site) occupyXDP(node string, broken bool) error {
	if !broken {
		return s.foreign.Close()
	}
	if err := s.Node(node).Supervisor.End(syscall.SIGTERM, patience); err != nil {
		return err
	}
	time.Sleep(9 * time.Second) // for so long, peers offer each SYN to the previous owner first
	const pass = 2
	program, err := ebpf.NewProgram(&ebpf.ProgramSpec{
		Type: ebpf.XDP, Instructions: asm.Instructions{asm.Mov.Imm(asm.R0, pass), asm.Return()},
	})
	if err != nil {
		return err
	}
	defer program.Close()
	return errors.Join(lan.Command(s.Host(node), s.Binary(), "detach -c %s", s.Node(node).File), s.Host(node).Do(func() error {
		card, err := net.InterfaceByName("eth0")
		if err == nil {
			s.foreign, err = link.AttachXDP(link.XDPOptions{Program: program, Interface: card.Index})
		}
		return err
	}), s.PowerOn(node))
}
