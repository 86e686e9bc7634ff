package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/testing/lan"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	deaths       = 3
	repeats      = 20 // upgrades, and kills of a supervisor
	trafficLimit = 2 * time.Second
	restartPause = 200 * time.Millisecond // RestartSec of the unit
)

// trial is the state of the steps with a router.
type trial struct {
	*site
	*load
	traffic *traffic
}

// proveRouters runs the steps with each router, with BFD and without it.
func proveRouters(ctx context.Context, plan lan.Plan, routers []string) error {
	plan.Routed = true
	var errs []error
	fmt.Println("| router | event | result |\n|---|---|---|")
	for _, router := range routers {
		for _, bfd := range []bool{true, false} {
			if err := visit(plan, func(s *site) error { return s.proveRouter(ctx, router, bfd) }); err != nil {
				errs = append(errs, fmt.Errorf("%s: %w", router, err))
			}
		}
	}
	if errs == nil {
		fmt.Printf("no connection lost unless its node died, no packet to a dead node after %s, and no route changed in %d upgrades\n",
			trafficLimit, repeats)
	}
	return errors.Join(errs...)
}

// proveRouter runs the steps with one router, and prints a line for each.
func (s *site) proveRouter(ctx context.Context, router string, bfd bool) (err error) {
	s.bfd = bfd
	if err := s.route(router); err != nil {
		return err
	}
	if err := s.start(ctx); err != nil {
		return err
	}
	packets, err := s.watchTraffic()
	if err != nil {
		return err
	}
	defer packets.socket.Close()
	t := &trial{s, s.startLoad(""), packets}
	defer func() {
		t.load.Stop()
		t.end() // adds the last losses to the log
		if err != nil {
			err = errors.Join(err, os.WriteFile(filepath.Join(s.Dir, "lost.log"), t.log, 0o644))
		}
	}()
	t.addArrivals() // before the VIP exists, so that connections begin while its configuration spreads
	if err := errors.Join(s.serve(ctx), t.Await(ctx, startTime, 1)); err != nil {
		return err
	}
	steps := []func(context.Context) (result string, err error){t.losePower, t.loseProcesses, t.drain, t.upgrade, t.crash}
	if !bfd {
		steps = steps[4:] // the hold time decides about the others
	}
	var failed []error
	for _, step := range steps {
		result, err := step(ctx)
		if err != nil {
			result += ", FAILED: " + err.Error()
			failed = append(failed, err)
		}
		fmt.Printf("| %s%s | %s |\n", router, map[bool]string{false: " without BFD"}[bfd], result)
	}
	return errors.Join(failed...)
}

// losePower cuts the link of a node and ends its processes, so no packet tells the router.
func (t *trial) losePower(ctx context.Context) (string, error) {
	return t.die(ctx, "power failure", func(n *node) error { return t.PowerOff(n.name) })
}

// loseProcesses ends all processes of a node at once. Its kernel closes the BGP session.
func (t *trial) loseProcesses(ctx context.Context) (string, error) {
	return t.die(ctx, "all processes killed", func(n *node) error { lan.KillProcesses(n.Namespace); return nil })
}

// die lets nodes die in turn, and measures how long the router sends packets to them.
func (t *trial) die(ctx context.Context, how string, end func(*node) error) (string, error) {
	var longest time.Duration
	var errs []error
	for i := range deaths {
		n := t.nodes[i%len(t.nodes)]
		t.end()
		begin := time.Now()
		if err := end(n); err != nil {
			return how, err
		}
		time.Sleep(arrivalPause + patience + 3*time.Second) // connections to the dead node time out
		longest = max(longest, t.traffic.after(begin, n))
		lost := t.end()
		delete(lost, n.name)
		delete(lost, "")       // without a response before, the node is unknown
		delete(lost, rejected) // until the other nodes own the flows of the dead one
		if len(lost) > 0 {
			errs = append(errs, fmt.Errorf("lost connections of nodes that lived: %v", lost))
		}
		if err := errors.Join(t.PowerOn(n.name), rig.Until(ctx, startTime, t.ready)); err != nil {
			return how, err
		}
	}
	if longest > trafficLimit {
		errs = append(errs, fmt.Errorf("at most %s is permitted", trafficLimit))
	}
	return fmt.Sprintf("%s, %d times | last packet to the node after %s",
		how, deaths, longest.Round(10*time.Millisecond)), errors.Join(errs...)
}

// drain drains the nodes in turn. New connections fail if a node rejects them before the router
// has removed its route.
func (t *trial) drain(ctx context.Context) (string, error) {
	t.end()
	for _, n := range t.nodes {
		if err := n.lbd.Ctl("node", "drain", "--wait"); err != nil {
			return "drain", err
		}
		if hops := t.router.hops(); len(hops) != len(t.nodes)-1 || strings.Contains(fmt.Sprint(hops), n.name) {
			return "drain", fmt.Errorf("%s is empty, and the router sends the VIP to %v", n.name, hops)
		}
		if err := errors.Join(n.lbd.Ctl("node", "undrain"), rig.Until(ctx, startTime, t.ready)); err != nil {
			return "drain", err
		}
	}
	return t.judge("drain of each node", t.end())
}

// upgrade upgrades one node after the other.
func (t *trial) upgrade(ctx context.Context) (string, error) {
	return t.repeat("upgrades", true, func(n *node) error { return n.lbd.Ctl("upgrade", "--wait") })
}

// crash kills supervisors, which the service manager starts again. With BFD, the router removes
// the routes meanwhile.
func (t *trial) crash(ctx context.Context) (string, error) {
	var longest time.Duration
	result, err := t.repeat("kills of the supervisor", !t.bfd, func(n *node) error {
		begin := time.Now()
		if err := n.lbd.Supervisor.Process.Kill(); err != nil {
			return err
		}
		if err := rig.Until(ctx, startTime, func() error { return errors.Join(t.restart(n), t.announces(n)) }); err != nil {
			return err
		}
		longest = max(longest, time.Since(begin))
		return nil
	})
	return fmt.Sprintf("%s, announced again within %s", result, longest.Round(100*time.Millisecond)), err
}

// restart starts a supervisor that has ended, as the service manager does.
func (t *trial) restart(n *node) error {
	select {
	case <-n.lbd.Supervisor.Ended:
		time.Sleep(restartPause)
		return t.PowerOn(n.name)
	default:
		return nil
	}
}

// announces returns nil if a node has a session with the router, which has its route.
func (t *trial) announces(n *node) error {
	status, err := n.lbd.Status()
	if err != nil {
		return err
	}
	if len(status.Routers) != 1 || len(status.Routers[0].VIPs) != 1 {
		return fmt.Errorf("%s announces nothing: %+v", n.name, status.Routers)
	}
	return t.ready()
}

// repeat counts the changes of routes during events. If routes must be stable, a change is an error.
func (t *trial) repeat(what string, stable bool, event func(*node) error) (string, error) {
	t.end()
	log, err := t.router.logRoutes()
	if err != nil {
		return what, err
	}
	for i := range repeats {
		if err := event(t.nodes[i%len(t.nodes)]); err != nil {
			log.end()
			return what, fmt.Errorf("event %d: %w", i+1, err)
		}
	}
	time.Sleep(settleTime)
	changes := log.end()
	result, err := t.judge(fmt.Sprintf("%d %s", repeats, what), t.end())
	if stable && changes > 0 {
		err = errors.Join(err, errors.New("the route must not change"))
	}
	return fmt.Sprintf("%s, changes of the route: %d", result, changes), err
}

const settleTime = 2 * time.Second // for a router to detect that a session has ended

// judge returns a result with the lost connections, of which there should be none.
func (t *trial) judge(what string, lost map[string]int) (string, error) {
	if len(lost) > 0 {
		return fmt.Sprintf("%s | lost connections: %v", what, lost), errors.New("no connection may be lost")
	}
	return what + " | no lost connections", nil
}
