package node

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/daemon/internal/registered"
	"github.com/cirque-lb/lb/daemon/internal/sharedconfig"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/terms"
)

// ownedByFile returns the error for an attempt to edit objects that the configuration file owns.
func ownedByFile(file string) error {
	return fail(OwnedByFile,
		"either edit that file and run `lbctl config reload`, on every node; or run `lbctl config adopt` once, "+
			"after which lbctl changes all nodes together",
		"listeners, routes, pools and services are configured in %s", file)
}

// readSettings rereads the configuration file. owner says who will own the objects afterwards.
func (lc *Lifecycle) readSettings(now running, owner datadir.Owner) ([]byte, error) {
	if now.compiled {
		return now.settings, nil // unlike Origin.Compiled, it has the pools that the program has set
	}
	text, err := lc.origin.readFor(owner)
	if err != nil {
		return nil, &Error{
			Kind: Rejected, Text: fmt.Sprintf("%v. %s", strings.TrimRight(err.Error(), "\n"), unchanged(now.name())), Err: err,
		}
	}
	if err := NotBlank(now.file, text); err != nil && !bytes.Equal(text, now.settings) {
		return nil, &Error{Kind: Rejected, Text: fmt.Sprintf("%v. %s", err, unchanged(now.name()))}
	}
	return text, nil
}

// NotBlank rejects an empty file. An empty file is rarely intended, and usually means that a write has failed.
func NotBlank(file string, text []byte) error {
	if len(bytes.TrimSpace(text)) > 0 {
		return nil
	}
	return fmt.Errorf("%s is empty; write `listeners: {}` if that is intended", file)
}

// LooksTruncated reports whether a configuration has neither listeners nor services, not even an explicit empty list.
func LooksTruncated(c *config.Config) bool { return c.Listeners == nil && c.Services == nil }

// Apply replaces the objects of the shared configuration.
func (lc *Lifecycle) Apply(ctx context.Context, d api.Draft, a api.ChangeOptions) (api.ChangeResult, error) {
	d, whole, err := lc.splitOwnFile(d)
	if err != nil {
		return api.ChangeResult{}, err
	}
	var outdated config.Errors
	before := lc.current().shared
	done, err := lc.change(ctx,
		edit{kind: applyEdit, action: "apply", command: commandWith("apply "+string(d.Text), d.Files), ChangeOptions: a,
			next: func(now running) (source, error) {
				if now.owner == datadir.OwnedFile {
					return source{}, ownedByFile(now.file)
				}
				draft, notes := now.withoutOutdated(d)
				next := now.source.withDraft(draft)
				next.onlySent, next.asWritten = true, whole.config
				outdated, before = notes, now.shared
				return next, nil
			}})
	if err == nil && !a.DryRun {
		done.Followed = lc.followAdded(ctx, before, lc.setsBefore)
	}
	done.Notes = append(done.Notes, outdated...)
	return done, err
}

// withDraft returns a copy of s whose shared configuration is replaced by the draft's text and files.
func (s source) withDraft(d api.Draft) source {
	if s.owner == datadir.OwnedShared && config.SameFiles(s.objects, d.Text) {
		d.Text = s.objects // the same commit from another workspace is no change
	}
	s.owner, s.objects, s.edited = datadir.OwnedShared, d.Text, d.Name
	return s.withSent(d.Files)
}

// Diff returns the changes that Apply, or a reload of this text, would make.
func (lc *Lifecycle) Diff(ctx context.Context, d api.Draft) (api.ChangeResult, error) {
	done, err := lc.changeHere(ctx, edit{kind: diffEdit, action: "diff",
		ChangeOptions: api.ChangeOptions{DryRun: true, Force: true}, next: func(now running) (source, error) {
			next := now.source
			if now.owner == datadir.OwnedFile {
				next.file, next.settings = d.Name, d.Text
				return next, nil
			}
			objects, whole, err := lc.splitOwnFile(d)
			if whole.text != nil {
				next.settings = whole.text
			}
			objects, _ = now.withoutOutdated(objects)
			next = next.withDraft(objects)
			next.onlySent, next.asWritten = true, whole.config
			return next, err
		}})
	return api.ChangeResult{
		Generation: lc.current().name(), Changed: len(done.Changes) > 0, DryRun: true,
		Changes: done.Changes, Notes: done.Notes, Fatal: done.Fatal, Upgrade: done.Upgrade,
	}, err
}

// Adopt moves the objects from the file to the shared configuration in data_dir, on all nodes of a cluster. If the
// cluster already has a shared configuration, the nodes use the existing one instead.
func (lc *Lifecycle) Adopt(ctx context.Context, a api.ChangeOptions) (api.ChangeResult, error) {
	if err := lc.checkAdoption(); err != nil { // check early, before a store is created
		return api.ChangeResult{}, err
	}
	var supplied map[string]api.File // nil unless this node's objects become the shared configuration
	e := edit{kind: adoptEdit, action: "adopt", ChangeOptions: a, next: func(now running) (source, error) {
		supplied = nil
		if now.owner == datadir.OwnedShared {
			return now.source, nil
		}
		supplied = now.shareable()
		return now.source.withDraft(api.Draft{Text: config.Objects(now.settings), Name: now.edited, Files: supplied}), lc.checkAdoption()
	}}
	done, err := lc.change(ctx, e)
	if err != nil {
		return done, err
	}
	if supplied != nil && !a.DryRun {
		lc.followOnly(ctx, supplied)
	}
	now, followed := lc.current(), lc.following.current().with(supplied)
	others := maps.Clone(now.shared.Files())
	maps.DeleteFunc(others, func(name string, _ api.File) bool { return followed[name] != "" })
	done.Followed, done.Unfollowed = slices.Sorted(maps.Keys(followed)), now.putArguments(others)
	return done, nil
}

// checkAdoption refuses to adopt a file without listeners or services, as on a witness or a new node. Adopting such a
// file would close the listeners on all other nodes.
func (lc *Lifecycle) checkAdoption() error {
	s := lc.host.Snapshot()
	if s.running.owner != datadir.OwnedFile || s.running.listens() || lc.peerHoldsSharedConfig() {
		return nil
	}
	for _, p := range s.Peers {
		if p.State != api.PeerLeft && s.ConfigStatuses[p.Name].Listens {
			return fail(Conflict, "run `lbctl config adopt` on "+p.Name,
				"%s has neither listeners nor services, so adopting it would remove those of %s", s.running.file, p.Name)
		}
	}
	return nil
}

func (r running) listens() bool { return len(r.listed.Listeners)+len(r.listed.Services) > 0 }

func (lc *Lifecycle) peerHoldsSharedConfig() bool {
	return slices.ContainsFunc(lc.documentPeers(), func(p sharedconfig.Peer) bool { return p.Holds })
}

// Release makes the configuration file own the objects again, using the file's current text. Any change that exists
// only in the shared configuration is lost in a release. Release therefore fails if the file differs from the running
// configuration, unless discard is set.
func (lc *Lifecycle) Release(ctx context.Context, discard bool, a api.ChangeOptions) (api.ChangeResult, error) {
	e := edit{kind: releaseEdit, action: "release", ChangeOptions: a, mustMatch: !discard, next: func(now running) (source, error) {
		if now.owner == datadir.OwnedFile {
			return now.source, nil
		}
		next := source{owner: datadir.OwnedFile, file: now.file, released: now.revision.Generation.Counter}
		var err error
		next.settings, err = lc.readSettings(now, datadir.OwnedFile)
		return next, err
	}}
	done, err := lc.changeHere(ctx, e)
	if err == nil && !a.DryRun {
		lc.followOnly(ctx, nil)
	}
	return done, err
}

// EditBackend changes one backend in the text of the shared configuration, or in the file of a single node. It preserves
// the rest of the text. A registered backend is no part of that text; see config_registered.go.
func (lc *Lifecycle) EditBackend(ctx context.Context, b api.BackendEdit, a api.ChangeOptions) (api.ChangeResult, error) {
	e := edit{kind: backendEdit, action: fmt.Sprintf("backend %s %s", b.Action, b.ID), ChangeOptions: a}
	if err := lc.host.AwaitServing(ctx); err != nil {
		return api.ChangeResult{}, err
	}
	now := lc.current()
	if now.isRegistration(b) {
		return lc.editRegistered(ctx, b, e)
	}
	// A backend that is registered as well would stay in its pool.
	if _, exists := now.registered.Find(b.ID); exists && b.Action == "remove" {
		e.register = func(now running) (registered.List, error) { return now.registered.Without(b.ID, lc.author(e)), nil }
	}
	if lc.editsOwnFile() {
		return lc.editFile(ctx, b, e)
	}
	command, _ := json.Marshal(b) // these field types cannot fail to marshal
	e.command = string(command)
	e.next = func(now running) (next source, err error) {
		if now.owner == datadir.OwnedFile {
			return source{}, ownedByFile(now.file)
		}
		if !lc.isAlone() && inEffect(now, b) {
			// Succeed without a change, so that a client can safely repeat a command whose response it never
			// received.
			return now.source, nil
		}
		next = now.source
		next.objects, err = editedDocument(now, now.objects, b)
		return next, err
	}
	return lc.change(ctx, e)
}

// inEffect reports whether the edit b would change nothing, because the backend to add is already listed, or the
// backend to remove is already gone.
func inEffect(now running, b api.BackendEdit) bool {
	pool := now.config.Pool(b.ID.Pool)
	if pool == nil {
		return false
	}
	old := entry(now, b.ID)
	if old == nil {
		return b.Action == "remove"
	}
	return b.Action == "add" && isListed(old) && (b.Weight == nil || *b.Weight == old.Weight) &&
		(b.Backup == nil || *b.Backup == old.Backup)
}

// editedDocument applies b to doc, which is a text with the pool of the running configuration.
func editedDocument(now running, doc []byte, b api.BackendEdit) ([]byte, error) {
	pool := now.config.Pool(b.ID.Pool)
	if pool == nil {
		return nil, fail(NotFound, "`lbctl pool list` lists the pools", "there is no pool %q", b.ID.Pool)
	}
	old := entry(now, b.ID)
	switch {
	case b.Action == "add" && old != nil && isListed(old):
		return nil, fail(Conflict, "change it with `lbctl backend set`", "pool %s already has the backend %s", b.ID.Pool, b.ID.Address)
	case b.Action != "add" && old == nil:
		return nil, noBackend(b.ID)
	case b.Action != "add" && old.Name != "":
		return nil, fail(Conflict, "repeat the command with "+b.ID.Pool+"/"+old.Name, "backend %s is configured by its name", b.ID)
	case b.Action != "add" && old.Registered:
		return nil, fail(Conflict, "repeat the command", "backend %s has just left the configuration, but is still registered", b.ID)
	case b.Action != "add" && old.Found:
		return nil, discoveredOnly(pool, b.ID)
	}
	then := config.Backend{Address: b.ID.Address, Weight: 1}
	if old != nil && isListed(old) {
		then = *old
	}
	if b.Weight != nil {
		then.Weight = *b.Weight
	}
	if b.Backup != nil {
		then.Backup = *b.Backup
	}
	var text []byte
	var err error
	switch b.Action {
	case "add":
		text, err = config.AddBackend(doc, b.ID.Pool, then)
	case "set":
		text, err = config.SetBackend(doc, b.ID.Pool, then)
	case "remove":
		text, err = config.RemoveBackend(doc, b.ID.Pool, b.ID.Address)
	default:
		return nil, fail(Invalid, "use add, set or remove", "unknown action %q for a backend", b.Action)
	}
	if err != nil {
		hint := "edit the text: `lbctl config show > f`, then `lbctl config apply -f f`"
		if now.owner == datadir.OwnedFile {
			hint = "edit the file, and run `lbctl config reload`"
		}
		return nil, because(err, Invalid, hint, "%s backend %s", b.Action, b.ID)
	}
	return text, nil
}

// entry looks up a backend by its address or its configured host name, and returns nil if there is none. The pool must
// exist.
func entry(now running, id terms.BackendID) *config.Backend {
	if listsName(now.config, id) {
		return backend(now.listed.Pool(id.Pool), id.Address)
	}
	return backend(now.config.Pool(id.Pool), id.Address)
}

// isListed reports whether the configuration lists b by address, as opposed to a discovered or resolved backend.
func isListed(b *config.Backend) bool { return !b.Found && b.Name == "" }

func backend(p *config.Pool, address string) *config.Backend {
	for _, b := range p.Backends {
		if b.Address == address {
			return b
		}
	}
	return nil
}

func discoveredOnly(p *config.Pool, id terms.BackendID) error {
	return fail(Conflict, "change it at its source, or use `lbctl backend drain` or `lbctl backend set --override-weight`",
		"backend %s is not configured; it was discovered by %s", id, p.Discover)
}

func noBackend(id terms.BackendID) error {
	return fail(NotFound, "`lbctl backend list` lists the backends as POOL/ADDRESS", "there is no backend %s", id)
}
