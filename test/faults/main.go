// Command faults breaks one of three nodes in each way in which a host fails while its daemon lives, and measures for how long
// new connections fail. The broken node is the one that replies to ARP for the VIP, or one to which that node forwards packets.
// All timeouts and checks have their defaults, and a fault must not last much longer than the documents say.
//
//	client -- router -- public --+-- eth0 of each node
//	                    private -+-- eth1: gossip and tunnels
//	          origin -- back ----+-- eth2
//
// It needs root, and removes everything that it made. The last line has the longest time.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/internal/testing/flows"
	"github.com/cirque-lb/lb/internal/testing/lan"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	patience = 2 * time.Minute // for a change of state, which includes the longest hold-down time
	observed = 3 * time.Second // without a failure, after a change of state
	keptLogs = "bin/faults-logs"
)

func main() {
	lbd := flag.String("lbd", "bin/lbd", "the daemon")
	lbctl := flag.String("lbctl", "bin/lbctl", "its command line")
	only := flag.String("only", "", "only the faults whose names contain this text")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	err := run(ctx, *lbd, *lbctl, *only)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "faults:", err)
		os.Exit(1)
	}
}

// fault is a way to break a node, and to repair it.
type fault struct {
	name, reason string // reason: part of the problem in the status
	documented   time.Duration
	set          func(s *site, node string, broken bool) error
}

// switched returns a fault that two commands of a program cause and end, on the switch or on the node. NODE is its name.
func switched(onNode bool, program, cause, end string) func(*site, string, bool) error {
	return func(s *site, node string, broken bool) error {
		in, line := s.Bridge, end
		if onNode {
			in = s.Host(node)
		}
		if broken {
			line = cause
		}
		return lan.Command(in, program, "%s", strings.ReplaceAll(line, "NODE", node))
	}
}

// For so long, new connections fail according to docs/concepts/failures.md.
const (
	noCarrierOrRoute = 700 * time.Millisecond
	noXDP            = 1000 * time.Millisecond
	noGateway        = 2600 * time.Millisecond
	noHeartbeats     = 2200 * time.Millisecond
	noBackend        = 3400 * time.Millisecond
	noHandshake      = 4100 * time.Millisecond
)

// limit leaves room for a slow machine.
func (f fault) limit() time.Duration { return 2*f.documented + 3*time.Second }

var faults = []fault{
	{"the tunnel's port is filtered", "does not reply to the heartbeats", noHeartbeats,
		filtered(lan.PrivatePort("NODE"), "egress", "dport 6080 0xffff")},
	{"XDP cannot attach", "another XDP program", noXDP, (*site).occupyXDP},
	{"the public link fails", "eth0 has no link", noCarrierOrRoute, switched(false, "ip", "link set NODE down", "link set NODE up")},
	{"the public port drops all frames", "does not respond on eth0", noGateway,
		switched(false, "ip", "link set NODE nomaster", "link set NODE master br0")},
	{"the default route is removed", "no default route", noCarrierOrRoute,
		switched(true, "ip", "route del default", "route add default via "+gateway)},
	{"the link to the backends fails", "no backend of the pool", noCarrierOrRoute,
		switched(false, "ip", "link set NODE-back down", "link set NODE-back up")},
	{"the backends' port drops all frames", "no backend of the pool", noBackend,
		switched(false, "ip", "link set NODE-back nomaster", "link set NODE-back master back")},
	{"a firewall drops a checked port", "no backend of the pool app", noBackend, filtered("NODE-back", "ingress", "dport 8080 0xffff")},
	{"a firewall drops an unchecked port", "no backend of the pool unchecked", noBackend,
		filtered("NODE-back", "ingress", "dport 8081 0xffff")},
	{"the public port may not send from the VIP", "no handshake at", noHandshake, filtered("NODE", "ingress", "src "+vip)},
}

func run(ctx context.Context, lbd, lbctl, only string) error {
	var longest time.Duration
	count := 0
	for _, f := range faults {
		if !strings.Contains(f.name, only) {
			continue
		}
		pool := "app"
		if strings.Contains(f.name, "unchecked") {
			pool = "unchecked"
		}
		// A new site for each fault, because a node that relapses stays withdrawn for longer.
		err := visit(ctx, lbd, lbctl, pool, func(s *site) error {
			failing, err := s.try(ctx, f)
			longest, count = max(longest, failing), count+1
			return err
		})
		if err != nil {
			return fmt.Errorf("%s: %w", f.name, err)
		}
	}
	if count == 0 {
		return fmt.Errorf("no fault has %q in its name", only)
	}
	fmt.Printf("%d faults: new connections failed for at most %.1f s, and none when the node returned\n", count, longest.Seconds())
	return nil
}

// try causes a fault and ends it, and returns for how long new connections failed.
func (s *site) try(ctx context.Context, f fault) (time.Duration, error) {
	node, err := s.Owner()
	if err != nil {
		return 0, err
	}
	if strings.Contains(f.name, "tunnel") { // the packets of clients reach the owner without one
		node = lan.Nodes[(slices.Index(lan.Nodes, node)+1)%len(lan.Nodes)]
	}
	clients := flows.NewGroup()
	defer clients.Stop()
	clients.Arrive(connectEvery, s.client(listenerPort), s.client(natPort))
	if err := f.set(s, node, true); err != nil {
		return 0, err
	}
	var line string
	err = rig.Until(ctx, patience, func() (err error) {
		line, err = s.problem(node, f.reason)
		return err
	})
	if err = errors.Join(err, awaitQuiet(ctx, clients)); err != nil {
		return 0, err
	}
	lost := clients.Take().Lost
	first, last := span(lost)
	failing := last.Sub(first)
	fmt.Printf("%-36s %3d connections failed within %.1f s\n    %s\n", f.name, len(lost), failing.Seconds(), line)
	if failing > f.limit() {
		return failing, fmt.Errorf("new connections failed for %.1f s; %v are documented, and the limit is %v",
			failing.Seconds(), f.documented, f.limit())
	}
	if err := errors.Join(f.set(s, node, false), rig.Until(ctx, patience, s.ready), awaitQuiet(ctx, clients)); err != nil {
		return failing, err
	}
	if lost := clients.Lost(); len(lost) > 0 {
		return failing, fmt.Errorf("%d connections failed when %s returned, the first one at %s", len(lost), node, lost[0])
	}
	return failing, nil
}
