package node

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/daemon/internal/sharedconfig"
	"github.com/cirque-lb/lb/daemon/internal/sharedfiles"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/state"
)

// revisionTime is the base timeout for the other nodes to apply an edit. The full timeout is revisionTime plus four
// times as long as the edit took on this node.
const revisionTime = 20 * time.Second

// changeShared executes an edit of the cluster's shared configuration, and waits for the result from every node.
func (lc *Lifecycle) changeShared(ctx context.Context, e edit) (done api.ChangeResult, err error) {
	if err := lc.host.AwaitServing(ctx); err != nil {
		return done, lc.storeError(err)
	}
	var took time.Duration
	q := sharedconfig.Request{ID: e.Request, By: e.By, Action: e.action, Reason: e.Reason, Command: cmp.Or(e.command, e.action),
		Adopts: e.kind.adopts(), Updates: e.kind == followEdit, Registers: e.keepsText(), DryRun: e.DryRun}
	if e.Match != "" {
		q.Outdated = func(head sharedconfig.Entry) bool { return !head.Continues(e.Match) }
	}
	// In a dry run, ask the peers only after Edit has returned, so that other edits need not wait for their answers.
	var askPeers func() []api.NodeResult
	e.rehearsed = func(then running, adoption uint64) {
		askPeers = func() []api.NodeResult { return lc.askPeers(ctx, then, adoption, took) }
	}
	result, err := lc.replica.Edit(ctx, q, func(a *sharedconfig.Attempt) (err error) {
		began := time.Now()
		// This node may lag behind the store's newest revision, the head. Usually it need not catch up first, because
		// the edit's result includes the head's changes. But an edit with --confirm may have to be reverted to the
		// head, so the node must run the head beforehand. So it must for an edit that has no text of its own.
		if now := lc.current(); e.Confirm > 0 || e.keepsText() || now.trial != nil || now.owner == datadir.OwnedFile {
			_ = lc.applyRevision(ctx, a.Head) // ignore an error, since this edit may repair the head revision
		}
		done, err = lc.attempt(ctx, e, a)
		took = time.Since(began)
		return err
	})
	if e, ok := errors.AsType[*Error](err); ok && e.Kind == OwnedByFile && lc.current().isWitness() {
		return api.ChangeResult{}, onWitness(OwnedByFile)
	}
	if err != nil {
		return api.ChangeResult{}, lc.storeError(err)
	}
	// If the store has committed the edit, report that the configuration changed. lc.attempt may have failed all the
	// same, because the store's response was lost or this node could not save the revision.
	if result.Committed {
		done.Generation, done.Changed, done.DryRun = result.Revision.Generation, true, e.DryRun
	}
	if e.keepsText() {
		done.Generation = lc.current().name() // the node may run its own file
	}
	if !e.DryRun && done.Trial == nil {
		done.Nodes = lc.awaitEdit(ctx, e, result, took)
	} else if askPeers != nil {
		done.Nodes = askPeers()
	}
	return done, nil
}

func onWitness(k Kind) error {
	return fail(k, "use a node that serves traffic", "this node is a witness, because its file has `listeners: {}`")
}

// attempt applies an edit to the newest revision, has the workers build the result, and commits the result. An edit
// with --confirm is not committed yet. Such an edit takes the store's lock, and runs only on this node.
func (lc *Lifecycle) attempt(ctx context.Context, e edit, a *sharedconfig.Attempt) (api.ChangeResult, error) {
	if err := lc.beginEdit(ctx); err != nil {
		return api.ChangeResult{}, err
	}
	defer lc.endEdit()
	defer lc.followRunning()
	now := lc.current()
	if now.revision.Compare(a.Head.Revision) > 0 {
		return api.ChangeResult{}, a.Retry()
	}
	if e.keepsText() {
		if err := lc.checkRegistrar(now, a.Head); err != nil {
			return api.ChangeResult{}, err
		}
	}
	// Updates of followed files do not make an edit outdated.
	if now.trial == nil && now.owner == datadir.OwnedShared && a.Head.Continues(e.Match) {
		e.Match = a.Head.Generation.String()
	}
	if g := e.safetyCheck; g != nil && now.trial == nil && a.Head.Continues(g.base.String()) {
		g.base = a.Head.Generation
	}
	base, err := lc.baseOf(ctx, e, now, a.Head)
	if err != nil {
		return api.ChangeResult{}, err
	}
	if base.registered.Needs(a.Head.Registered) {
		base.registered = a.Head.Registered
		lc.merge(&base)
	}
	then, done, err := lc.preview(ctx, base, e)
	if err != nil {
		return done, err
	}
	if e.keepsText() {
		return lc.commitRegistered(ctx, e, a, base, then, done)
	}
	registers := then.registered.Version != base.registered.Version
	adoption := e.kind.adopts() && (!a.Head.Exists() || !now.local().Follows(a.Head.Revision))
	done.Changed = adoption || registers || now.trial != nil || !bytes.Equal(then.objects, a.Head.Text) || then.shared.ID() != a.Head.Files
	if !done.Changed {
		return done, nil
	}
	if adoption {
		// In a dry run of the first adoption, the store does not exist yet and a.Next is zero. Use 1 in that case,
		// which is the number that the first revision would get.
		a.Next.Adoption = max(a.Next.Generation.Counter, 1)
	}
	if e.DryRun {
		e.rehearsed(then, a.Next.Adoption)
		return done, lc.rehearse(ctx, now, then)
	}
	if registers {
		then.registered = a.Register(then.registered)
	}
	then.generation, e.commit = lc.next(now.generation), func() error { return a.Lock(ctx, e.Confirm) }
	if then.trial == nil {
		a.Files = then.shared
		then.revision, e.commit = a.Next, func() error { return a.Commit(ctx, then.objects) }
	}
	return lc.finishAttempt(ctx, e, a, then, done)
}

// finishAttempt commits an edit and switches to its result.
func (lc *Lifecycle) finishAttempt(
	ctx context.Context, e edit, a *sharedconfig.Attempt, then running, done api.ChangeResult,
) (api.ChangeResult, error) {
	finished, err := lc.finish(ctx, then, e, done)
	if err == nil {
		return finished, nil
	}
	if !a.Failed() {
		lc.rejected(e, err)
	}
	return done, err
}

// baseOf returns the configuration to which an edit is applied. That is normally the running configuration. The store's
// newest revision (the head) is used instead if this node lags behind it. The head is also used if the edit switches
// this node from its own file to an existing shared configuration.
func (lc *Lifecycle) baseOf(ctx context.Context, e edit, now running, head sharedconfig.Document) (base running, err error) {
	base = now
	if !now.local().Needs(head) {
		if e.kind.adopts() && now.owner == datadir.OwnedFile && head.Exists() && !lc.abandoned(ctx, now, head) {
			if base, err = lc.baseAt(ctx, e, now, head); err != nil {
				return base, err
			}
		}
		return base, checkMatch(e.ChangeOptions, now.name())
	}
	if e.Confirm > 0 {
		return base, fail(Conflict, "`lbctl status` shows the cause; use another node",
			"this node cannot apply %s, so it could not revert to it", head.Generation)
	}
	if err := checkMatch(e.ChangeOptions, head.Generation); err != nil {
		return base, err
	}
	if base, err = lc.baseAt(ctx, e, now, head); err != nil {
		return base, err
	}
	base.trial = nil
	if c, err := base.parse(lc.origin.Filters, now.listed); err == nil {
		base.listed = c
		lc.find(ctx, &base)
	}
	return base, nil
}

// baseAt returns a copy of the running configuration with the objects and files of the store's newest revision. It
// fails if those files are lost or cannot be decrypted. An edit that overwrites the whole shared configuration may
// proceed without them, though.
func (lc *Lifecycle) baseAt(ctx context.Context, e edit, now running, head sharedconfig.Document) (running, error) {
	files, err := lc.replica.Files(ctx, head.Entry)
	if e.kind.replaces() && (errors.Is(err, sharedfiles.ErrKey) || errors.Is(err, sharedconfig.ErrNotKept)) {
		err = nil
	}
	now.source = now.at(head, files)
	return now, err
}

// abandoned reports whether all nodes have released the shared configuration and gone back to their own files. Those
// files are then newer than the shared configuration.
func (lc *Lifecycle) abandoned(ctx context.Context, now running, head sharedconfig.Document) bool {
	if now.released == 0 || lc.peerHoldsSharedConfig() {
		return false
	}
	reports, err := lc.replica.Reports(ctx) // includes stopped nodes
	for name, r := range reports {
		// A peer that was removed from the cluster leaves its last report in the store. Normally, ignore that report.
		// It still counts if the shared configuration was edited after this node went back to its own file.
		gone := r.Removed && now.released == head.Generation.Counter
		if name != lc.booted.Node.Name && r.Runs == head.Revision && !gone {
			return false
		}
	}
	return err == nil
}

// NoteRemoval records that an operator has removed a node from the cluster, so that the removed node no longer counts
// as using the shared configuration. An empty name means this node.
func (lc *Lifecycle) NoteRemoval(ctx context.Context, name string) {
	if lc.replica != nil {
		lc.replica.Remove(ctx, cmp.Or(name, lc.booted.Node.Name))
	}
}

// at returns a copy of s whose objects are replaced by the objects of revision d. If files is nil, for example because
// the files cannot be decrypted, the copy keeps the file contents of s.
func (s source) at(d sharedconfig.Document, files *sharedfiles.Set) source {
	if files == nil {
		s = s.withSent(nil)
	} else {
		s.shared, s.superseded = files, false
	}
	s.owner, s.objects, s.revision, s.edited = datadir.OwnedShared, d.Text, d.Revision, "shared configuration "+d.Generation.String()
	return s
}

// applyRevision switches to a revision from the store, unless the node already runs that revision or a newer one.
func (lc *Lifecycle) applyRevision(ctx context.Context, d sharedconfig.Document) error {
	if !lc.current().local().Needs(d) {
		return nil
	}
	files, err := lc.replica.Files(ctx, d.Entry)
	if err != nil {
		return err
	}
	unneeded := errors.New("the node has changed in the meantime")
	_, err = lc.changeHere(ctx, edit{kind: revisionEdit, action: d.Action + " on " + d.Generation.Node, register: followingList(d.Registered),
		ChangeOptions: api.ChangeOptions{By: d.By, Reason: d.Reason}, next: func(now running) (source, error) {
			if !now.local().Needs(d) {
				return source{}, unneeded
			}
			return now.at(d, files), nil
		}})
	if err == nil || errors.Is(err, unneeded) {
		return nil
	}
	return errors.New(rejection(err))
}

// joinSharedConfig switches the node from the objects in its file to the cluster's shared configuration. Nothing
// happens unless the node is meant to follow the shared configuration.
func (lc *Lifecycle) joinSharedConfig(ctx context.Context) error {
	if lc.isAlone() || lc.current().owner != datadir.OwnedFile {
		return nil
	}
	_, err := lc.replica.Edit(ctx, sharedconfig.Request{DryRun: true},
		func(a *sharedconfig.Attempt) error { return lc.applyRevision(ctx, a.Head) })
	return lc.storeError(err)
}

// awaitRevision waits for all nodes to apply r, and returns their results. The argument `took` is the time that this
// node needed. The longer it was, the more time the other nodes get.
func (lc *Lifecycle) awaitRevision(ctx context.Context, r state.Revision, took time.Duration) []api.NodeResult {
	ctx, cancel := context.WithTimeout(ctx, revisionTime+4*took)
	defer cancel()
	return lc.replica.Await(ctx, r)
}

// awaitEdit is awaitRevision for the result of any edit.
func (lc *Lifecycle) awaitEdit(ctx context.Context, e edit, result sharedconfig.Result, took time.Duration) []api.NodeResult {
	if !e.keepsText() {
		return lc.awaitRevision(ctx, result.Revision, took)
	}
	ctx, cancel := context.WithTimeout(ctx, revisionTime+4*took)
	defer cancel()
	return lc.replica.AwaitRegistered(ctx, result)
}

// storeError converts an error from package sharedconfig into an Error with a Kind and a hint.
func (lc *Lifecycle) storeError(err error) error {
	var unknown *sharedconfig.UnknownError
	now := lc.current()
	wrap := func(k Kind, hint string) error { return &Error{Kind: k, Text: err.Error(), Hint: hint, Err: err} }
	switch locked, isLocked := errors.AsType[*sharedconfig.LockedError](err); {
	case errors.As(err, &unknown):
		return wrap(Unknown, "repeat the command with --request-id "+unknown.Request+", on any node; it takes effect at most once")
	case errors.Is(err, context.Canceled):
		return &Error{
			Kind: Restart, Text: "lbd stopped or was upgraded during the command; nothing was changed",
			Hint: "repeat the command", Err: err,
		}
	case isLocked:
		return wrap(Conflict, "wait, or run `lbctl config confirm` or `lbctl config rollback` on "+locked.Node)
	case errors.Is(err, api.ErrNoStore) && now.owner == datadir.OwnedFile:
		return ownedByFile(now.file)
	case errors.Is(err, api.ErrNoStore):
		return wrap(NoQuorum, "lbd creates it by itself a few seconds after most nodes are up; nothing was changed")
	case errors.Is(err, sharedconfig.ErrJoining):
		return wrap(NoQuorum, "use another node, or repeat the command when `lbctl status` lists the store; nothing was changed")
	case errors.Is(err, sharedconfig.ErrMinority):
		return wrap(NoQuorum, "start the nodes of cluster.join, or remove those that are gone from it; nothing was changed")
	case errors.Is(err, sharedconfig.ErrNoQuorum):
		return &Error{Kind: NoQuorum, Text: err.Error() + "; nothing was changed", Hint: lc.quorumHint(), Err: err}
	case errors.Is(err, sharedconfig.ErrRejected):
		return wrap(Unwritable, "check the disks of the store's members, and the permissions of lbd in an external store")
	case errors.Is(err, sharedconfig.ErrBusy):
		return wrap(Busy, "nothing was changed")
	case errors.Is(err, sharedconfig.ErrUnrelated):
		return wrap(Conflict, "nothing was changed")
	case errors.Is(err, sharedconfig.ErrReused):
		return wrap(Conflict, "use a new --request-id for each change")
	case errors.Is(err, sharedconfig.ErrNotKept):
		return wrap(NotFound, "the store keeps the last 50 generations, and fewer if they are large")
	case errors.Is(err, sharedfiles.ErrKey):
		return wrap(Conflict, "start a node that has run this generation, or send the files again with `lbctl config apply`")
	}
	return err
}

func (lc *Lifecycle) quorumHint() string {
	if lc.store.Status().External {
		return "check the etcd in cluster.store, and the network path to it"
	}
	return "use a node that reaches most voters, or start them; if they are lost for good, run `lbctl cluster recover`"
}

// openReplica connects the node to the store of its cluster.
func (lc *Lifecycle) openReplica(secrets func() [][]byte) {
	c := lc.booted.Cluster
	lc.replica = sharedconfig.New(sharedconfig.Options{
		Cluster: c.Name, Node: lc.booted.Node.Name, Store: lc.store, Seeds: len(otherSeeds(c)), Log: lc.log,
		Local: func() sharedconfig.Local { return lc.current().local() },
		Peers: lc.documentPeers, Apply: lc.applyRevision, Register: lc.applyRegistered, Changed: lc.host.Wake, Secrets: secrets,
	})
}

// StoreStatus returns the state of Options.Store, which must be set.
func (lc *Lifecycle) StoreStatus() api.StoreStatus { return lc.replica.Status() }

func (lc *Lifecycle) documentPeers() []sharedconfig.Peer {
	s := lc.host.Snapshot()
	var all []sharedconfig.Peer
	for _, p := range s.Peers {
		if status, published := s.ConfigStatuses[p.Name]; !p.Self && p.State != api.PeerLeft {
			all = append(all, sharedconfig.Peer{Name: p.Name, Alive: p.State == api.PeerAlive, Starting: !published,
				Holds: status.Owner == datadir.OwnedShared, Runs: status.Revision,
				UsesOtherStore: status.Store != "" && status.Store != lc.storeKind()})
		}
	}
	return all
}

func (lc *Lifecycle) storeKind() string {
	if lc.booted.Cluster.Store != nil {
		return "external"
	}
	return "embedded"
}
