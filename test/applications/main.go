// Command applications counts what the users of real programs notice while operators change a site.
// Three nodes serve oauth2-proxy with an OpenID provider, an Express shop with sessions, a Socket.IO
// chat, a gRPC service and PostgreSQL, and find their backends in etcd. The users have Chromium,
// curl, a gRPC client and psql. Before that, checks.go exercises the features that these programs do not use.
//
// It needs root on a Debian host, and removes everything except its downloads. The last line has the
// result.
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

	"github.com/cirque-lb/lb/internal/testing/lan"
	"github.com/cirque-lb/lb/internal/testing/rig"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

func main() {
	only := flag.String("only", "", "run the checks and events with this text in their names")
	logs := flag.String("logs", "bin/applications-logs", "directory for the logs of all programs")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	err := run(ctx, *only, *logs)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "applications:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, only, logs string) error {
	passed := 0
	for _, c := range checks {
		if strings.Contains(c.name, only) {
			if err := c.verify(ctx); err != nil {
				return fmt.Errorf("%s: %w", c.name, err)
			}
			passed++
		}
	}
	s := &site{running: map[string]func(){}}
	events := slices.DeleteFunc(s.events(), func(e event) bool { return !strings.Contains(e.name, only) })
	if len(events) == 0 {
		if passed == 0 {
			return fmt.Errorf("-only: no check or event has %q in its name", only)
		}
		return nil
	}
	if err := s.run(ctx, events, logs); err != nil {
		return fmt.Errorf("%w; the logs are in %s", err, logs)
	}
	return nil
}

func (s *site) run(ctx context.Context, events []event, logs string) (err error) {
	if err := testenv.Check(testenv.Network | testenv.BPF); err != nil {
		return err
	}
	s.tools, err = install(ctx)
	if err != nil {
		return err
	}
	s.LAN, err = lan.New("cirque-apps", "bin/lbd", "bin/lbctl")
	defer func() { err = errors.Join(err, rig.CopyLogs(logs, s.Dir), s.close()) }()
	if err != nil {
		return err
	}
	if err := s.start(ctx); err != nil {
		return err
	}
	if err := s.startUsers(ctx); err != nil {
		return err
	}
	r := report{total: map[string]int{}}
	for _, e := range events {
		err := errors.Join(e.do(ctx), s.users.await(ctx))
		r.add(e, s.users.take())
		if err != nil {
			return fmt.Errorf("%s: %w", e.name, err)
		}
	}
	return r.print()
}
