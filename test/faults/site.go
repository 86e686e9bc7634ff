package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/cilium/ebpf/link"

	"github.com/cirque-lb/lb/cluster"
	"github.com/cirque-lb/lb/internal/testing/l4test"
	"github.com/cirque-lb/lb/internal/testing/lan"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	vip       = "10.88.0.50"
	gateway   = "10.88.0.254"
	origin    = "10.90.0.100:8080"
	unchecked = "10.90.0.100:8081"

	settings = `
node: { name: %[1]s, data_dir: %[2]s/data, run_dir: %[2]s/run }
workers: { processes: 1, threads: 1 }
log: { access: "off" }
fastpath: { pins: /sys/fs/bpf/%[3]s/%[1]s }
cluster: { bind: "10.89.0.%[4]d:7946", join: ["10.89.0.1:7946", "10.89.0.2:7946", "10.89.0.3:7946"], key_file: %[2]s/../key }
announce: { l2: { interfaces: [eth0] } }
listeners: { web: { bind: "` + vip + `:80" } }
routes: [{ pool: %[5]s }]
services: { nat: { bind: "` + vip + `:81", protocol: tcp, forward: nat, pool: app } }
pools:
  app: { check: { tcp: true }, backends: ["` + origin + `"] }
  unchecked: { backends: ["` + unchecked + `"] }
`
)

// site has three nodes in three networks.
type site struct {
	*lan.LAN
	pool    string // the listener's pool
	client  *l4test.Namespace
	nodes   map[string]*l4test.Namespace
	foreign link.Link // an XDP program of other software
}

// visit builds a site and removes it when use has returned. After an error it keeps the logs.
func visit(ctx context.Context, lbd, lbctl, pool string, use func(*site) error) (err error) {
	s := &site{pool: pool, nodes: map[string]*l4test.Namespace{}}
	s.LAN, err = lan.New("cirque-faults", lbd, lbctl)
	defer func() {
		if err != nil {
			err = errors.Join(fmt.Errorf("%w; the logs are in %s", err, keptLogs), rig.CopyLogs(keptLogs, s.Dir))
		}
		err = errors.Join(err, s.Close())
	}()
	if err != nil {
		return err
	}
	backend, err := s.buildNetworks()
	if err != nil {
		return err
	}
	defer backend.Close()
	for i, name := range lan.Nodes {
		if err := s.addNode(name, i+1); err != nil {
			return err
		}
	}
	if err := rig.Until(ctx, patience, s.ready); err != nil {
		return err
	}
	time.Sleep(5 * time.Second) // a node confirms no fault of a peer in its first seconds
	return use(s)
}

// buildNetworks adds the switches, the router, the client and the origin.
func (s *site) buildNetworks() (*http.Server, error) {
	router, err := s.Join("router", 254)
	if err != nil {
		return nil, err
	}
	s.client, err = s.Network.Namespace("client")
	if err != nil {
		return nil, err
	}
	host, err := s.Network.Namespace("origin")
	if err != nil {
		return nil, err
	}
	server := &http.Server{Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})}
	return server, errors.Join(
		os.WriteFile(filepath.Join(s.Dir, "key"), []byte(cluster.NewKey().String()+"\n"), 0o600),
		router.Router(), s.Network.Connect(end(router, "client", "10.91.0.254"), end(s.client, "eth0", "10.91.0.100"), 1500),
		lan.Command(s.client, "ip", "route add default via 10.91.0.254"),
		lan.Command(s.Bridge, "ip", "link add private up type bridge"), lan.Command(s.Bridge, "ip", "link add back up type bridge"),
		s.plug("origin", "back", end(host, "eth0", "10.90.0.100")),
		host.Do(func() error {
			for _, address := range []string{origin, unchecked} {
				l, err := net.Listen("tcp", address)
				if err != nil {
					return err
				}
				go server.Serve(l) // ends with Close
			}
			return nil
		}))
}

func end(in *l4test.Namespace, name, address string) l4test.End {
	return l4test.End{In: in, Name: name, Address: []netip.Prefix{netip.MustParsePrefix(address + "/24")}}
}

// plug connects a card of a host to a switch, at the port HOST-SWITCH.
func (s *site) plug(host, bridge string, card l4test.End) error {
	port := l4test.End{In: s.Bridge, Name: host + "-" + bridge}
	return errors.Join(s.Network.Connect(port, card, 1600), lan.Command(s.Bridge, "ip", "link set %s master %s", port.Name, bridge))
}

func (s *site) addNode(name string, number int) error {
	host, err := s.Join(name, number)
	if err != nil {
		return err
	}
	s.nodes[name] = host
	dir := filepath.Join(s.Dir, name)
	return errors.Join(
		s.plug(name, "private", end(host, "eth1", fmt.Sprint("10.89.0.", number))),
		s.plug(name, "back", end(host, "eth2", fmt.Sprint("10.90.0.", number))),
		lan.Command(host, "ip", "route add default via "+gateway), host.Sysctl("net.ipv4.conf.all.rp_filter", "2"), // as the package does
		s.Node(name).Configure(fmt.Sprintf(settings, name, dir, filepath.Base(s.Dir), number, s.pool)),
		s.PowerOn(name))
}

// ready returns nil when every node lists three serving nodes, one replies to ARP, and requests succeed.
func (s *site) ready() error {
	for name := range s.nodes {
		now, err := s.Node(name).Status()
		if err != nil {
			return err
		}
		if !now.AllServe(len(s.nodes)) || len(now.VIPs) != 1 || len(now.VIPs[0].Nodes) != 1 {
			return fmt.Errorf("%s has the nodes %+v, the VIPs %+v and the problems %+v", name, now.Nodes, now.VIPs, now.Problems)
		}
	}
	return s.client.Do(func() error { return errors.Join(get(80), get(81)) })
}

// owner returns the node that replies to ARP.
func (s *site) owner() (string, error) {
	now, err := s.Node(lan.Nodes[0]).Status()
	if err != nil || len(now.VIPs) == 0 || len(now.VIPs[0].Nodes) == 0 {
		return "", errors.Join(errors.New("no node replies to ARP"), err)
	}
	return now.VIPs[0].Nodes[0], nil
}

// problem returns the line about a node that the status of every node has.
func (s *site) problem(node, reason string) (line string, err error) {
	for name := range s.nodes {
		now, err := s.Node(name).Status()
		if err != nil {
			return "", err
		}
		if len(now.Problems) == 0 || now.Problems[0].Subject != "node "+node || !strings.Contains(now.Problems[0].Text, reason) {
			return "", fmt.Errorf("%s has the problems %+v", name, now.Problems)
		}
		line = now.Problems[0].Subject + " " + now.Problems[0].Text
	}
	return line, nil
}

// filtered returns a fault in which a switch drops the packets that match: those that leave it for the node (egress), or that
// come from the node (ingress). The public bridge has no name.
func filtered(bridge, direction, match string) func(*site, string, bool) error {
	return func(s *site, node string, broken bool) error {
		dev := strings.TrimSuffix(node+"-"+bridge, "-")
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
	return errors.Join(lan.Command(s.nodes[node], s.Binary(), "detach -c %s", s.Node(node).File), s.nodes[node].Do(func() error {
		card, err := net.InterfaceByName("eth0")
		if err == nil {
			s.foreign, err = link.AttachXDP(link.XDPOptions{Program: program, Interface: card.Index})
		}
		return err
	}), s.PowerOn(node))
}
