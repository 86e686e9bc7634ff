// Command migrate replaces HAProxy, nginx and a pair with keepalived by lbd, and takes the way back, under load. It runs
// the configurations and the commands of docs/guides/from-*.md and docs/guides/switch-over.md.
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
	"sync"
	"syscall"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

var only = flag.String("only", "", "run the migrations with this text in their names")

const (
	haproxyPage    = "from-haproxy.md"
	nginxPage      = "from-nginx.md"
	keepalivedPage = "from-keepalived.md"
	switchPage     = "switch-over.md"
)

var migrations = []struct {
	name string
	run  func(*site)
}{
	{"haproxy", func(s *site) { oneHost(s, haproxy) }},
	{"nginx", func(s *site) { oneHost(s, nginx) }},
	{"keepalived", pair},
}

// proxy is a program that lbd replaces.
type proxy struct {
	name, title string // its systemd unit, and its name in headings
	page, file  string // where its example is, and where it is installed
}

var (
	haproxy = proxy{"haproxy", "HAProxy", haproxyPage, "/etc/haproxy/haproxy.cfg"}
	nginx   = proxy{"nginx", "nginx", nginxPage, "/etc/nginx/sites-enabled/default"}
)

func main() {
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	err := run(ctx)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "migrate:", err)
		os.Exit(1)
	}
	fmt.Println("migrate: no request failed, and no connection was cut")
}

func run(ctx context.Context) error {
	if err := testenv.Check(testenv.Network | testenv.BPF); err != nil {
		return err
	}
	for _, program := range []string{"haproxy", "nginx", "keepalived", "nft", "conntrack", "arping"} {
		if _, err := exec.LookPath(program); err != nil {
			return fmt.Errorf("%w (apt install haproxy nginx keepalived nftables conntrack iputils-arping)", err)
		}
	}
	fmt.Println("| direction | requests | failed | repeated | streams | cut | longest gap | ARP without a reply " +
		"|\n|---|---|---|---|---|---|---|---|")
	errs := make([]error, len(migrations))
	var running sync.WaitGroup
	for i, m := range migrations {
		if strings.Contains(m.name, *only) {
			running.Go(func() {
				s := newSite(ctx, m.name)
				m.run(s)
				errs[i] = s.close()
			})
		}
	}
	running.Wait()
	return errors.Join(errs...)
}

// oneHost replaces a proxy. Some clients are on its host.
func oneHost(s *site, p proxy) {
	h := s.host("edge-1", 1)
	h.install(p.file, s.block(p.page, "An example", p.name, 0))
	h.install("/etc/lbd/lbd.yaml", strings.Replace(s.block(p.page, "An example", "yaml", 0), `:80"]`, `:10080"]`, 1))
	h.do("systemctl start " + p.name)
	targets := []target{{s.client, "10.88.0.1:80"}, {h.Namespace, "127.0.0.1:80"}}
	s.measure(p.title+" to lbd", targets, func(l *load) {
		l.hold()
		replace(h, p)
		h.serves("lbd")
	})
	s.measure("lbd to "+p.title, targets, func(*load) {
		restore(h, p)
		h.serves(p.name)
	})
}

func replace(h *host, p proxy) {
	h.follow(switchPage, "1. Start lbd on a spare port", 0)
	h.follow(switchPage, "2. Send new connections to lbd", 0)
	h.follow(p.page, "Stop "+p.title, 0)
	h.follow(switchPage, "4. Give lbd the port", 0)
	h.follow(switchPage, "5. Remove the spare port", 0)
	h.follow(switchPage, "6. Remove the table", 0)
}

func restore(h *host, p proxy) {
	h.follow(switchPage, "The way back", 0)
	h.follow(switchPage, "2. Send new connections to lbd", 0)
	h.follow(switchPage, "The way back", 1)
	h.follow(p.page, "Start "+p.title+" again", 0)
	h.follow(switchPage, "The way back", 2)
	h.follow(switchPage, "6. Remove the table", 0)
}

// pair replaces keepalived and HAProxy on two hosts.
func pair(s *site) {
	const vip = "10.88.0.50"
	master, backup := s.host("edge-1", 1), s.host("edge-2", 2)
	vrrp, config := s.block(keepalivedPage, "An example", "keepalived", 0), s.block(keepalivedPage, "An example", "yaml", 0)
	master.install("/etc/keepalived/keepalived.conf", vrrp)
	backup.install("/etc/keepalived/keepalived.conf", strings.Replace(vrrp, "priority 150", "priority 100", 1))
	master.install("/etc/lbd/lbd.yaml", strings.Replace(config, `:80"]`, `:10080"]`, 1))
	backup.install("/etc/lbd/lbd.yaml", strings.NewReplacer(".1:7946", ".2:7946", ".2:7946", ".1:7946").Replace(config))
	key := master.do("lbctl cluster key new")
	for _, h := range []*host{master, backup} {
		h.install("/etc/lbd/cluster.key", key)
		h.install(haproxy.file, s.block(haproxyPage, "An example", "haproxy", 0))
		h.do("chmod 600 /etc/lbd/cluster.key; systemctl start haproxy keepalived")
		master.do("until ip address show dev eth0 | grep -qF " + vip + "/; do sleep 1; done")
	}
	targets := []target{{s.client, vip + ":80"}}
	s.measure("keepalived to lbd", targets, func(l *load) {
		l.watchARP(s.client, vip)
		release := l.hold()
		replace(master, haproxy)
		release()
		master.do("while pgrep --ns $$ --nslist net -x haproxy; do sleep 1; done")
		l.hold()
		backup.follow(keepalivedPage, "2. Stop the backup", 0)
		master.follow(keepalivedPage, "3. Give lbd the VIP", 0)
		backup.follow(keepalivedPage, "4. Start the second node", 0)
		backup.do("until ss -Htn state established 'sport = :80' | grep -q .; do sleep 1; done; sleep 15") // kept connections move
	})
	s.measure("lbd to keepalived", targets, func(l *load) {
		l.watchARP(s.client, vip)
		backup.follow(keepalivedPage, "The way back", 0)
		master.follow(keepalivedPage, "The way back", 1)
		restore(master, haproxy)
		backup.follow(keepalivedPage, "The way back", 2)
		master.serves("haproxy")
	})
}
