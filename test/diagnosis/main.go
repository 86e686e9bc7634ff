// Command diagnosis tests that a cluster names what is wrong, and only that. Three nodes first carry healthy traffic, with scanners,
// event streams and rolling deploys, during which the status must list no problem. Then the suite plants faults that involve
// only the second node, and asks the first one. One command must name each cause within 15 s.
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
	"regexp"
	"strings"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

const namedWithin = 15 * time.Second

func main() {
	lbd := flag.String("lbd", "bin/lbd", "the daemon, with lbctl and lbd-store beside it")
	healthy := flag.Duration("healthy", 10*time.Minute, "time of healthy traffic")
	logs := flag.String("logs", "bin/diagnosis-logs", "after a failure, keep the logs in this directory")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	s, err := newSite(*lbd)
	if err == nil {
		err = s.prove(ctx, *healthy)
	}
	if err != nil && s.Dir != "" {
		err = errors.Join(err, rig.CopyLogs(*logs, s.Dir))
	}
	if err := errors.Join(err, s.close()); err != nil {
		fmt.Fprintln(os.Stderr, "diagnosis:", err)
		os.Exit(1)
	}
}

func (s *site) prove(ctx context.Context, healthy time.Duration) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	if err := s.start(ctx); err != nil {
		return err
	}
	deploys, err := s.stayHealthy(ctx, healthy)
	if err != nil {
		return err
	}
	var errs []error
	faults := append(s.incidents(), s.faults()...)
	for _, f := range faults {
		errs = append(errs, s.diagnose(ctx, f))
	}
	if err := errors.Join(errs...); err != nil {
		return err
	}
	fmt.Printf("held: no problem in %v with %d deploys; one command named each of %d causes within %v\n",
		healthy, deploys, len(faults), namedWithin)
	return nil
}

// stayHealthy deploys one backend after the other, and reads the status twice a second.
func (s *site) stayHealthy(ctx context.Context, length time.Duration) (deploys int, err error) {
	ctx, stop := context.WithTimeout(ctx, length)
	defer stop()
	go s.scan(ctx)
	deployed := make(chan error)
	go func() {
		var err error
		for ; err == nil && pause(ctx, 5*time.Second); deploys++ {
			err = s.deploy(deploys)
		}
		stop()
		deployed <- err
	}()
	for err == nil && pause(ctx, 500*time.Millisecond) {
		err = s.asked().Ctl("status") // a problem is an exit code
	}
	stop()
	err = errors.Join(err, <-deployed)
	return deploys, err
}

// diagnose plants a fault, and repeats its command until a line of the output names the cause.
func (s *site) diagnose(ctx context.Context, f fault) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	if err := f.plant(ctx); err != nil {
		return fmt.Errorf("plant %s: %w", f.name, err)
	}
	began, cause := time.Now(), regexp.MustCompile(`(?m)^.*`+f.cause+`.*$`)
	return rig.Until(ctx, namedWithin, func() error {
		out, _ := s.asked().CtlOutput(strings.Fields(f.command)...)
		line := cause.Find(out)
		if line == nil {
			return fmt.Errorf("%s: lbctl %s has no %s:\n%s", f.name, f.command, f.cause, out)
		}
		fmt.Printf("%s: after %.1f s, lbctl %s\n    %s\n", f.name, time.Since(began).Seconds(), f.command, line)
		return nil
	})
}

// pause waits, and reports whether ctx still lasts.
func pause(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	return ctx.Err() == nil
}
