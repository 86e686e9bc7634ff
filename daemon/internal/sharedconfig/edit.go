package sharedconfig

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"github.com/cirque-lb/lb/daemon/internal/registered"
	"github.com/cirque-lb/lb/daemon/internal/sharedfiles"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/state"
)

// These are the timeouts and limits for an edit.
const (
	waitTime    = time.Minute           // how long to wait for each edit that is ahead in the queue
	checkEvery  = 20 * time.Millisecond // polling interval for local conditions
	meetTime    = 10 * time.Second      // wait after startup for the peers' first records
	lockLease   = time.Minute           // longest time for which the lock blocks edits after its holder has died
	maxFailures = 3                     // failed commits before an edit gives up
)

// Request describes an edit.
type Request struct {
	ID         string // an edit takes effect at most once per ID; if empty, a random ID is used
	By, Action string
	Reason     string // optional
	Command    string // includes all arguments; must be the same when the ID is repeated
	Adopts     bool   // create the store if there is none
	Updates    bool   // lbd itself shares changed files, which takes no place in the history; see updates.go
	Registers  bool   // the edit changes only the registered backends; see registered.go
	DryRun     bool   // does not commit, so needs neither a store nor a turn in the queue
	// Outdated is optional. It reports whether the edit is bound to fail on the given head revision, for example
	// because the caller expects a different generation. Such an edit skips the queue, so that it fails at once.
	Outdated func(Entry) bool
}

// receipt records that a request created a revision.
type receipt struct {
	Revision state.Revision `json:"revision"`
	Command  string         `json:"command"` // digest of Request.Command
}

// Result is the outcome of an edit.
type Result struct {
	Revision  state.Revision // the revision that contains the edit
	Committed bool           // the request created Revision, in this call or an earlier one

	Registered registered.Version // the list that contains the edit, for Request.Registers
}

// Attempt is one try of an edit.
type Attempt struct {
	Head  Document         // the newest revision
	Next  state.Revision   // the revision that Commit will create
	Files *sharedfiles.Set // the files for Next; set this field before calling Commit

	r       *Replica
	view    view
	request Request
	ticket  string // the edit's key in the queue, or empty
	sent    bool   // Commit was called
	err     error  // the error from Commit or Lock

	registered *registered.List // see Register; nil if the list stays
}

// Edit changes the shared configuration through the callback `try`. The callback gets the newest revision in
// Attempt.Head, and derives a new text from it. It may then call Attempt.Commit or Attempt.Lock. If another edit
// commits first, Edit runs the callback again.
//
// Edit normally returns the callback's error. But after any call to Commit, or a failed call to Lock, the outcome of
// that call counts instead.
func (r *Replica) Edit(ctx context.Context, q Request, try func(*Attempt) error) (Result, error) {
	if err := r.checkQuorum(ctx); err != nil {
		return Result{}, err
	}
	if err := r.awaitOwnEdits(ctx); err != nil {
		return Result{}, err
	}
	defer func() { <-r.editing }()
	if err := r.prepare(ctx, q); errors.Is(err, api.ErrNoStore) && q.Adopts && q.DryRun {
		return Result{}, try(&Attempt{})
	} else if err != nil {
		return Result{}, err
	}
	e := editor{r: r, request: q, repeats: q.ID != "", deadline: time.Now().Add(waitTime)}
	e.request.ID = cmp.Or(q.ID, rand.Text())
	done, err := e.run(ctx, try)
	e.leave(errors.Is(err, ErrNoQuorum))
	if err != nil && e.unanswered != nil {
		return done, &UnknownError{e.request.ID, e.unanswered}
	}
	return done, err
}

// awaitOwnEdits acquires r.editing, waiting for earlier edits on this node. It gives up if waitTime passes without the
// node getting a new revision.
func (r *Replica) awaitOwnEdits(ctx context.Context) error {
	r.waiting.Add(1)
	defer r.waiting.Add(-1)
	for seen := r.opts.Local().Revision; ; {
		select {
		case r.editing <- struct{}{}:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(waitTime):
		}
		before := seen
		seen = r.opts.Local().Revision
		if seen == before {
			return fmt.Errorf("%w: another edit on this node has not finished", ErrBusy)
		}
	}
}

// prepare makes sure that there is a store for the edit, and creates a store if the edit is an adoption. prepare
// rejects the edit if a live node uses a different store, because the change could then be lost.
func (r *Replica) prepare(ctx context.Context, q Request) error {
	for _, p := range r.opts.Peers() {
		if p.Alive && p.UsesOtherStore {
			return fmt.Errorf("%w: node %s uses another store, which could lose the change; set the same cluster.store on all nodes, "+
				"or stop that node", ErrBusy, p.Name)
		}
	}
	switch {
	case r.hasStore():
		return nil
	case q.Adopts && !q.DryRun:
		return r.createForAdoption(ctx)
	case !q.Adopts && !r.opts.Local().Revision.IsZero() && seesMajority(r.opts.Peers(), r.opts.Seeds) &&
		within(ctx, 3*createAfter, r.hasStore):
		return nil // Run has created the store, on this node or another
	case !q.Adopts && r.opts.Local().Revision.IsZero():
		return r.awaitStore(ctx)
	}
	return api.ErrNoStore
}

// awaitStore gives a newly installed node time to find its cluster's store, and returns nil once it has. It returns
// api.ErrNoStore if the peers have no shared configuration, and ErrJoining if a store may still turn up. A node that
// reaches no peer also gets api.ErrNoStore, provided that its own file defines listeners, routes, pools or services.
func (r *Replica) awaitStore(ctx context.Context) error {
	var met, shared bool
	known := func() bool {
		peers := r.opts.Peers()
		met = slices.ContainsFunc(peers, func(p Peer) bool { return p.Alive && !p.Starting })
		shared = slices.ContainsFunc(peers, func(p Peer) bool { return p.Alive && p.Holds })
		return r.hasStore() || met && !shared
	}
	within(ctx, time.Until(r.began.Add(meetTime)), known)
	switch {
	case r.hasStore():
		return nil
	case shared && within(ctx, createAfter, r.hasStore):
		return nil
	case shared, !met && !r.opts.Local().Independent:
		return ErrJoining
	}
	return api.ErrNoStore
}

func (r *Replica) hasStore() bool {
	_, _, err := r.opts.Store.Client()
	return !errors.Is(err, api.ErrNoStore)
}

// within polls the condition `met` until it is true, the time limit passes or ctx ends. It reports whether the
// condition became true.
func within(ctx context.Context, limit time.Duration, met func() bool) bool {
	for began := time.Now(); !met(); {
		if time.Since(began) > limit || sleep(ctx, checkEvery) != nil {
			return false
		}
	}
	return true
}

// createForAdoption creates the store, unless another node does so first. A node that has just started first waits a
// moment for gossip to find its peers.
func (r *Replica) createForAdoption(ctx context.Context) error {
	if !within(ctx, createAfter, func() bool { return r.hasStore() || seesMajority(r.opts.Peers(), r.opts.Seeds) }) {
		return ErrMinority
	}
	if err := r.opts.Store.Create(ctx); err != nil && !r.hasStore() {
		return fmt.Errorf("create the store: %w", err)
	}
	return nil
}

// editor is the state of an edit between its attempts.
type editor struct {
	r        *Replica
	request  Request
	repeats  bool // the caller chose the ID, so an earlier call may have used the same ID
	deadline time.Time

	conflicted              bool
	failures, queueFailures int
	rejected                error // the error from the last commit
	unanswered              error // the error from a commit that may still take effect
	sentAfter               view  // the state of the store on which the unanswered commit was based

	session *session // nil before the first read
	ticket  string   // this edit's key in the queue, or empty
	entered int      // how often the edit has joined the queue; it rejoins if its ticket expires
	first   string   // the ticket at the front of the queue, at the last read
}

func (e *editor) run(ctx context.Context, try func(*Attempt) error) (Result, error) {
	for {
		v, err := e.awaitTurn(ctx)
		if err != nil {
			return Result{}, err
		}
		if done, err := e.earlier(ctx, v); done.Committed || err != nil {
			return done, err
		}
		if err := e.r.addText(ctx, &v); err != nil {
			return Result{}, err
		}
		a := &Attempt{Head: v.head, Next: e.r.next(v), r: e.r, view: v, request: e.request, ticket: e.ticket}
		began := time.Now()
		err = try(a)
		switch {
		case a.sent && a.err == nil:
			e.ticket = "" // the commit has removed the ticket
			return Result{Revision: a.Next, Registered: cmp.Or(a.registered, &v.head.Registered).Version, Committed: true}, nil
		case a.err == nil:
			return Result{Revision: v.head.Revision, Registered: v.head.Registered.Version}, err
		// The edit has not joined the queue yet, so extend its deadline by the time that this attempt took. A queued
		// edit gets no such extension, or repeated conflicts could keep it going forever.
		case e.ticket == "":
			e.deadline = e.deadline.Add(time.Since(began))
		}
		e.note(a)
	}
}

// awaitTurn waits until the edit may make its next attempt. It returns the store's current state, but does not fetch
// the text of the head revision.
func (e *editor) awaitTurn(ctx context.Context) (view, error) {
	for {
		// Get this node's revision first, and read the store second. If the store then turns out to be behind the node,
		// it must have lost data. In the opposite order, an edit between the two reads would look the same.
		own := e.r.opts.Local()
		v, err := e.r.readKeys(ctx)
		if err != nil {
			return v, err
		}
		if e.session == nil || e.session.client != v.client {
			e.leave(true)
			e.session = e.r.join(v.client)
		}
		obstacle, err := e.obstacle(ctx, v, own)
		switch {
		case err != nil:
		case obstacle != "":
			err = sleep(ctx, pollEvery/5)
		case e.hasTurn(v):
			return v, nil
		default:
			obstacle, err = "an edit on another node has not finished", e.queue(ctx, v)
		}
		if err == nil && time.Now().After(e.deadline) {
			err = fmt.Errorf("%w: %s", ErrBusy, obstacle)
		}
		if err != nil {
			return v, err
		}
	}
}

// next returns the revision that follows the head.
func (r *Replica) next(v view) state.Revision {
	return state.Revision{
		Generation:  state.Generation{Counter: v.head.Generation.Counter + 1, Node: r.opts.Node},
		Incarnation: max(v.incarnation, v.head.Incarnation, 1), Adoption: v.head.Adoption, Origin: v.nextOrigin(),
	}
}

// obstacle describes what the edit must wait for, or returns "".
func (e *editor) obstacle(ctx context.Context, v view, own Local) (string, error) {
	if own.Revision.Unrelated(v.head.Revision) {
		return "", ErrUnrelated
	}
	if own.Revision.Compare(v.head.Revision) > 0 {
		e.r.Wake()
		return "the store does not have the configuration of this node yet", nil
	}
	if own.Registered.IsAheadOf(v.head.Registered) {
		e.r.Wake()
		return "the store does not have the registered backends of this node yet", nil
	}
	if name := e.r.peerAhead(v); name != "" {
		return "node " + name + " has a newer configuration than the store, and has not reached it; check or stop that node", nil
	}
	if name, err := e.r.unheard(ctx, v); name != "" || err != nil {
		return "node " + name + " may have a newer configuration than the store, and has not reached it; check or stop that node", err
	}
	return "", nil
}

func (e *editor) hasTurn(v view) bool {
	if q := e.request; q.DryRun || q.Outdated != nil && q.Outdated(v.head.Entry) {
		return true
	}
	return len(v.queue) == 0 && !e.conflicted || len(v.queue) > 0 && v.queue[0] == e.ticket
}

// queue adds this edit to the store's queue if it is not there yet, and waits briefly for its turn. Whenever another
// edit reaches the front, the queue is making progress, so this edit's deadline starts afresh.
func (e *editor) queue(ctx context.Context, v view) (err error) {
	if !slices.Contains(v.queue, e.ticket) {
		e.entered++
		e.ticket, v.queue, err = e.session.enter(ctx, e.r.opts.Node)
		if err != nil {
			e.session.abandon()
			e.ticket = ""
			e.queueFailures++
			if e.queueFailures >= maxFailures {
				return noQuorum(err)
			}
			return nil // let the caller retry; its next read waits until the store has elected a leader
		}
	}
	if len(v.queue) > 0 && v.queue[0] != e.first && v.queue[0] != e.ticket && e.entered <= maxFailures {
		e.first, e.deadline = v.queue[0], time.Now().Add(waitTime)
	}
	e.session.awaitTurn(ctx, v.queue, e.ticket)
	return ctx.Err()
}

// leave releases the ticket and the session. If the store is unreachable, it lets the ticket expire instead.
func (e *editor) leave(unreachable bool) {
	switch {
	case e.session == nil:
		return
	case e.ticket == "":
	case unreachable:
		e.session.abandon()
	default:
		e.session.remove(e.ticket)
	}
	e.session.leave()
	e.session, e.ticket = nil, ""
}

// earlier looks for a previous attempt that has already committed this request, and returns the revision that it
// created. An error means that the edit must give up, for example after too many failures.
func (e *editor) earlier(ctx context.Context, v view) (Result, error) {
	if e.repeats || e.failures > 0 {
		if done, err := e.committed(ctx, v); done.Committed || err != nil {
			return done, err
		}
	}
	if v.incarnation == e.sentAfter.incarnation && (v.headRev != e.sentAfter.headRev || v.registeredRev != e.sentAfter.registeredRev) {
		e.unanswered = nil // the store has changed, so the unanswered commit can no longer succeed
	}
	switch {
	case e.failures >= maxFailures && !isRejection(e.rejected):
		return Result{}, noQuorum(e.rejected)
	case e.failures >= maxFailures:
		return Result{}, fmt.Errorf("%w: %w", ErrRejected, e.rejected)
	case e.conflicted && time.Now().After(e.deadline):
		return Result{}, fmt.Errorf("%w: edits on other nodes are in progress", ErrBusy)
	case v.lock != nil && v.lock.Node != e.r.opts.Node && !e.request.DryRun:
		return Result{}, v.lock
	}
	return Result{}, nil
}

// committed looks up the receipt of the request.
func (e *editor) committed(ctx context.Context, v view) (Result, error) {
	if e.request.Registers {
		return e.registeredBefore(v)
	}
	k, id, group := e.r.keys, e.request.ID, v.head.Generation.Counter/keptEntries
	_, found, err := e.r.get(ctx, clientv3.OpGet(k.request(group, id)), clientv3.OpGet(k.request(max(group, 1)-1, id)))
	all := slices.Concat(found...)
	if len(all) == 0 {
		return Result{}, err
	}
	var r receipt
	if err := decode(all[0], &r); err != nil {
		return Result{}, err
	}
	if r.Command != sum([]byte(e.request.Command)) {
		return Result{}, fmt.Errorf("%w, which created %s", ErrReused, r.Revision.Generation)
	}
	return Result{Revision: r.Revision, Committed: true}, nil
}

// note records a failed write. Even a rejected write may have taken effect, for example when the store is full, so the
// edit always reads the store again.
func (e *editor) note(a *Attempt) {
	err := a.err
	if errors.Is(err, errConflict) {
		e.conflicted = true
		return
	}
	e.failures, e.rejected = e.failures+1, err
	if a.sent && !isRejection(err) && !errors.Is(err, rpctypes.ErrNoLeader) {
		e.unanswered, e.sentAfter = err, a.view
	}
}

// isRejection reports whether the store rejected a write for a lasting reason, which a new leader election would not
// fix.
func isRejection(err error) bool {
	answer, ok := errors.AsType[rpctypes.EtcdError](err)
	final := []codes.Code{codes.InvalidArgument, codes.ResourceExhausted, codes.PermissionDenied, codes.Unauthenticated}
	return ok && slices.Contains(final, answer.Code())
}

func revoke(c *clientv3.Client, lease clientv3.LeaseID) {
	ctx, cancel := context.WithTimeout(clientv3.WithRequireLeader(context.Background()), firstTry)
	defer cancel()
	_, _ = c.Revoke(ctx, lease) // on failure, the lease expires anyway
}

// Commit stores text as the revision Next, and releases this node's lock. Commit completes even if ctx ends.
func (a *Attempt) Commit(ctx context.Context, text []byte) error {
	k, q := a.r.keys, a.request
	a.sent = true
	more := []clientv3.Op{clientv3.OpDelete(k.lock()),
		clientv3.OpPut(k.request(a.Next.Generation.Counter/keptEntries, q.ID), encode(receipt{a.Next, sum([]byte(q.Command))}))}
	if a.ticket != "" {
		more = append(more, clientv3.OpDelete(a.ticket))
	}
	if a.registered != nil {
		more = append(more, k.putRegistered(*a.registered, a.view.receipts))
	}
	e := Entry{Revision: a.Next, By: q.By, Action: q.Action, Reason: q.Reason, AfterUpdate: q.Updates || a.Head.AfterUpdate}
	if q.Updates {
		e.Edited = cmp.Or(a.Head.Edited, a.Head.Generation)
	}
	a.err = a.r.write(context.WithoutCancel(ctx), a.view, Document{Entry: e, Text: text}, a.Files, more...)
	return a.err
}

// Lock blocks edits from other nodes. Replica.Run keeps the lock as long as this node has a change that awaits
// confirmation (Local.Trial).
func (a *Attempt) Lock(ctx context.Context, period time.Duration) error {
	ctx, cancel := context.WithTimeout(clientv3.WithRequireLeader(context.WithoutCancel(ctx)), requestTime)
	defer cancel()
	lease, err := a.view.client.Grant(ctx, int64(min(period+requestTime, lockLease).Seconds()))
	a.err = err
	if err == nil {
		holder := LockedError{a.r.opts.Node, a.request.By, time.Now().Add(period)}
		a.err = a.r.swap(ctx, a.view, clientv3.OpPut(a.r.keys.lock(), encode(holder), clientv3.WithLease(lease.ID)))
	}
	return a.err
}

// Retry makes Edit try again. Call it if the node already runs a newer revision than Head.
func (a *Attempt) Retry() error {
	a.err = errConflict
	return a.err
}

// Failed reports whether Commit or Lock has failed.
func (a *Attempt) Failed() bool { return a.err != nil }
