package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/testing/flows"
	"github.com/cirque-lb/lb/internal/testing/l4test"
	"github.com/cirque-lb/lb/internal/testing/lan"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	vipHost, originHost               = 50, 100
	listenerPort, natPort, originPort = 80, 81, 8080

	settings = `
log: { access: "off" }
announce: { l2: { interfaces: [eth0] } }
listeners: { web: { bind: "%s", protocol: tcp, pool: app } }
services: { nat: { bind: "%s", forward: nat, pool: app } }
pools: { app: { backends: ["%s"] } }
`
	keepalivedConfig = `
vrrp_instance edge {
  state BACKUP
  interface eth0
  virtual_router_id 51
  priority %d
  advert_int 1
  virtual_ipaddress {
    %s
  }
}
`
	haproxyConfig = `
global
  maxconn 1000
listen web
  timeout connect 5s
  timeout client 60s
  timeout server 60s
  bind :::80-81 v4v6
  server origin %s
`
)

// site has the nodes and a backend on one switch, and a client behind a router.
type site struct {
	*lan.Site
	mac   atomic.Value // the MAC address to which the router sends the VIP's packets
	moves atomic.Int32 // counts the changes of mac
}

func address(host int) netip.Addr {
	if *ipv6 {
		return lan.Address6(host)
	}
	return lan.Address(host)
}

func at(host int, port uint16) netip.AddrPort { return netip.AddrPortFrom(address(host), port) }

// visit calls use with a site that serves. Sites with different numbers can exist at the same time.
func visit(ctx context.Context, number, nodes int, use func(*site) error) error {
	plan := lan.Plan{
		Name: fmt.Sprint("cirque-vip", number), LBD: *lbd, Logs: fmt.Sprint("bin/conflicts-logs/", number),
		Nodes: nodes, Routed: true, IPv6: true,
	}
	return lan.Visit(plan, func(built *lan.Site) error {
		s := &site{Site: built}
		host, err := s.AddHost("origin", originHost)
		if err != nil {
			return err
		}
		origin, err := flows.ServeOrigin(host, at(originHost, originPort).String())
		if err != nil {
			return err
		}
		defer origin.Close()
		if err := errors.Join(s.watchRouter(), s.start()); err != nil {
			return err
		}
		if err := rig.Until(ctx, patience, s.ready); err != nil {
			return err
		}
		return use(s)
	})
}

func (s *site) start() error {
	origin := at(originHost, originPort)
	if !*keepalived {
		return s.Start(fmt.Sprintf(settings, at(vipHost, listenerPort), at(vipHost, natPort), origin))
	}
	for i, name := range s.Names {
		path := filepath.Join(s.Dir, name)
		err := errors.Join(os.WriteFile(path+".conf", fmt.Appendf(nil, keepalivedConfig, 100-10*i, address(vipHost)), 0o600),
			os.WriteFile(path+".cfg", fmt.Appendf(nil, haproxyConfig, origin), 0o600))
		if err != nil {
			return err
		}
		for _, c := range []*exec.Cmd{
			s.Host(name).Command("haproxy", "-f", path+".cfg"),
			s.Host(name).Command("keepalived", "-nlP", "-f", path+".conf", "-p", path+".pid", "-r", path+"-vrrp.pid"),
		} {
			if _, err := rig.StartDaemon(c, s.Node(name).Log); err != nil {
				return err
			}
		}
	}
	return nil
}

// watchRouter follows the router's neighbour entry for the VIP, until the site is removed.
func (s *site) watchRouter() error {
	monitor := s.Router.Command("ip", "monitor", "neigh")
	out, err := monitor.StdoutPipe()
	if err != nil {
		return err
	}
	if err := monitor.Start(); err != nil {
		return err
	}
	go func() {
		for lines := bufio.NewScanner(out); lines.Scan(); {
			var mac string
			_, err := fmt.Sscanf(lines.Text(), address(vipHost).String()+" dev eth0 lladdr %s", &mac)
			if err == nil && s.mac.Swap(mac) != mac {
				s.moves.Add(1)
			}
		}
		_ = monitor.Wait() // it was killed with the site
	}()
	return nil
}

// nodeIn returns the index of a node in this role. The holder is the node to which the router sends the VIP's packets.
func (s *site) nodeIn(role string) (int, error) {
	for i := range s.Names {
		if onNode(fmt.Sprint("ip link show eth0 | grep -q ", s.mac.Load()))(s, i) == nil {
			if role == "standby" {
				return (i + 1) % len(s.Names), nil
			}
			return i, nil
		}
	}
	return 0, fmt.Errorf("the router sends the VIP to %v, which is no node", s.mac.Load())
}

func (s *site) clients(timeout time.Duration) (all []flows.Client) {
	for _, port := range []uint16{listenerPort, natPort} {
		all = append(all, flows.Client{From: s.Client, To: at(vipHost, port), Host: "a", Timeout: timeout, Done: flows.Once})
	}
	return all
}

// ready returns nil when requests succeed, and all nodes serve and agree on one holder.
func (s *site) ready() error {
	for _, c := range s.clients(attemptTime) {
		if _, err := c.Try(); err != nil {
			return err
		}
	}
	if *keepalived {
		return nil
	}
	return s.Ready(lan.HasOneOwner)
}

// shell runs a line of sh, in which NODE and NUMBER stand for the name and the number of a node.
func (s *site) shell(in *l4test.Namespace, node int, line string) error {
	line = strings.NewReplacer("NODE", s.Names[node], "NUMBER", fmt.Sprint(node+1)).Replace(line)
	if out, err := in.Command("sh", "-ec", line).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", line, err, out)
	}
	return nil
}
