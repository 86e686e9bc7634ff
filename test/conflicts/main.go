// Command conflicts cuts one node off from its peers in each of several ways, and checks that the VIP settles at a node that
// can serve. The node is the holder of the VIP or a standby, among two or three nodes that announce it by ARP or neighbour
// discovery. All timeouts have their defaults.
//
// It needs root, and removes everything that it made. It prints a table, and the last line has the verdict.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/internal/testing/flows"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	warmUpTime   = 12 * time.Second // the rows settle, and the first announcements end
	backOffTime  = 25 * time.Second // after this further time, the holder's remaining announcements are a minute apart
	staggerBy    = 300 * time.Millisecond
	settleTime   = 15 * time.Second
	maxMoves     = 3 // within settleTime
	connectEvery = 100 * time.Millisecond
	attemptTime  = 900 * time.Millisecond // shorter than the first retransmission, so that it shows when an outage ends
	replyTime    = 5 * time.Second        // after settleTime, a connection fails if it gets no reply in this time
	patience     = 2 * time.Minute
)

var (
	lbd        = flag.String("lbd", "bin/lbd", "the daemon; lbctl is beside it")
	only       = flag.String("only", "", "only the scenarios whose names match this regular expression")
	ipv6       = flag.Bool("6", false, "use an IPv6 VIP")
	keepalived = flag.Bool("keepalived", false, "measure keepalived and HAProxy instead of lbd")
	sites      = flag.Int("sites", 9, "how many scenarios run at once")
	observed   = flag.Duration("observe", 55*time.Second, "how long the VIP must then stay; the default covers lbd's periodic announcement")
)

func main() {
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	err := run(ctx)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "conflicts:", err)
		os.Exit(1)
	}
}

// scenario is one fault of one node.
type scenario struct {
	fault
	role  string // holder or standby
	nodes int
}

func (c scenario) String() string { return fmt.Sprintf("%s, %s of %d", c.name, c.role, c.nodes) }

func run(ctx context.Context) error {
	wanted, err := regexp.Compile(*only)
	if err != nil {
		return fmt.Errorf("-only: %w", err)
	}
	var all []scenario
	for _, f := range faults {
		all = append(all, scenario{f, "holder", 2}, scenario{f, "standby", 2}, scenario{f, "holder", 3}, scenario{f, "standby", 3})
	}
	all = slices.DeleteFunc(all, func(c scenario) bool { return !wanted.MatchString(c.String()) })
	if len(all) == 0 {
		return fmt.Errorf("-only: no scenario matches %q", *only)
	}
	fmt.Println("| fault | moves in 15 s | connections stall until | later moves | later failures | load |\n|---|---|---|---|---|---|")
	var errs []error
	for batch := range slices.Chunk(all, max(1, *sites)) {
		if ctx.Err() == nil {
			errs = append(errs, runTogether(ctx, len(errs), batch)...)
		}
	}
	if err := errors.Join(append(errs, ctx.Err())...); err != nil || *keepalived {
		return err
	}
	fmt.Printf("%d scenarios: from %v after the fault, the VIP stayed wherever frames passed between the nodes, "+
		"and under 1 %% of new connections failed\n", len(all), settleTime)
	return nil
}

// runTogether runs each scenario on a site of its own, numbered from first. Starting a node takes much more CPU time than
// running it, so no node starts while any site is being measured.
func runTogether(ctx context.Context, first int, batch []scenario) []error {
	errs := make([]error, len(batch))
	var starting, measuring, running sync.WaitGroup
	starting.Add(len(batch))
	measuring.Add(len(batch))
	for i, c := range batch {
		running.Go(func() {
			started, measured := sync.OnceFunc(starting.Done), sync.OnceFunc(measuring.Done)
			defer started()
			defer measured()
			err := visit(ctx, first+i, c.nodes, func(s *site) error {
				started()
				starting.Wait()
				rig.Sleep(ctx, warmUpTime+time.Duration(i)*staggerBy)
				if c.name == fullPartition {
					rig.Sleep(ctx, backOffTime)
				}
				node, err := s.nodeIn(c.role)
				if err == nil {
					err = s.try(ctx, c, node)
				}
				measured()
				measuring.Wait()
				if err != nil || *keepalived {
					return err
				}
				if err := errors.Join(c.repair(s, node), rig.Until(ctx, patience, s.ready)); err != nil {
					return fmt.Errorf("after the repair: %w", err)
				}
				return nil
			})
			if err != nil {
				errs[i] = fmt.Errorf("%s: %w", c, err)
			}
		})
	}
	running.Wait()
	return errs
}

// try causes a fault and prints its effects. For lbd, it also judges them.
func (s *site) try(ctx context.Context, c scenario, node int) error {
	s.moves.Store(0)
	if err := c.cause(s, node); err != nil {
		return err
	}
	began := time.Now()
	first, second := flows.NewGroup(), flows.NewGroup()
	first.Arrive(connectEvery, s.clients(attemptTime)...)
	rig.Sleep(ctx, settleTime)
	earlyMoves := s.moves.Swap(0)
	second.Arrive(connectEvery, s.clients(replyTime)...)
	first.Stop()
	rig.Sleep(ctx, *observed)
	second.Stop()
	late, lateMoves := second.Take(), s.moves.Load()
	var failing time.Duration
	for _, l := range first.Lost() {
		failing = max(failing, l.Opened.Sub(began))
	}
	averages, _ := os.ReadFile("/proc/loadavg") // only printed
	load, _, _ := strings.Cut(string(averages), " ")
	fmt.Printf("| %s | %d | %.1f s | %d | %d of %d | %s |\n", c, earlyMoves, failing.Seconds(), lateMoves, len(late.Lost), late.Attempts, load)
	var repeats int32
	if c.name == fullPartition {
		// The earlier holder repeats its announcement once a minute, and each repeat moves the VIP there and back.
		repeats = 2 * int32(1+*observed/time.Minute)
	}
	switch {
	case *keepalived:
		return nil
	case earlyMoves > maxMoves, lateMoves > repeats:
		return fmt.Errorf("the VIP moved %d times, and then %d times", earlyMoves, lateMoves)
	case 100*len(late.Lost) >= late.Attempts:
		return fmt.Errorf("%d of %d connections failed", len(late.Lost), late.Attempts)
	}
	return nil
}
