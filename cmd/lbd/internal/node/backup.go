package node

import (
	"bytes"
	"context"
	"maps"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/cmd/lbd/internal/canary"
	"github.com/cirque-lb/lb/cmd/lbd/internal/store"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/state"
)

// BackupOverrides are the operator overrides that a backup has. The drain of a node is not among
// them, because a new host does not need it.
type BackupOverrides struct {
	Backends  map[lb.BackendID]state.Admin `json:"backends,omitempty"`
	Listeners map[string]time.Time         `json:"listeners,omitempty"` // start of the drain
	Canaries  map[string]canary.Decision   `json:"canaries,omitempty"`
}

// BackupObjects returns the text of the running objects, whether the file or a document owns them.
func (n *Node) BackupObjects() string {
	now := n.snapshot.Load().running
	if now.owner == store.OwnedDocument {
		return string(now.objects)
	}
	return string(config.Objects(now.settings))
}

// RestoreObjects makes a text from a backup the document, also if the file has objects. If the
// cluster has the same text already, the node follows that document.
func (n *Node) RestoreObjects(ctx context.Context, text string, a api.ChangeOptions) (api.ChangeResult, error) {
	return n.change(ctx, edit{action: "restore", ChangeOptions: a, next: func(now running) (source, error) {
		next := now.source
		if now.owner != store.OwnedDocument {
			next.edition = state.Edition{}
		}
		next.owner, next.objects, next.edited = store.OwnedDocument, []byte(text), "the backup"
		if n.o.Cluster != nil {
			if d, ok := n.o.Cluster.Document(); ok && bytes.Equal(d.Text, next.objects) {
				next.edited, next.edition = "document "+d.Generation.String(), d.Edition
			}
		}
		return next, nil
	}})
}

// BackupOverrides returns the overrides of this node.
func (n *Node) BackupOverrides() BackupOverrides {
	o := n.snapshot.Load().Overrides
	return BackupOverrides{maps.Clone(o.Backends), maps.Clone(o.Listeners), n.canaries.State().Decisions}
}

// RestoreOverrides replaces the overrides of this node, except the drain of the node. Canaries keep
// decisions that are newer than the backup.
func (n *Node) RestoreOverrides(ctx context.Context, from BackupOverrides, a api.ChangeOptions) error {
	if len(from.Backends) > maxOverrides {
		return fail(Invalid, "", "the backup has overrides of %d backends, at most %d are possible", len(from.Backends), maxOverrides)
	}
	if !a.DryRun && len(from.Canaries) > 0 {
		n.canaries.Update(func(set *canary.Set) { set.Merge(from.Canaries, n.o.Now()) })
	}
	return n.changeOverrides(ctx, a, func(now *Snapshot) (store.Overrides, error) {
		return store.Overrides{Backends: from.Backends, Listeners: from.Listeners, DrainSince: now.Overrides.DrainSince}, nil
	}, lb.Event{Kind: "node.restore", Subject: n.booted.Node.Name, Detail: "overrides of a backup, by " + a.By})
}
