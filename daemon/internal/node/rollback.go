package node

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/daemon/internal/sharedconfig"
	"github.com/cirque-lb/lb/internal/api"
)

// Rollback creates a new generation with the objects of an earlier one; "": of the previous
// one. It also ends a pending confirmation, because the request proves that operators can
// still reach the node.
func (lc *Lifecycle) Rollback(ctx context.Context, to string, a api.ChangeOptions) (api.ChangeResult, error) {
	if err := lc.checkEditable(); err != nil {
		return api.ChangeResult{}, err
	}
	if err := lc.joinDocument(ctx); err != nil {
		return api.ChangeResult{}, err
	}
	now := lc.current()
	switch {
	case now.owner == datadir.OwnedFile:
		return api.ChangeResult{}, ownedByFile(now.file)
	case lc.isAlone():
	case now.trial != nil && a.Confirm == 0 && (to == "" || to == now.shownTrial().Back.String()):
		return lc.abandon(ctx, now.shownTrial().Back, a)
	default:
		return lc.rollbackShared(ctx, to, a)
	}
	g, err := lc.previous(now)
	if to != "" {
		g, err = lc.fullyNamed(to)
	}
	if err != nil {
		return api.ChangeResult{}, err
	}
	return lc.change(ctx, edit{action: "rollback to " + g.String(), ChangeOptions: a, confirmable: true, endsTrial: a.Confirm == 0, next: func(now running) (source, error) {
		if now.owner == datadir.OwnedFile {
			return source{}, ownedByFile(now.file)
		}
		earlier, err := lc.objectsOf(now, g)
		return now.source.withDraft(api.Draft{Text: earlier.objects, Name: earlier.edited, Files: undated(earlier.shared.Files())}), err
	}})
}

// abandon ends a trial. The cluster never received the change, so that needs no store.
func (lc *Lifecycle) abandon(ctx context.Context, back Generation, a api.ChangeOptions) (api.ChangeResult, error) {
	return lc.changeHere(ctx, edit{action: "rollback to " + back.String(), ChangeOptions: a, endsTrial: true,
		next: func(now running) (source, error) {
			if now.trial == nil {
				return source{}, fail(Conflict, "", "the change was confirmed or reverted in the meantime")
			}
			return lc.before(now, now.trial.Back)
		}})
}

// rollbackShared restores a revision from the history of the cluster.
func (lc *Lifecycle) rollbackShared(ctx context.Context, to string, a api.ChangeOptions) (api.ChangeResult, error) {
	all, err := lc.replica.History(ctx)
	if err != nil {
		return api.ChangeResult{}, lc.storeError(err)
	}
	i := slices.IndexFunc(all, func(e sharedconfig.Entry) bool {
		return e.Generation.String() == to || to == "" && (e.Sum != all[0].Sum || e.Files != all[0].Files)
	})
	switch {
	case i < 0 && to == "":
		return api.ChangeResult{}, fail(NotFound, historyHint, "no earlier generation had different objects")
	case i < 0:
		return api.ChangeResult{}, fail(NotFound, historyHint+"; use a full name, such as 42@edge-1",
			"there is no generation %q in the history", to)
	case to == "":
		a.Match = cmp.Or(a.Match, all[0].Generation.String()) // or it would also undo an edit that comes first
	}
	text, err := lc.replica.Text(ctx, all[i])
	if err != nil {
		return api.ChangeResult{}, lc.storeError(err)
	}
	files, err := lc.replica.Files(ctx, all[i])
	if err != nil {
		return api.ChangeResult{}, lc.storeError(err)
	}
	name := all[i].Generation.String()
	return lc.change(ctx, edit{action: "rollback to " + name, command: "rollback " + to,
		ChangeOptions: a, confirmable: true, endsTrial: a.Confirm == 0, replaces: true,
		next: func(now running) (source, error) {
			if now.owner == datadir.OwnedFile {
				return source{}, ownedByFile(now.file)
			}
			return now.source.withDraft(api.Draft{Text: text, Name: "generation " + name, Files: undated(files.Files())}), nil
		}})
}

// previous returns the newest generation before the running one that has other objects. It
// skips generations that changed only settings, because a rollback restores objects.
func (lc *Lifecycle) previous(now running) (Generation, error) {
	for _, g := range slices.Backward(lc.dataDir.List()) {
		if g.Compare(now.generation) >= 0 {
			continue
		}
		r, err := lc.dataDir.Read(g)
		if err == nil && (!bytes.Equal(now.source.with(r).objects, now.objects) || r.Shared != "" && r.Shared != now.shared.ID()) {
			return g, nil
		}
	}
	return Generation{}, fail(NotFound, "`lbctl config history` lists the generations", "no generation before %s had different objects", now.generation)
}

// fullyNamed parses the full name of a generation, such as 42@edge-1. It rejects the number
// alone, because other nodes of a cluster create generations with the same number.
func (lc *Lifecycle) fullyNamed(text string) (Generation, error) {
	g, err := lc.named(text)
	if err == nil && g.String() == text {
		return g, nil
	}
	var candidates []string
	for _, g := range lc.dataDir.List() {
		if strings.HasPrefix(g.String(), text+"@") {
			candidates = append(candidates, g.String())
		}
	}
	if candidates == nil {
		return g, err
	}
	return g, fail(Invalid, "`lbctl config rollback "+candidates[0]+"`", "%s is not the full name of a generation; did you mean %s?", text, strings.Join(candidates, ", "))
}
