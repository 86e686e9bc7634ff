// Package override lets an operator take a backend out of service on all nodes with one command. Such a command is most
// urgent during an outage, so drains, disables and weights need no quorum. A node that was down learns of them when it
// rejoins.
//
// Every node saves a table of all overrides, and merges the tables that it receives by gossip. Two live nodes publish
// each table, and other nodes take over if those two die. Every node also publishes a report, which lists the commands
// that the node's workers have applied and the requests that are left on drained backends.
//
// The methods of Controller may be called concurrently. Start at Controller.Command, then read table.go.
//
//	receipt, err := c.Command(api.BackendOverride{ID: id, Drain: new(true)}, user)
//	pending, unreachable := c.Confirmations(receipt)
package override

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/gossip"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
)

const (
	savedFile  = "backends.json" // in data_dir
	maxMarks   = 20_000
	saveAgain  = 5 * time.Second        // retry delay after a disk error
	countAgain = 500 * time.Millisecond // polling interval while a drained backend still has requests
)

// ErrFull is returned for a command that would exceed the limit on the number of overrides.
var ErrFull = fmt.Errorf("the cluster has %d overrides of backends", maxMarks)

// Options are the parts of a node that a Controller uses.
type Options struct {
	Node    string         // name of this node
	Cluster gossip.Cluster // nil on a standalone node
	DataDir datadir.Dir
	Log     *slog.Logger
	Now     func() time.Time

	// Count counts the requests of drained and disabled backends.
	//
	// Before counting, the function waits until the workers and the fast path have applied the latest overrides. It
	// must set its own timeout for that wait.
	Count func(context.Context) (Counts, error)
	// Event is called when an override changes, except for changes made by a command on this node. It must not block.
	Event   func(terms.Event)
	Changed func() // called after State changes; must not block
}

// Counts is the result of Options.Count.
type Counts struct {
	// Busy has the requests in progress. It omits idle backends, but lists one that may still have sticky sessions or
	// uncounted flows, even with 0 requests.
	Busy map[terms.BackendID]int
	// Aborted has the requests that each backend's last drain has aborted, if there were any.
	Aborted map[terms.BackendID]int
	// Unfinished has the part of Aborted that were ordinary requests.
	Unfinished map[terms.BackendID]int
}

// Controller holds a node's backend overrides, saves them to disk, and exchanges them with the cluster.
type Controller struct {
	opts     Options
	writer   string
	current  atomic.Pointer[State]
	reported atomic.Pointer[report] // this node's last report
	received chan struct{}          // wakes Run
	changed  chan struct{}          // wakes runReport

	saving sync.Mutex // serialises commands and writes, and guards saved; lock it before mu
	saved  *replica   // what the file contains; nil if it must be rewritten
	file   datadir.Writer

	mu      sync.Mutex // guards the fields below, and writes to current; never held during I/O
	known   Known      // zero until Configure
	shared  bool       // the node runs the cluster's shared configuration
	serving bool

	exchanging sync.Mutex // guards the fields below; locked before mu
	decoded    gossip.Cache[table]
	tables     map[string]table // the latest table from each live node
	published  *table           // the table that this node publishes, or nil
}

// State is the immutable state of a Controller.
type State struct {
	Backends map[terms.BackendID]state.Admin // the overrides in force on this node
	Unsaved  error                           // why the overrides in force could not be saved, or nil

	replica replica
}

// New returns a Controller with the saved overrides, and a warning if the saved file is damaged.
func New(o Options) (c *Controller, warning string) {
	c = &Controller{opts: o, writer: rand.Text()[:10], received: make(chan struct{}, 1), changed: make(chan struct{}, 1)}
	var r replica
	warning = o.DataDir.Load(savedFile, &r)
	if warning != "" {
		r, warning = replica{}, warning+"; the drains, disables and weights of backends are lost, unless another node has them"
	} else {
		c.saved = new(r)
	}
	backends := r.inForce(o.Node, o.Now(), true)
	c.reported.Store(new(report))
	c.current.Store(&State{Backends: backends, replica: r})
	return c, warning
}

// State returns the current state.
func (c *Controller) State() *State { return c.current.Load() }

// Receipt identifies a command for Controller.Confirmations.
type Receipt struct{ dot dot }

// Command saves a change and then applies it. After ErrFull or a disk error, nothing has changed. The exception is
// datadir.ErrHanging: the change is then in force, and is saved when the disk responds again.
func (c *Controller) Command(o api.BackendOverride, by string) (Receipt, error) {
	return c.execute(func(t table) (table, dot) { return t.commanded(o, c.writer, c.origin(by)) })
}

// CommandRemoved is like Command, for a backend that has been removed but may still have requests. The override ends as
// if it had been set before the removal: when the backend is empty on all nodes, or when it is added again.
func (c *Controller) CommandRemoved(o api.BackendOverride, by string) (Receipt, error) {
	origin := c.origin(by)
	origin.Removed = true
	return c.execute(func(t table) (table, dot) { return t.commanded(o, c.writer, origin) })
}

// Restore replaces all overrides with those from a backup. In other respects, Restore behaves like Command.
func (c *Controller) Restore(overrides map[terms.BackendID]state.Admin, by string) (Receipt, error) {
	return c.execute(func(t table) (table, dot) {
		return t.without(func(mark) bool { return true }).with(c.writer, marksOf(overrides, c.origin(by)))
	})
}

// Shared returns the overrides that are not limited to a node.
func (s *State) Shared() map[terms.BackendID]state.Admin { return s.replica.Table.overrides("") }

// Preview returns a node's overrides as they would be after a command.
func (s *State) Preview(o api.BackendOverride, node string) map[terms.BackendID]state.Admin {
	next, _ := s.replica.Table.commanded(o, "preview", mark{})
	return next.overrides(node)
}

// After returns a node's overrides as they would be after Configure(k), and reports whether any would end. They do if k
// has a backend again that was removed.
func (s *State) After(k Known, node string) (_ map[terms.BackendID]state.Admin, anyEnds bool) {
	r := s.replica
	if !r.hasEnding() {
		return s.Backends, false
	}
	r.observe(k.finder())
	return r.inForce(node, time.Time{}, false), len(r.Table.Marks) < len(s.replica.Table.Marks) // no drain is new, so the time is unused
}

// Has reports whether a backend has an override on any node.
func (s *State) Has(id terms.BackendID) bool {
	return slices.ContainsFunc(s.replica.Table.Marks, func(m mark) bool { return m.ID == id })
}

func (c *Controller) origin(by string) mark {
	return mark{Time: c.opts.Now().Unix(), By: by + " on " + c.opts.Node}
}

func (c *Controller) execute(command func(table) (table, dot)) (Receipt, error) {
	c.exchange() // merge first, so that the command supersedes every override that has arrived
	c.saving.Lock()
	defer c.saving.Unlock()
	next := c.State().replica
	before := len(next.Table.Marks)
	var d dot
	next.Table, d = command(next.Table)
	if len(next.Table.Marks) > max(before, maxMarks) {
		return Receipt{}, ErrFull
	}
	now := c.opts.Now()
	next.inForce(c.opts.Node, now, false)
	c.mu.Lock()
	find := c.known.finder()
	c.mu.Unlock()
	if find != nil {
		next.observe(find)
	}
	err := c.write(next)
	if err != nil && !errors.Is(err, datadir.ErrHanging) {
		return Receipt{}, err
	}
	c.update(now, func(r *replica) { r.Table = r.Table.merge(next.Table) })
	return Receipt{d}, err
}

// write replaces the file. The caller holds c.saving.
func (c *Controller) write(r replica) error {
	err := c.file.Do(datadir.OverrideTimeout, func() error { return c.opts.DataDir.Save(savedFile, r) })
	if err == nil {
		c.saved = &r
	} else if errors.Is(err, datadir.ErrHanging) {
		c.saved = nil // the hanging write may still complete, so the file's content is unknown
	}
	return err
}

// Configure tells the Controller about the running configuration. The caller must report every configuration, without
// skipping any. The argument `shared` is true if the node runs the cluster's shared configuration. Configure does not
// wait for the disk.
func (c *Controller) Configure(now Known, shared bool) {
	c.mu.Lock()
	same := c.known.Config == now.Config && slices.Equal(c.known.Unused, now.Unused)
	c.known, c.shared = now, shared
	c.mu.Unlock()
	if !same {
		c.report(c.update(c.opts.Now(), func(*replica) {}))
	}
}

// update changes the replica, and returns the states before and after.
func (c *Controller) update(now time.Time, change func(*replica)) (old, next *State) {
	c.mu.Lock()
	defer c.mu.Unlock()
	old = c.State()
	r := old.replica
	change(&r)
	if find := c.known.finder(); find != nil {
		r.observe(find)
	}
	backends := r.inForce(c.opts.Node, now, !c.serving)
	if r.equal(old.replica) {
		return old, old
	}
	next = &State{backends, old.Unsaved, r}
	c.current.Store(next)
	c.opts.Changed()
	notify(c.changed)
	notify(c.received)
	return old, next
}

// report sends an event for each backend whose overrides differ between two states.
func (c *Controller) report(old, next *State) {
	if old == next {
		return
	}
	for _, m := range next.replica.Table.on(c.opts.Node) {
		if !old.replica.Table.received(m.dot) {
			e := terms.Event{Kind: "backend." + string(m.Kind), Subject: m.ID.String(), Detail: "by " + m.By}
			if m.Kind == weight {
				e.Detail = fmt.Sprint(m.Weight, " ", e.Detail)
			}
			c.opts.Event(e)
		}
	}
	for id, was := range old.Backends {
		cause := "cancelled on another node"
		if old.replica.Backends[id].Absent {
			cause = "the backend was removed"
		}
		if is := next.Backends[id]; (was.Drain || was.Disable) && !is.Drain && !is.Disable {
			c.opts.Event(terms.Event{Kind: "backend.undrain", Subject: id.String(), Detail: cause})
		} else if was.Weight != nil && is.Weight == nil {
			c.opts.Event(terms.Event{Kind: "backend.weight", Subject: id.String(), Detail: "as configured, " + cause})
		}
	}
}

// CatchUp merges the tables that have arrived, so that the first workers start with the cluster's overrides.
func (c *Controller) CatchUp() { c.exchange() }

// Wake makes Run reread the other nodes' records. It never blocks.
func (c *Controller) Wake() { notify(c.received) }

// Run exchanges, saves and confirms changes until ctx ends. Call Run once the node is serving.
func (c *Controller) Run(ctx context.Context) {
	c.mu.Lock()
	c.serving = true
	c.mu.Unlock()
	var running sync.WaitGroup
	defer running.Wait()
	// Save and report in a separate goroutine, so that a slow disk or worker does not delay a drain.
	running.Go(func() { c.runReport(ctx) })
	for {
		c.exchange()
		select {
		case <-ctx.Done():
			return
		case <-c.received:
		}
	}
}

// runReport saves each state before confirming that state to the peers, so that a confirmed command survives even if
// the issuing node loses its disk.
func (c *Controller) runReport(ctx context.Context) {
	for {
		var again <-chan time.Time
		s, err := c.save()
		if err != nil {
			again = time.After(saveAgain)
		}
		if (c.opts.Cluster != nil || s.replica.hasEnding()) && !c.publishReport(ctx, s) {
			again = time.After(countAgain)
		}
		select {
		case <-ctx.Done():
			_, _ = c.save() // an error is tolerable, since the peers have the changes too
			return
		case <-c.changed:
		case <-again:
		}
	}
}

// save writes the current state to disk if the file is out of date, and returns that state.
func (c *Controller) save() (s *State, err error) {
	c.saving.Lock()
	defer c.saving.Unlock()
	s = c.State()
	if c.saved == nil || !c.saved.equal(s.replica) {
		err = c.write(s.replica)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if now := *c.State(); !errors.Is(err, now.Unsaved) {
		now.Unsaved = err
		c.current.Store(&now)
		c.opts.Changed()
	}
	return s, err
}

// Problems returns the error of the last save.
func (s *State) Problems() []api.Problem {
	if s.Unsaved == nil {
		return nil
	}
	return []api.Problem{{
		Subject: api.SubjectDataDir, Text: "cannot store the overrides of backends: " + s.Unsaved.Error(), Do: datadir.WriteHint,
	}}
}

func notify(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default: // a signal is already pending
	}
}
