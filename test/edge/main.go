// Command edge tests an edge site without any router: three nodes, a client and a CA on a plain
// bridge. One `lbctl config apply` configures them: one node answers ARP for the VIP, and one
// orders the certificate. Then the first one dies, another one drains, a supervisor stalls, all are
// upgraded, and the certificate is renewed, while connections stay open.
//
// With -routers, the client is behind BIRD and FRR instead, which get the VIP by BGP. With -peers,
// the same events happen to lbd, to keepalived with HAProxy, and to keepalived with Caddy. With
// -nat, the nodes have NAT services instead of listeners.
//
// It needs root, and removes everything that it made. The last line says what held.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/internal/testing/lan"
)

// Flags that apply to every site.
var (
	hosts    lan.Hosts
	short    = flag.Bool("short", false, "only the steps that depend on the kind of host: no upgrades, renewals or changes of backends")
	keptLogs = flag.String("logs", "bin/edge-logs", "after a failure, keep the logs in this directory")
)

func main() {
	flag.Var(&hosts, "hosts", lan.HostsUsage)
	lbd := flag.String("lbd", "bin/lbd", "the daemon")
	lbctl := flag.String("lbctl", "bin/lbctl", "its command line")
	routers := flag.String("routers", "", "announce the VIP by BGP to these routers in turn: bird frr")
	peers := flag.Bool("peers", false, "compare lbd with keepalived and HAProxy, and with keepalived and Caddy")
	nat := flag.Bool("nat", false, "test NAT services")
	other := flag.String("other", "bin/lbd-other", "with -nat: upgrade to this daemon, whose maps have another layout")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	plan := lan.Plan{Name: "cirque-edge", LBD: *lbd, LBCtl: *lbctl, Logs: *keptLogs, Hosts: hosts}
	var err error
	switch {
	case *routers != "":
		err = proveRouters(ctx, plan, strings.Fields(*routers))
	case *peers:
		err = compare(ctx, plan)
	case *nat:
		plan.Routed, plan.IPv6 = true, true
		err = visit(plan, func(s *site) error { return (&natSite{site: s}).prove(ctx, *lbd, *other) })
	default:
		err = visit(plan, func(s *site) error { return s.prove(ctx) })
	}
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "edge:", err)
		os.Exit(1)
	}
}

func (s *site) prove(ctx context.Context) (err error) {
	s.ca, err = lan.StartCA(ctx, s.Client, s.Dir, vip, 90*24*time.Hour)
	defer s.ca.Close()
	if err != nil {
		return err
	}
	if err := errors.Join(s.start(ctx), s.configure(ctx)); err != nil {
		return err
	}
	clients := s.startLoad(names[0])
	defer clients.Stop()
	if err := clients.Await(ctx, startTime, 1); err != nil {
		return err
	}
	var held, failed []string
	steps := []struct {
		name string
		do   func(context.Context, *load) error
	}{
		{"the node that answers ARP dies", s.killOwner},
		{"another node drains", s.drainOther},
		{"a supervisor stalls", s.stallOwner},
		{"all nodes are upgraded", s.upgradeAll},
		{"the certificate is renewed", s.renew},
	}
	if *short {
		steps = steps[:2]
	}
	for _, step := range steps {
		if err := step.do(ctx, clients); err != nil {
			fmt.Printf("%-32s FAILED: %v\n", step.name, err)
			failed = append(failed, step.name)
			continue
		}
		held = append(held, step.name)
	}
	if len(failed) > 0 {
		return fmt.Errorf("%d of %d steps failed: %s", len(failed), len(failed)+len(held), strings.Join(failed, "; "))
	}
	fmt.Printf("no connection lost unless its node died, the VIP answered within %s, "+
		"and the CA got one order per certificate in %d steps\n", answerLimit, len(held))
	return nil
}

const answerLimit = 2 * time.Second
