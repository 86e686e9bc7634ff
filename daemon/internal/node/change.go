package node

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/daemon/internal/plan"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/words"
)

// applyTime bounds how long the workers may take to build a configuration.
const applyTime = time.Minute

// edit is a requested change.
type edit struct {
	api.ChangeOptions
	action      string // for the history: reload, apply…
	confirmable bool   // it supports confirmation
	endsTrial   bool   // it ends a pending confirmation
	mustMatch   bool   // reject it if it changes what the node serves
	entire      bool   // reject it unless all of the file takes effect
	follows     bool   // it applies a revision of the cluster
	alone       bool   // it changes the objects without a store
	adopts      bool   // it moves the objects from the file to the shared configuration
	replaces    bool   // it needs nothing of the shared configuration before it
	command     string // identifies the edit if its request is repeated; "": action
	// commit, if set, is called after the workers have built the change. An error cancels the change.
	commit func() error
	// rehearsed, if set, receives the result of a dry run that changes the shared configuration, and its Revision.Adoption.
	rehearsed func(then running, adoption uint64)
	// next returns the new text, given the running configuration.
	next func(running) (source, error)
}

// boot applies the first configuration. If its text is unchanged, it keeps its generation,
// which adopted workers already serve.
func (n *Node) boot(ctx context.Context) error {
	var err error
	// Files that cannot be read now are taken from the adopted workers, which still have
	// them.
	n.running, err = n.withFiles(n.running, running{contents: n.o.Supervisor.Adopted()})
	if !n.running.listed.HasFiles(n.running.contents) {
		return err
	}
	n.noteFiles(err)
	last := n.o.State.current
	n.follow(n.running.listed)
	n.find(ctx, &n.running)
	same := last.Generation.Counter > 0 && n.running.source.same(n.o.State.currentSource())
	if !same {
		n.running.generation = n.next(last.Generation)
	}
	n.running.since = n.o.Now()
	action, by := "start", "lbd"
	if n.o.State.reloadedBy != "" {
		action, by = reloadAction, n.o.State.reloadedBy
	}
	if back := n.o.State.reverted; back != nil {
		action = revertAction(*back)
	}
	n.followBans()
	n.publish(plan.Desired{}) // the first workers get the bans
	r := n.record(n.running, edit{action: action, ChangeOptions: api.ChangeOptions{By: by}})
	_, err = n.apply(ctx, n.running, n.overrides.Drained(), func() error {
		if same {
			return nil
		}
		// A read-only disk is reported, but does not prevent the start.
		n.saving = n.dataDir.Commit(r, n.running.trial)
		return nil
	})
	if err != nil {
		return err
	}
	n.reportApplied(n.running)
	n.stats.forget()
	n.reload = Reload{Time: n.o.Now(), OK: n.o.State.rejected == nil}
	if n.o.State.rejected != nil {
		n.reload = n.failedReload(n.o.State.rejected)
		n.log.Error("the file has errors, so lbd uses the last generation that ran", "file", n.running.file, "generation", n.running.name(), "error", n.reload.Text)
	}
	for _, line := range n.loading {
		n.log.Error(line)
	}
	if n.o.State.reverted != nil {
		n.event(lb.Event{Kind: "config.reverted", Subject: n.running.name().String(), Detail: action})
	}
	n.event(lb.Event{Kind: "config.start", Subject: n.running.name().String(), Detail: "the " + string(n.running.owner) + " configures listeners, routes, pools and services"})
	return nil
}

// next returns the generation that follows g on this node.
func (n *Node) next(g Generation) Generation {
	return Generation{Counter: g.Counter + 1, Node: n.booted.Node.Name}
}

func sourceOf(r datadir.Record) source {
	s := source{owner: r.Owner, file: r.File, settings: []byte(r.Settings), released: r.Released}
	if r.Owner == datadir.OwnedDocument {
		s.objects, s.revision = []byte(r.Objects), r.Revision
	}
	return s
}

func (n *Node) record(r running, e edit) datadir.Record {
	return datadir.Record{
		Generation: r.generation, Time: n.o.Now().UTC(), By: e.By, Action: e.action,
		Owner: r.owner, File: r.file, Settings: string(r.settings), Objects: string(r.objects), Files: r.files,
		Revision: r.revision, Released: r.released, Shared: r.shared.ID(), SharedData: r.shared.Bytes(),
	}
}

// apply sends a configuration to the workers. Without persist, the workers only build it.
func (n *Node) apply(ctx context.Context, r running, drained []string, persist func() error) ([]api.BuildResult, error) {
	// A change is completed or undone even if the client disconnects.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), applyTime+2*config.BuildTime(r.workerText, r.contents))
	defer cancel()
	if r.unmasked != nil {
		n.o.Log.Warn("the workers receive credentials of health checks", "fix", r.unmasked)
	}
	files := r.contents
	if r.found != nil {
		files = maps.Clone(files)
		files[config.FoundFile] = r.found
	}
	var mu sync.Mutex // guards built
	var built []api.BuildResult
	err := n.o.Supervisor.Apply(ctx, Update{
		Generation: r.generation.Counter, File: r.file, Document: r.workerText,
		Files: files, Config: r.config, Drained: drained, Persist: persist, Rehearsal: persist == nil,
		State: n.firstState(r.config), FullState: n.fullState, BeforeAccept: func() { n.catchUpPurges(ctx, r.config) },
		Built: func(worker string, pid int, took time.Duration, err error) {
			mu.Lock()
			defer mu.Unlock()
			built = append(built, buildResult(worker, pid, took, err))
		},
	})
	mu.Lock()
	defer mu.Unlock()
	slices.SortFunc(built, func(a, b api.BuildResult) int { return strings.Compare(a.Worker, b.Worker) })
	return built, err
}

func buildResult(worker string, pid int, took time.Duration, err error) api.BuildResult {
	r := api.BuildResult{Worker: worker, PID: pid, OK: err == nil, Took: took}
	if err != nil {
		r.Error = err.Error()
	}
	return r
}

// change executes an edit of the objects. In a cluster the store orders it.
func (n *Node) change(ctx context.Context, e edit) (api.ChangeResult, error) {
	if err := n.checkEditable(); err != nil {
		return api.ChangeResult{}, err
	}
	if e.alone = n.isAlone(); !e.alone {
		return n.changeShared(ctx, e)
	}
	return n.changeHere(ctx, e)
}

// isAlone reports whether the node orders its edits by itself.
func (n *Node) isAlone() bool { return n.replica == nil || n.replica.Alone() }

// changeHere reads the text, validates it, reads the files, lets the workers build it,
// saves it and switches. An error before the switch leaves the running generation
// unchanged.
func (n *Node) changeHere(ctx context.Context, e edit) (api.ChangeResult, error) {
	if err := n.checkEditable(); err != nil && e.action != reloadAction {
		return api.ChangeResult{}, err
	}
	if err := n.AwaitServing(ctx); err != nil {
		return api.ChangeResult{}, err
	}
	if err := n.changes.acquire(ctx); err != nil {
		return api.ChangeResult{}, err
	}
	defer n.changes.release()
	defer n.followRunning()
	now := n.snapshot.Load().running
	if err := checkMatch(e.ChangeOptions, now.name()); err != nil {
		return api.ChangeResult{}, err
	}
	then, done, err := n.preview(ctx, now, e)
	same := then.source.same(now.source) && then.files == now.files
	switch {
	case err != nil:
		return done, err
	case e.mustMatch && !e.DryRun && len(done.Changes) > 0:
		return api.ChangeResult{}, differs(now, done.Changes)
	case e.entire && done.Upgrade != nil:
		if err := n.checkUpgrade(ctx, now, then); err != nil {
			n.rejected(e, err)
			return api.ChangeResult{}, err
		}
		done.Changed = true
		return done, nil
	case e.DryRun && e.follows:
		return done, n.rehearse(ctx, now, then)
	case e.DryRun, same && (now.trial == nil || then.trial == now.trial):
		done.Changed = !same
		n.accepted(e)
		return done, nil
	}
	then.generation = n.next(now.generation)
	if e.alone && (!bytes.Equal(then.objects, now.objects) || then.owner != now.owner || then.shared.ID() != now.shared.ID()) {
		// For the day when the node shares its document, as revision 1.
		then.revision = state.Revision{Inherited: then.generation, Adoption: min(now.revision.Adoption, 1)}
		if e.adopts && n.replica != nil {
			then.revision.Adoption = 1
		}
	}
	if done, err = n.finish(ctx, then, e, done); err != nil {
		n.rejected(e, err)
	}
	return done, err
}

// followRunning ends the discovery of sources that only a rejected configuration has.
func (n *Node) followRunning() { n.follow(n.snapshot.Load().running.listed) }

// preview returns the configuration of an edit, and its differences from now.
func (n *Node) preview(ctx context.Context, now running, e edit) (running, api.ChangeResult, error) {
	then, err := n.build(ctx, now, e)
	if err != nil {
		n.rejected(e, err)
		return then, api.ChangeResult{}, err
	}
	done := api.ChangeResult{Generation: now.name(), DryRun: e.DryRun, Changes: append(n.differences(now, then), fileDifferences(now, then)...),
		Trial: now.shownTrial()}
	if e.entire || e.action == diffAction {
		done.Upgrade = n.upgradeKeys(then.listed)
	}
	if then.older != nil {
		done.Notes = append(done.Notes, "the shared configuration keeps its newer content of "+words.SomeOf(then.older)+"; `lbctl config put` replaces it")
	}
	then.older, then.onlySent = nil, false
	return then, done, nil
}

// finish switches to the configuration of a preview, and completes its result.
func (n *Node) finish(ctx context.Context, then running, e edit, done api.ChangeResult) (api.ChangeResult, error) {
	var err error
	if done.Workers, err = n.switchTo(ctx, then, e); err != nil {
		return api.ChangeResult{}, err
	}
	done.Generation, done.Changed, done.Trial = then.name(), true, then.shownTrial()
	n.log.Info("configuration changed", "generation", then.name(), "action", e.action, "by", e.By, "differences", len(done.Changes))
	if committed := e.follows || e.commit != nil && then.trial == nil; n.replica != nil && !committed { // its watch reports a commit
		n.replica.Wake()
	}
	return done, nil
}

// differs rejects an edit that must not change what the node serves.
func differs(now running, changes []api.Difference) error {
	var some []string
	for _, c := range changes {
		some = append(some, c.Text)
	}
	err := fail(Conflict, fmt.Sprintf("copy the output of `lbctl config show` into %s, or use --discard", now.file),
		"%s differs from the running configuration (%s): %s", now.file, words.Plural(len(changes), "difference"), words.SomeOf(some))
	err.public = fmt.Sprintf("%s differs from the running configuration (%s)", now.file, words.Plural(len(changes), "difference"))
	return err
}

// AwaitServing returns after the first configuration is applied.
func (n *Node) AwaitServing(ctx context.Context) error {
	select {
	case <-n.serving:
		return nil
	case <-n.stopped:
		return fail(Restart, "", "lbd is stopping")
	case <-ctx.Done():
		return because(ctx.Err(), Busy, "try again in a moment", "lbd is starting")
	}
}

// build returns the configuration of an edit, or an error.
func (n *Node) build(ctx context.Context, now running, e edit) (then running, err error) {
	inUse := n.snapshot.Load().Generation // now is newer if the node lags
	then = running{since: n.o.Now()}
	if then.source, err = e.next(now); err != nil {
		return then, err
	}
	if then.trial, err = e.newTrial(now, n.o.Now()); err != nil {
		return then, err
	}
	if then.listed, err = then.source.parse(n.o.State.filters, now.listed); err != nil {
		return then, &Error{Kind: Rejected, Text: refusal(err, inUse), Err: err}
	}
	if err := then.checkComplete(now); err != nil {
		return then, err
	}
	if e.action == reloadAction && n.o.CheckKeys != nil { // the next start reads the file, and would fail
		if err := then.listed.CheckKeyFile(Reader(then.file), n.o.CheckKeys); err != nil {
			return then, &Error{Kind: Rejected, Text: refusal(err, inUse), Err: err}
		}
	}
	if then.listed.Node.Name != n.booted.Node.Name || then.listed.Node.DataDir != n.booted.Node.DataDir {
		return then, fail(Rejected, "restart lbd to change them",
			"node.name and node.data_dir cannot change while lbd runs. %s", unchanged(inUse))
	}
	then.summary = then.summarize()
	if e.entire {
		if err := n.checkEntire(then, inUse); err != nil {
			return then, err
		}
	}
	last := n.snapshot.Load().running // now may name files that this node has not read
	sameSet := then.shared == last.shared && len(then.sent) == 0
	if e.action != reloadAction && sameSet && then.file == last.file && then.listed.NamesFilesLike(last.listed) {
		then = n.withFilesOf(then, last)
	} else if then, err = n.withFiles(then, last); err != nil {
		return then, &Error{Kind: Rejected, Text: refusal(err, inUse), Err: err}
	}
	if err := then.sealFiles(); err != nil {
		return then, err
	}
	if e.action == reloadAction && n.o.Discovery != nil {
		n.o.Discovery.Refresh(sources(then.listed))
	}
	n.find(ctx, &then)
	return then, nil
}

// switchTo lets the workers build a configuration, saves it, and makes it the running one.
// The running generation is not saved again.
func (n *Node) switchTo(ctx context.Context, then running, e edit) ([]api.BuildResult, error) {
	now := n.snapshot.Load().running
	var unsaved error
	release := func() {}
	defer n.Wake() // steering may have waited for the lock
	defer func() { release() }()
	built, err := n.apply(ctx, then, n.snapshot.Load().Overrides.Drained(), func() error {
		if e.commit != nil {
			if err := e.commit(); err != nil {
				return err
			}
		}
		if then.generation != now.generation {
			unsaved = n.dataDir.Commit(n.record(then, e), then.trial)
		}
		if unsaved != nil {
			return unsaved
		}
		// The supervisor changes its sockets only from here on, so a failover waits for no build, store or disk. The lock
		// lasts until run uses the new configuration, because the new sockets must not be steered by the VIPs of the old one.
		n.sockets.Lock()
		release = sync.OnceFunc(n.sockets.Unlock)
		return nil
	})
	switch {
	case unsaved != nil:
		n.unwritten(unsaved)
		return built, &Error{Kind: Unwritable, Text: fmt.Sprintf("the change cannot be saved: %v. %s", unsaved, unchanged(now.name())), Hint: datadir.WriteHint, Err: unsaved}
	case err != nil:
		return built, unbuilt(err, now, built)
	}
	n.reportApplied(then)
	n.stats.forget()
	n.doUnlessStopped(func() { // the change is saved and in use, even if lbd stops now
		release()
		n.running = then
		n.datapath.force = true
		n.follow(then.listed)
		if then.files != now.files {
			n.probing = nil // the TLS settings of checks may have changed
		}
		if then.generation == now.generation {
			return
		}
		n.saving, n.loading, n.disk.err = nil, nil, nil // the disk accepts writes again
		if then.filesRead {
			n.noteFiles(nil)
		}
		n.recordReload(e)
		n.event(e.event(then))
		if then.trial != nil && now.trial == nil {
			n.event(lb.Event{Kind: "config.unconfirmed", Subject: then.name().String(), Detail: fmt.Sprintf("lbd reverts to %s at %s unless the change is confirmed", then.shownTrial().Back, clock(then.trial.Until))})
		}
	})
	return built, nil
}

func unbuilt(err error, now running, built []api.BuildResult) error {
	text := fmt.Sprintf("the configuration cannot be applied: %v. %s", strings.TrimRight(err.Error(), "."), unchanged(now.name()))
	return &Error{Kind: Unbuilt, Text: text, Err: err, Workers: built}
}

func (e edit) event(then running) lb.Event {
	kind := "config.applied"
	switch {
	case e.follows:
		kind = "config.replicated"
	case strings.HasPrefix(e.action, "revert"):
		kind = "config.reverted"
	}
	return lb.Event{Kind: kind, Subject: then.name().String(), Detail: e.action + " by " + e.By}
}

// rejected records a failed edit. The status shows only the error of the file, because the
// sender of any other edit received the error.
func (n *Node) rejected(e edit, err error) {
	if e.follows {
		return // the status shows it as drift
	}
	n.event(lb.Event{Kind: "config.rejected", Subject: e.action, Detail: api.Public(err)})
	if e.action != reloadAction || e.DryRun {
		return
	}
	n.doUnlessStopped(func() { n.reload = n.failedReload(err) })
}

func (n *Node) accepted(e edit) {
	if e.action == reloadAction && !e.DryRun {
		n.doUnlessStopped(func() { n.recordReload(e) })
	}
}

func (n *Node) recordReload(e edit) {
	if e.action == reloadAction {
		n.reload = Reload{Time: n.o.Now(), OK: true}
	}
}
