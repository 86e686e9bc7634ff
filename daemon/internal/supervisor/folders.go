package supervisor

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	"github.com/cirque-lb/lb/daemon/internal/control"
	"github.com/cirque-lb/lb/daemon/internal/folders"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/privilege"
)

// A worker's permissions to read folders are fixed when the worker starts. If a new configuration needs other
// permissions, the supervisor therefore replaces the workers, as in an upgrade to the same binary.

// CheckFolders inspects the folders of a configuration as its workers would see them. The notes name the secrets that
// they could read.
func CheckFolders(c *config.Config) (_ []folders.Problem, notes []string) {
	as, _, _ := workerUser(c.Workers.User, privilege.StoreUser()) // starting a worker will report any error
	grant := folders.NewPolicy(c).Grant(as)
	return folders.Check(c, as, grant.Excludes), folders.SecretNotes(c, grant.Trees, as)
}

// grantAccess replaces the workers if they lack a folder or a spool that u needs. It cannot fail, because a bad folder
// must cost only its own route.
func (sv *Supervisor) grantAccess(ctx context.Context, u, last *Update) {
	wanted := folders.NewPolicy(u.Config)
	sv.mu.Lock()
	sv.nextFolders = wanted
	set, getsNewWorkers := sv.current, sv.current == nil || sv.mustReplace(u)
	sv.mu.Unlock()
	// Replacements start with the previous configuration, which is unknown for some adopted workers.
	if getsNewWorkers || last == nil {
		return
	}
	if sv.lacksSpool(set, u) || sv.lacksFolders(set, folders.NewPolicy(last.Config), wanted) {
		sv.replaceForAccess(ctx, set)
	}
}

// lacksFolders does not touch the file system unless the wanted policy adds a folder or a secret.
func (sv *Supervisor) lacksFolders(set *workerSet, before, wanted folders.Policy) bool {
	if sv.isOneProcess() || before.Includes(wanted) {
		return false
	}
	as, _ := sv.runningUser() // starting a worker will report any error
	grant := wanted.Grant(as)
	return slices.ContainsFunc(sv.workers(set), func(w *worker) bool { return !grant.Fits(w.record.Grant) })
}

func (sv *Supervisor) replaceForAccess(ctx context.Context, set *workerSet) {
	set.replacedForAccess.Store(true)
	if err := sv.renewWorkers(ctx); err != nil {
		set.replacedForAccess.Store(false)
		sv.options.Log.Error(api.Public(err), "fix", "run `lbctl upgrade`")
	}
}

// readableTrees returns the directories that a new worker may read, for the running configuration and the next one.
func (sv *Supervisor) readableTrees(as *privilege.User) folders.Grant {
	sv.mu.Lock()
	u, policy := sv.update, sv.nextFolders
	sv.mu.Unlock()
	if u != nil {
		policy = policy.With(folders.NewPolicy(u.Config))
	}
	return policy.Grant(as)
}

func (sv *Supervisor) forgetNextFolders() {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	sv.nextFolders = folders.Policy{}
}

// renewWorkers replaces the workers with new ones that run the same binary. The caller has called beginChange.
func (sv *Supervisor) renewWorkers(ctx context.Context) error {
	sv.mu.Lock()
	binary := "/proc/self/fd/" + strconv.Itoa(int(sv.current.binary.Fd()))
	sv.mu.Unlock()
	title := binaryName(binary)
	if err := sv.upgrade(ctx, binary); err != nil {
		sv.sendEvent(eventOf("workers.upgrade-failed", title, api.Public(err)))
		return fmt.Errorf("start workers with access to other files: %w", err)
	}
	sv.sendEvent(eventOf("workers.upgrade", title, "the workers need access to other files"))
	return nil
}

// Withheld says which files a request would not get from its route's folder; see proxy.Proxy.Withheld.
func (sv *Supervisor) Withheld(ctx context.Context, q api.CacheQuery) (lines []string, err error) {
	err = sv.askAny(ctx, control.OpWithheld, q, &lines)
	return lines, err
}

// PathProblems reports bad folders and cache disks, and an access log that cannot be written.
func (sv *Supervisor) PathProblems() []api.Problem {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	all := slices.Clone(sv.folderReport.problems)
	if sv.current != nil {
		for _, line := range sv.current.diskErrors {
			all = append(all, api.Problem{Subject: "cache", Text: "works without a disk: " + line,
				Do: "correct the cause, and run `lbctl upgrade`"})
		}
	}
	if sv.accessErr == nil {
		return all
	}
	return append(all, api.Problem{Subject: "access log", Text: "is not written: " + sv.accessErr.Error(),
		Do: "create its directory or correct the permissions, then send USR1 to lbd"})
}
