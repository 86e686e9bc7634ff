// Command applications counts what the users of real programs notice while operators change a site.
// Three nodes serve oauth2-proxy with an OpenID provider, an Express shop with sessions, a Socket.IO
// chat, a gRPC service and PostgreSQL, and find their backends in etcd. The users have Chromium,
// curl, a gRPC client and psql.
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
	"strings"
	"syscall"

	"github.com/cirque-lb/lb/internal/testing/lan"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

func main() {
	only := flag.String("only", "", "run the events with this text in their names")
	logs := flag.String("logs", "bin/applications-logs", "directory for the logs of all programs")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	err := run(ctx, *only, *logs)
	stop()
	if err != nil {
		fmt.Fprintf(os.Stderr, "applications: %v; the logs are in %s\n", err, *logs)
		os.Exit(1)
	}
}

func run(ctx context.Context, only, logs string) (err error) {
	if os.Geteuid() != 0 {
		return errors.New("namespaces and XDP need root: sudo make e2e SUITE=applications")
	}
	s := &site{running: map[string]func(){}}
	if s.tools, err = install(ctx); err != nil {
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
	for _, e := range s.events() {
		if !strings.Contains(e.name, only) {
			continue
		}
		err := errors.Join(e.do(ctx), s.users.await(ctx))
		r.add(e, s.users.take())
		if err != nil {
			return fmt.Errorf("%s: %w", e.name, err)
		}
	}
	return r.print()
}
