package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/testing/l4test"
	"github.com/cirque-lb/lb/internal/testing/lan"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// Addresses of a site with a router. The VIP is in no network, so only routes lead to it.
const (
	routedVIP    = lan.RoutedVIP
	routedOrigin = lan.RoutedClient + ":8080"
	routerLAN    = lan.Gateway
)

// router is the host between the client and the nodes. It gets the VIP from them by BGP.
type router struct {
	*l4test.Namespace
	name     string
	protocol string // the protocol that marks its routes in the kernel
}

// routerPrograms start a router with the configuration files in a directory.
var routerPrograms = map[string]struct {
	protocol string
	files    map[string]string
	daemons  []string
}{
	"bird": {"bird", map[string]string{"bird.conf": birdConfig}, []string{"bird -f -c {dir}/bird.conf -s {dir}/bird.ctl"}},
	"frr": {"bgp", map[string]string{"zebra.conf": "", "bfdd.conf": bfddConfig, "bgpd.conf": bgpdConfig}, []string{
		"/usr/lib/frr/zebra -f {dir}/zebra.conf -i {dir}/zebra.pid -z {dir}/zserv --vty_socket {dir} -P 0",
		"/usr/lib/frr/bfdd -f {dir}/bfdd.conf -i {dir}/bfdd.pid -z {dir}/zserv --vty_socket {dir} -P 0 --bfdctl {dir}/bfdd.sock",
		"/usr/lib/frr/bgpd -f {dir}/bgpd.conf -i {dir}/bgpd.pid -z {dir}/zserv --vty_socket {dir} -P 0",
	}},
}

// The routers keep the routes of a neighbor that restarts, as most operators configure them.
const birdConfig = `
log "{dir}/bird.log" all;
timeformat log "%T.%3f";
router id 10.88.0.254;
protocol device { }
protocol bfd { }
protocol kernel { merge paths on; scan time 2; ipv4 { export all; }; }
protocol bgp nodes {
  debug { states, events, routes };
  local 10.88.0.254 as 65000;
  neighbor range 10.88.0.0/24 as 65011;
  bfd on;
  graceful restart on;
  error wait time 1, 3;
  ipv4 { import all; export none; };
}
`

const bfddConfig = `
bfd
 profile lbd
  receive-interval 200
  transmit-interval 200
 exit
exit
`

const bgpdConfig = `
router bgp 65000
 bgp router-id 10.88.0.254
 no bgp ebgp-requires-policy
 bgp graceful-restart
 neighbor nodes peer-group
 neighbor nodes remote-as 65011
 neighbor nodes bfd profile lbd
 neighbor 10.88.0.1 peer-group nodes
 neighbor 10.88.0.2 peer-group nodes
 neighbor 10.88.0.3 peer-group nodes
 address-family ipv4 unicast
  maximum-paths 8
 exit-address-family
exit
`

// route starts BIRD or FRR on the router.
func (s *site) route(name string) error {
	programs, known := routerPrograms[name]
	if !known {
		return fmt.Errorf("no router %q: use bird or frr", name)
	}
	r := &router{Namespace: s.Router, name: name, protocol: programs.protocol}
	s.router = r
	dir := filepath.Join(s.Dir, name)
	if err := os.Mkdir(dir, 0o755); err != nil {
		return err
	}
	in := strings.NewReplacer("{dir}", dir)
	for file, text := range programs.files {
		if err := os.WriteFile(filepath.Join(dir, file), []byte(in.Replace(text)), 0o644); err != nil {
			return err
		}
	}
	if name == "frr" { // its daemons run as this user
		if out, err := exec.Command("chown", "-R", "frr:frr", dir).CombinedOutput(); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
	}
	for _, line := range programs.daemons {
		words := strings.Fields(in.Replace(line))
		daemon := r.Command(words[0], words[1:]...)
		daemon.Stderr = os.Stderr
		if err := daemon.Start(); err != nil {
			return fmt.Errorf("start %s: %w", words[0], err)
		}
		go daemon.Wait()
		time.Sleep(time.Second) // FRR's daemons connect to the first one
	}
	return nil
}

// hops returns the nodes to which the router sends packets for the VIP.
func (r *router) hops() (all []string) {
	out, _ := r.Command("ip", "route", "show", routedVIP, "proto", r.protocol).Output()
	for _, word := range strings.Fields(string(out)) {
		if i, is := strings.CutPrefix(word, "10.88.0."); is {
			all = append(all, "edge-"+i)
		}
	}
	return all
}

// serve configures the site behind a router by one command.
func (s *site) serve(ctx context.Context) error {
	text := fmt.Sprintf("listeners: { web: { bind: %q } }\nroutes: [{ pool: origin }]\npools: { origin: { backends: [%q] } }\n",
		s.vip+":80", s.origin)
	return errors.Join(s.Apply(text), rig.Until(ctx, startTime, s.ready))
}
