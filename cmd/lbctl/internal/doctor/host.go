//go:build linux

package doctor

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/user"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/words"
)

// checkedHost is this host, with its configuration and the running lbd.
type checkedHost struct {
	root       string         // prefix of /proc and /sys, for tests
	config     *config.Config // nil if it is missing or invalid
	interfaces []string
	daemon     *admin.Status // nil if lbd does not respond
}

// Examine runs all checks, and returns their results in a fixed order. It changes nothing.
func Examine(ctx context.Context, o Options) []Finding {
	p := &checkedHost{interfaces: o.Interfaces}
	daemon := p.callDaemon(ctx, o)
	if p.daemon != nil && !o.FileRequired {
		// Check the configuration file that the running lbd uses, if it exists. It may be missing because the
		// configuration is compiled into a Go program, or because lbd runs in a container and sees other paths.
		if _, err := os.Stat(p.daemon.File); err == nil {
			o.File = p.daemon.File
		}
	}
	found := []Finding{p.readConfig(o.File, o.FileRequired), daemon}
	if p.config != nil && p.interfaces == nil {
		p.interfaces = p.config.Fastpath.Interfaces
	}
	found = append(found, p.kernel(), p.btf(), p.bpffs(), p.capabilities())
	for _, name := range p.interfaces {
		found = append(found, p.link(name)...)
	}
	found = append(found, p.reversePath()...)
	found = append(found, p.vips()...)
	found = append(found, p.nat()...)
	found = append(found, p.routers()...)
	found = append(found, p.backlog(), p.files(), p.clock(), p.user())
	return append(found, p.ports()...)
}

// lacking returns the finding for a missing privilege or kernel feature. The finding is a failure if the configuration
// requires the fast path, and a warning otherwise.
func (p *checkedHost) lacking(check, found, fix string) Finding {
	if p.config != nil && p.config.Fastpath.Required {
		return Finding{Check: check, Result: "fail", Found: found, Fix: fix, Lacks: true}
	}
	return warn(check, found+"; lbd works without it, but slower", fix)
}

func (p *checkedHost) readConfig(file string, asked bool) Finding {
	text, err := os.ReadFile(file)
	switch {
	case errors.Is(err, os.ErrNotExist) && !asked:
		return warn("config", file+" does not exist", "lbctl doctor -c FILE")
	case errors.Is(err, os.ErrPermission) && !asked:
		return warn("config", err.Error(), "run it as root")
	case err != nil:
		return bad("config", err.Error(), "lbctl doctor -c FILE")
	}
	variables, err := config.VariablesOf(file, text, false)
	if err == nil {
		text, err = config.Include(file, text, variables.Lookup)
	}
	if err == nil {
		p.config, err = config.Parse(text, config.Options{File: file, Lookup: variables.Lookup})
	}
	if err != nil {
		first, _, _ := strings.Cut(err.Error(), "\n")
		return bad("config", first, "lbd validate -c "+file)
	}
	return ok("config", file+" is valid")
}

func (p *checkedHost) callDaemon(ctx context.Context, o Options) Finding {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	s, err := o.Status(ctx)
	switch {
	case errors.Is(err, os.ErrPermission):
		return warn("daemon", err.Error(), "run it as root, or: usermod -aG "+admin.Group+" $USER")
	case err != nil:
		return warn("daemon", "no response from "+o.Socket, "systemctl start lbd")
	}
	p.daemon = &s
	found := fmt.Sprintf("%s %s, generation %s, fast path %s", s.Node, s.Condition(), s.Generation, s.Fastpath.Mode)
	if s.Degraded() {
		return warn("daemon", found+", "+words.Plural(len(s.Problems), "problem"), "lbctl status")
	}
	return ok("daemon", found)
}

// files checks the limit of file descriptors, which client and backend connections share.
func (p *checkedHost) files() Finding {
	var l unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &l); err != nil {
		return warn("open files", err.Error(), "")
	}
	need := uint64(1024)
	if p.config != nil {
		need = uint64(2*p.config.Limits.Connections + 1024)
	}
	if l.Max < need {
		return warn("open files", fmt.Sprintf("the limit is %d, but limits.connections may need %d", l.Max, need),
			fmt.Sprintf("systemctl edit lbd: LimitNOFILE=%d (or ulimit -Hn %d)", need, need))
	}
	return ok("open files", fmt.Sprintf("the limit is %d", l.Max))
}

// clock checks whether the kernel considers its clock synchronised. Certificates and logs depend on the correct time;
// the cluster protocol does not.
func (p *checkedHost) clock() Finding {
	var t unix.Timex
	state, err := unix.Adjtimex(&t)
	if err != nil {
		return warn("clock", err.Error(), "")
	}
	if state == unix.TIME_ERROR || t.Status&unix.STA_UNSYNC != 0 {
		return warn("clock", "not synchronised", "timedatectl set-ntp true")
	}
	return ok("clock", "synchronised")
}

func (p *checkedHost) user() Finding {
	name := "lbd"
	if p.config != nil && p.config.Workers.User != "" {
		name = p.config.Workers.User
	}
	if os.Geteuid() != 0 {
		return ok("worker user", "without root, workers run as the current user")
	}
	if _, err := user.Lookup(name); err != nil {
		return warn("worker user", "the user "+name+" does not exist; workers run as uid 65534",
			"useradd --system --shell /usr/sbin/nologin "+name)
	}
	return ok("worker user", name)
}

// ports tries to bind each configured address, except those that a running lbd has already bound.
func (p *checkedHost) ports() []Finding {
	if p.config == nil {
		return nil
	}
	var found []Finding
	for _, l := range p.config.Listeners {
		check := "port " + l.Bind.String()
		if p.served(l) {
			found = append(found, ok(check, "served by lbd"))
			continue
		}
		found = append(found, tryBind(check, l))
	}
	return found
}

func (p *checkedHost) served(l *config.Listener) bool {
	if p.daemon == nil {
		return false
	}
	for _, s := range p.daemon.Listeners {
		if s.Bind == l.Bind.String() {
			return true
		}
	}
	return false
}

func tryBind(check string, l *config.Listener) Finding {
	lc := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		// Set FREEBIND, because the address may be a VIP, which is not assigned to any interface.
		return c.Control(func(fd uintptr) {
			_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_FREEBIND, 1)
			// This call fails harmlessly on an IPv4 socket.
			_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_IPV6, unix.IPV6_FREEBIND, 1)
		})
	}}
	s, err := lc.Listen(context.Background(), "tcp", l.Bind.String())
	switch {
	case err == nil:
		s.Close()
		return ok(check, "free")
	case errors.Is(err, syscall.EADDRINUSE):
		return bad(check, "in use by another process", fmt.Sprintf("find the process: ss -ltnp 'sport = :%d'", l.Bind.Port()))
	case errors.Is(err, syscall.EACCES):
		return Finding{Check: check, Result: "fail", Found: "ports below 1024 require a privilege", Lacks: true,
			Fix: "run lbd as root, or: sysctl -w net.ipv4.ip_unprivileged_port_start=" + fmt.Sprint(l.Bind.Port())}
	}
	return bad(check, err.Error(), "")
}
