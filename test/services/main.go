// Command services tests that L4 services keep their flows. Three nodes with default settings stand behind an ECMP router,
// before five backends. An operator changes pools, routes and nodes at random, and then nothing happens for a while,
// so that timers expire.
//
// A flow may end only if its backend was removed, or if the node that translates or proxies it was switched off. A UDP
// session may also end if its backend fails its check. Without NAT it may move when the router changes its paths,
// because only its node has recorded it; the table counts these apart.
//
// It needs root, and removes everything that it made. The last line says what held.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

func main() {
	lbd := flag.String("lbd", "bin/lbd", "the daemon, with lbctl and lbd-store beside it")
	events := flag.Int("events", 500, "random events")
	quiet := flag.Duration("quiet", 15*time.Minute, "time without events after them")
	seed := flag.Uint64("seed", rand.Uint64N(1e6), "selects the events")
	logs := flag.String("logs", "bin/services-logs", "after a failure, keep the logs in this directory")
	flag.Parse()
	fmt.Printf("seed %d\n", *seed)
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	s, err := newSite(*lbd, rand.New(rand.NewPCG(*seed, 0)))
	if err == nil {
		err = s.prove(ctx, *events, *quiet)
	}
	if err != nil {
		err = errors.Join(err, s.keepLogs(*logs))
	}
	if err := errors.Join(err, s.Close()); err != nil {
		fmt.Fprintln(os.Stderr, "services:", err)
		os.Exit(1)
	}
}

func (s *site) prove(ctx context.Context, events int, quiet time.Duration) error {
	if err := s.start(ctx); err != nil {
		return err
	}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	s.flows.start(ctx, s.visitor)
	pause(ctx, 5*time.Second)
	counts := map[string]int{}
	for i := 1; i <= events && ctx.Err() == nil; i++ {
		e := s.randomEvent()
		counts[e.name]++
		s.flows.begin(fmt.Sprintf("event %d (%s)", i, e.name))
		if err := e.do(ctx); err != nil {
			return fmt.Errorf("event %d (%s): %w", i, e.name, err)
		}
		pause(ctx, time.Duration(s.IntN(1500))*time.Millisecond)
		if i%50 == 0 {
			fmt.Printf("%d events, %d flows lost\n", i, s.flows.lost())
		}
	}
	fmt.Println("events:", counts)
	s.flows.begin("the quiet time")
	pause(ctx, quiet)
	if err := errors.Join(ctx.Err(), rig.Until(ctx, 2*patience, s.flows.exchangedSince(time.Now()))); err != nil {
		return err
	}
	opened := s.flows.print()
	if lost := s.flows.lost(); lost > 0 {
		return fmt.Errorf("%d of %d flows lost", lost, opened)
	}
	fmt.Printf("held: 0 of %d flows lost in %d events and %v of quiet\n", opened, events, quiet)
	return nil
}

func (s *site) keepLogs(dir string) error {
	files, _ := filepath.Glob(filepath.Join(s.Dir, "*.log"))
	errs := []error{os.MkdirAll(dir, 0o755)}
	for _, file := range files {
		text, err := os.ReadFile(file)
		errs = append(errs, err, os.WriteFile(filepath.Join(dir, filepath.Base(file)), text, 0o644))
	}
	return errors.Join(errs...)
}

func pause(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}
