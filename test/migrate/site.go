package main

import (
	"bufio"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/testing/l4test"
	"github.com/cirque-lb/lb/internal/testing/lan"
)

const (
	patience = 2 * time.Minute
	pause    = 2 * time.Second // after each step, so that clients meet each state
)

//go:embed systemctl
var systemctl []byte

// site is a LAN with a client and backends. After an error, its methods and those of its hosts do nothing.
type site struct {
	ctx     context.Context
	name    string
	lan     *lan.LAN
	client  *l4test.Namespace
	cleanup []func()
	err     error
}

func newSite(ctx context.Context, name string) *site {
	s := &site{ctx: ctx, name: name}
	s.lan, s.err = lan.New("mig"+name[:1], "bin/lbd", "bin/lbctl")
	if s.err != nil {
		return s
	}
	client, err1 := s.lan.Join("client", 200)
	origin, err2 := s.lan.Join("origin", 100)
	s.client, s.err = client, errors.Join(err1, err2, os.WriteFile(filepath.Join(s.lan.Dir, "systemctl"), systemctl, 0o755))
	if s.err == nil {
		var stop func()
		stop, s.err = serveBackends(origin)
		s.cleanup = append(s.cleanup, stop)
	}
	return s
}

func (s *site) close() error {
	for _, f := range s.cleanup {
		f()
	}
	if s.err != nil {
		s.err = fmt.Errorf("%s: %w", s.name, s.err)
	}
	return errors.Join(s.err, s.lan.Close())
}

// block returns the block with an index among those of a language under a heading.
func (s *site) block(page, heading, language string, index int) string {
	text, err := os.ReadFile(filepath.Join("docs", "guides", page))
	_, section, _ := strings.Cut(string(text), "# "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n##")
	found := regexp.MustCompile("(?s)```"+language+"\n(.*?)```").FindAllStringSubmatch(section, -1)
	if index >= len(found) {
		s.err = errors.Join(s.err, err, fmt.Errorf("%s has %d blocks of %s under %q", page, len(found), language, heading))
		return ""
	}
	return found[index][1]
}

// measure runs steps under load, and prints a row of the result.
func (s *site) measure(direction string, targets []target, steps func(*load)) {
	if s.err != nil {
		return
	}
	l := startLoad(targets)
	time.Sleep(pause)
	steps(l)
	row, err := l.end()
	fmt.Printf("| %s | %s |\n", direction, row)
	s.err = errors.Join(s.err, err)
	if s.err != nil {
		s.err = fmt.Errorf("%s: %w", direction, s.err)
	}
}

// host has its own network, name, /etc, /run and /var.
type host struct {
	*l4test.Namespace
	site *site
	pid  int // a process that runs in the host's namespaces
}

const boot = `set -e; hostname "$1"; mkdir "$2"; mount -t tmpfs none "$2"; mkdir "$2/etc" "$2/work"
mount -t overlay none -o "lowerdir=/etc,upperdir=$2/etc,workdir=$2/work" /etc
for dir in /run /var/lib /var/log; do mount -t tmpfs -o mode=755 none $dir; done
mount -t bpf none /sys/fs/bpf; mkdir -p /etc/lbd /var/lib/nginx /var/log/nginx; ip link set lo up
echo ready; exec sleep infinity`

func (s *site) host(name string, address int) *host {
	h := &host{site: s}
	if s.err != nil {
		return h
	}
	h.Namespace, s.err = s.lan.Join(name, address)
	if s.err != nil {
		return h
	}
	c := h.Command("unshare", "--mount", "--uts", "sh", "-c", boot, "boot", name, filepath.Join(s.lan.Dir, name))
	c.Stderr = os.Stderr
	out, err := c.StdoutPipe()
	s.err = errors.Join(err, c.Start())
	if s.err != nil {
		return h
	}
	h.pid = c.Process.Pid // it ends with the LAN
	if _, err := bufio.NewReader(out).ReadString('\n'); err != nil {
		s.err = fmt.Errorf("boot %s: %w", name, err)
	}
	return h
}

// do runs a script that must succeed, and returns its output.
func (h *host) do(script string) string {
	s := h.site
	if s.err != nil {
		return ""
	}
	ctx, cancel := context.WithTimeout(s.ctx, patience)
	defer cancel()
	const logs = `trap '[ $? = 0 ] || tail -n 20 /var/log/*.log' EXIT` + "\n"
	c := exec.CommandContext(ctx, "nsenter", "-t", strconv.Itoa(h.pid), "--mount", "--net", "--uts", "bash", "-ec", logs+script)
	c.Env, c.WaitDelay = append(os.Environ(), "PATH="+s.lan.Dir+":"+os.Getenv("PATH")), time.Second
	out, err := c.CombinedOutput()
	if err != nil {
		s.err = fmt.Errorf("on %s: %s: %w\n%s", h.Name, script, err, out)
	}
	return string(out)
}

func (h *host) install(file, text string) { h.do("cat >" + file + " <<'FILE'\n" + text + "FILE") }

// follow runs a block of commands of a page.
func (h *host) follow(page, heading string, index int) {
	if h.site.err == nil {
		fmt.Fprintf(os.Stderr, "%s %s: %s\n", time.Now().Format(time.TimeOnly), h.site.name, heading)
		h.do(h.site.block(page, heading, "sh", index))
		time.Sleep(pause)
	}
}

// serves verifies that only a program listens on port 80, and that no rule and no spare port are left.
func (h *host) serves(program string) {
	h.do(fmt.Sprintf(`ss -Hltnp; ss -Hltnp 'sport = :80' | grep -q %[1]s
		[ -z "$(ss -Hltnp 'sport = :80' | grep -v %[1]s; ss -Hltn 'sport = :10080'; nft list tables | grep move)" ]`, program))
}
