package node

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/canary"
	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/daemon/internal/registered"
	"github.com/cirque-lb/lb/daemon/internal/sharedfiles"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
)

// BackupOverrides are the operator overrides that a backup includes. A backup leaves out node drains, and backend
// overrides that apply to only one node, because a new host does not need them.
type BackupOverrides struct {
	Backends  map[terms.BackendID]state.Admin `json:"backends,omitempty"`
	Listeners map[string]time.Time            `json:"listeners,omitempty"` // when each listener's drain began
	Canaries  map[string]canary.Decision      `json:"canaries,omitempty"`
}

// CheckBackup rejects a backup taken on a witness. A witness has no listeners, so restoring its backup would close the
// listeners on all nodes.
func (lc *Lifecycle) CheckBackup() error {
	if lc.replica != nil && lc.current().isWitness() {
		return onWitness(Conflict)
	}
	return nil
}

// BackupObjects returns the text of the running listeners, routes, pools and services, together with the files that
// they refer to and the registered backends. The text may come
// from the configuration file or from the shared configuration.
func (lc *Lifecycle) BackupObjects() api.Draft {
	now := lc.current()
	d := api.Draft{Text: now.objects, Files: now.shareable(), Registered: now.registered.Backends}
	if now.owner == datadir.OwnedFile {
		d.Text = config.Objects(now.settings)
	}
	return d
}

// RestoreObjects installs a result of BackupObjects as the shared configuration, even if the configuration file also
// defines objects. It adds the registered backends that are missing, and removes none.
func (lc *Lifecycle) RestoreObjects(ctx context.Context, d api.Draft, a api.ChangeOptions) (api.ChangeResult, error) {
	d.Name, d.Text = "the backup", config.Migrate(d.Text)
	done, err := lc.change(ctx,
		edit{kind: restoreEdit, action: "restore", command: commandWith("restore "+string(d.Text), d.Files), ChangeOptions: a,
			next:     func(now running) (source, error) { return now.source.withDraft(d), nil },
			register: func(now running) (registered.List, error) { return now.registered.WithMissing(d.Registered), nil }})
	if err == nil && !a.DryRun {
		done.Followed = lc.followAdded(ctx, nil, slices.Values([]*sharedfiles.Set{}))
	}
	return done, err
}

// BackupOverrides returns the overrides of this node.
func (n *Node) BackupOverrides() BackupOverrides {
	o := n.snapshot.Load().Overrides
	return BackupOverrides{n.backends.State().Shared(), maps.Clone(o.Listeners), n.canaries.State().Decisions}
}

// RestoreOverrides replaces the listener drains on this node and the backend overrides on all nodes. A canary decision
// that is newer than the backup is kept.
func (n *Node) RestoreOverrides(ctx context.Context, from BackupOverrides, a api.ChangeOptions) error {
	for id, o := range from.Backends {
		if o.Weight != nil && (*o.Weight < 0 || *o.Weight > api.MaxWeight) {
			return fail(Invalid, "", "the backup has the weight %d for %s, but the maximum is %d", *o.Weight, id, api.MaxWeight)
		}
	}
	err := n.saveOverrides(ctx, a, func(now *Snapshot) (datadir.Overrides, error) {
		return datadir.Overrides{Listeners: from.Listeners, DrainSince: now.Overrides.DrainSince}, nil
	}, terms.Event{Kind: "node.restore", Subject: n.booted.Node.Name, Detail: "overrides of a backup, by " + a.By})
	if err != nil && !errors.Is(err, datadir.ErrHanging) || a.DryRun {
		return err
	}
	// Any error at this point means that the write to disk is hanging. The listener drains have taken effect anyway, so
	// restore the other overrides too, and report the error at the end.
	unsaved := err
	n.canaries.Update(func(set *canary.Set) { set.Merge(from.Canaries, n.opts.Now()) })
	receipt, err := n.backends.Restore(from.Backends, a.By)
	if err != nil {
		return n.unsavedOverride(err)
	}
	if unsaved != nil {
		return unsaved
	}
	return n.awaitNodes(ctx, receipt, "")
}
