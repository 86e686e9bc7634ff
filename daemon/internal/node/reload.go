package node

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/words"
)

// After a reload the file is in force, or the reload has failed and changed nothing (docs/decisions/0088).

// Reload reads the file again, for SIGHUP and `lbctl config reload`. If the result has Upgrade, the file is only checked.
// The caller then starts another supervisor, whose State gets ReloadedBy, or Revoke after a failure.
func (lc *Lifecycle) Reload(ctx context.Context, a api.ChangeOptions) (api.ChangeResult, error) {
	return lc.changeHere(ctx, edit{action: reloadAction, ChangeOptions: a, entire: true, next: func(now running) (next source, err error) {
		next = now.source
		next.settings, err = lc.readSettings(now, datadir.OwnedFile) // checkEntire needs the included files
		return next, err
	}})
}

// ReloadBeforeRestart applies those parts of the file that need no new supervisor. Like the start that follows, it
// refuses only what a reload has refused before.
func (lc *Lifecycle) ReloadBeforeRestart(ctx context.Context, a api.ChangeOptions) error {
	_, err := lc.changeHere(ctx, edit{action: reloadAction, ChangeOptions: a, decided: true, next: func(now running) (next source, err error) {
		next = now.source
		next.settings, err = lc.readSettings(now, now.owner)
		if err != nil {
			return next, err
		}
		return next, checkRefused(lc.dataDir, now.settings, next.settings)
	}})
	return err
}

// checkEntire returns an error if a part of the file would have no effect, even in new processes.
func (lc *Lifecycle) checkEntire(then running, inUse Generation) error {
	if keys := restartKeys(lc.booted, then.listed); keys != nil {
		return fail(Rejected, "restart lbd, or undo that change", "%s cannot change while lbd runs. %s", strings.Join(keys, ", "), unchanged(inUse))
	}
	if then.owner != datadir.OwnedDocument {
		return nil
	}
	changes, err := then.ignoredChanges(lc.origin.Filters)
	if err != nil {
		return &Error{Kind: Rejected, Text: refusal(err, inUse), Err: err}
	}
	if changes != nil {
		return fail(Rejected, "run `lbctl config apply -f "+then.file+"` to use it on all nodes, or remove its listeners, routes, pools and services",
			"%s differs from the shared configuration in %s. %s", then.file, words.SomeOf(changes), unchanged(inUse))
	}
	return nil
}

// notInForce says which files on the disk the workers do not get.
func (r running) notInForce() []string {
	lines := fileTroubles(r.badFiles)
	if copies := r.compareDisk(diskCopies{}); len(copies.differing) > 0 {
		lines = append(lines, copies.String()+"; "+diskCopyHint)
	}
	return lines
}

// ignoredChanges returns the paths at which the objects that the file still has differ from the shared configuration. It omits
// their values, because `lbd reload` writes to a log.
func (r running) ignoredChanges(filters map[string]func(config.Node) error) (all []string, err error) {
	if !r.fileHasObjects && !r.fileProtects {
		return nil, nil
	}
	inFile, err := config.Parse(r.settings, config.Options{File: r.file, Filters: filters, Previous: r.listed})
	if err != nil {
		return nil, err
	}
	for _, c := range config.Diff(r.listed, inFile) {
		if protect := kindOf(c.Path) == "protect"; protect && r.fileProtects || !protect && r.fileHasObjects {
			all = append(all, c.Path)
		}
	}
	return all, nil
}

// setting is a key with two values.
type setting struct {
	key         string
	booted, now any
}

func changedKeys(all ...setting) (keys []string) {
	for _, s := range all {
		if !config.Equal(s.booted, s.now) {
			keys = append(keys, s.key)
		}
	}
	return keys
}

// restartKeys returns the changed keys by which a new supervisor would find the state of this one, or lbctl the new supervisor.
func restartKeys(booted, c *config.Config) []string {
	if booted.Node.RunDir != c.Node.RunDir {
		return []string{"node.run_dir"} // the default of admin.socket follows
	}
	return changedKeys(setting{"fastpath.pins", booted.Fastpath.Pins, c.Fastpath.Pins}, setting{"admin.socket", booted.Admin.Socket, c.Admin.Socket})
}

// upgradeKeys returns the keys whose values only new processes can apply.
func (lc *Lifecycle) upgradeKeys(c *config.Config) []string {
	b, node := lc.booted, c.Node
	node.Weight = b.Node.Weight // a new weight needs only a new epoch
	return append(changedKeys(
		setting{"node", b.Node, node},
		setting{"fastpath", b.Fastpath, c.Fastpath},
		setting{"announce.l2", b.Announce.L2, c.Announce.L2},
		setting{"cluster", b.Cluster, c.Cluster},
		setting{"admin", b.Admin, c.Admin},
		setting{"workers.user", b.Workers.User, c.Workers.User},
		setting{"workers.locality", b.Workers.Locality, c.Workers.Locality},
		setting{"cache.memory", b.Cache.Memory, c.Cache.Memory},
		setting{"cache.disk", b.Cache.Disk, c.Cache.Disk},
	), lc.workers.Unapplied(c)...)
}

// checkUpgrade finds most reasons for which new processes would fail, before lbd starts any.
func (lc *Lifecycle) checkUpgrade(ctx context.Context, now, then running) error {
	if _, err := lc.dataDir.Read(now.generation); err != nil {
		return because(err, Unwritable, datadir.WriteHint, "the reload needs new processes, and could not return to generation %s if they fail", now.name())
	}
	return lc.rehearse(ctx, now, then)
}

// SavedGeneration returns the argument of State.Revoke that restores the running settings.
func (lc *Lifecycle) SavedGeneration() Generation { return lc.current().generation }

// ReloadedBy records that this supervisor starts to complete the reload of a user. The caller replaces the workers.
func (s *State) ReloadedBy(user string, force bool) { s.reloadedBy, s.forced = user, force }

// Revoke replaces the settings of the file by those of a saved generation, because new processes have failed with them.
func (s *State) Revoke(back Generation, why error) error {
	r, err := s.dir.Read(back)
	if err != nil {
		return errors.Join(why, err)
	}
	s.source.settings, s.rejected = []byte(r.Settings), why
	s.config, err = s.source.parse(s.origin.Filters, nil)
	return err
}

// reloadProblems reports a file that is not in force.
func (lc *Lifecycle) reloadProblems(now running, settled bool) []api.Problem {
	file := now.file
	switch r := lc.reload; {
	case !r.OK && r.fix != "":
		return []api.Problem{{Subject: "config", Text: "the last reload failed: " + firstLine(r.Text), Do: r.fix + "; then run `lbctl config reload`"}}
	case !r.OK && r.Text != "":
		return []api.Problem{{Subject: "config", Text: fmt.Sprintf("%s has errors, so generation %s stays in use: %s", file, now.name(), firstLine(r.Text)),
			Do: "correct the file (`lbd validate -c " + file + "` shows the lines), then run `lbctl config reload`"}}
	case !settled:
		return nil
	}
	if keys := lc.upgradeKeys(now.listed); keys != nil { // lbd has read the file without a reload, as after a crash
		return []api.Problem{{Subject: "config", Text: fmt.Sprintf("the running processes do not apply %s of %s", strings.Join(keys, ", "), file),
			Do: "run `lbctl config reload`"}}
	}
	return nil
}

// failedReload returns the record of an error of the file.
func (lc *Lifecycle) failedReload(err error) Reload {
	r := Reload{Time: lc.now(), Text: api.Public(err)}
	if e, ok := errors.AsType[*Error](err); ok {
		r.fix = e.Hint
	}
	return r
}

// wholeFile is a draft with its settings.
type wholeFile struct {
	text   []byte
	config *config.Config
}

// splitOwnFile returns a draft with only the objects if it has the settings of this node, as they run or as its file has them.
// Other settings stay in it, so that the parser rejects them. whole is zero in that case.
func (lc *Lifecycle) splitOwnFile(d api.Draft) (objects api.Draft, whole wholeFile, err error) {
	if len(config.Settings(d.Text)) == 0 {
		return d, wholeFile{}, nil
	}
	now := lc.current()
	whole.text, err = config.Expand(d.Name, d.Text, os.LookupEnv)
	onDisk, _ := lc.origin.readFor(datadir.OwnedDocument) // the next reload reports an error
	settings := config.Settings(whole.text)
	if !slices.ContainsFunc([][]byte{now.settings, onDisk}, func(own []byte) bool { return bytes.Equal(config.Settings(own), settings) }) {
		return d, wholeFile{}, nil
	}
	if err == nil { // errors get the lines of the whole file
		whole.config, err = source{owner: datadir.OwnedFile, file: d.Name, settings: whole.text}.parse(lc.origin.Filters, now.listed)
	}
	if err != nil {
		return d, wholeFile{}, &Error{Kind: Rejected, Text: refusal(err, now.name()), Err: err}
	}
	d.Text = config.Objects(whole.text)
	return d, whole, nil
}
