// Command databases runs MariaDB, PostgreSQL and Redis behind lbd, with their own clients: the checks of their
// protocols, a failover of each, and PostgreSQL at a tls listener.
//
// It needs root on a Debian host, and runs in namespaces of its own. The last line has the result.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"syscall"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

var (
	only   = flag.String("only", "", "run the recipes with this text in their names")
	psql   = flag.String("psql", "", "psql of version 17 or later; default: that of Debian 13, which is downloaded")
	inside = flag.Bool("inside", false, "the process is in its namespaces; the suite sets this")
)

func main() {
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	do := isolate
	if *inside {
		do = run
	}
	err := do(ctx)
	stop()
	if _, printed := err.(*exec.ExitError); err != nil && !printed { // by the process inside
		fmt.Fprintln(os.Stderr, "databases:", err)
	}
	if err != nil {
		os.Exit(1)
	}
}

// isolate runs the program again with its own network and mounts.
func isolate(ctx context.Context) (err error) {
	if os.Geteuid() != 0 {
		return errors.New("namespaces need root: sudo make e2e SUITE=databases")
	}
	for _, name := range []string{"mariadbd", "redis-server", "psql"} {
		if _, err := exec.LookPath(name); err != nil {
			return fmt.Errorf("%w (apt install mariadb-server postgresql redis-server)", err)
		}
	}
	if *psql == "" {
		if *psql, err = rig.Debian("trixie", "postgresql-client-17", "psql"); err != nil {
			return err
		}
	}
	c := exec.CommandContext(ctx, "/proc/self/exe", "-inside", "-only", *only, "-psql", *psql)
	c.Stdout, c.Stderr = os.Stdout, os.Stderr
	c.Cancel = func() error { return c.Process.Signal(syscall.SIGTERM) }
	c.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS}
	return c.Run()
}

func run(ctx context.Context) error {
	passed := 0
	for _, recipe := range []struct {
		name string
		run  func(*site)
	}{{"redis", redis}, {"mariadb", mariaDB}, {"postgres", postgres}} {
		if !strings.Contains(recipe.name, *only) {
			continue
		}
		fmt.Println(recipe.name)
		s := newSite(ctx)
		recipe.run(s)
		if s.close(); s.err != nil {
			return fmt.Errorf("%s: %w; the logs are in %s", recipe.name, s.err, s.dir)
		}
		passed += s.passed
	}
	fmt.Printf("databases: all %d steps passed\n", passed)
	return nil
}
