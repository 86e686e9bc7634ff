package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// The lifetime test opens WebSockets and NAT flows at two nodes. Then four other nodes join, drain,
// leave and return, so that many rows pass through more owners than a row can list. All timeouts
// of the nodes have their defaults.

const (
	holders   = 2 // nodes that run from the start, and never change
	keepAlive = 60
	lastJoin  = 3 // index of the turn after which all nodes have joined
)

// A turn is one change of another node, and the pause after it.
type turn struct {
	verb  string // join | drain | undrain | leave
	node  int
	pause time.Duration
}

// turns has changes without a pause, and pauses in which the nodes forget epochs.
var turns = []turn{
	{"join", 3, 20 * time.Second}, {"join", 4, 0}, {"join", 5, 0}, {"join", 6, 15 * time.Second},
	{"drain", 3, 0}, {"drain", 4, 0}, {"drain", 5, 3 * time.Second}, {"undrain", 4, 0}, {"undrain", 3, 0}, {"undrain", 5, 15 * time.Second},
	{"leave", 6, 0}, {"drain", 4, 35 * time.Second}, {"join", 6, 0}, {"leave", 3, 0}, {"undrain", 4, 3 * time.Second},
	{"leave", 5, 0}, {"join", 3, 0}, {"drain", 6, 0}, {"join", 5, 0}, {"undrain", 6, 0},
}

// addNodes adds the nodes of the turns that the topology lacks.
func (t *topology) addNodes() {
	for i := len(t.role("node")) + 1; i <= 6; i++ {
		link := netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 77, byte(10 + i), 0}), 30)
		t.Machines = append(t.Machines, machine{Name: fmt.Sprintf("edge-%d", i), Role: "node", Link: link})
	}
}

// lifetime runs the test with so many WebSockets, and as many NAT flows.
func (l *lab) lifetime(ctx context.Context, connections int, after time.Duration) error {
	serving := l.role("node")[:holders:holders]
	o := order{WebSockets: connections, NAT: connections, Keep: keepAlive, PerSecond: 10}
	o.Connect, o.Answer = inMS(connectTime), inMS(l.answerTime())
	if err := errors.Join(l.routeTo(serving), l.load.do("/steady", o, nil)); err != nil {
		return err
	}
	rig.Sleep(ctx, 3*beat+lookOn)
	var total report
	if err := l.takeInto(&total, "before"); err != nil {
		return err
	}
	for i, t := range turns {
		m := l.role("node")[t.node-1]
		var err error
		if serving, err = l.take(ctx, t.verb, m, serving); err != nil {
			return fmt.Errorf("%s %s: %w", t.verb, m.Name, err)
		}
		rig.Sleep(ctx, t.pause)
		if err := l.takeInto(&total, t.verb+" "+m.Name); err != nil {
			return err
		}
		if i == lastJoin {
			if err := l.rebalanced(); err != nil {
				return err
			}
		}
	}
	rig.Sleep(ctx, after)
	if err := errors.Join(ctx.Err(), l.takeInto(&total, after.String()+" later")); err != nil {
		return err
	}
	return judgeLifetime(total, connections, after)
}

// take makes a change, and returns the nodes that serve after it. The router follows them.
func (l *lab) take(ctx context.Context, verb string, m machine, serving []machine) (_ []machine, err error) {
	switch verb {
	case "join":
		err = l.startNode(m)
	case "undrain":
		err = l.undrain(m)
	default:
		serving = slices.DeleteFunc(serving, func(o machine) bool { return o == m })
		if err := l.routeTo(serving); err != nil || verb == "drain" {
			return serving, errors.Join(err, l.drain(m))
		}
		return serving, l.stopNode(ctx, m)
	}
	if err == nil {
		err = l.until(ctx, calmTime, "it serves", func() error { return l.serves(m) })
	}
	serving = append(serving, m)
	return serving, errors.Join(err, l.routeTo(serving))
}

// serves returns nil when a node has joined the cluster of the holders, and takes new connections.
func (l *lab) serves(m machine) error {
	s, err := l.node(m).Status()
	hasRows := slices.ContainsFunc(s.Nodes, func(n admin.Node) bool { return n.Self && n.Listed && n.Weight > 0 })
	if err == nil && (len(s.Nodes) <= holders || !hasRows) {
		err = fmt.Errorf("its members are %+v", s.Nodes)
	}
	return err
}

func (l *lab) stopNode(ctx context.Context, m machine) error {
	p := l.running[m.Name]
	delete(l.running, m.Name)
	if err := p.Process.Signal(syscall.SIGTERM); err != nil {
		return err
	}
	select {
	case <-p.Ended:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(calmTime):
		return errors.New("it does not exit")
	}
}

func (l *lab) routeTo(nodes []machine) error {
	var without []string
	for _, m := range l.role("node") {
		if !slices.Contains(nodes, m) {
			without = append(without, m.Name)
		}
	}
	return l.announce(0, without...)
}

// takeInto adds the counts since the last call to total, and prints them.
func (l *lab) takeInto(total *report, when string) error {
	r, err := l.load.take()
	if err != nil {
		return err
	}
	nat := r.Kinds[natTCP].Live + r.Kinds[natUDP].Live
	fmt.Printf("%-16s %5d WebSockets, %5d NAT flows, %d failed\n", when, r.Kinds[webSocket].Live, nat, r.all().Failed)
	for _, f := range r.Failures[:min(len(r.Failures), 5)] {
		fmt.Printf("    %s\n", f)
	}
	for kind, t := range total.Kinds {
		t.Live = 0
		r.Kinds[kind] = r.Kinds[kind].plus(t)
	}
	total.Kinds = r.Kinds
	return nil
}

// rebalanced verifies that the clients of HTTP have followed their rows. About 40 % of them reach
// the new nodes.
func (l *lab) rebalanced() error {
	var flows []liveFlow
	if err := l.load.do("/flows", order{}, &flows); err != nil {
		return err
	}
	moved := 0
	for _, f := range flows {
		if f.Kind == keep && slices.ContainsFunc(l.role("node")[holders:], func(m machine) bool { return m.named(f.Node) }) {
			moved++
		}
	}
	fmt.Printf("%d of %d keep-alive connections have moved to the new nodes\n", moved, keepAlive)
	if moved < keepAlive/10 {
		return errors.New("keep-alive connections do not rebalance")
	}
	return nil
}

func judgeLifetime(total report, connections int, after time.Duration) error {
	fmt.Printf("%d of %d datagrams were sent again\n", total.Kinds[natUDP].Repeated, total.Kinds[natUDP].Requests)
	long := total.Kinds[webSocket].plus(total.Kinds[natTCP]).plus(total.Kinds[natUDP])
	switch {
	case long.Failed > 0 || long.Opened != 2*connections || long.Live != long.Opened:
		return fmt.Errorf("of %d WebSockets and NAT flows, %d were opened, %d failed and %d live",
			2*connections, long.Opened, long.Failed, long.Live)
	case total.all().Failed > 0:
		return fmt.Errorf("%d HTTP connections failed", total.all().Failed)
	}
	fmt.Printf("held: 0 of %d WebSockets and %[1]d NAT flows lost in %d changes and %s after them\n", connections, len(turns), after)
	return nil
}
