package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/cirque-lb/lb/internal/testing/lan"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

type event struct {
	name   string
	weight int // how often it occurs
	do     func(context.Context) error
}

// randomEvent selects an event. The first two backends stay in the pool and healthy, so that the service never ignores health.
func (s *site) randomEvent() event {
	b, node := s.backends[2+s.IntN(3)], s.IntN(len(lan.Nodes))
	events := []event{
		{"add or remove", 20, func(ctx context.Context) error { return s.toggle(ctx, b) }},
		{"weight", 25, s.weigh},
		{"deploy", 15, s.deploy},
		{"failed check", 6, func(context.Context) error { s.sicken(b); return nil }},
		{"ECMP", 24, func(context.Context) error { return s.route(s.IntN(2 * len(lan.Nodes))) }},
		{"maintenance", 3, func(ctx context.Context) error { return s.maintain(ctx, node) }},
		{"reboot", 2, func(ctx context.Context) error { return s.reboot(ctx, node) }},
		{"crash", 2, func(ctx context.Context) error { return s.crash(ctx, node) }},
		{"upgrade", 3, func(ctx context.Context) error {
			return errors.Join(s.Node(lan.Nodes[node]).Ctl("upgrade"), s.awaitNodes(ctx))
		}},
	}
	for n := s.IntN(100); ; events = events[1:] {
		n -= events[0].weight
		if n < 0 {
			return events[0]
		}
	}
}

func (s *site) toggle(ctx context.Context, b *backend) error {
	if b.weight == 0 {
		b.weight = 1
		defer b.returned()
	} else {
		b.weight, b.returned = 0, s.flows.excuse(removed{b.address})
	}
	return s.configure(ctx)
}

func (s *site) member() *backend {
	for {
		if b := s.backends[s.IntN(len(s.backends))]; b.weight > 0 {
			return b
		}
	}
}

func (s *site) weigh(ctx context.Context) error {
	b := s.member()
	b.weight = b.weight%3 + 1
	return s.configure(ctx)
}

// deploy drains a backend for less than drain.timeout. The others may still count as down after an earlier event.
func (s *site) deploy(ctx context.Context) error {
	id, n := fmt.Sprintf("app/%s:80", s.member().address), s.Node(lan.Nodes[s.IntN(len(lan.Nodes))])
	if err := n.Ctl("backend", "drain", "--force", id); err != nil {
		return err
	}
	rig.Sleep(ctx, time.Second)
	return n.Ctl("backend", "undrain", "--no-wait", id)
}

// sicken lets the check of a backend fail for 10 s, during the next events.
func (s *site) sicken(b *backend) {
	if b.sick.Swap(true) {
		return
	}
	end := s.flows.excuse(sick{b.address})
	time.AfterFunc(10*time.Second, func() {
		b.sick.Store(false)
		time.AfterFunc(8*time.Second, end) // until the checks have passed
	})
}

// maintain drains a node for less than drain.timeout.
func (s *site) maintain(ctx context.Context, node int) error {
	n := s.Node(lan.Nodes[node])
	if err := errors.Join(s.route(node), n.Ctl("node", "drain")); err != nil {
		return err
	}
	rig.Sleep(ctx, 3*time.Second)
	return errors.Join(n.Ctl("node", "undrain"), s.awaitNodes(ctx), s.route(-1))
}

// reboot takes the power from a node, which so loses its maps.
func (s *site) reboot(ctx context.Context, node int) error {
	name := lan.Nodes[node]
	defer s.flows.excuse(off{lan.Address(node + 1)})()
	n := s.Node(name)
	// a killed process keeps its lock for a moment
	detach := func() error { return lan.Command(s.Host(name), s.Binary(), "detach -c %s", n.File) }
	return errors.Join(s.route(node), s.PowerOff(name), rig.Until(ctx, startTime, detach),
		os.RemoveAll(filepath.Join(n.Dir, "run")), s.PowerOn(name), s.awaitNodes(ctx), s.route(-1))
}

// crash kills a supervisor, and starts another one.
func (s *site) crash(ctx context.Context, node int) error {
	n := s.Node(lan.Nodes[node])
	if err := n.Supervisor.Process.Kill(); err != nil {
		return err
	}
	ended := rig.Until(ctx, startTime, func() error {
		if _, err := n.Status(); err == nil {
			return errors.New("the supervisor still responds")
		}
		return nil
	})
	rig.Sleep(ctx, time.Second)
	return errors.Join(ended, n.Start(), s.awaitNodes(ctx))
}
