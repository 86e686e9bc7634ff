package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

// The consistency table lists the connections that each kind of change breaks, per 100 000
// under load. Connections whose owner lives must survive. Those of a dead worker or node
// are lost.

// event is a row of the table. It makes a change, waits until the cluster has recovered, and
// returns the connections that could be lost, and the duration.
type event struct {
	name string
	run  func(*lab, context.Context) (outcome, error)
}

type outcome struct {
	died func(failure) bool // reports that the connection's owner died; nil: no owner died
	note string
}

var events = []event{
	{"worker kill", (*lab).loseWorker},
	{"worker upgrade x 20", (*lab).upgradeMuch},
	{"node drain, and back", (*lab).drainAndBack},
	{"ECMP reshuffle", (*lab).reshuffle},
	{"ECMP reshuffle during node drain", (*lab).reshuffleInDrain},
	{"daemon restart", (*lab).restartDaemon},
	{"daemon restart on all nodes at once", (*lab).restartDaemons},
	{"schema migration on all nodes", (*lab).migrate},
	{"two nodes drained within a second", (*lab).drainTwo},
	{"partition of 20 s, healed", (*lab).partition},
	{"node's link down", (*lab).loseLink},
	{"link up again", (*lab).restoreLink},
	{"node kill", (*lab).powerCut},
	{"node return", (*lab).powerBack},
	{"node kill within a second of a drain", (*lab).killInDrain},
	{"both back within a second", (*lab).bothBack},
}

// Timeouts of the table's clients. TCP doubles the time between retransmissions: after 21 s
// without a route, a segment may take 42 s to arrive.
const (
	connectTime = 10 * time.Second
	lookOn      = 4 * time.Second // after all is well again
)

// answerTime is shorter without the row of the partition.
func (l *lab) answerTime() time.Duration {
	if l.short {
		return connectTime
	}
	return 45 * time.Second
}

// shortRows use the tunnels between the nodes, pinned programs, and the links.
var shortRows = []string{"ECMP reshuffle during node drain", "daemon restart", "node kill", "node return"}

// row counts connections by their owner's fate.
type row struct {
	name               string
	lived, livedLost   int // connections from before, of owners that live
	opened, openedLost int // in the event
	dead, deadLost     int // connections whose owner died
	failures           []failure
	slowest            ms
	notes              []string
	failed             error // to carry it out
}

// consistency prints the table.
func (l *lab) consistency(ctx context.Context, f flags) error {
	l.short = f.short
	if !l.short {
		if err := rig.Install(l.path("lbd.other"), f.other); err != nil {
			return fmt.Errorf("copy the daemon with another layout (make e2e SUITE=consistency builds it): %w", err)
		}
	}
	if err := l.warmUp(ctx, f.consistency); err != nil {
		return err
	}
	rows := map[string]*row{}
	var last *row
	var order []string
	for round := range f.rounds {
		for _, e := range events {
			if !f.selects(e.name) || l.short && !slices.Contains(shortRows, e.name) {
				continue
			}
			if rows[e.name] == nil {
				rows[e.name] = &row{name: e.name}
				order = append(order, e.name)
			}
			r := rows[e.name]
			if err := l.blame(last); err != nil {
				return err
			}
			last = r
			r.failed = errors.Join(r.failed, l.suffer(ctx, e, r))
			if ctx.Err() != nil {
				return ctx.Err()
			}
			fmt.Fprintf(os.Stderr, "round %d: %s\n", round+1, r)
			for part := range slices.Chunk(r.failures, 1+len(r.failures)/20) { // a sample from the whole event
				fmt.Fprintf(os.Stderr, "    %s\n", part[0])
			}
			r.failures = nil
		}
	}
	rig.Sleep(ctx, l.answerTime())
	if err := l.blame(last); err != nil {
		return err
	}
	return l.tell(rows, order)
}

// blame adds the failures since the last event to its row.
func (l *lab) blame(last *row) error {
	r, err := l.load.take()
	if last == nil || err != nil {
		return err
	}
	for _, f := range r.Failures {
		last.livedLost++
		fmt.Fprintf(os.Stderr, "%s, later: %s\n", last.name, f)
	}
	return nil
}

// warmUp starts the load and waits until it is steady.
func (l *lab) warmUp(ctx context.Context, connections int) error {
	o := l.crowd(connections)
	if err := l.load.do("/steady", o, nil); err != nil {
		return err
	}
	rig.Sleep(ctx, 3*beat+lookOn)
	r, err := l.load.take()
	if err == nil && (r.all().Failed > 0 || r.all().Live < connections*9/10) {
		show(r, nil)
		err = errors.New("connections fail before anything was done to them")
	}
	return err
}

// crowd is the load: mostly tunnels, which neither an upgrade nor a drain closes.
func (l *lab) crowd(connections int) order {
	perSecond := 100
	if l.short {
		perSecond = max(1, connections/25) // an emulator must keep up
	}
	return order{
		Tunnels: connections * 8 / 10, Keep: connections / 10, Slow: connections / 10, PerSecond: perSecond,
		QUIC: connections / 25, Every: 1000, Rebind: 5000,
		Connect: ms(connectTime.Milliseconds()), Answer: ms(l.answerTime().Milliseconds()),
	}
}

// suffer runs an event once and adds the failures to its row.
func (l *lab) suffer(ctx context.Context, e event, to *row) error {
	var flows []liveFlow
	if err := l.load.do("/flows", order{}, &flows); err != nil {
		return err
	}
	began := time.Now()
	out, err := e.run(l, ctx)
	rig.Sleep(ctx, lookOn)
	r, err2 := l.load.take()
	to.add(r, began, flows, out)
	return errors.Join(err, err2, l.calm(ctx))
}

// calm closes all tunnels, so that the next ones spread over all nodes, and waits until the
// load is steady.
func (l *lab) calm(ctx context.Context) error {
	if err := l.load.do("/renew", order{}, nil); err != nil {
		return err
	}
	rig.Sleep(ctx, 3*beat)
	return nil
}

// add counts connections by their age and their owner.
func (to *row) add(r report, began time.Time, flows []liveFlow, out outcome) {
	t := r.all()
	died := out.died
	if died == nil {
		died = func(failure) bool { return false }
	}
	dead := 0
	for _, f := range flows {
		if died(failure{Kind: f.Kind, Port: f.Port, ID: f.ID, Node: f.Node, Opened: began.Add(-time.Second)}) {
			dead++
		}
	}
	lost, late, excused := 0, 0, 0
	for _, f := range r.Failures {
		switch {
		case died(f):
			excused++
		case f.Opened.Before(began):
			lost++
		default:
			late++
		}
		if !died(f) {
			to.failures = append(to.failures, f)
		}
	}
	to.lived, to.livedLost = to.lived+len(flows)-dead, to.livedLost+lost
	to.opened, to.openedLost = to.opened+t.Opened, to.openedLost+late
	to.dead, to.deadLost = to.dead+max(dead, excused), to.deadLost+excused
	to.slowest = max(to.slowest, t.Slowest)
	if out.note != "" {
		to.notes = append(to.notes, out.note)
	}
}

// per is a count per 100 000.
func per(lost, of int) string {
	if of == 0 {
		return "-"
	}
	return fmt.Sprintf("%.0f", math.Ceil(100_000*float64(lost)/float64(of)))
}

func (r *row) String() string {
	text := fmt.Sprintf("%-38s %8d %6s   %8d %6s   %6d of %-6d %6d ms  %s", r.name, r.lived, per(r.livedLost, r.lived),
		r.opened, per(r.openedLost, r.opened), r.deadLost, r.dead, r.slowest, strings.Join(r.notes, ", "))
	if r.failed != nil {
		text += fmt.Sprintf("  FAILED: %v", r.failed)
	}
	return text
}

// tell prints all rows, and the verdict in the last line.
func (l *lab) tell(rows map[string]*row, order []string) error {
	fmt.Printf("\nReset or failed per 100 000 connections; hosts: %s\n", l.kind)
	fmt.Printf("%-38s %15s   %15s   %16s %9s\n", "", "before, alive", "new", "of who died", "slowest")
	bad, watched := 0, 0
	for _, name := range order {
		r := rows[name]
		fmt.Println(r)
		watched += r.lived + r.opened
		if r.livedLost+r.openedLost > 0 || r.failed != nil {
			bad++
		}
	}
	fmt.Println()
	if bad > 0 {
		return fmt.Errorf("%d of %d rows cost connections whose owner lives, or could not be carried out", bad, len(order))
	}
	fmt.Printf("held: in %d rows no connection was lost whose owner lives, of %d\n", len(order), watched)
	return nil
}
