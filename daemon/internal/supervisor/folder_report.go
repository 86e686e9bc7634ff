package supervisor

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/daemon/internal/folders"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/pace"
)

// The supervisor inspects the folders regularly. It cannot wait for failed requests, because a route with a pool
// hides a bad folder, and a readable secret fails nothing.

const (
	maxFolderLines = 10 // problems, and notes, in the status and the log

	// The pause after an inspection is inspectionGap times its length, within these bounds.
	inspectionGap                          = 100
	minInspectionPause, maxInspectionPause = 2 * time.Second, 30 * time.Second

	inspectionWait = 10 * time.Second // see RecheckFolders
)

// folderReport is the result of an inspection.
type folderReport struct {
	problems []api.Problem
	notes    []string
}

// RecheckFolders brings PathProblems up to date. It gives up after 10 s, because a file system may hang.
func (sv *Supervisor) RecheckFolders(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, inspectionWait)
	defer cancel()
	done := make(chan struct{})
	for requests := sv.inspections; ; requests = nil {
		select {
		case requests <- done:
			continue
		case <-done:
		case <-ctx.Done():
		case <-sv.ctx.Done():
		}
		return
	}
}

func (sv *Supervisor) runFolders() {
	for pause := minInspectionPause; ; {
		done := make(chan struct{})
		select {
		case <-pace.After(pause):
		case done = <-sv.inspections:
		case <-sv.ctx.Done():
			return
		}
		began, found := time.Now(), make(chan folderReport, 1)
		go func() { found <- sv.inspectFolders() }() // Close does not wait for it, because a file system may hang
		select {
		case r := <-found:
			sv.setFolderReport(r)
			close(done)
		case <-sv.ctx.Done():
			return
		}
		pause = min(max(inspectionGap*time.Since(began), minInspectionPause), maxInspectionPause)
	}
}

func (sv *Supervisor) inspectFolders() (r folderReport) {
	sv.mu.Lock()
	u, set := sv.update, sv.current
	sv.mu.Unlock()
	if u == nil || u.Config == nil {
		return r
	}
	c, workers := u.Config, sv.workers(set)
	as, _ := sv.runningUser() // starting a worker will report any error
	found := folders.Check(c, as, func(dir string) bool { return sv.isDenied(set, dir) })
	for _, p := range found[:min(len(found), maxFolderLines)] {
		e := c.Conceal(config.Errors{p.Err})[0]
		r.problems = append(r.problems, api.Problem{Subject: "folders", Text: e.Message, Do: e.Hint})
	}
	var trees []string
	for _, w := range workers {
		trees = append(trees, w.record.Trees...)
	}
	r.notes = folders.SecretNotes(c, trees, as)
	if n := len(r.notes); n > maxFolderLines {
		r.notes = append(r.notes[:maxFolderLines], fmt.Sprintf("workers can read %d secrets in all; `lbd validate` lists them", n))
	}
	return r
}

// isDenied reports whether a worker of the set lacks the permission to open a directory. Only the worker can tell,
// because it loses a top-level directory that is replaced or mounted.
func (sv *Supervisor) isDenied(set *workerSet, dir string) bool {
	return slices.ContainsFunc(sv.connected(), func(w *worker) (denied bool) {
		if w.set != set || sv.isUnresponsive(w) {
			return false
		}
		_, err := w.conn.Quick(sv.ctx, control.OpDenied, dir, nil, &denied)
		return err == nil && denied
	})
}

func (sv *Supervisor) setFolderReport(r folderReport) {
	sv.mu.Lock()
	before := sv.folderReport
	sv.folderReport = r
	sv.mu.Unlock()
	for _, p := range r.problems {
		if !slices.ContainsFunc(before.problems, func(old api.Problem) bool { return old.Text == p.Text }) {
			sv.options.Log.Error(p.Text, "fix", p.Do)
			wake(sv.changed)
		}
	}
	if len(r.problems) < len(before.problems) || !slices.Equal(r.notes, before.notes) {
		wake(sv.changed)
	}
}
