// Command databases runs MariaDB, PostgreSQL, Patroni, Redis and MinIO behind lbd, with their own clients: the
// configurations of docs/guides/recipes.md, the checks of the database protocols, and PostgreSQL at a tls listener.
//
// It needs root on a Debian host, and runs in namespaces of its own. The last line has the result.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"syscall"

	"github.com/cirque-lb/lb/internal/testing/rig"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

var (
	only   = flag.String("only", "", "run the recipes with this text in their names")
	psql   = flag.String("psql", "", "psql of version 17 or later; default: that of Debian 13, which is downloaded")
	inside = flag.Bool("inside", false, "the process is in its namespaces; the suite sets this")
)

// recipes lists what the suite runs. needs is a script that succeeds after install.
var recipes = []struct {
	name           string
	run            func(*site)
	needs, install string
}{
	{"redis", redis, "command -v redis-server", "apt install redis-server"},
	{"mariadb", mariaDB, "command -v mariadbd", "apt install mariadb-server"},
	{"postgres", postgres, "command -v psql", "apt install postgresql"},
	{"patroni", patroni, "command -v psql && command -v patroni && command -v etcd",
		"apt install postgresql patroni python3-etcd etcd-server"},
	{"minio", minio, "command -v minio && mc --version | grep MinIO && " + python + " -c 'import boto3'",
		"apt install python3-boto3; micromamba install -c conda-forge minio-server minio-client"},
}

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
	if err := testenv.Check(testenv.Namespaces | testenv.Mounts); err != nil {
		return err
	}
	for _, recipe := range recipes {
		if strings.Contains(recipe.name, *only) && exec.Command("sh", "-c", recipe.needs).Run() != nil {
			return fmt.Errorf("a program of the recipe %s is missing (%s)", recipe.name, recipe.install)
		}
	}
	if *psql == "" && strings.Contains("postgres", *only) {
		*psql, err = rig.Debian("trixie", "postgresql-client-17", "psql")
		if err != nil {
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
	for _, recipe := range recipes {
		if !strings.Contains(recipe.name, *only) {
			continue
		}
		fmt.Println(recipe.name)
		s := newSite(ctx)
		recipe.run(s)
		s.close()
		if s.err != nil {
			return fmt.Errorf("%s: %w; the logs are in %s", recipe.name, s.err, s.dir)
		}
		passed += s.passed
	}
	fmt.Printf("databases: all %d steps passed\n", passed)
	return nil
}
