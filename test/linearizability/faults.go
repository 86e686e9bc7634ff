package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/internal/testing/lan"
)

const (
	shortestFault, longestFault = time.Second, 16 * time.Second // elections and timeouts take 2 to 10 s
	maxFaults                   = 60                            // per run; each fault takes about 20 s
	writesBetween               = 20                            // acknowledged after each fault, at least
)

// fault breaks something, and repairs it after a while.
type fault struct {
	name  string
	cause func(*nemesis) error
	needs func(options) bool // nil: any cluster
}

var faults = []fault{
	{"partition", (*nemesis).partition, nil},
	{"bridge", (*nemesis).bridge, func(o options) bool { return o.nodes > 2 || o.etcd }},
	{"kill", func(m *nemesis) error { return m.kill(m.minority(), nil) }, nil},
	{"kill-all", func(m *nemesis) error { return m.kill(m.hosts(), nil) }, nil},
	{"kill-lbd", (*nemesis).killSupervisor, nil},
	{"kill-store", (*nemesis).killStore, func(o options) bool { return !o.etcd }},
	{"pause", (*nemesis).pause, nil},
	{"stop", (*nemesis).stop, nil},
	{"upgrade", (*nemesis).upgrade, nil},
	{"old-disk", (*nemesis).oldDisk, nil},
	{"old-disk-outage", (*nemesis).oldDiskInOutage, nil},
	{"reinstall", (*nemesis).reinstall, nil},
	{"recover", func(m *nemesis) error { return m.replace(m.node(), nil) }, func(o options) bool { return o.nodes == 2 && !o.etcd }},
}

// nemesis causes one fault at a time.
type nemesis struct {
	*site
	ctx     context.Context
	history *history
	random  *rand.Rand
}

// try causes a fault, and waits until the cluster is healthy and has acknowledged a total of writes.
func (m *nemesis) try(f fault, writes int) error {
	m.history.printf("%s, after %d writes", f.name, m.history.acknowledged())
	err := f.cause(m)
	if err == nil {
		err = m.awaitWrites()
	}
	for err == nil && m.history.acknowledged() < writes {
		err = m.awaitProgress()
	}
	if err != nil {
		return fmt.Errorf("%s: %w", f.name, err)
	}
	return m.ctx.Err()
}

func (m *nemesis) awaitWrites() error {
	if err := m.awaitHealth(m.ctx); err != nil {
		return err
	}
	return m.awaitProgress()
}

func (m *nemesis) awaitProgress() error {
	enough := m.history.acknowledged() + writesBetween
	return until(m.ctx, func() error {
		if lacking := enough - m.history.acknowledged(); lacking > 0 {
			return fmt.Errorf("the cluster acknowledged only %d of %d writes", writesBetween-lacking, writesBetween)
		}
		return nil
	})
}

func (m *nemesis) hold() {
	select {
	case <-m.ctx.Done():
	case <-time.After(shortestFault + time.Duration(m.random.Int64N(int64(longestFault-shortestFault)))):
	}
}

func (m *nemesis) shuffled(hosts []*host) []*host {
	hosts = slices.Clone(hosts)
	m.random.Shuffle(len(hosts), func(i, j int) { hosts[i], hosts[j] = hosts[j], hosts[i] })
	return hosts
}

func (m *nemesis) victims(hosts []*host) []*host {
	m.history.printf("    %s", list(hosts, "%[1]s"))
	return hosts
}

func (m *nemesis) node() *host { return m.victims(m.shuffled(m.nodes)[:1])[0] }

// minority returns up to half of the hosts. They can be a majority of the voters.
func (m *nemesis) minority() []*host {
	all := m.shuffled(m.hosts())
	return m.victims(all[:1+m.random.IntN(len(all)/2)])
}

func (m *nemesis) partition() error {
	few := m.minority()
	return m.cut(few, slices.DeleteFunc(m.hosts(), func(h *host) bool { return slices.Contains(few, h) }))
}

// bridge divides all hosts but one, which still reaches both sides.
func (m *nemesis) bridge() error {
	sides := m.shuffled(m.hosts())[1:]
	return m.cut(m.victims(sides[:len(sides)/2]), m.victims(sides[len(sides)/2:]))
}

// cut drops the packets between two groups of hosts for a while.
func (m *nemesis) cut(a, b []*host) (err error) {
	for _, sides := range [][2][]*host{{a, b}, {b, a}} {
		for _, h := range sides[0] {
			err = errors.Join(err, lan.Command(h.Namespace, "nft",
				"table ip cut { chain in { type filter hook input priority 0 ; ip saddr { %s } drop ; } ; }", list(sides[1], "%[2]s")))
		}
	}
	m.hold()
	for _, h := range slices.Concat(a, b) {
		err = errors.Join(err, lan.Command(h.Namespace, "nft", "delete table ip cut"))
	}
	return err
}

// kill powers hosts off and on again. In between it calls change, unless that is nil.
func (m *nemesis) kill(hosts []*host, change func() error) (err error) {
	for _, h := range hosts {
		err = errors.Join(err, m.powerOff(h))
	}
	if change != nil {
		err = errors.Join(err, change())
	}
	m.hold()
	for _, h := range m.shuffled(hosts) {
		err = errors.Join(err, m.powerOn(h))
	}
	return err
}

// killSupervisor leaves the workers alive, so no request may fail.
func (m *nemesis) killSupervisor() error {
	n := m.node()
	if err := m.signal(n, syscall.SIGKILL); err != nil {
		return err
	}
	m.hold()
	return m.powerOn(n)
}

// signal ends the supervisor of a node.
func (m *nemesis) signal(n *host, s syscall.Signal) error {
	return m.Node(n.name).Supervisor.End(s, patience)
}

// killStore kills lbd-store on all nodes. Each lbd must start it again.
func (m *nemesis) killStore() error {
	killed := 0
	for _, n := range m.nodes {
		for _, pid := range lan.Processes(n.Namespace) {
			line, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)) // it may have ended
			if strings.HasPrefix(string(line), "lbd-store\x00") && syscall.Kill(pid, syscall.SIGKILL) == nil {
				killed++
			}
		}
	}
	if killed == 0 {
		return errors.New("no node runs lbd-store")
	}
	return nil
}

func (m *nemesis) pause() error {
	var pids []int
	for _, h := range m.minority() {
		h.life.Store(nil)
		pids = append(pids, lan.Processes(h.Namespace)...)
	}
	for _, pid := range pids {
		_ = syscall.Kill(pid, syscall.SIGSTOP) // it may have ended
	}
	m.hold()
	for _, pid := range pids {
		_ = syscall.Kill(pid, syscall.SIGCONT)
	}
	return nil
}

// stop ends a node for maintenance. The others must continue to accept writes, also if only one is left.
func (m *nemesis) stop() error {
	n := m.node()
	n.life.Store(nil)
	if err := errors.Join(m.signal(n, syscall.SIGTERM), m.powerOff(n)); err != nil {
		return err
	}
	return errors.Join(m.awaitProgress(), m.powerOn(n))
}

// upgrade replaces the programs of one node after the other.
func (m *nemesis) upgrade() error {
	for _, n := range m.shuffled(m.nodes) {
		if err := m.Node(n.name).Ctl("upgrade"); err != nil {
			return err
		}
	}
	return nil
}

func (m *nemesis) oldDisk() error {
	n, err := m.nodeWithImage()
	if err != nil {
		return err
	}
	return m.replace(n, n.restoreImage)
}

// oldDiskInOutage restores an image while all hosts are off, so that no running process has seen the later state.
func (m *nemesis) oldDiskInOutage() error {
	n, err := m.nodeWithImage()
	if err != nil {
		return err
	}
	if err := m.kill(m.hosts(), n.restoreImage); err != nil {
		return err
	}
	return m.recoverFrom(n)
}

// nodeWithImage selects a node. If it has no image of its data_dir yet, it gets one, and writes follow it.
func (m *nemesis) nodeWithImage() (*host, error) {
	n := m.node()
	image := filepath.Join(n.dir, "image")
	if _, err := os.Stat(image); err == nil {
		return n, nil
	}
	if err := m.kill([]*host{n}, func() error { return copyAll(image, n.dataDir()) }); err != nil {
		return nil, err
	}
	return n, m.awaitWrites()
}

func (h *host) dataDir() string { return filepath.Join(h.dir, "data") }

func (h *host) restoreImage() error {
	return errors.Join(os.RemoveAll(h.dataDir()), copyAll(h.dataDir(), filepath.Join(h.dir, "image")))
}

func (m *nemesis) reinstall() error {
	n := m.node()
	return m.replace(n, func() error { return os.RemoveAll(n.dataDir()) })
}

// replace ends a node, changes its disk unless change is nil, and starts it.
func (m *nemesis) replace(n *host, change func() error) error {
	err := m.powerOff(n)
	if change != nil {
		err = errors.Join(err, change())
	}
	m.hold()
	if err == nil {
		err = m.recoverFrom(n)
	}
	return errors.Join(err, m.powerOn(n))
}

// recoverFrom does an operator's work after the loss of a node or its disk. Only two nodes with their own store need any.
func (m *nemesis) recoverFrom(lost *host) error {
	if len(m.nodes) > 2 || m.etcd != nil {
		return nil
	}
	survivor := m.nodes[1-slices.Index(m.nodes, lost)].name
	err := until(m.ctx, func() error {
		status, err := m.Node(survivor).Status()
		if err != nil || status.Store != nil && status.Store.Quorum && len(lan.Processes(lost.Namespace)) > 0 {
			return err
		}
		return m.Node(survivor).Ctl("cluster", "recover")
	})
	if err != nil {
		return err
	}
	return m.awaitProgress()
}

// copyAll copies a directory with its owners.
func copyAll(to, from string) error {
	if out, err := exec.Command("cp", "-a", from, to).CombinedOutput(); err != nil {
		return fmt.Errorf("copy %s: %w: %s", from, err, out)
	}
	return nil
}
