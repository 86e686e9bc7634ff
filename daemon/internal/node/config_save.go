package node

import (
	"context"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
)

// save makes a record the current generation in data_dir. r is the configuration that it describes.
func (lc *Lifecycle) save(record datadir.Record, r running) error {
	if err := lc.dataDir.Commit(record, r.trial); err != nil {
		return err
	}
	lc.unsaved.Store(nil)
	if r.superseded {
		return nil
	}
	return lc.dataDir.ClearOutdated()
}

// saveOrPostpone is save for a configuration that runs even if it cannot be saved. retrySave then tries again.
func (lc *Lifecycle) saveOrPostpone(record datadir.Record, r running) error {
	err := lc.save(record, r)
	if err == nil {
		return nil
	}
	lc.unsaved.Store(&record)
	if r.shared.ID() != lc.current().shared.ID() {
		_ = lc.dataDir.MarkOutdated() // the status already reports the disk
	}
	return err
}

// retrySave saves the running generation and the registered backends, if that has failed before.
func (lc *Lifecycle) retrySave(ctx context.Context) {
	if lc.unsaved.Load() == nil && lc.unsavedRegistered.Load() == nil || lc.changes.acquire(ctx) != nil {
		return
	}
	defer lc.changes.release()
	if lc.unsavedRegistered.Load() != nil && lc.saveRegistered(lc.current().registered) == nil {
		lc.host.Wake()
	}
	if record := lc.unsaved.Load(); record != nil && lc.save(*record, lc.current()) == nil {
		lc.host.doUnlessStopped(func() { lc.saveErr = nil })
	}
}
