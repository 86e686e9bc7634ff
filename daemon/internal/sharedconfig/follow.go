package sharedconfig

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/state"
)

// These intervals pace how the node compares itself with the store.
const (
	compareEvery = 10 * time.Second       // how often to renew the lock, and to poll in case the watch is dead
	retryEvery   = 500 * time.Millisecond // retry delay after a store error
	gatherFor    = 200 * time.Millisecond // longest delay before applying a revision when more edits are queued
	rebuildFirst = time.Second            // first retry delay for a revision that cannot be applied; doubles with each retry
	rebuildMost  = 5 * time.Second        // the doubling stops here; the delay can still be longer after a slow attempt
	createAfter  = 5 * time.Second        // how long gossip must show no store before this node creates one

	maxDriftBytes = 600
)

// follower is the state of Run.
type follower struct {
	*Replica
	drift     *api.Drift
	rejected  Entry // the revision that this node failed to apply
	retryAt   time.Time
	delay     time.Duration // the current retry delay
	creatable time.Time     // when this node became eligible to create the store; zero if it is not eligible

	unregistered string // see State.Unregistered
}

// Run keeps the node on the newest revision, until ctx ends.
func (r *Replica) Run(ctx context.Context) {
	var watches sync.WaitGroup
	defer watches.Wait()
	var watched *clientv3.Client
	stop := func() {}
	f := follower{Replica: r}
	for ctx.Err() == nil {
		if c, _, _ := r.opts.Store.Client(); c != watched {
			stop()
			watch, cancel := context.WithCancel(ctx)
			watched, stop = c, cancel
			if c != nil {
				watches.Go(func() { r.runWatch(watch, c) })
				watches.Go(func() { r.runWatchRegistered(watch, c) })
			}
		}
		err := f.compare(ctx)
		if ctx.Err() == nil {
			r.setState(State{Compared: true, Err: err, Drift: f.drift, Unregistered: f.unregistered})
		}
		select {
		case <-time.After(f.pause(err)):
		case <-r.wake:
		case <-r.opts.Store.Changed():
		case <-ctx.Done():
		}
	}
	stop()
}

// Wake makes Run compare the node with the store. Call it when the result of Options.Local changes. While there is no
// store, also call it when the result of Options.Peers changes. It never blocks.
func (r *Replica) Wake() {
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

// runWatch wakes Run when the head changes, and when the watch starts or ends. While more edits are queued, the wake-up
// is delayed by up to gatherFor, so that the node applies and reports several revisions at once.
func (r *Replica) runWatch(ctx context.Context, c *clientv3.Client) {
	var gathering atomic.Bool
	wake := func() {
		gathering.Store(false)
		r.Wake()
	}
	later := time.AfterFunc(gatherFor, wake)
	later.Stop()
	defer later.Stop()
	watch(ctx, c, func(events []*clientv3.Event) {
		var head headValue
		if len(events) == 0 || decode(events[len(events)-1].Kv, &head) != nil || !head.More {
			later.Stop()
			wake()
		} else if !gathering.Swap(true) {
			later.Reset(gatherFor)
		}
	}, r.keys.head(), clientv3.WithCreatedNotify())
}

// watch passes the responses of an etcd watch to receive, and restarts the watch until ctx ends. Events between two
// watches are lost.
func watch(ctx context.Context, c *clientv3.Client, receive func([]*clientv3.Event), key string, o ...clientv3.OpOption) {
	for {
		for res := range c.Watch(clientv3.WithRequireLeader(ctx), key, o...) {
			receive(res.Events)
		}
		if sleep(ctx, retryEvery) != nil {
			return
		}
	}
}

func (r *Replica) setState(s State) {
	r.mu.Lock()
	same := reflect.DeepEqual(s, r.state)
	r.state = s
	r.mu.Unlock()
	if !same {
		r.opts.Changed()
	}
}

func (f *follower) pause(err error) time.Duration {
	switch {
	case errors.Is(err, api.ErrNoStore) && f.opts.Local().Revision.IsZero():
		// There is no store and no shared configuration, so there is nothing to poll for.
		return time.Hour
	case errors.Is(err, api.ErrNoStore) && f.creatable.IsZero():
		return compareEvery
	case err != nil:
		return retryEvery
	case f.unregistered != "":
		return rebuildMost
	case f.drift != nil:
		return min(time.Until(f.retryAt), compareEvery)
	}
	return compareEvery
}

// compare brings the node or the store up to date, and reports the result.
func (f *follower) compare(ctx context.Context) error {
	// Get this node's revision first, and read the store second. If the store then turns out to be behind the node, it
	// must have lost data. In the opposite order, an edit between the two reads would look the same.
	own := f.opts.Local()
	v, err := f.read(ctx)
	if errors.Is(err, api.ErrNoStore) {
		return errors.Join(err, f.create(ctx, own))
	}
	if err != nil {
		return err
	}
	if own.Revision.Unrelated(v.head.Revision) {
		// The node and the store have unrelated histories, and each may hold the only copy of its configuration.
		// Overwrite neither, and report the conflict to the operator.
		f.drift = &api.Drift{SharedGeneration: v.head.Generation, Text: ErrUnrelated.Error()}
		f.rejected, f.retryAt = Entry{}, time.Now().Add(compareEvery)
		return f.report(ctx, v)
	}
	// The list goes first, so that no node gets a revision without the registered backends on which it relies.
	if own.Registered.IsAheadOf(v.head.Registered) {
		return f.offerRegistered(ctx, v, own.Registered)
	}
	if own.Revision.Compare(v.head.Revision) > 0 {
		return f.offer(ctx, v, own)
	}
	f.tendFileKeys(ctx, v)
	f.apply(ctx, v.head)
	f.applyRegistered(ctx, v.head.Registered)
	f.tendLock(ctx, v)
	if !v.head.Exists() {
		return nil
	}
	return f.report(ctx, v)
}

// apply switches the node to the head revision. After a failure it retries with backoff, because the cause may be
// temporary.
func (f *follower) apply(ctx context.Context, head Document) {
	if !f.opts.Local().Needs(head) {
		f.drift = nil
		return
	}
	if f.drift == nil || f.rejected != head.Entry {
		f.retryAt, f.delay = time.Time{}, rebuildFirst/2
	}
	began := time.Now()
	if began.Before(f.retryAt) {
		return
	}
	f.drift = nil
	if err := f.opts.Apply(ctx, head); err != nil {
		f.drift, f.rejected = &api.Drift{SharedGeneration: head.Generation, Text: driftText(err)}, head.Entry
		f.delay = min(2*f.delay, rebuildMost)
		f.retryAt = time.Now().Add(max(f.delay, 4*time.Since(began)))
	}
}

// driftText shortens an error for a Report.
func driftText(err error) string {
	text := api.Public(err)
	return strings.TrimSpace(text[:min(len(text), maxDriftBytes)])
}

// tendLock renews this node's lock in the store while a change on this node awaits confirmation, and releases the lock
// afterwards.
func (f *follower) tendLock(ctx context.Context, v view) {
	if v.lock == nil || v.lock.Node != f.opts.Node {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, requestTime)
	defer cancel()
	if !f.opts.Local().Trial {
		select {
		case f.editing <- struct{}{}: // wait until the edit that took the lock has ended
			defer func() { <-f.editing }()
		case <-ctx.Done():
			return
		}
	}
	if f.opts.Local().Trial {
		// A failed renewal is safe. Even without the lock, confirming the change checks that the head has not moved.
		_, _ = v.client.KeepAliveOnce(ctx, v.lease)
	} else {
		revoke(v.client, v.lease)
	}
}

// offer writes this node's shared configuration to a store that lacks it, such as a new store or a store restored from
// a backup. A revision of an earlier store keeps its number, so that revision numbers never go backwards. One that was made
// without a store gets the next number, which is 1 in a new store.
func (f *follower) offer(ctx context.Context, v view, own Local) error {
	if own.Trial {
		return errors.New("the store lacks the configuration of this node, which has an unconfirmed change")
	}
	d := Document{Entry: Entry{
		Revision: own.Revision, By: "lbd", Action: "take over the configuration of " + f.opts.Node, Offered: true,
	}, Text: own.Text}
	if d.Incarnation == 0 {
		d.Generation = state.Generation{Counter: max(d.Generation.Counter, v.head.Generation.Counter+1), Node: d.Inherited.Node}
		d.Origin = cmp.Or(d.Origin, v.nextOrigin()) // keep the origin from an earlier store, if any
	}
	switch err := f.write(ctx, v, d, own.Files); {
	case err == nil:
		f.opts.Log.Info("the store has taken over the configuration of this node", "revision", d.Generation)
	case !errors.Is(err, errConflict):
		return fmt.Errorf("write revision %s to the store: %w", d.Generation, err)
	}
	f.Wake()
	return nil
}

// create starts the store if this node has a shared configuration but the cluster has no store yet. This happens, for
// example, when a standalone node is joined by other nodes.
func (f *follower) create(ctx context.Context, own Local) error {
	switch {
	case f.Alone() || !creates(f.opts.Node, own, f.opts.Peers(), f.opts.Seeds):
		f.creatable = time.Time{}
	case f.creatable.IsZero():
		f.creatable = time.Now()
	case time.Since(f.creatable) >= createAfter:
		f.creatable = time.Time{}
		ctx, cancel := context.WithTimeout(ctx, waitTime)
		defer cancel()
		if err := f.opts.Store.Create(ctx); err != nil {
			f.opts.Log.Error("create the store", "err", err)
			return err
		}
		f.Wake()
	}
	return nil
}

// creates reports whether this node should create the store. The node with the newest shared configuration does so, and
// the lowest name breaks a tie.
func creates(self string, own Local, peers []Peer, seeds int) bool {
	return !own.Revision.IsZero() && seesMajority(peers, seeds) && !slices.ContainsFunc(peers, func(p Peer) bool {
		order := p.Runs.Compare(own.Revision)
		return p.Alive && (p.Starting || order > 0 || order == 0 && p.Name < self)
	})
}

// seesMajority reports whether most nodes are alive. Creating a store requires such a majority, so that at most one
// side of a partition can create a store.
func seesMajority(peers []Peer, seeds int) bool {
	alive := 1
	for _, p := range peers {
		if p.Alive {
			alive++
		}
	}
	return 2*alive > 1+max(len(peers), seeds)
}
