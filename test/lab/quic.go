package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/internal/admin"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

// The QUIC table lists the HTTP/3 connections that each kind of change costs lbd, nginx and
// HAProxy, each on three nodes behind the same router. Each row begins with new connections.

const (
	quicClients = 60
	quicTimeout = patience         // time limit for a handshake or a response
	quicStep    = 2 * time.Second  // between the changes of a row
	resetTime   = 55 * time.Second // clients double their pauses, so resets arrive after 17 to 38 s; the idle timeout is 60 s
)

type quicEvent struct {
	name    string
	run     func(*lab, context.Context) (outcome, error)
	oneNode bool          // the router sends all packets to the first node
	wait    time.Duration // for a response; 0: quicTimeout
}

var quicEvents = []quicEvent{
	{name: "3 port changes, route to one node", run: (*lab).changePorts, oneNode: true},
	{name: "3 port changes", run: (*lab).changePorts},
	{name: "3 upgrades, one per node", run: (*lab).upgradeEach},
	{name: "ECMP reshuffle", run: (*lab).shiftRoutes},
	{name: "node drain, route withdrawn", run: (*lab).takeOut},
	{name: "all of these together", run: (*lab).changeEverything},
	{name: "worker kill", run: (*lab).crashWorker},
	{name: "node kill", run: (*lab).crashNode, wait: resetTime},
}

// quicCell counts the connections of one proxy in one row.
type quicCell struct {
	lost       int // a request had no response
	reset      int // those of them that ended by a stateless reset
	unanswered int // handshakes
	goaway     int // closed in order
	unexcused  []failure
}

// countQUIC excuses only connections whose owner died.
func countQUIC(r report, out outcome) quicCell {
	t := r.all()
	c := quicCell{lost: t.Failed, reset: t.Reset, goaway: t.Moved}
	for _, f := range r.Failures {
		if f.Stage == "connect" {
			c.lost, c.unanswered = c.lost-1, c.unanswered+1
		}
		if out.died == nil || !out.died(f) {
			c.unexcused = append(c.unexcused, f)
		}
	}
	return c
}

func (c quicCell) String() string {
	return fmt.Sprintf("%7d %5d %7d %6d", c.lost, c.reset, c.unanswered, c.goaway)
}

// quicTable runs the rows for each proxy, and prints the table. Only lbd can fail it.
func quicTable(ctx context.Context, f flags, t *topology) error {
	t.MTU = 1500 // the largest packets of clients fit into no tunnel
	names, cells := strings.Fields(f.quic), map[string][]quicCell{}
	rows := slices.DeleteFunc(slices.Clone(quicEvents), func(e quicEvent) bool { return !f.selects(e.name) })
	for _, f.proxy = range names {
		err := visit(ctx, f, t, func(l *lab) (err error) {
			cells[f.proxy], err = l.quicColumn(ctx, rows)
			return err
		})
		if err != nil {
			return fmt.Errorf("%s: %w", f.proxy, err)
		}
	}
	fmt.Printf("\n%d HTTP/3 clients. lost: a request had no response; reset: of these, by a stateless reset;\n", quicClients)
	fmt.Printf("no conn: unanswered handshakes; GOAWAY: closed in order\n\n%-34s", "")
	for _, proxy := range names {
		fmt.Printf("   %-25s", proxy)
	}
	fmt.Printf("\n%-34s%s\n", "", strings.Repeat("   lost reset no conn GOAWAY", len(names)))
	for i, e := range rows {
		fmt.Printf("%-34s", e.name)
		for _, proxy := range names {
			fmt.Print(cells[proxy][i])
		}
		fmt.Println()
	}
	return judgeQUIC(cells["lbd"])
}

// judgeQUIC permits only the loss of connections whose owner was killed, each by a stateless reset.
func judgeQUIC(column []quicCell) error {
	var failures []failure
	resets, lost := 0, 0
	for _, c := range column {
		failures, resets, lost = append(failures, c.unexcused...), resets+c.reset, lost+c.lost
	}
	for _, f := range failures[:min(len(failures), 20)] {
		fmt.Println(f)
	}
	if len(failures) > 0 {
		return fmt.Errorf("lbd lost %d connections whose owner lives", len(failures))
	}
	if resets < lost {
		return fmt.Errorf("%d of the %d connections of killed owners got no stateless reset", lost-resets, lost)
	}
	if len(column) > 0 {
		fmt.Printf("\nheld: 0 lost and 0 handshakes unanswered; %d of the %d connections of killed owners got a stateless reset\n",
			resets, lost)
	}
	return nil
}

func (l *lab) quicColumn(ctx context.Context, rows []quicEvent) (column []quicCell, err error) {
	if err := l.load.do("/steady", order{QUIC: quicClients, Every: 100}, nil); err != nil {
		return nil, err
	}
	for _, e := range rows {
		if err := l.prepareQUIC(ctx, e); err != nil {
			return nil, fmt.Errorf("before %s: %w", e.name, err)
		}
		out, err := e.run(l, ctx)
		rig.Sleep(ctx, quicTimeout+quicStep) // until stalled downloads have failed
		err = errors.Join(err, l.renewQUIC(ctx))
		r, err2 := l.load.take()
		if err := errors.Join(err, err2); err != nil {
			return nil, fmt.Errorf("%s: %w", e.name, err)
		}
		c := countQUIC(r, out)
		fmt.Fprintf(os.Stderr, "%-8s %-34s%s  %d requests, %d port changes\n", l.proxy, e.name, c, r.all().Requests, r.all().Rebound)
		column = append(column, c)
	}
	return column, nil
}

// prepareQUIC returns the nodes and the router to service, and opens new connections.
func (l *lab) prepareQUIC(ctx context.Context, e quicEvent) error {
	var without []string
	for i, m := range l.role("node") {
		if e.oneNode && i > 0 {
			without = append(without, m.Name)
		}
	}
	timeouts := order{Connect: inMS(quicTimeout), Answer: inMS(quicTimeout)}
	err := errors.Join(l.load.do("/steady", timeouts, nil), l.proxies.restore(ctx), l.announce(0, without...), l.renewQUIC(ctx))
	timeouts.Answer = inMS(max(e.wait, quicTimeout))
	err = errors.Join(err, l.load.do("/steady", timeouts, nil))
	if l.proxy == "lbd" { // the others get no verdict
		err = errors.Join(err, l.awaitQUICClients(ctx))
	}
	rig.Sleep(ctx, quicStep) // until the clients have probed for larger packets
	r, err2 := l.load.take()
	if l.proxy == "lbd" && len(r.Failures) > 0 {
		err = errors.Join(err, errors.New(r.Failures[0].String()))
	}
	return errors.Join(err, err2)
}

// awaitQUICClients returns when each client has had a response. Before that its node is unknown, and a kill could not excuse its loss.
func (l *lab) awaitQUICClients(ctx context.Context) error {
	return l.until(ctx, calmTime, "all clients have a response", func() error {
		var flows []liveFlow
		err := l.load.do("/flows", order{}, &flows)
		flows = slices.DeleteFunc(flows, func(f liveFlow) bool { return f.Kind != http3 || f.Node == "" })
		if err == nil && len(flows) < quicClients {
			return fmt.Errorf("only %d of %d", len(flows), quicClients)
		}
		return err
	})
}

// renewQUIC returns when all earlier connections have ended.
func (l *lab) renewQUIC(ctx context.Context) error {
	var old []liveFlow
	if err := l.load.do("/renew", order{}, &old); err != nil {
		return err
	}
	var ids []string
	for _, f := range old {
		ids = append(ids, f.ID)
	}
	return l.awaitEnd(ctx, ids)
}

// awaitEnd returns when the HTTP/3 connections with these IDs have ended.
func (l *lab) awaitEnd(ctx context.Context, ids []string) error {
	return l.until(ctx, calmTime, "the old connections end", func() error {
		var now []liveFlow
		err := l.load.do("/flows", order{}, &now)
		if slices.ContainsFunc(now, func(f liveFlow) bool { return f.ID != "" && slices.Contains(ids, f.ID) }) {
			return errors.New("some are open")
		}
		return err
	})
}

func (l *lab) changePorts(ctx context.Context) (o outcome, err error) {
	for range 3 {
		err = errors.Join(err, l.load.do("/rebind", order{}, nil))
		rig.Sleep(ctx, quicTimeout+time.Second) // until lost connections are replaced
	}
	return o, err
}

func (l *lab) upgradeEach(ctx context.Context) (o outcome, err error) {
	for _, m := range l.role("node") {
		err = errors.Join(err, l.proxies.upgrade(m))
		rig.Sleep(ctx, quicStep)
	}
	return o, err
}

func (l *lab) shiftRoutes(context.Context) (outcome, error) { return outcome{}, l.announce(1) }

// takeOut drains a node. The router continues to use it until its clients have received GOAWAY.
func (l *lab) takeOut(ctx context.Context) (outcome, error) {
	m := l.role("node")[1]
	err := l.proxies.drain(m)
	rig.Sleep(ctx, time.Second)
	return outcome{}, errors.Join(err, l.announce(0, m.Name))
}

// changeEverything changes the ports while old workers drain.
func (l *lab) changeEverything(ctx context.Context) (o outcome, err error) {
	for i, m := range l.role("node") {
		err = errors.Join(err, l.proxies.upgrade(m), l.load.do("/rebind", order{}, nil), l.announce(i))
		rig.Sleep(ctx, quicStep)
	}
	o, err2 := l.takeOut(ctx)
	return o, errors.Join(err, err2)
}

func (l *lab) crashWorker(context.Context) (o outcome, err error) {
	pid, ids, err := l.proxies.worker(l.role("node")[0])
	if err != nil {
		return o, err
	}
	return outcome{died: func(f failure) bool { return slices.Contains(ids, f.ID) }}, syscall.Kill(pid, syscall.SIGKILL)
}

func (l *lab) crashNode(context.Context) (outcome, error) {
	m := l.role("node")[2]
	err := errors.Join(l.cutPower(m), l.announce(0, m.Name))
	return outcome{died: nodeDied(m, time.Now())}, err
}

// quicIDsAt returns the IDs of the HTTP/3 connections that a worker has, according to lbctl.
func (l *lab) quicIDsAt(m machine, pid int) (ids []string, err error) {
	var flows []liveFlow
	if err := l.load.do("/flows", order{}, &flows); err != nil {
		return nil, err
	}
	for _, f := range flows {
		if f.Kind != http3 || f.Node != m.Name {
			continue
		}
		var e admin.Explanation
		out, err := l.node(m).CtlOutput("explain", "--quic-id", f.ID, "-o", "json")
		if err != nil {
			return nil, err
		}
		if err := json.Unmarshal(out, &e); err != nil {
			return nil, fmt.Errorf("read the explanation of %s: %w", f.ID, err)
		}
		if e.QUIC != nil && slices.ContainsFunc(e.QUIC.Workers, func(w admin.QUICWorker) bool { return w.PID == pid }) {
			ids = append(ids, f.ID)
		}
	}
	return ids, nil
}
