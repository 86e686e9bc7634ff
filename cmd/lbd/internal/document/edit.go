package document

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

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/state"
)

// Bounds of an edit.
const (
	waitTime    = time.Minute // for other edits; the time of its own attempts does not count
	turnEvery   = 20 * time.Millisecond
	turnLease   = 5 * time.Second // how long a dead node delays the edits behind it
	lockLease   = time.Minute     // how long a dead node with an unconfirmed change blocks edits
	maxFailures = 3               // commits without a result
)

// Request describes an edit.
type Request struct {
	ID         string // an edit takes effect at most once per ID; "": a random one
	By, Action string
	Command    string // with all arguments; a repetition of the ID must have the same
	Adopts     bool   // it creates a store if there is none
	DryRun     bool   // it does not commit, so it needs neither a store nor its turn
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
	Head Document       // the newest revision
	Next state.Revision // that Commit creates

	r       *Replica
	view    view
	request Request
	sent    bool  // Commit was called
	err     error // of Commit or Lock
}

// Edit calls try with the newest revision, and again if another edit comes first. try derives a text from Head, and
// calls Commit, Lock or neither. If one of them fails, or Commit succeeds, Edit ignores the error of try.
func (r *Replica) Edit(ctx context.Context, q Request, try func(*Attempt) error) (Result, error) {
	waiting, cancel := context.WithTimeout(ctx, waitTime)
	defer cancel()
	select {
	case r.editing <- struct{}{}:
		defer func() { <-r.editing }()
	case <-waiting.Done():
		return Result{}, fmt.Errorf("%w: other edits on this node are in progress", ErrBusy)
	}
	if err := r.prepare(ctx, q); errors.Is(err, api.ErrNoStore) && q.Adopts && q.DryRun {
		return Result{}, try(&Attempt{})
	} else if err != nil {
		return Result{}, err
	}
	q.ID = cmp.Or(q.ID, rand.Text())
	e := editor{r: r, request: q, deadline: time.Now().Add(waitTime)}
	defer e.leaveQueue()
	done, err := e.run(ctx, try)
	if err != nil && e.unanswered != nil {
		return done, &UnknownError{q.ID, e.unanswered}
	}
	return done, err
}

// prepare rejects an edit while a node could still acknowledge one without the store, and creates the store of an
// adoption.
func (r *Replica) prepare(ctx context.Context, q Request) error {
	for _, p := range r.o.Peers() {
		if p.Alive && p.Outdated {
			return fmt.Errorf("%w: node %s runs an older lbd, which would lose the change; upgrade it first", ErrBusy, p.Name)
		}
	}
	switch {
	case r.hasStore():
		return nil
	case q.Adopts && !q.DryRun:
		return r.createForAdoption(ctx)
	case !q.Adopts && !r.o.Local().Revision.IsZero() && seesMajority(r.o.Peers(), r.o.Seeds) && within(ctx, 3*createAfter, r.hasStore):
		return nil // Run has created it, on this node or another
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
		if time.Since(began) > limit || sleep(ctx, turnEvery) != nil {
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
	deadline time.Time

	conflicted bool
	failures   int
	rejected   error // of the last commit
	unanswered error // of a commit that may still take effect
	sentAfter  view  // which that commit compares

	ticket      clientv3.LeaseID // in the queue
	leaveTicket func()
}

func (e *editor) run(ctx context.Context, try func(*Attempt) error) (Result, error) {
	for {
		own := e.r.o.Local() // before the read, so that the head is older only if the store lost it
		v, err := e.r.read(ctx)
		if err != nil {
			return Result{}, err
		}
		if obstacle, err := e.obstacle(ctx, v, own); err != nil {
			return Result{}, err
		} else if obstacle != "" {
			if time.Now().After(e.deadline) || sleep(ctx, turnEvery) != nil {
				return Result{}, fmt.Errorf("%w: %s", ErrBusy, obstacle)
			}
			continue
		}
		if done, err := e.earlier(ctx, v); done.Committed || err != nil {
			return done, err
		}
		a := &Attempt{Head: v.head, Next: e.r.next(v), r: e.r, view: v, request: e.request}
		began := time.Now()
		err = try(a)
		switch {
		case a.sent && a.err == nil:
			return Result{a.Next, true}, nil
		case a.err == nil:
			return Result{Revision: v.head.Revision}, err
		case e.ticket == 0: // with a turn, conflicts are rare, and must not prolong the edit forever
			e.deadline = e.deadline.Add(time.Since(began))
		}
		e.note(a)
	}
}

// next returns the revision that follows the head.
func (r *Replica) next(v view) state.Revision {
	return state.Revision{
		Generation:  state.Generation{Counter: v.head.Generation.Counter + 1, Node: r.o.Node},
		Incarnation: max(v.incarnation, v.head.Incarnation, 1), Adoption: v.head.Adoption, Origin: cmp.Or(v.head.Origin, rand.Text()[:12]),
	}
}

// obstacle returns what the edit must wait for; "": nothing.
func (e *editor) obstacle(ctx context.Context, v view, own Local) (string, error) {
	if own.Revision.Unrelated(v.head.Revision) {
		return "", ErrUnrelated
	}
	if own.Revision.Compare(v.head.Revision) > 0 {
		e.r.Wake()
		return "the store does not have the document of this node yet", nil
	}
	if name, err := e.r.unheard(ctx, v); name != "" || err != nil {
		return "node " + name + " may have a newer document than the store, and has not reached it; check or stop that node", err
	}
	if e.request.DryRun || len(v.queue) == 0 && !e.conflicted || len(v.queue) > 0 && v.queue[0] == e.ticket {
		return "", nil
	}
	if !slices.Contains(v.queue, e.ticket) {
		if err := e.enterQueue(ctx, v.client); err != nil {
			return "", noQuorum(err)
		}
	}
	return "edits on other nodes are in progress", nil
}

// earlier returns the revision of an earlier commit of the request, or the error that ends the edit.
func (e *editor) earlier(ctx context.Context, v view) (Result, error) {
	k, id, group := e.r.keys, e.request.ID, v.head.Generation.Counter/keptEntries
	_, found, err := e.r.get(ctx, clientv3.OpGet(k.request(group, id)), clientv3.OpGet(k.request(max(group, 1)-1, id)))
	if err != nil {
		return Result{}, err
	}
	if all := slices.Concat(found...); len(all) > 0 {
		var r receipt
		if err := decode(all[0], &r); err != nil {
			return Result{}, err
		}
		if r.Command != sum([]byte(e.request.Command)) {
			return Result{}, fmt.Errorf("%w, which created %s", ErrReused, r.Revision.Generation)
		}
		return Result{r.Revision, true}, nil
	}
	if v.incarnation == e.sentAfter.incarnation && v.headRev != e.sentAfter.headRev {
		e.unanswered = nil // its comparison can no longer succeed
	}
	switch {
	case e.failures >= maxFailures:
		return Result{}, fmt.Errorf("%w: %w", ErrRejected, e.rejected)
	case e.conflicted && time.Now().After(e.deadline):
		return Result{}, fmt.Errorf("%w: edits on other nodes are in progress", ErrBusy)
	case v.lock != nil && v.lock.Node != e.r.o.Node && !e.request.DryRun:
		return Result{}, v.lock
	}
	return Result{}, nil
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
	var answer rpctypes.EtcdError
	final := []codes.Code{codes.InvalidArgument, codes.ResourceExhausted, codes.PermissionDenied, codes.Unauthenticated}
	answered := errors.Is(err, rpctypes.ErrNoLeader) || errors.As(err, &answer) && slices.Contains(final, answer.Code())
	if a.sent && !answered {
		e.unanswered, e.sentAfter = err, a.view
	}
}

// enterQueue lets later edits wait for this one, so that a slow node is not overtaken forever. The queue is only
// for fairness: the comparison of the head keeps edits apart. The mutex of etcd's package concurrency does not fit,
// because it ignores the context when it gives up without a quorum.
func (e *editor) enterQueue(ctx context.Context, c *clientv3.Client) error {
	e.leaveQueue()
	limited, cancel := context.WithTimeout(clientv3.WithRequireLeader(ctx), requestTime)
	defer cancel()
	lease, err := c.Grant(limited, int64(turnLease.Seconds()))
	if err != nil {
		return err
	}
	held, release := context.WithCancel(context.WithoutCancel(ctx))
	e.ticket, e.leaveTicket = lease.ID, func() {
		release()
		revoke(c, lease.ID)
	}
	if _, err := c.KeepAlive(held, lease.ID); err != nil {
		return err
	}
	_, err = c.Put(limited, fmt.Sprintf("%s%x", e.r.keys.queue(), lease.ID), e.r.o.Node, clientv3.WithLease(lease.ID))
	return err
}

func (e *editor) leaveQueue() {
	if e.ticket != 0 {
		e.leaveTicket()
		e.ticket = 0
	}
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
	a.err = a.r.write(context.WithoutCancel(ctx), a.view, Document{Entry{Revision: a.Next, By: q.By, Action: q.Action}, text},
		clientv3.OpPut(k.request(a.Next.Generation.Counter/keptEntries, q.ID), encode(receipt{a.Next, sum([]byte(q.Command))})),
		clientv3.OpDelete(k.lock()))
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
