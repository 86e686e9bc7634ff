package node

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/cirque-lb/lb/cmd/lbd/internal/store"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/internal/api"
)

// Rollback creates a new generation with the objects of an earlier one; "": of the previous
// one. It also ends a pending confirmation, because the request proves that operators can
// still reach the node.
func (n *Node) Rollback(ctx context.Context, to string, a api.ChangeOptions) (api.ChangeResult, error) {
	now := n.snapshot.Load().running
	if now.owner == store.OwnedFile {
		return api.ChangeResult{}, ownedByFile(now.file)
	}
	g, err := n.previous(now)
	if to != "" {
		g, err = n.fullyNamed(to)
	}
	if err != nil {
		return api.ChangeResult{}, err
	}
	return n.change(ctx, edit{action: "rollback to " + g.String(), ChangeOptions: a, confirmable: true, endsTrial: a.Confirm == 0, next: func(now running) (source, error) {
		if now.owner == store.OwnedFile {
			return source{}, ownedByFile(now.file)
		}
		return n.objectsOf(now, g)
	}})
}

// previous returns the newest generation before the running one that has other objects. It
// skips generations that changed only settings, because a rollback restores objects, and
// edits that a concurrent edit on another node replaced.
func (n *Node) previous(now running) (Generation, error) {
	for _, g := range slices.Backward(n.store.List()) {
		if g.Compare(now.generation) >= 0 {
			continue
		}
		r, err := n.store.Read(g)
		if err == nil && r.Lost.IsZero() && !bytes.Equal(now.source.with(r).objects, now.objects) {
			return g, nil
		}
	}
	return Generation{}, fail(NotFound, "`lbctl config history` lists the generations", "no generation before %s had different objects", now.generation)
}

// fullyNamed parses the full name of a generation, such as 42@edge-1. It rejects the number
// alone, because other nodes of a cluster create generations with the same number.
func (n *Node) fullyNamed(text string) (Generation, error) {
	g, err := n.named(text)
	if err == nil && g.String() == text {
		return g, nil
	}
	var candidates []string
	for _, g := range n.store.List() {
		if strings.HasPrefix(g.String(), text+"@") {
			candidates = append(candidates, g.String())
		}
	}
	if candidates == nil {
		return g, err
	}
	return g, fail(Invalid, "`lbctl config rollback "+candidates[0]+"`", "%s is not the full name of a generation; did you mean %s?", text, strings.Join(candidates, ", "))
}

// fileUnused returns the warning for changes to objects in the file while a document owns
// the objects.
func fileUnused(file string) string {
	return fmt.Sprintf("listeners, routes, pools and services are configured with lbctl: changes to them in %s have no effect, only changes to the other settings", file)
}

// UnusedObjects returns a warning if the objects in a configuration file have no effect,
// because `lbctl config adopt` moved them to the document in data_dir. It returns "" if they
// have an effect, or if data_dir cannot be read. It writes nothing.
func UnusedObjects(file string, c *config.Config) string {
	if (store.Store{Dir: c.Node.DataDir}).CurrentOwner() != store.OwnedDocument {
		return ""
	}
	return fileUnused(file) + "; use `lbctl config apply`, or `lbctl config release` to configure them in the file again"
}
