package supervisor

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/cirque-lb/lb/daemon/internal/folders"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/pace"
	"github.com/cirque-lb/lb/internal/privilege"
)

// A worker's permissions to read folders are fixed when the worker starts. If a new configuration or a deploy
// introduces a folder that the workers cannot read, the supervisor therefore replaces the workers, as in an upgrade to
// the same binary.

const (
	surveyEvery = 2 * time.Second
	surveyShare = 50 // runFolders aims to spend at most 1/surveyShare of its time checking folders
	// renewEvery is the minimum time between worker replacements caused by a moved folder. It gives the workers from
	// the previous replacement time to drain.
	renewEvery = 30 * time.Second
)

// folderState is guarded by Supervisor.mu.
type folderState struct {
	grants   []folders.Grant // the folders that workers started from now on may read
	problems []api.Problem
}

// SurveyFolders inspects the folders in p as workers would see them, given the value of workers.user.
func SurveyFolders(p *folders.Policy, user string) folders.Survey {
	var as *privilege.User
	if p != nil {
		as, _, _ = workerUser(user, privilege.StoreUser()) // starting a worker will report any error
	}
	return p.Survey(as)
}

// admitFolders checks the folders in u, and makes sure that the workers can read those folders before u is applied.
// Only the folders that u adds have to be readable, because an existing folder that has vanished must not prevent a
// start or a certificate renewal.
func (sv *Supervisor) admitFolders(ctx context.Context, u, last *Update) error {
	u.folders = folders.NewPolicy(u.Config, u.File)
	s := SurveyFolders(u.folders, u.Config.Workers.User)
	var errs config.Errors
	for _, p := range s.Problems {
		serves := func(r *config.Route) bool { return r.Files != nil && r.Files.Root == p.Root }
		isAdded := last != nil && last != sv.Adopted() && !slices.ContainsFunc(last.Config.Routes, serves)
		if p.IsSecret || isAdded {
			errs = append(errs, p.Err)
		}
	}
	if errs != nil {
		return errs
	}
	if u.Rehearsal {
		return nil
	}
	sv.mu.Lock()
	getsNewWorkers := sv.mustReplace(u)
	sv.mu.Unlock()
	fit := getsNewWorkers || sv.workersFit(s)
	if !fit && last != nil && last.Config != nil {
		// Let the new workers read the previous configuration's folders too, because they serve that configuration
		// until u is committed.
		before := SurveyFolders(folders.NewPolicy(last.Config, last.File), u.Config.Workers.User)
		s.Grants = append(s.Grants, s.Safe(before.Grants)...)
	}
	sv.useSurvey(s)
	// Replacement workers would start with the previous configuration. If there is none, keep the adopted workers for
	// now, and let runFolders replace them later.
	if fit || last == nil {
		return nil
	}
	return sv.renewWorkers(ctx)
}

func (sv *Supervisor) workersFit(s folders.Survey) bool {
	sv.mu.Lock()
	set := sv.current
	sv.mu.Unlock()
	return !slices.ContainsFunc(sv.workers(set), func(w *worker) bool { return !s.Fits(w.record.Folders) })
}

// renewWorkers replaces the workers with new ones that run the same binary. The caller has called beginChange.
func (sv *Supervisor) renewWorkers(ctx context.Context) error {
	sv.mu.Lock()
	binary := "/proc/self/fd/" + strconv.Itoa(int(sv.current.binary.Fd()))
	sv.mu.Unlock()
	title := binaryName(binary)
	if err := sv.upgrade(ctx, binary); err != nil {
		sv.sendEvent(eventOf("workers.upgrade-failed", title, api.Public(err)))
		return fmt.Errorf("start workers that can read the folders: %w", err)
	}
	sv.sendEvent(eventOf("workers.upgrade", title, "the folders of the routes need other permissions"))
	return nil
}

func (sv *Supervisor) useSurvey(s folders.Survey, problems ...api.Problem) {
	const maxProblems = 10
	for _, p := range s.Problems[:min(len(s.Problems), maxProblems)] {
		problems = append(problems, api.Problem{Subject: "files", Text: p.Err.Message, Do: p.Err.Hint})
	}
	sv.mu.Lock()
	before := sv.folders.problems
	sv.folders = folderState{s.Grants, problems}
	sv.mu.Unlock()
	if slices.EqualFunc(problems, before, func(a, b api.Problem) bool { return a.Text == b.Text }) {
		return
	}
	for _, p := range problems {
		sv.options.Log.Error(p.Text, "fix", p.Do)
	}
	wake(sv.changed)
}

// PathProblems reports route folders that the workers cannot serve, and an access log that cannot be written.
func (sv *Supervisor) PathProblems() []api.Problem {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	if sv.accessErr == nil {
		return sv.folders.problems
	}
	return append(slices.Clone(sv.folders.problems), api.Problem{Subject: "access log", Text: "is not written: " + sv.accessErr.Error(),
		Do: "create its directory or correct the permissions, then send USR1 to lbd"})
}

// runFolders periodically surveys the folders, to notice when a deploy moves a folder. Close does not wait for
// runFolders, because a file system may hang.
func (sv *Supervisor) runFolders() {
	var renewed time.Time
	for pause := surveyEvery; ; {
		select {
		case <-pace.After(pause):
		case <-sv.ctx.Done():
			return
		}
		sv.mu.Lock()
		u, isIdle := sv.update, sv.folders.problems == nil && sv.folders.grants == nil
		sv.mu.Unlock()
		if u == nil || u.folders == nil && isIdle {
			continue
		}
		began := time.Now()
		s := SurveyFolders(u.folders, sv.userName())
		pause = min(max(surveyEvery, surveyShare*time.Since(began)), time.Minute)
		tried := sv.followSurvey(u, s, time.Since(renewed) > renewEvery)
		if tried {
			renewed = time.Now()
		}
	}
}

// followSurvey acts on a survey of u's folders, unless u has been replaced in the meantime. It reports whether it tried
// to replace the workers.
func (sv *Supervisor) followSurvey(u *Update, s folders.Survey, mayRenew bool) bool {
	if sv.beginChange(sv.ctx) != nil {
		return false
	}
	defer sv.endChange()
	sv.mu.Lock()
	isCurrent := sv.update == u
	sv.mu.Unlock()
	switch {
	case !isCurrent:
	case sv.workersFit(s):
		sv.useSurvey(s)
	case mayRenew:
		sv.useSurvey(s)
		_ = sv.renewWorkers(sv.ctx) // a failure emits an event, and the next survey reports a problem
		return true
	default:
		sv.useSurvey(s, api.Problem{Subject: "files", Text: "a folder has moved to a place that the running workers may not read",
			Do: fmt.Sprintf("run `lbctl upgrade`, or wait: lbd starts new workers within %s", renewEvery)})
	}
	return false
}
