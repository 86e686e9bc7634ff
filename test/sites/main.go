// Command sites sends the same requests through HAProxy or nginx and through lbd with a file of examples/sites, and
// compares what the backends and the client receive. The directory cases has the requests and the peer's configuration.
//
// It needs root, and runs in namespaces of its own. The last line has the result.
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

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

var (
	only    = flag.String("only", "", "compare the sites with this text in their names")
	verbose = flag.Bool("v", false, "print what lbd's backends and clients receive")
	inside  = flag.Bool("inside", false, "the process is in its namespaces; the suite sets this")
)

var sites = []site{
	{name: "keycloak", peer: haproxy, tlsPorts: "8443 9000", checkPort: "9000", fault: [2]string{`"x-b3-*"`, "x-b3-traceid"}},
	{name: "exchange", peer: haproxy, tlsPorts: "443", fault: [2]string{`~(?i)^/owa`, `~^/owa`}, failing: []string{
		"10.0.1.2 /owa/healthcheck.htm", "10.0.1.2 /mapi/healthcheck.htm", "10.0.1.1 /ews/healthcheck.htm",
		"10.0.1.1 /autodiscover/healthcheck.htm", "10.0.1.1 /microsoft-server-activesync/healthcheck.htm",
	}},
	{name: "synapse", peer: haproxy, fault: [2]string{"strict_sni: true", "strict_sni: false"}},
	{name: "gitlab-com", peer: haproxy, failing: []string{"assets /info"}, fault: [2]string{"fallback: web", "fallback: api"}},
	{name: "synapse-workers", peer: nginx, fault: [2]string{"syt_(.*?)_", "syt_(.*)"}},
	{name: "home-assistant", peer: nginx, fault: [2]string{`to: "https://"`, `to: "http://"`}},
	{name: "sentry", peer: nginx, fault: [2]string{"/_static/dist/sentry", "/_static"}},
	{name: "harbor", peer: nginx, fault: [2]string{"; HttpOnly; Secure", "; Secure"}},
	{name: "gitea", peer: nginx, fault: [2]string{"512MiB", "1MiB"}},
	{name: "lemmy", peer: nginx, fault: [2]string{"query: keep", "query: drop"}},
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
		fmt.Fprintln(os.Stderr, "sites:", err)
	}
	if err != nil {
		os.Exit(1)
	}
}

// isolate runs the program again with its own network and mounts, so that the files keep their ports and host names.
func isolate(ctx context.Context) error {
	if err := testenv.Check(testenv.Namespaces | testenv.Mounts); err != nil {
		return err
	}
	for _, program := range []string{"haproxy", "nginx"} {
		if _, err := exec.LookPath(program); err != nil {
			return fmt.Errorf("%w (apt install %s)", err, program)
		}
	}
	c := exec.CommandContext(ctx, "/proc/self/exe", append([]string{"-inside"}, os.Args[1:]...)...)
	c.Stdout, c.Stderr = os.Stdout, os.Stderr
	c.Cancel = func() error { return c.Process.Signal(syscall.SIGTERM) }
	c.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS}
	return c.Run()
}

func run(ctx context.Context) error {
	l, err := newLab()
	if err != nil {
		return err
	}
	var sum verdict
	count := 0
	for _, s := range sites {
		if !strings.Contains(s.name, *only) {
			continue
		}
		v, err := l.compare(ctx, s)
		if err != nil {
			return fmt.Errorf("%s: %w; the logs are in %s", s.name, err, l.dir)
		}
		fmt.Printf("%s beside %s: %d equal, %d documented differences\n", s.name, s.peer.name, v.equal, v.documented)
		for _, failure := range v.failures {
			fmt.Println("  FAIL", failure)
		}
		sum = verdict{sum.equal + v.equal, sum.documented + v.documented, append(sum.failures, v.failures...)}
		count++
	}
	result := fmt.Sprintf("%d of %d requests equal in %d configurations", sum.equal, sum.equal+len(sum.failures), count)
	if len(sum.failures) > 0 || count == 0 {
		return errors.Join(errors.New(result), os.RemoveAll(l.dir))
	}
	fmt.Printf("the comparison found all %d planted faults; %d further requests differ as documented\n", count, sum.documented)
	fmt.Println("sites:", result)
	return os.RemoveAll(l.dir)
}
