package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"

	"github.com/cirque-lb/lb/internal/testing/lan"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// proxies are the programs on the nodes, as the QUIC table operates them.
type proxies interface {
	restore(context.Context) error // returns when all nodes serve
	upgrade(machine) error
	drain(machine) error
	worker(machine) (pid int, quicIDs []string, err error) // one worker, with its connections if they are known
}

// daemons are the nodes with lbd.
type daemons struct{ *lab }

func (d daemons) restore(ctx context.Context) error {
	return errors.Join(d.undrain(d.role("node")[1]), d.settled(ctx))
}

func (d daemons) upgrade(m machine) error {
	return d.node(m).Ctl("upgrade", "--binary", d.lbd)
}

func (d daemons) worker(m machine) (int, []string, error) {
	s, err := d.node(m).Status()
	if err != nil || len(s.ReadyPIDs()) == 0 {
		return 0, nil, errors.Join(err, errors.New("no worker to kill"))
	}
	ids, err := d.quicIDsAt(m, s.ReadyPIDs()[0])
	return s.ReadyPIDs()[0], ids, err
}

// peers are the nodes with nginx or HAProxy.
type peers struct {
	*lab
	program rig.Proxy
}

// startPeers starts nginx or HAProxy on all nodes. They share the secret of stateless resets.
func (l *lab) startPeers(ctx context.Context) error {
	p := peers{lab: l}
	if l.proxy != "nginx" && l.proxy != "haproxy" {
		return fmt.Errorf("unknown proxy %q: use lbd, nginx or haproxy", l.proxy)
	}
	var err error
	p.program, err = rig.HTTP3(l.proxy, l.processes(), l.certificate)
	if err != nil {
		return err
	}
	config := strings.NewReplacer(
		"127.0.0.1:{port}", quicOf(l.VIP).String(), "{origin}", fmt.Sprintf("%s:%d", l.role("backend")[0].address(), originPort),
		"quic_gso on;", "quic_host_key "+l.certificate+".key; proxy_buffering off;", "\nglobal\n", "\nglobal\n  cluster-secret lab\n",
	).Replace(p.program.Config)
	for _, m := range l.role("node") {
		err = errors.Join(err, os.MkdirAll(l.path(m.Name), 0o755), os.WriteFile(l.path(m.Name, "config"), []byte(config), 0o644),
			l.ip(m, "address add %s/32 dev lo", l.VIP.Addr()))
	}
	l.proxies = p
	return errors.Join(err, p.restore(ctx))
}

// restore starts all programs again, so that no row inherits the effects of a reload.
func (p peers) restore(ctx context.Context) (err error) {
	for _, m := range p.role("node") {
		lan.KillProcesses(p.Host(m.Name))
		err = errors.Join(err, p.startCommand(m, m.Name, p.program.Command(p.path(m.Name), p.path(m.Name, "config"))))
		err = errors.Join(err, p.until(ctx, startTime, m.Name+" listens", func() error {
			return p.Host(m.Name).Do(func() error {
				c, err := net.Dial("tcp", quicOf(p.VIP).String())
				if err != nil {
					return err
				}
				return c.Close()
			})
		}))
	}
	return err
}

func (p peers) upgrade(m machine) error { return p.running[m.Name].Process.Signal(p.program.Reload) }

func (p peers) drain(m machine) error { return p.running[m.Name].Process.Signal(p.program.Drain) }

func (p peers) worker(m machine) (int, []string, error) {
	workers := rig.Children(p.running[m.Name].Process.Pid)
	if len(workers) == 0 {
		return 0, nil, errors.New("no worker to kill")
	}
	return workers[0], nil, nil
}
