// Package ban keeps the same list of banned networks on all nodes. A ban is most urgent during an attack, so it
// needs no quorum, and a node that was down learns it when it returns.
//
// Every node saves a table with the last command for each network, and merges the entries that it receives by gossip.
// Entries expire by the wall clock. The package enforces nothing: a node reads State, and adds it to protect.block.
//
// The methods of Controller may be called concurrently. Start at Controller.Add, then read table.go, gossip.go and rules.go.
//
//	change, err := c.Add(network, until, "scraper", user)
//	err = other.Accept(change) // optional: sooner than gossip, and with a confirmation
package ban

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/gossip"
	"github.com/cirque-lb/lb/internal/pace"
)

const (
	savedFile = "bans.json" // in data_dir
	maxBy     = 64          // longest user name stored with a ban, in bytes
)

// Errors that ban commands return.
var (
	ErrFull     = errors.New("the ban table is full; a removed ban still counts until the time when it would have expired")
	ErrNotFound = errors.New("no such ban")
)

// Options are the parts of a node that a Controller uses.
type Options struct {
	Node    string         // name of this node
	Cluster gossip.Cluster // nil: a standalone node
	DataDir datadir.Dir
	Log     *slog.Logger
	Now     func() time.Time
	Changed func() // called after State or Problems changes; must not block
}

// Controller manages a node's bans: it saves them to disk and exchanges them with the cluster.
type Controller struct {
	opts    Options
	shares  shares
	current atomic.Pointer[State]
	unsaved atomic.Pointer[error]
	wake    chan struct{}

	exchangeState // owned by CatchUp, and then by Run

	saving sync.Mutex // guards the `saved` field
	saved  *State

	// mu guards the fields below, and is also held while Controller.current is replaced. It is never held during I/O.
	mu     sync.Mutex
	table  table
	recent map[key]time.Time // when this process last changed each entry
	rules  rules
}

// State is the immutable state of a Controller.
type State struct {
	Bans []api.Ban // sorted by network

	entries []entry
	next    int64 // when the next ban or entry expires
}

// New reads the saved bans, and returns a warning if they are damaged.
func New(o Options) (c *Controller, warning string) {
	c = &Controller{
		opts: o, shares: defaultShares, wake: make(chan struct{}, 1), table: table{}, recent: map[key]time.Time{},
		rules: rules{active: sample{}},
	}
	var saved []entry
	warning = o.DataDir.Load(savedFile, &saved)
	if warning != "" {
		saved, warning = nil, warning+"; the bans are lost, unless another node has them"
	}
	now := o.Now().UnixMilli()
	c.table.merge(saved, now)
	c.saved = c.derive(now)
	c.current.Store(c.saved)
	return c, warning
}

// State returns the current state.
func (c *Controller) State() *State { return c.current.Load() }

// A Change is the encoded result of Add or Remove. Pass it to Accept on another node to apply it there.
type Change []byte

// Add bans a network. If it is already banned, Add replaces the expiry and the reason. This works even if the disk is
// full; Problems then reports the failed save.
func (c *Controller) Add(network netip.Prefix, until time.Time, reason, by string) (Change, error) {
	e := entry{key: key{network, manual}, Until: until.UnixMilli(), Reason: reason, By: strings.ToValidUTF8(by[:min(len(by), maxBy)], "")}
	return c.command(func(int64) ([]entry, error) {
		most := c.shares[manual]
		if network.IsSingleIP() {
			// Reserve a fifth of the manual entries for bans of whole networks. An attacker may keep changing its
			// address while fail2ban bans each new one. The reserve leaves the operator room to ban the attacker's
			// network.
			most -= most / 5
		}
		if _, replaces := c.table[e.key]; !replaces && c.table.count(manual) >= most {
			return nil, fmt.Errorf("no room for %s beside %d others: %w", network, most, ErrFull)
		}
		return []entry{e}, nil
	})
}

// Remove lifts the bans on exactly this network, including bans created by rules.
func (c *Controller) Remove(network netip.Prefix) (Change, error) {
	return c.command(func(now int64) (removals []entry, err error) {
		for k := range kinds {
			if c.table[key{network, k}].Until > now {
				removals = append(removals, entry{key: key{network, k}})
			}
		}
		if removals == nil {
			return nil, ErrNotFound
		}
		return removals, nil
	})
}

func (c *Controller) command(decide func(now int64) ([]entry, error)) (Change, error) {
	entries, err := c.create(decide)
	if err != nil {
		return nil, err
	}
	c.save()
	return json.Marshal(entries)
}

// create calls decide() with the lock held, and adds the resulting entries to the table.
func (c *Controller) create(decide func(now int64) ([]entry, error)) ([]entry, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.opts.Now()
	entries, err := decide(now.UnixMilli())
	for i, e := range entries {
		e.Node = c.opts.Node
		entries[i], c.recent[e.key] = c.table.successor(e), now
	}
	c.mergeLocked(entries, now.UnixMilli())
	return entries, err
}

// Accept applies and saves a ban or unban that was made on another node. It fails if the change cannot take effect
// here, for example because the table is full.
func (c *Controller) Accept(change Change) error {
	var entries []entry
	if err := json.Unmarshal(change, &entries); err != nil {
		return fmt.Errorf("read the ban: %w", err)
	}
	c.merge(entries)
	c.save()
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.opts.Now()
	for _, e := range entries {
		switch is := c.table[e.key].Until > now.UnixMilli(); {
		case is == (e.Until != 0):
		case e.Until != 0 && e.Until <= now.UnixMilli():
			return fmt.Errorf("the ban has already expired by that node's clock, which shows %s", now.UTC().Format(time.RFC3339))
		default:
			return errors.New("it has a conflicting command for this network, or no room; repeat the command")
		}
	}
	return nil
}

// merge adds entries, and ends the bans that have expired.
func (c *Controller) merge(entries []entry) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mergeLocked(entries, c.opts.Now().UnixMilli())
}

func (c *Controller) mergeLocked(entries []entry, now int64) {
	old := c.State()
	if !c.table.merge(entries, now) && now < old.next {
		return
	}
	// Check that the state has really changed. c.derive trims the table, and may drop the entries that were just
	// merged.
	if s := c.derive(now); s.next != old.next || !slices.Equal(s.entries, old.entries) {
		c.current.Store(s)
		c.opts.Changed()
		c.Wake()
	}
}

// derive trims the table, and builds a new State from it.
func (c *Controller) derive(now int64) *State {
	c.table.trim(c.shares, now)
	s := &State{Bans: []api.Ban{}, entries: c.table.sorted(), next: math.MaxInt64}
	for _, e := range s.entries {
		s.next = min(s.next, e.Kept)
		if e.Until <= now {
			continue
		}
		b := e.public()
		if c.rules.disowns(e) {
			b.Inactive = "this node does not have that rule"
		}
		s.Bans, s.next = append(s.Bans, b), min(s.next, e.Until)
	}
	return s
}

// CatchUp merges the entries that have arrived, so that the first workers start with the cluster's bans. Call it before
// Run.
func (c *Controller) CatchUp() { c.exchange() }

// Wake makes Run read the other nodes' gossip records. It never blocks.
func (c *Controller) Wake() {
	select {
	case c.wake <- struct{}{}:
	default: // a signal is already pending
	}
}

// Run exchanges bans with other nodes, saves them and expires them, until ctx ends.
func (c *Controller) Run(ctx context.Context) {
	var saver sync.WaitGroup
	defer saver.Wait()
	saver.Go(func() { c.runSave(ctx) }) // save in the background, so that a slow disk cannot delay a ban
	for {
		var again <-chan time.Time
		c.exchange()
		anyStopped := c.resumeRules()
		if anyStopped || len(c.State().entries) > 0 {
			// Check again in a second, because some things change with time alone: bans expire, suspended rules resume,
			// and commands stop counting as recent.
			again = pace.After(time.Second)
		}
		select {
		case <-ctx.Done():
			return
		case <-again:
		case <-c.wake:
		}
	}
}

// runSave periodically saves the entries that come from rules and gossip. Operator commands save their entries
// themselves.
func (c *Controller) runSave(ctx context.Context) {
	defer c.save()
	for {
		select {
		case <-ctx.Done():
			return
		case <-pace.After(tableEvery):
			c.save()
		}
	}
}

// save writes the current state to disk, unless it is already saved.
func (c *Controller) save() {
	c.saving.Lock()
	defer c.saving.Unlock()
	s := c.State()
	if s == c.saved {
		return
	}
	err := c.opts.DataDir.Save(savedFile, s.entries)
	if err == nil {
		c.saved = s
	}
	if old := c.unsaved.Swap(&err); err != nil || old != nil && *old != nil {
		c.opts.Changed()
	}
}

// Problems reports the ban rules that are suspended, and the error if the last save failed.
func (c *Controller) Problems() []api.Problem {
	all := c.stoppedRules()
	err := c.unsaved.Load()
	if err == nil || *err == nil {
		return all
	}
	return append(all,
		api.Problem{Subject: api.SubjectDataDir, Text: "cannot store the bans, which stay in force: " + (*err).Error(), Do: datadir.WriteHint})
}
