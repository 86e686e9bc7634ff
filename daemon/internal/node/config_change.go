package node

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/daemon/internal/registered"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/words"
)

// applyTime bounds how long the workers may take to build a configuration.
const applyTime = time.Minute

// edit is a requested configuration change. Its kind decides how it is checked and applied; see config_policy.go.
type edit struct {
	api.ChangeOptions
	kind        editKind
	action      string       // shown in the history, such as "reload" or "apply"
	command     string       // identifies the edit when a request is retried; defaults to action
	mustMatch   bool         // reject the edit if it changes what the node serves
	safetyCheck *safetyCheck // set by Lifecycle.withProbes
	// commit, if set, is called after the workers have built the change. An error cancels the change.
	commit func() error
	// rehearsed is an optional callback for a dry run on the shared configuration. It receives the configuration that
	// the edit would produce. It also receives the number of the last revision that switched all nodes to the shared
	// configuration (Revision.Adoption).
	rehearsed func(then running, adoption uint64)
	// next returns the new text, given the running configuration. It is nil if the edit changes only registered backends.
	next func(running) (source, error)
	// register returns the new list of registered backends. It is nil if they stay.
	register func(running) (registered.List, error)
}

// keepsText reports whether an edit leaves the text, the files and the generation as they are.
func (e edit) keepsText() bool { return e.next == nil }

// boot applies the first configuration. If the text has not changed since the previous supervisor ran, boot creates no
// new generation, because any surviving workers already serve the existing one. Unlike an edit, boot accepts a harmful
// configuration, because failing to start would be worse.
func (lc *Lifecycle) boot(ctx context.Context) error {
	lc.collector.BeginChange()
	defer lc.collector.EndChange()
	first := lc.current()
	lastGood := first.withContents(running{}, lc.lastGoodFiles())
	lastGood.isSaved = true
	if lc.origin.IsForced {
		first = lc.readFiles(first, lastGood, nil)
	} else {
		first, _ = lc.withFiles(first, lastGood)
	}
	if !first.listed.HasFiles(first.contents) {
		return first.badFiles
	}
	lc.noteFiles(first.badFiles)
	last := lc.state.current
	lc.follow(first.listed)
	lc.find(ctx, &first)
	same := last.Generation.Counter > 0 && first.source.same(lc.state.currentSource())
	if !same {
		first.generation = lc.next(last.Generation)
	}
	first.since = lc.now()
	action, by := "start", "lbd"
	if lc.state.reloadedBy != "" {
		action, by = "reload", lc.state.reloadedBy
	}
	if back := lc.state.reverted; back != nil {
		action = revertAction(*back)
	}
	lc.use(first)
	r := lc.record(first, edit{kind: startEdit, action: action, ChangeOptions: api.ChangeOptions{By: by, Reason: lc.state.reloadReason}})
	_, err := lc.apply(ctx, first, func() error {
		if same {
			return nil
		}
		// A read-only disk is reported, but does not prevent the start.
		lc.saveErr = lc.saveOrPostpone(r, first)
		return nil
	})
	if err != nil {
		return err
	}
	lc.reportApplied(first)
	lc.reload = Reload{Time: lc.now(), OK: lc.state.rejected == nil, harm: lc.reviewStart(lastGood, first)}
	if lc.state.rejected != nil {
		lc.reload = lc.failedReload(lc.state.rejected)
		lc.log.Error("the file has errors, so lbd uses the last generation that ran", "file", first.file,
			"generation", first.name(), "error", lc.reload.Text)
	}
	if lc.state.reverted != nil {
		lc.host.event(terms.Event{Kind: "config.reverted", Subject: first.name().String(), Detail: action})
	}
	owner := "the " + string(first.owner)
	switch {
	case first.owner == datadir.OwnedShared:
		owner = sharedConfigName
	case lc.origin.Compiled != nil:
		owner = lc.origin.displayName()
	}
	lc.host.event(terms.Event{
		Kind: "config.start", Subject: first.name().String(), Detail: owner + " configures listeners, routes, pools and services",
	})
	return nil
}

// next returns the generation that follows g on this node.
func (lc *Lifecycle) next(g Generation) Generation {
	return Generation{Counter: g.Counter + 1, Node: lc.booted.Node.Name}
}

func sourceOf(r datadir.Record) source {
	s := source{owner: r.Owner, file: r.File, settings: []byte(r.Settings), released: r.Released}
	if r.Owner == datadir.OwnedShared {
		s.objects, s.revision = []byte(r.Objects), r.Revision
	}
	return s
}

func (lc *Lifecycle) record(r running, e edit) datadir.Record {
	return datadir.Record{
		Generation: r.generation, Time: lc.now().UTC(), By: e.By, Action: e.action, Reason: e.Reason,
		Owner: r.owner, File: r.file, Settings: string(r.settings), Objects: string(r.objects), Files: r.filesDigest,
		Revision: r.revision, Released: r.released, Shared: r.shared.ID(), SharedData: r.shared.Bytes(),
	}
}

// apply sends a configuration to the workers. If persist is nil, the workers only build the configuration, and do not
// switch.
func (lc *Lifecycle) apply(ctx context.Context, r running, persist func() error) ([]api.BuildResult, error) {
	// A change is completed or undone even if the client disconnects.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), applyTime+2*config.BuildTime(r.workerText, r.contents))
	defer cancel()
	if r.unmasked != nil {
		lc.log.Warn("the workers receive credentials of health checks", "fix", r.unmasked)
	}
	files := r.contents
	if r.found != nil {
		files = maps.Clone(files)
		files[config.FoundFile] = r.found
	}
	var mu sync.Mutex // guards built
	var built []api.BuildResult
	err := lc.host.updateWorkers(ctx, Update{
		Generation: r.generation.Counter, File: r.file, Document: r.workerText,
		Files: files, Config: r.config, Persist: persist, Rehearsal: persist == nil,
		Built: func(worker string, pid int, took time.Duration, err error) {
			mu.Lock()
			defer mu.Unlock()
			built = append(built, buildResult(worker, pid, took, r.conceal(err)))
		},
	})
	mu.Lock()
	defer mu.Unlock()
	slices.SortFunc(built, func(a, b api.BuildResult) int { return strings.Compare(a.Worker, b.Worker) })
	return built, r.conceal(err)
}

// conceal hides the values of variables in the errors of workers, which know only the expanded text.
func (r running) conceal(err error) error {
	if errs, ok := errors.AsType[config.Errors](err); ok {
		if concealed := r.listed.Conceal(errs); concealed.Error() != errs.Error() {
			return concealed
		}
	}
	return err
}

func buildResult(worker string, pid int, took time.Duration, err error) api.BuildResult {
	r := api.BuildResult{Worker: worker, PID: pid, OK: err == nil, Took: took}
	if err != nil {
		r.Error = err.Error()
	}
	return r
}

// change executes an edit of the objects. In a cluster the edit goes through the store, which orders concurrent edits.
func (lc *Lifecycle) change(ctx context.Context, e edit) (api.ChangeResult, error) {
	if err := lc.origin.checkEditable(); err != nil && !(e.keepsText() && lc.isAlone()) {
		return api.ChangeResult{}, err
	}
	if !lc.isAlone() {
		return lc.withProbes(ctx, e, lc.changeShared)
	}
	return lc.changeHere(ctx, e)
}

// isAlone reports whether the node applies edits by itself, without a store.
func (lc *Lifecycle) isAlone() bool { return lc.replica == nil || lc.replica.Alone() }

// withProbes executes an edit with a safety check, which probes the backends that the edit relies on.
func (lc *Lifecycle) withProbes(
	ctx context.Context, e edit, try func(context.Context, edit) (api.ChangeResult, error),
) (done api.ChangeResult, err error) {
	limit := probeTime
	if e.Force || e.kind == revisionEdit && e.DryRun {
		limit = 0
	} else if e.kind == revisionEdit {
		limit = followerProbeTime
	}
	err = lc.host.withSafetyCheck(ctx, limit, e.DryRun, func(g *safetyCheck) (err error) {
		e.safetyCheck = g
		done, err = try(ctx, e)
		return err
	})
	return done, err
}

// changeHere applies an edit on this node.
func (lc *Lifecycle) changeHere(ctx context.Context, e edit) (api.ChangeResult, error) {
	return lc.withProbes(ctx, e, lc.tryHere)
}

// tryHere makes one attempt for changeHere. It reads and validates the text, and reads the files. Then the workers build
// the configuration, the node saves it, and the workers switch. An error before the switch leaves the running
// generation unchanged.
func (lc *Lifecycle) tryHere(ctx context.Context, e edit) (api.ChangeResult, error) {
	if err := lc.origin.checkEditable(); err != nil && e.kind != reloadEdit && e.kind != poolsEdit && !e.keepsText() {
		return api.ChangeResult{}, err
	}
	if err := lc.host.AwaitServing(ctx); err != nil {
		return api.ChangeResult{}, err
	}
	if err := lc.beginEdit(ctx); err != nil {
		return api.ChangeResult{}, err
	}
	defer lc.endEdit()
	defer lc.followRunning()
	now := lc.current()
	if err := checkMatch(e.ChangeOptions, now.name()); err != nil {
		return api.ChangeResult{}, err
	}
	then, done, err := lc.preview(ctx, now, e)
	same := then.source.same(now.source) && then.filesDigest == now.filesDigest && maps.Equal(then.variables, now.variables) &&
		then.registered.Version == now.registered.Version
	switch {
	case err != nil:
		return done, err
	case e.mustMatch && !e.DryRun && len(done.Changes) > 0:
		return api.ChangeResult{}, differs(now, done.Changes)
	case e.kind == reloadEdit && done.Upgrade != nil:
		if err := lc.checkUpgrade(ctx, now, then); err != nil {
			lc.rejected(e, err)
			return api.ChangeResult{}, err
		}
		done.Changed = true
		return done, nil
	case e.DryRun && (e.kind == revisionEdit || e.kind != diffEdit && !same):
		done.Changed = !same
		return done, lc.rehearse(ctx, now, then)
	case e.DryRun, same && (now.trial == nil || then.trial == now.trial):
		done.Changed = !same
		lc.accepted(e)
		if same && done.NotInForce != nil {
			return api.ChangeResult{}, fail(Rejected, "", "%s. %s", strings.Join(done.NotInForce, "\n"), unchanged(now.name()))
		}
		return done, nil
	}
	then.generation = lc.next(now.generation)
	if e.keepsText() {
		then.generation = now.generation
	} else if e.kind == followEdit {
		then.generation, then.since = now.generation, now.since
		e.commit = func() error {
			return lc.dataDir.ReplaceShared(then.generation, then.filesDigest, then.shared.ID(), then.shared.Bytes())
		}
	} else if e.kind.makesRevision() && !then.sharesLike(now.source) {
		// This edit is made without a store, so it gets no revision number. Record its local generation instead. If the
		// cluster later creates a store, this configuration may become the first revision.
		then.revision = state.Revision{Inherited: then.generation, Adoption: min(now.revision.Adoption, 1)}
		if e.kind.adopts() && lc.replica != nil {
			then.revision.Adoption = 1
		}
	}
	if done, err = lc.finish(ctx, then, e, done); err != nil {
		lc.rejected(e, err)
	}
	return done, err
}

// sharesLike reports whether two sources have the same owner, shared text and shared files.
func (s source) sharesLike(o source) bool {
	return s.owner == o.owner && bytes.Equal(s.objects, o.objects) && s.shared.ID() == o.shared.ID()
}

// beginEdit waits for the other changes, and for a drain that is being applied. After a nil error the caller must call
// endEdit.
func (lc *Lifecycle) beginEdit(ctx context.Context) error {
	if err := lc.changes.acquire(ctx); err != nil {
		return err
	}
	if err := lc.edits.acquire(ctx); err != nil {
		lc.changes.release()
		return err
	}
	lc.collector.BeginChange()
	return nil
}

func (lc *Lifecycle) endEdit() {
	lc.collector.EndChange()
	lc.edits.release()
	lc.changes.release()
}

// followRunning limits discovery to the running configuration's sources, and so stops any sources that a rejected edit
// had added.
func (lc *Lifecycle) followRunning() { lc.follow(lc.current().listed) }

// preview returns the configuration that an edit would produce, and the differences from the configuration `now`.
func (lc *Lifecycle) preview(ctx context.Context, now running, e edit) (running, api.ChangeResult, error) {
	if err := lc.checkUnloaded(now, e); err != nil {
		lc.rejected(e, err)
		return running{}, api.ChangeResult{}, err
	}
	then, err := lc.build(ctx, now, e)
	if err != nil {
		lc.rejected(e, err)
		return then, api.ChangeResult{}, err
	}
	done := api.ChangeResult{Generation: now.name(), DryRun: e.DryRun, Trial: now.shownTrial()}
	if !e.keepsText() {
		done.Changes = slices.Concat(differences(now, then), fileDifferences(now, then), admissionDifferences(now, then))
	}
	done.Changes = append(done.Changes, registeredDifferences(now, then)...)
	if e.kind == reloadEdit || e.kind == diffEdit {
		done.Upgrade = lc.upgradeKeys(then.listed)
	}
	if e.kind == reloadEdit {
		done.NotInForce = then.notInForce()
	} else if then.shared != now.shared {
		done.Notes = skippedParts(then.badFiles)
	}
	if e.isOvertaken(now) && len(done.Changes) > 0 {
		err = fail(Conflict, "see `lbctl config history`, and repeat the command if it is still right",
			"the change is rejected, because it would undo generation %s, which was applied while lbd probed the backends", now.name())
	} else {
		err = lc.review(now, then, e, &done)
	}
	if errors.Is(err, errUnprobed) {
		e.safetyCheck.base = now.name()
	}
	if err != nil {
		lc.rejected(e, err)
		return then, api.ChangeResult{}, err
	}
	then.asWritten, then.onlySent = nil, false
	return then, done, nil
}

// isOvertaken reports whether an edit would overwrite another that was applied while it waited for probes.
func (e edit) isOvertaken(now running) bool {
	return e.kind.replaces() && !e.DryRun && e.safetyCheck != nil && !e.safetyCheck.base.IsZero() && e.safetyCheck.base != now.name()
}

// finish switches to a configuration that preview returned, and fills in the rest of the result.
func (lc *Lifecycle) finish(ctx context.Context, then running, e edit, done api.ChangeResult) (api.ChangeResult, error) {
	var err error
	done.Workers, err = lc.switchTo(ctx, then, e)
	if err != nil {
		return api.ChangeResult{}, err
	}
	done.Generation, done.Changed, done.Trial = then.name(), true, then.shownTrial()
	lc.log.Info("configuration changed", "generation", then.name(), "action", e.action, "by", e.By, "differences", len(done.Changes))
	// The replica must learn of the change. It notices a commit by itself, because it watches the store. For any other
	// change, wake it.
	if lc.replica != nil && !e.isCommitted(then) {
		lc.replica.Wake()
	}
	return done, nil
}

// isCommitted reports whether the store or the file has the result of the edit by the time that the workers switch to it.
func (e edit) isCommitted(then running) bool {
	return e.kind == revisionEdit || e.commit != nil && then.trial == nil
}

// differs returns the error for a mustMatch edit that would change what the node serves.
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

// build parses and validates the configuration that an edit produces, and reads the files that the configuration names.
func (lc *Lifecycle) build(ctx context.Context, now running, e edit) (then running, err error) {
	if e.keepsText() {
		return lc.buildRegistered(now, e)
	}
	// Error messages must name the generation that this node really serves. Do not take it from the argument `now`,
	// which may be a newer revision that this node has not applied yet.
	inUse := lc.current().name()
	then = running{since: lc.now()}
	then.source, err = e.next(now)
	if err != nil {
		return then, err
	}
	then.registered, err = e.registeredAfter(now)
	if err != nil {
		return then, err
	}
	then.trial, err = e.newTrial(now, lc.now())
	if err != nil {
		return then, err
	}
	then.listed, err = then.source.load(lc.origin.Filters, now.listed)
	if err != nil {
		return then, &Error{Kind: Rejected, Text: refusal(err, inUse), Err: err}
	}
	// Check the key file on a reload, because a bad one would make the next start fail.
	if e.kind == reloadEdit && lc.origin.CheckKeys != nil {
		if err := then.listed.CheckKeyFile(Reader(then.file), lc.origin.CheckKeys); err != nil {
			return then, &Error{Kind: Rejected, Text: refusal(err, inUse), Err: err}
		}
	}
	if then.listed.Node.Name != lc.booted.Node.Name || then.listed.Node.DataDir != lc.booted.Node.DataDir {
		return then, fail(Rejected, "restart lbd to change them",
			"node.name and node.data_dir cannot change while lbd runs. %s", unchanged(inUse))
	}
	then.summary = then.summarize()
	if e.kind == reloadEdit {
		if err := lc.checkEntire(then, inUse); err != nil {
			return then, err
		}
	}
	// Reuse file contents from the configuration that this node really runs. The argument `now` is unsuitable, because
	// it may be a newer revision whose files this node has not read yet.
	last := lc.current()
	sameSet := then.shared == last.shared && len(then.sent) == 0 && !last.superseded
	// A reload reads the files again. So does a diff against the configuration file, because it previews a reload.
	rereads := e.kind == reloadEdit || e.kind == diffEdit && then.owner == datadir.OwnedFile
	switch {
	case !rereads && sameSet && then.file == last.file && then.listed.NamesFilesLike(last.listed):
		then = lc.withFilesOf(then, last)
	// Take the new content of every file, even if it looks harmful. The review of the edit checks all files later.
	case rereads && e.Force, then.owner == datadir.OwnedFile && last.owner != then.owner:
		then = lc.readFiles(then, last, nil)
	default:
		then, _ = lc.withFiles(then, last)
	}
	if err := then.badFiles; err != nil && !then.canDoWithout(last) {
		return then, &Error{Kind: Rejected, Text: refusal(err, inUse), Err: err}
	}
	if err := then.sealFiles(); err != nil {
		return then, err
	}
	if e.kind == reloadEdit && lc.finder != nil {
		lc.finder.Refresh(sources(then.listed))
	}
	lc.find(ctx, &then)
	return then, nil
}

// switchTo has the workers build a configuration, then saves the configuration and switches to it. The save is skipped
// if the generation is unchanged.
func (lc *Lifecycle) switchTo(ctx context.Context, then running, e edit) ([]api.BuildResult, error) {
	done := lc.host.overrideUpcoming(ctx, then)
	defer done()
	now := lc.current()
	var unsaved, postponed error
	release := func() {}
	defer lc.host.Wake() // retry any steering update that the lock below has held up
	defer func() { release() }()
	built, err := lc.apply(ctx, then, func() error {
		if e.commit != nil {
			if err := e.commit(); err != nil {
				return err
			}
		}
		if then.registered.Version != now.registered.Version {
			unsaved = lc.saveRegistered(then.registered)
		}
		switch {
		case unsaved != nil, then.generation == now.generation:
		case e.isCommitted(then):
			// The text is safe in the store or the file, and it may withdraw access, so a full disk must not keep it from this node.
			postponed = lc.saveOrPostpone(lc.record(then, e), then)
		default:
			unsaved = lc.save(lc.record(then, e), then)
		}
		if unsaved != nil {
			return unsaved
		}
		// The supervisor is about to change its sockets. Take the steering lock, and keep it until the loop in Node.Run
		// uses the new configuration. Otherwise the loop could combine the new sockets with the old VIPs.
		//
		// Taking the lock any earlier would delay failovers, which need it too. They would have to wait for the build,
		// the store and the disk.
		release = lc.host.holdSteering()
		return nil
	})
	switch {
	case unsaved != nil:
		lc.host.unwritten(unsaved)
		return built, &Error{
			Kind: Unwritable, Text: fmt.Sprintf("the change cannot be saved: %v. %s", unsaved, unchanged(now.name())),
			Hint: datadir.WriteHint, Err: unsaved,
		}
	case err != nil:
		return built, unbuilt(err, now, built)
	}
	lc.reportApplied(then)
	// If lbd is stopping, skip this step without an error, because the change is already saved and in use.
	lc.host.doUnlessStopped(func() {
		release()
		lc.use(then)
		lc.follow(then.listed)
		for _, event := range registeredEvents(now, then) {
			lc.host.event(event)
		}
		if then.generation == now.generation {
			return
		}
		lc.saveErr = postponed
		if then.filesRead {
			lc.noteFiles(then.badFiles)
		}
		lc.recordReload(e)
		lc.host.event(e.event(then))
		if then.trial != nil && now.trial == nil {
			lc.host.event(terms.Event{
				Kind: "config.unconfirmed", Subject: then.name().String(),
				Detail: fmt.Sprintf("lbd reverts to %s at %s unless the change is confirmed",
					then.shownTrial().Back, formatTime(then.trial.Until)),
			})
		}
	})
	if then.filesDigest != now.filesDigest || then.shared != now.shared {
		notify(lc.filesChanged)
	}
	return built, nil
}

func unbuilt(err error, now running, built []api.BuildResult) error {
	text := fmt.Sprintf("the configuration cannot be applied: %v. %s", strings.TrimRight(err.Error(), "."), unchanged(now.name()))
	return &Error{Kind: Unbuilt, Text: text, Err: err, Workers: built}
}

func (e edit) event(then running) terms.Event {
	kind := "config.applied"
	switch e.kind {
	case revisionEdit:
		kind = "config.replicated"
	case revertEdit:
		kind = "config.reverted"
	}
	return terms.Event{Kind: kind, Subject: then.name().String(), Detail: e.action + " by " + e.By}
}

// rejected records an event for a failed edit. If the edit was a reload, the failure also appears in the status. Other
// edits do not need that, because they always have a client that receives the error.
func (lc *Lifecycle) rejected(e edit, err error) {
	if errors.Is(err, errUnprobed) {
		return // the edit runs again
	}
	if e.kind == revisionEdit {
		// This node has failed to apply a revision from the cluster. The status already shows that; see api.Drift.
		return
	}
	if e.kind == poolsEdit || e.kind == followEdit {
		return // the caller reports the error, because it knows the Go fields or the files
	}
	lc.host.event(terms.Event{Kind: "config.rejected", Subject: e.action, Detail: api.Public(err)})
	if e.kind != reloadEdit || e.DryRun {
		return
	}
	lc.host.doUnlessStopped(func() { lc.reload = lc.failedReload(err) })
}

func (lc *Lifecycle) accepted(e edit) {
	if e.kind == reloadEdit && !e.DryRun {
		lc.host.doUnlessStopped(func() { lc.recordReload(e) })
	}
}

func (lc *Lifecycle) recordReload(e edit) {
	if e.kind == reloadEdit {
		lc.reload = Reload{Time: lc.now(), OK: true}
	}
}
