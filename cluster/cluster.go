// Package cluster lets several hosts act as one load balancer. A router may send a packet to any of them, so all
// must agree on which hosts are alive and which one owns a connection, even while some fail. Each version of that
// list of members is an epoch.
//
// The nodes agree on a list of epochs (see steering.Epoch) without a leader: each node creates and merges epochs by the
// same rules, so nodes that have received the same epochs have equal lists. All methods may be called
// concurrently.
//
// Start at Cluster.Run, then read view.go for the rules of epochs, and liveness.go for when a peer is dead. Only a few
// files use memberlist: memberlist.go starts it, transport.go opens its sockets, memberlist_delegate.go implements its
// callbacks, send.go and receive.go exchange messages through it, and cut.go drops messages in tests.
//
// A daemon runs one Cluster and reports its own state with SetReady and SetWeight. Whenever Changed signals, the daemon
// reads Epochs and Peers again. Other features share their state through package gossip, which uses the Cluster as its
// transport.
//
// This package is not stable: it is a part of the daemon, and may change in any release.
package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

// Options configures a Cluster.
type Options struct {
	Name      string          // the cluster's name; gossip that carries another name is rejected
	Self      steering.Member // this node's name, boot ID, tunnel address and configured weight
	Bind      netip.AddrPort  // for gossip, UDP and TCP; port 0 selects a free one
	Advertise netip.AddrPort  // the address that peers dial; default: Bind, or Self.Address if Bind is unspecified
	Join      []string        // host:port of seeds, which are dialled until they respond
	// Keys are the cluster keys. The first one encrypts, and all of them decrypt. The list may be empty only if Bind is
	// a loopback address.
	Keys []Key
	// StateFile preserves the epochs and the peers across a restart of this process. Put the file in run_dir, which has
	// the same lifetime as the BPF fast path. If StateFile is "", a restarted node learns the epochs and the peers from
	// other nodes.
	StateFile string
	// IdentityFile stores the key with which this node signs its records, and the public keys of the other nodes. The
	// file belongs in data_dir, like the node's name. If IdentityFile is "", the node creates a new key at every start.
	IdentityFile string
	// Heartbeats returns the heartbeat result for each peer address. A result shows whether the peer's kernel, event
	// loops and supervisor are running. If this function is nil, memberlist alone decides which peers are dead.
	Heartbeats func() map[netip.Addr]steering.Heartbeat
	// Reaches lets tests simulate a partition. If it returns false for an address, messages to that address are
	// dropped. If Reaches is nil, nothing is dropped.
	Reaches func(netip.AddrPort) bool
	Log     *slog.Logger      // default: discarded
	Notify  func(terms.Event) // receives events about members and epochs, from one goroutine; it may be nil
	// Transport replaces the sockets in simulations. If Transport is nil, the node uses UDP and TCP at Bind.
	Transport memberlist.NodeAwareTransport
}

// Counters holds the numbers of messages, epochs and connection attempts since Open.
type Counters struct {
	WrongKey    uint64 // packets and streams in clear text, or encrypted with another key
	WrongName   uint64 // packets and streams that carry another cluster's name
	Malformed   uint64 // messages with the right key, but invalid content
	Forged      uint64 // records signed with the key of another member
	Oversized   uint64 // messages that exceed the size limit for their kind
	Replayed    uint64 // ignored messages that are duplicates or outdated
	Unknown     uint64 // messages of an unknown kind, which a newer version may have sent
	Conflicts   uint64 // times that a second node claimed a name in use
	Created     uint64
	Learnt      uint64 // epochs created by other nodes
	Forgotten   uint64 // epochs removed because no connection needs them, or to keep at most 32
	Dials       uint64 // connection attempts to seeds
	DialsFailed uint64
	Dropped     uint64 // messages and events dropped because a queue was full
}

// Cluster is this node's membership in a cluster. Create it with Open.
type Cluster struct {
	options Options
	gossip  *gossiper
	seeds   *seeds
	changed chan struct{}
	wake    chan struct{} // wakes runRules after a change
	events  chan terms.Event
	calls   calls

	// A signal on one of these channels makes runSave write the state file or the identity file.
	stateUnsaved, identityUnsaved chan struct{}

	changeDue atomic.Bool // a timer is already set to signal the `changed` channel

	opened  time.Time
	reclaim time.Duration // how long a node must be gone before another may take its name

	mu           sync.Mutex // guards the fields below; never held during a callback
	view         *view
	sentMetadata metadata                     // this node's metadata, as last given to gossip
	identity     *identity                    // the key of this node, and those of its peers
	challenges   map[string]int               // number of unanswered challenges, by contested name
	pinsChanged  bool                         // the identity file needs to be saved
	records      map[string]map[string]record // by member, then by chunk
	requests     map[[2]string]lastRequest    // records that this node has requested and is waiting for
	departures   map[string]uint64            // sequence number of each member's last record before it left

	count struct {
		wrongKey, wrongName, malformed, conflicts atomic.Uint64
		forged, oversized, replayed, unknown      atomic.Uint64
		created, learnt, dropped                  atomic.Uint64
	}
}

// Open binds the gossip sockets and reads the saved epochs. Peers can connect as soon as Open returns. Call Run to join
// the cluster.
func Open(o Options) (*Cluster, error) { return open(o, production, nil) }

func open(o Options, t timing, wrap wrapTransport) (*Cluster, error) {
	if err := o.check(); err != nil {
		return nil, err
	}
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	if o.Notify == nil {
		o.Notify = func(terms.Event) {}
	}
	c := &Cluster{
		options:    o,
		changed:    make(chan struct{}, 1),
		wake:       make(chan struct{}, 1),
		events:     make(chan terms.Event, 256),
		calls:      calls{requests: make(chan callMessage, callQueue)},
		view:       newView(o.Self),
		opened:     time.Now(),
		reclaim:    t.reclaim,
		records:    map[string]map[string]record{},
		requests:   map[[2]string]lastRequest{},
		departures: map[string]uint64{},
		challenges: map[string]int{},

		stateUnsaved:    make(chan struct{}, 1),
		identityUnsaved: make(chan struct{}, 1),
		sentMetadata:    metadata{Boot: o.Self.Boot, Address: o.Self.Address, Weight: o.Self.Weight},
	}
	var err error
	c.identity, err = newIdentity(o.IdentityFile)
	if err != nil {
		o.Log.Warn("a new identity", "error", err)
	}
	// The identity file stores how often this node has started. newIdentity has incremented that number, so the file
	// needs saving.
	c.pinsChanged = true
	c.view.seed = o.seed()
	records := c.load()
	c.seeds = newSeeds(c, o.Join, t.redial)
	if err := c.openGossip(t, wrap); err != nil {
		return nil, fmt.Errorf("open gossip of cluster %s on %s: %w", o.Name, o.Bind, err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.restoreRecords(records)
	c.Handle(seenTopic, c.replySeen)
	if err := c.publishKeys(); err != nil {
		return nil, err
	}
	return c, nil
}

func (o Options) check() error {
	switch bind := o.Bind.Addr(); {
	case o.Name == "" || len(o.Name) > maxName:
		return fmt.Errorf("cluster name %q: between 1 and %d bytes are needed", o.Name, maxName)
	case o.Self.Name == "" || len(o.Self.Name) > maxName:
		return fmt.Errorf("node name %q: between 1 and %d bytes are needed", o.Self.Name, maxName)
	case !o.Self.Address.IsValid():
		return fmt.Errorf("node %s has no address for its peers: set node.address", o.Self.Name)
	case !bind.IsValid():
		return errors.New("cluster.bind is not set")
	case len(o.Keys) == 0 && !bind.IsLoopback():
		return fmt.Errorf("cluster.bind %s is not a loopback address and there is no cluster.key_file: "+
			"gossip needs a key outside the host (create one with lbctl cluster key new)", o.Bind)
	}
	return nil
}

// Run joins the cluster and takes part in it until ctx ends. Run does not announce a departure, because the node may
// only be restarting. To leave the cluster, call Leave first.
func (c *Cluster) Run(ctx context.Context) error {
	var running sync.WaitGroup
	running.Go(func() { c.runRules(ctx) })
	running.Go(func() { c.runLiveness(ctx) })
	running.Go(func() { runSave(ctx, c.stateUnsaved, c.saveState) })
	running.Go(func() { runSave(ctx, c.identityUnsaved, c.saveIdentity) })
	running.Go(func() { c.runEvents(ctx) })
	running.Go(func() { c.runCalls(ctx) })
	running.Go(func() { c.gossip.runMetadata(ctx) })
	running.Go(func() { c.gossip.runSend(ctx) })
	running.Go(func() { c.gossip.runCompare(ctx) })
	running.Go(func() { c.seeds.run(ctx) })
	running.Wait()
	c.saveState()
	c.saveIdentity() // save once more, in case a member has just left
	return nil
}

// runRules creates epochs when the rules require it. It never waits for a disk.
func (c *Cluster) runRules(ctx context.Context) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	var saved list
	for {
		again := c.createEpochs()
		if l := c.list(); l.SeedAgreed && !l.equal(saved) {
			signal(c.stateUnsaved)
			saved = l
		}
		signal(c.identityUnsaved)
		timer.Stop()
		if !again.IsZero() {
			timer.Reset(time.Until(again))
		}
		select {
		case <-ctx.Done():
			return
		case <-c.wake:
		case <-timer.C:
		}
	}
}

func (c *Cluster) runEvents(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case e := <-c.events:
			c.options.Notify(e)
		}
	}
}

// update applies change to the view, and creates any epochs that this makes necessary. Both happen under one lock, so
// readers never see the changed view with outdated epochs.
func (c *Cluster) update(change func(*view)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	change(c.view)
	c.createEpochsLocked()
	signal(c.wake)
}

func (c *Cluster) createEpochs() (again time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.createEpochsLocked()
}

func (c *Cluster) createEpochsLocked() time.Time {
	for {
		e, created, again := c.view.create(time.Now())
		if !created {
			c.announceSelfLocked()
			return again
		}
		c.count.created.Add(1)
		c.event("epoch.created", fmt.Sprint(e.Counter), describe(e))
		signal(c.changed)
		c.gossip.publishEpoch(e, c.view.peers)
	}
}

// announceSelfLocked tells gossip to send this node's metadata if the metadata has changed.
func (c *Cluster) announceSelfLocked() {
	v := c.view
	now := metadata{Boot: v.self.Boot, Address: v.self.Address, Weight: v.self.Weight, Ready: v.ready, Leaving: v.leaving}
	if !c.gossip.isLarge() {
		now.View = steering.View(v.epochs)
	}
	if now == c.sentMetadata {
		return
	}
	c.sentMetadata = now
	signal(c.changed)
	signal(c.gossip.dirty)
}

// learn merges epochs that a peer sent.
func (c *Cluster) learn(epochs []steering.Epoch) {
	c.update(func(v *view) {
		for _, e := range v.merge(epochs) {
			c.count.learnt.Add(1)
			c.event("epoch.received", fmt.Sprint(e.Counter), describe(e))
			signal(c.changed)
			c.gossip.announce(e)
		}
	})
}

// adopt decides whether to use the hash seed of a peer.
func (c *Cluster) adopt(l list) {
	c.update(func(v *view) {
		if had := v.seedAgreed; v.adopt([16]byte(l.Seed), l.SeedAgreed, l.Epochs) {
			signal(c.changed)
			if had {
				c.event("cluster.seed", c.options.Name,
					"adopting the flow seed of another cluster partition, whose epoch is newer; connections may move to other nodes")
			}
		}
	})
}

// list returns the seed and the epochs, for a push/pull and for the state file.
func (c *Cluster) list() list {
	c.mu.Lock()
	defer c.mu.Unlock()
	return list{Seed: bytes.Clone(c.view.seed[:]), SeedAgreed: c.view.seedAgreed, Epochs: c.view.epochs}
}

func (l list) equal(o list) bool {
	return bytes.Equal(l.Seed, o.Seed) && slices.EqualFunc(l.Epochs, o.Epochs, equalEpochs)
}

// updatePeer applies what gossip reports about another node.
func (c *Cluster) updatePeer(p peer) {
	c.update(func(v *view) {
		c.enrol(p)
		p.evidence = v.peers[p.Name].afterReport(p.state)
		c.setPeerLocked(p)
		signal(c.changed)
	})
}

// epochRequest reports whether this node lacks an announced epoch. If so, it also returns a request for that epoch, and
// the peer to ask.
func (c *Cluster) epochRequest(a announcement) (q epochRequest, holder peer, lacking bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	q.From = c.view.self.Name
	for _, e := range c.view.epochs {
		q.Have = append(q.Have, announce(e, ""))
	}
	holder, known := c.view.peers[a.Holder]
	a.Holder = ""
	return q, holder, known && !slices.Contains(q.Have, a)
}

// epochsFor returns the epochs that the sender of a request lacks.
func (c *Cluster) epochsFor(q epochRequest) (epochs []steering.Epoch, from peer, known bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	from, known = c.view.peers[q.From]
	return lacking(c.view.epochs, q.Have), from, known
}

// setSynced records that this node has received the cluster's epochs, or has stopped waiting for them because no peer
// responds.
func (c *Cluster) setSynced() {
	c.update(func(v *view) {
		if !v.synced {
			v.synced, v.seedAgreed = true, true
			signal(c.changed)
		}
	})
}

// SetReady sets whether this node can serve. Once a ready node has received the cluster's epochs, it creates a new
// epoch that lists it as a member. A node that is no longer ready stays a member, so call SetWeight(0) to stop new
// flows.
func (c *Cluster) SetReady(ready bool) { c.update(func(v *view) { v.ready = ready }) }

// SetWeight sets this node's weight in the next epoch. A weight of 0, as in a drain, stops new flows.
func (c *Cluster) SetWeight(weight int) {
	c.update(func(v *view) { v.self.Weight, v.self.Trial = min(max(weight, 0), maxWeight), 0 })
}

// SetTrial gives this node a few new flows while it is out of service (see steering.Member.Trial). The next call of
// SetWeight ends the trial.
func (c *Cluster) SetTrial(trial int) {
	c.update(func(v *view) { v.self.Trial = min(max(trial, 0), maxWeight) })
}

// Synced reports whether this node has received the cluster's epochs, or has given up waiting because no peer responds.
func (c *Cluster) Synced() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.view.synced
}

// Epochs returns the agreed epochs, newest first. Do not modify them.
func (c *Cluster) Epochs() []steering.Epoch {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.view.epochs
}

// Peers returns every node that gossip knows, this one included, sorted by name.
func (c *Cluster) Peers() []api.Peer {
	c.mu.Lock()
	defer c.mu.Unlock()
	peers := c.peersLocked()
	slices.SortFunc(peers, byName)
	return peers
}

func (c *Cluster) peersLocked() []api.Peer {
	v := c.view
	listed := func(name string) bool { _, ok := find(v.current().Members, name); return ok }
	peers := []api.Peer{{
		Member: v.self, State: api.PeerAlive, Ready: v.ready, Listed: listed(v.self.Name),
		View: steering.View(v.epochs), Since: c.gossip.opened, Self: true,
	}}
	for _, p := range v.peers {
		peers = append(peers, api.Peer{
			Member: p.Member, State: p.state, Ready: p.ready, Listed: listed(p.Name),
			View: p.view, Since: p.since, Supervised: p.heartbeat.Supervised,
		})
	}
	return peers
}

// Changed returns a channel that signals after Epochs, Peers or Synced has changed. One signal may stand for several
// changes.
func (c *Cluster) Changed() <-chan struct{} { return c.changed }

// Counters returns the current counts.
func (c *Cluster) Counters() Counters {
	c.mu.Lock()
	forgotten := c.view.forgotten
	c.mu.Unlock()
	n := &c.count
	return Counters{
		WrongKey: n.wrongKey.Load(), WrongName: n.wrongName.Load(), Malformed: n.malformed.Load(), Conflicts: n.conflicts.Load(),
		Forged: n.forged.Load(), Oversized: n.oversized.Load(), Replayed: n.replayed.Load(), Unknown: n.unknown.Load(),
		Created: n.created.Load(), Learnt: n.learnt.Load(), Forgotten: forgotten, Dropped: n.dropped.Load(),
		Dials: c.seeds.dials.Load(), DialsFailed: c.seeds.failed.Load(),
	}
}

// Address returns the gossip address that peers dial.
func (c *Cluster) Address() netip.AddrPort { return c.gossip.address }

// Leave creates an epoch without this node and announces the departure. Leave gives up when ctx ends. Peers still
// forward the packets of open connections to this node, because the previous epochs list the node. Call Leave before
// the context of Run ends.
func (c *Cluster) Leave(ctx context.Context) error {
	c.update(func(v *view) { v.leaving = true })
	if err := c.gossip.leave(ctx); err != nil {
		return fmt.Errorf("leave cluster %s: %w", c.options.Name, err)
	}
	return nil
}

// Close ends gossip without an announcement, and waits for the goroutines that Open started.
func (c *Cluster) Close() error { return c.gossip.close() }

// event queues an event for Notify without blocking. If the queue is full, the event is dropped.
func (c *Cluster) event(kind, subject, detail string) {
	select {
	case c.events <- terms.Event{Time: time.Now(), Kind: kind, Subject: subject, Detail: detail}:
	default:
		c.count.dropped.Add(1)
	}
}

// eventSometimes queues an event for the 1st, 2nd, 4th, 8th… occurrence only, so that
// foreign packets and unreachable seeds do not fill the log.
func (c *Cluster) eventSometimes(times uint64, kind, subject, detail string) {
	if times&(times-1) == 0 {
		c.event(kind, subject, fmt.Sprintf("%s (time %d)", detail, times))
	}
}

// describe returns an epoch in one line, such as "3 by a: a=4 b=0".
func describe(e steering.Epoch) string {
	var b strings.Builder
	fmt.Fprintf(&b, "%d by %s:", e.Counter, e.Origin)
	for _, m := range e.Members {
		fmt.Fprintf(&b, " %s=%d", m.Name, m.Weight)
		if m.Trial > 0 {
			fmt.Fprintf(&b, "+%d/%d", m.Trial, steering.TrialScale)
		}
	}
	return b.String()
}

func equalEpochs(a, b steering.Epoch) bool { return a.Compare(b) == 0 && a.Digest() == b.Digest() }

func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
