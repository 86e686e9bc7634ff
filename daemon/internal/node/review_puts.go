package node

import (
	"bytes"
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/daemon/internal/sharedfiles"
	"github.com/cirque-lb/lb/internal/config"
)

// undonePuts returns a fatal note for each file whose content came from `lbctl config put`, and which the edit would
// return to an earlier content. For example, a deploy may send its stale copy of a block list. A list has no date, so
// only the history can tell an old copy from a new one.
func (lc *Lifecycle) undonePuts(ctx context.Context, now, then running) (all config.Errors) {
	var pending []string
	for _, name := range slices.Sorted(maps.Keys(then.shared.Files())) {
		_, had := now.shared.Files()[name]
		changed := had && !sameFile(name, now.shared, then.shared)
		if changed && !supersedes(now.contents[name], then.contents[name]) { // undoneRenewals reports the others
			pending = append(pending, name)
		}
	}
	if pending == nil {
		return nil
	}
	history := lc.fileHistory(ctx)
	if !slices.ContainsFunc(history, func(c fileChange) bool { return c.isPut }) {
		return nil
	}
	wasPut, isOlder := map[string]bool{}, map[string]bool{}
	for _, change := range history {
		set, err := change.read()
		if err != nil {
			break // older sets are not kept either
		}
		pending = slices.DeleteFunc(pending, func(name string) (decided bool) {
			if !isOlder[name] && sameFile(name, set, now.shared) {
				wasPut[name] = change.isPut // the oldest of these changes has brought the content in use
				return false
			}
			isOlder[name] = true
			if wasPut[name] && sameFile(name, set, then.shared) {
				all = append(all, config.FatalNote(name, staleCopyHint, "it is an old copy, which `lbctl config put` has replaced"))
				return true
			}
			return !wasPut[name]
		})
		if len(pending) == 0 {
			break
		}
	}
	return all
}

// fileChange is an edit that has changed the shared files.
type fileChange struct {
	isPut bool
	read  func() (*sharedfiles.Set, error) // returns the files after the edit
}

// fileHistory returns the edits that have changed the shared files, newest first.
func (lc *Lifecycle) fileHistory(ctx context.Context) (all []fileChange) {
	var lastID string
	add := func(id, action string, read func() (*sharedfiles.Set, error)) {
		if id != lastID {
			all = append(all, fileChange{strings.HasPrefix(action, putAction+" "), read})
		}
		lastID = id
	}
	if lc.isShared() {
		for _, e := range slices.Backward(lc.sharedHistory(ctx)) {
			add(e.Files, e.Action, func() (*sharedfiles.Set, error) { return lc.replica.Files(ctx, e) })
		}
	} else {
		for _, g := range lc.dataDir.List() {
			if r, err := lc.dataDir.Read(g); err == nil {
				add(r.Shared, r.Action, func() (*sharedfiles.Set, error) { return savedFiles(lc.dataDir, r) })
			}
		}
	}
	slices.Reverse(all)
	return all
}

// sameFile reports whether both sets contain a file, with the same content.
func sameFile(name string, a, b *sharedfiles.Set) bool {
	first, inA := a.Files()[name]
	second, inB := b.Files()[name]
	return inA && inB && bytes.Equal(first.Content, second.Content)
}
