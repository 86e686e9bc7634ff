package supervisor

import (
	"slices"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/daemon/internal/folders"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/pace"
)

const (
	maxBadFolders = 10 // in the status and the log
	inspectionGap = 20 // times the length of an inspection; clients can provoke them
)

// folderRepair belongs to runFolders.
type folderRepair struct {
	update     *Update
	policy     folders.Policy
	failures   uint64
	isPending  bool // something is still wrong
	restsUntil time.Time
}

// RecheckFolders has the folders inspected soon, even if the configuration is the same.
func (sv *Supervisor) RecheckFolders() { wake(sv.reloaded) }

func (sv *Supervisor) runFolders() {
	var r folderRepair
	for {
		select {
		case <-pace.After(repairInterval):
		case <-sv.reloaded:
			r = folderRepair{isPending: true}
		case <-sv.ctx.Done():
			return
		}
		sv.mu.Lock()
		u, set, failures := sv.update, sv.current, sv.folderFailures()
		sv.mu.Unlock()
		if u != nil && u.Config != nil && r.isDue(u, failures) {
			sv.repairFolders(&r, set)
		}
	}
}

// folderFailures counts the failed requests in the workers' last reports. The caller holds mu.
func (sv *Supervisor) folderFailures() (n uint64) {
	for _, w := range sv.allWorkers() {
		for _, f := range w.stats.Failures {
			if f.Reason == lb.FolderError {
				n += f.Count
			}
		}
	}
	return n
}

func (r *folderRepair) isDue(u *Update, failures uint64) bool {
	if u != r.update {
		policy := folders.NewPolicy(u.Config)
		r.isPending = r.isPending || !r.policy.Includes(policy)
		r.update, r.policy = u, policy
	}
	r.isPending, r.failures = r.isPending || failures != r.failures, failures
	return r.isPending && time.Now().After(r.restsUntil)
}

func (sv *Supervisor) repairFolders(r *folderRepair, set *workerSet) {
	var grant folders.Grant
	began, policy, c, found := time.Now(), r.policy, r.update.Config, make(chan []api.Problem, 1)
	go func() { // Close does not wait for it, because a file system may hang
		grant = policy.Grant(nil)
		found <- folderProblems(c)
	}()
	var problems []api.Problem
	select {
	case problems = <-found:
	case <-sv.ctx.Done():
		return
	}
	r.restsUntil = time.Now().Add(min(inspectionGap*time.Since(began), time.Minute))
	if slices.ContainsFunc(sv.workers(set), func(w *worker) bool { return !grant.Fits(w.record.Grant) }) {
		problems = append(problems, api.Problem{Subject: "folders",
			Text: "a deploy has replaced or left a tree that the workers may read", Do: "run `lbctl upgrade`"})
	}
	r.isPending = problems != nil
	sv.setBadFolders(problems)
}

func folderProblems(c *config.Config) (all []api.Problem) {
	found := CheckFolders(c)
	for _, p := range found[:min(len(found), maxBadFolders)] {
		e := c.Conceal(config.Errors{p.Err})[0]
		all = append(all, api.Problem{Subject: "folders", Text: e.Message, Do: e.Hint})
	}
	return all
}

func (sv *Supervisor) setBadFolders(problems []api.Problem) {
	sv.mu.Lock()
	before := sv.badFolders
	sv.badFolders = problems
	sv.mu.Unlock()
	for _, p := range problems {
		if !slices.ContainsFunc(before, func(old api.Problem) bool { return old.Text == p.Text }) {
			sv.options.Log.Error(p.Text, "fix", p.Do)
			wake(sv.changed)
		}
	}
	if len(problems) < len(before) {
		wake(sv.changed)
	}
}
