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

	"github.com/cirque-lb/lb/daemon/internal/sharedfiles"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/state"
)

// Bounds of an edit.
const (
	waitTime    = time.Minute           // for one other edit
	checkEvery  = 20 * time.Millisecond // of a condition that needs no request
	meetTime    = 10 * time.Second      // after the start, for the first records of peers
	lockLease   = time.Minute           // how long a dead node with an unconfirmed change blocks edits
	maxFailures = 3                     // commits without a result
)

// Request describes an edit.
type Request struct {
	ID         string // an edit takes effect at most once per ID; "": a random one
	By, Action string
	Command    string // with all arguments; a repetition of the ID must have the same
	Adopts     bool   // it creates a store if there is none
	DryRun     bool   // it does not commit, so it needs neither a store nor its turn
	// Outdated, if set, reports whether try will reject this head. The edit then needs no turn either.
	Outdated func(Entry) bool
}

// receipt records that a request created a revision.
type receipt struct {
	Revision state.Revision `json:"revision"`
	Command  string         `json:"command"` // its digest
}

// Result is the outcome of an edit.
type Result struct {
	Revision  state.Revision // has the edit
	Committed bool           // the request created Revision, in this call or an earlier one
}

// Attempt is one try of an edit.
type Attempt struct {
	Head  Document         // the newest revision
	Next  state.Revision   // that Commit creates
	Files *sharedfiles.Set // of Next; set them before Commit

	r       *Replica
	view    view
	request Request
	ticket  string // in the queue; "": none
	sent    bool   // Commit was called
	err     error  // of Commit or Lock
}

// Edit calls try with the newest revision, and again if another edit comes first. try derives a text from Head, and
// calls Commit, Lock or neither. If one of them fails, or Commit succeeds, Edit ignores the error of try.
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

// awaitOwnEdits takes the token of r.editing. It waits for as long as the node gets new revisions.
func (r *Replica) awaitOwnEdits(ctx context.Context) error {
	r.waiting.Add(1)
	defer r.waiting.Add(-1)
	for seen := r.o.Local().Revision; ; {
		select {
		case r.editing <- struct{}{}:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(waitTime):
		}
		before := seen
		if seen = r.o.Local().Revision; seen == before {
			return fmt.Errorf("%w: another edit on this node does not end", ErrBusy)
		}
	}
}

// prepare rejects an edit while a node could still acknowledge one without the store, and creates the store of an
// adoption.
func (r *Replica) prepare(ctx context.Context, q Request) error {
	for _, p := range r.o.Peers() {
		if p.Alive && p.Apart {
			return fmt.Errorf("%w: node %s uses another store, which could lose the change; set cluster.store alike on all nodes, "+
				"or stop that node", ErrBusy, p.Name)
		}
	}
	switch {
	case r.hasStore():
		return nil
	case q.Adopts && !q.DryRun:
		return r.createForAdoption(ctx)
	case !q.Adopts && !r.o.Local().Revision.IsZero() && seesMajority(r.o.Peers(), r.o.Seeds) && within(ctx, 3*createAfter, r.hasStore):
		return nil // Run has created it, on this node or another
	case !q.Adopts && r.o.Local().Revision.IsZero():
		return r.awaitStore(ctx)
	}
	return api.ErrNoStore
}

// awaitStore lets a node that has just been installed find the store, if its cluster has one. If gossip has not reached
// a peer by then, the objects in its file count.
func (r *Replica) awaitStore(ctx context.Context) error {
	var met, shared bool
	known := func() bool {
		peers := r.o.Peers()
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
	case shared, !met && !r.o.Local().Independent:
		return ErrJoining
	}
	return api.ErrNoStore
}

func (r *Replica) hasStore() bool {
	_, _, err := r.o.Store.Client()
	return !errors.Is(err, api.ErrNoStore)
}

// within reports whether a condition is met before a time has passed or ctx ends.
func within(ctx context.Context, limit time.Duration, met func() bool) bool {
	for began := time.Now(); !met(); {
		if time.Since(began) > limit || sleep(ctx, checkEvery) != nil {
			return false
		}
	}
	return true
}

// createForAdoption creates the store, unless another node is faster. A node that has just started gets a moment to
// meet the others.
func (r *Replica) createForAdoption(ctx context.Context) error {
	if !within(ctx, createAfter, func() bool { return r.hasStore() || seesMajority(r.o.Peers(), r.o.Seeds) }) {
		return ErrMinority
	}
	if err := r.o.Store.Create(ctx); err != nil && !r.hasStore() {
		return fmt.Errorf("create the store: %w", err)
	}
	return nil
}

// editor is the state of an edit between its attempts.
type editor struct {
	r        *Replica
	request  Request
	repeats  bool // the caller has chosen the ID, so an earlier call may have used it
	deadline time.Time

	conflicted              bool
	failures, queueFailures int
	rejected                error // of the last commit
	unanswered              error // of a commit that may still take effect
	sentAfter               view  // which that commit compares

	session *session // nil: before the first read
	ticket  string   // in the queue; "": none
	entered int      // how often; a ticket can expire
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
			e.ticket = "" // the commit has removed it
			return Result{a.Next, true}, nil
		case a.err == nil:
			return Result{Revision: v.head.Revision}, err
		case e.ticket == "": // with a turn, conflicts are rare, and must not prolong the edit forever
			e.deadline = e.deadline.Add(time.Since(began))
		}
		e.note(a)
	}
}

// awaitTurn returns a view, without its text, when nothing is in the way of an attempt.
func (e *editor) awaitTurn(ctx context.Context) (view, error) {
	for {
		own := e.r.o.Local() // before the read, so that the head is older only if the store lost it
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
			obstacle, err = "an edit on another node does not end", e.queue(ctx, v)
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
		Generation:  state.Generation{Counter: v.head.Generation.Counter + 1, Node: r.o.Node},
		Incarnation: max(v.incarnation, v.head.Incarnation, 1), Adoption: v.head.Adoption, Origin: v.nextOrigin(),
	}
}

// obstacle returns what the edit must wait for; "": nothing.
func (e *editor) obstacle(ctx context.Context, v view, own Local) (string, error) {
	if own.Revision.Unrelated(v.head.Revision) {
		return "", ErrUnrelated
	}
	if own.Revision.Compare(v.head.Revision) > 0 {
		e.r.Wake()
		return "the store does not have the configuration of this node yet", nil
	}
	for _, p := range e.r.o.Peers() {
		// The store has lost that revision, as with an old disk image of a voter.
		if p.Alive && p.Runs.Compare(v.head.Revision) > 0 && !p.Runs.Unrelated(v.head.Revision) {
			return "node " + p.Name + " has a newer configuration than the store, and has not reached it; check or stop that node", nil
		}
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

// queue enters the queue if necessary, and waits a moment for the turn. The time limit applies to each edit ahead.
func (e *editor) queue(ctx context.Context, v view) (err error) {
	if !slices.Contains(v.queue, e.ticket) {
		e.entered++
		if e.ticket, v.queue, err = e.session.enter(ctx, e.r.o.Node); err != nil {
			e.session.abandon()
			e.ticket = ""
			if e.queueFailures++; e.queueFailures >= maxFailures {
				return noQuorum(err)
			}
			return nil // the next read waits for an election
		}
	}
	if len(v.queue) > 0 && v.queue[0] != e.first && v.queue[0] != e.ticket && e.entered <= maxFailures {
		e.first, e.deadline = v.queue[0], time.Now().Add(waitTime)
	}
	e.session.awaitTurn(ctx, v.queue, e.ticket)
	return ctx.Err()
}

// leave gives up the ticket and the session. Without a way to the store, it lets the ticket expire.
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

// earlier returns the revision of an earlier commit of the request, or the error that ends the edit.
func (e *editor) earlier(ctx context.Context, v view) (Result, error) {
	if e.repeats || e.failures > 0 {
		if done, err := e.committed(ctx, v); done.Committed || err != nil {
			return done, err
		}
	}
	if v.incarnation == e.sentAfter.incarnation && v.headRev != e.sentAfter.headRev {
		e.unanswered = nil // its comparison can no longer succeed
	}
	switch {
	case e.failures >= maxFailures && !isRejection(e.rejected):
		return Result{}, noQuorum(e.rejected)
	case e.failures >= maxFailures:
		return Result{}, fmt.Errorf("%w: %w", ErrRejected, e.rejected)
	case e.conflicted && time.Now().After(e.deadline):
		return Result{}, fmt.Errorf("%w: edits on other nodes are in progress", ErrBusy)
	case v.lock != nil && v.lock.Node != e.r.o.Node && !e.request.DryRun:
		return Result{}, v.lock
	}
	return Result{}, nil
}

// committed looks up the receipt of the request.
func (e *editor) committed(ctx context.Context, v view) (Result, error) {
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
	return Result{r.Revision, true}, nil
}

// note records a failed write. Even a rejected one may have taken effect, as with a full store, so the edit reads
// again in every case.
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

// isRejection reports whether the store has refused a write for a reason that an election does not end.
func isRejection(err error) bool {
	answer, ok := errors.AsType[rpctypes.EtcdError](err)
	final := []codes.Code{codes.InvalidArgument, codes.ResourceExhausted, codes.PermissionDenied, codes.Unauthenticated}
	return ok && slices.Contains(final, answer.Code())
}

func revoke(c *clientv3.Client, lease clientv3.LeaseID) {
	ctx, cancel := context.WithTimeout(clientv3.WithRequireLeader(context.Background()), firstTry)
	defer cancel()
	_, _ = c.Revoke(ctx, lease) // it expires as well
}

// Commit makes text the revision Next, and releases the lock of this node. It completes even if ctx ends.
func (a *Attempt) Commit(ctx context.Context, text []byte) error {
	k, q := a.r.keys, a.request
	a.sent = true
	more := []clientv3.Op{clientv3.OpDelete(k.lock()),
		clientv3.OpPut(k.request(a.Next.Generation.Counter/keptEntries, q.ID), encode(receipt{a.Next, sum([]byte(q.Command))}))}
	if a.ticket != "" {
		more = append(more, clientv3.OpDelete(a.ticket))
	}
	a.err = a.r.write(context.WithoutCancel(ctx), a.view, Document{Entry{Revision: a.Next, By: q.By, Action: q.Action}, text}, a.Files, more...)
	return a.err
}

// Lock excludes the edits of other nodes. Run holds the lock for as long as Local has a trial.
func (a *Attempt) Lock(ctx context.Context, period time.Duration) error {
	ctx, cancel := context.WithTimeout(clientv3.WithRequireLeader(context.WithoutCancel(ctx)), requestTime)
	defer cancel()
	lease, err := a.view.client.Grant(ctx, int64(min(period+requestTime, lockLease).Seconds()))
	if a.err = err; err == nil {
		holder := LockedError{a.r.o.Node, a.request.By, time.Now().Add(period)}
		a.err = a.r.swap(ctx, a.view, clientv3.OpPut(a.r.keys.lock(), encode(holder), clientv3.WithLease(lease.ID)))
	}
	return a.err
}

// Retry lets Edit try again, because the node already runs a newer revision than Head.
func (a *Attempt) Retry() error {
	a.err = errConflict
	return a.err
}

// Failed reports whether Commit or Lock has failed.
func (a *Attempt) Failed() bool { return a.err != nil }
