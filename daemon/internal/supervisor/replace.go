package supervisor

import (
	"bytes"
	"context"
	"path/filepath"
	"slices"

	"github.com/cirque-lb/lb/daemon/internal/listen"
	"github.com/cirque-lb/lb/internal/config"
)

// A Go program can have its configuration compiled in. That configuration refers to the program's functions, so only
// workers of the same build can run it.
//
// An upgrade of such a program therefore replaces the supervisor first. In its first Apply, the new supervisor compares
// its configuration's signature with that of the adopted workers. If they differ, it starts new workers, and the adopted
// ones hand their connections over.
//
// The same comparison also handles a return to the old binary after a failed upgrade, and the start of a different
// binary after a crash.

// mustReplace reports whether u needs new workers, instead of being sent to the running workers. The caller holds mu.
func (sv *Supervisor) mustReplace(u *Update) bool {
	switch old := sv.adopted; {
	case sv.update != old: // this supervisor has configured the running workers
		return false
	case sv.options.ReplaceAdopted, sv.isOneProcess():
		return true
	case old == nil:
		return sv.options.Compiled
	default:
		return signatureOf(old.Document) != signatureOf(u.Document)
	}
}

// signatureOf returns the line that names the build and the functions of a compiled configuration, or "" for a file.
// The rest of the text can change without new workers, as it does when a program sets its pools.
func signatureOf(document []byte) string {
	if !bytes.HasPrefix(document, []byte(config.SignaturePrefix)) {
		return ""
	}
	line, _, _ := bytes.Cut(document, []byte("\n"))
	return string(line)
}

// newOwnSet returns a worker set that runs this supervisor's own binary. The set is for the supervisor's first
// configuration.
func (sv *Supervisor) newOwnSet(c *config.Config) (*workerSet, error) {
	binary := sv.options.Binary
	if sv.options.Compiled || sv.options.ReplaceAdopted {
		binary = "/proc/self/exe" // use the running binary, since the file on disk may have been replaced
	}
	set, err := sv.newSet(binary, c.Workers, c)
	if err == nil {
		set.name = filepath.Base(sv.options.Binary)
	}
	return set, err
}

// applyToNewSet changes the workers and the configuration in one step. After an error, the old workers serve as before.
func (sv *Supervisor) applyToNewSet(ctx context.Context, u Update) (err error) {
	set, err := sv.newOwnSet(u.Config)
	if err != nil {
		return err
	}
	sv.mu.Lock()
	old, slots := sv.current, max(sv.slots, set.slots())
	sv.mu.Unlock()
	var opened []*listen.Group
	defer func() {
		if err != nil {
			sv.killSet(set)
			closeGroups(opened)
			sv.removeSlots()
		}
	}()
	groups, err := sv.addSlots(slots)
	if err != nil {
		return err
	}
	if opened, err = sv.open(u.listeners(), slots); err != nil {
		return err
	}
	if err := sv.startConfigured(ctx, set, slices.Concat(groups, opened), &u); err != nil {
		return err
	}
	if err := sv.persist(opened, u); err != nil {
		return err
	}
	sv.recordConfig(&u)
	if u.FullState != nil {
		u.State = u.FullState()
	}
	var unused []*listen.Group
	err = sv.handOver(ctx, old, set, &u, func() {
		sv.state.set(u.State)
		unused = sv.setUpdate(&u, opened)
	})
	if err != nil {
		return err
	}
	sv.closeUnused(unused)
	sv.note("adopted", "")
	sv.sendEvent(eventOf("workers.upgrade", sv.options.Binary, ""))
	return nil
}

// Outdated returns a channel that receives a value when a worker cannot be restarted, because the program would now
// build another configuration than the running one.
func (sv *Supervisor) Outdated() <-chan struct{} { return sv.outdated }
