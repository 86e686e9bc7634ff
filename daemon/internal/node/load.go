package node

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/daemon/internal/datadir"
	"github.com/cirque-lb/lb/daemon/internal/registered"
	"github.com/cirque-lb/lb/daemon/internal/sharedfiles"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/words"
)

// State is what a node starts from: the configuration and the operator overrides, as loaded from the configuration file
// and data_dir.
type State struct {
	origin Origin
	dir    datadir.Dir
	lock   *os.File // locked while this process lives

	source    source
	config    *config.Config
	current   datadir.Record   // the newest generation; its Counter is 0 at the first start
	shared    *sharedfiles.Set // the shared files that belong to State.current
	trial     *api.Trial       // set if State.current still awaits confirmation
	overrides datadir.Overrides
	found     map[string][]config.Backend // the last discovery results, by source
	seed      [16]byte

	registered registered.List

	// reverted is the generation that Load restored because a change was not confirmed in time, or nil.
	reverted     *Generation
	reloadedBy   string   // the user whose reload started this process, if any
	reloadReason string   // the --reason of that reload
	rejected     error    // why the file was rejected; the node then runs State.current instead
	lacking      error    // names the variables that the saved shared configuration lacks; see fetchCurrent
	warnings     []string // problems found in data_dir
	lockErr      error    // why data_dir could not be locked; nothing can be saved while this error is set
}

// Config returns the first configuration. The caller uses this configuration to open the supervisor, the datapath and
// the cluster.
func (s *State) Config() *config.Config { return s.config }

// Load reads the configuration file and data_dir, and selects the first configuration. Normally it selects the file. If
// an operator has adopted the objects, they come from the shared configuration instead. If the file is invalid, Load
// falls back on the last generation that ran. If no generation has run, Load returns the file's error.
func Load(o Origin) (_ *State, err error) {
	o.File, err = filepath.Abs(o.File)
	if err != nil {
		return nil, err
	}
	s := &State{origin: o, source: o.sourceWith(nil)}
	s.source.settings, s.rejected = o.readFor(datadir.OwnedFile)
	if s.rejected == nil {
		s.config, s.rejected = s.loadFirst(&s.source)
	}
	s.rejectBlank()
	var dir string
	if s.rejected == nil {
		dir = s.config.Node.DataDir
	} else {
		dir = config.DataDirOf(o.expand(s.source.settings))
		// The file is invalid, and there is no saved generation to fall back on. Return before opening dir, which came
		// from the invalid file and so may be the wrong directory.
		if len(datadir.Dir{Path: dir}.List()) == 0 {
			return nil, s.rejected
		}
	}
	if err := s.openDataDir(dir); err != nil {
		s.Close()
		if errors.Is(err, ErrLocked) { // the caller looks for the other process, whatever is in the file
			return nil, errors.Join(s.rejected, err)
		}
		return nil, cmp.Or(s.rejected, err)
	}
	if err := s.choose(); err != nil {
		s.Close()
		return nil, err
	}
	s.revert(time.Now())
	return s, nil
}

// loadFirst parses a candidate for the first configuration.
func (s *State) loadFirst(first *source) (*config.Config, error) {
	if s.origin.FirstVariables == nil {
		return first.load(s.origin.Filters, nil)
	}
	first.variables = s.origin.FirstVariables
	return first.parseLoaded(s.origin.Filters, nil)
}

// revert restores the previous generation if the time to confirm a change passed while no supervisor ran. If the
// restore fails, the change stays unconfirmed, and the node tries again.
func (s *State) revert(now time.Time) {
	if !trialOver(s.trial, now) || s.source.owner != datadir.OwnedShared {
		return
	}
	back, err := s.dir.Read(s.trial.Back)
	if err != nil {
		return
	}
	then := s.source.with(back)
	then.revision = sourceOf(back).revision
	then.shared, err = savedFiles(s.dir, back)
	if err != nil {
		return
	}
	c, err := s.loadFirst(&then)
	if err != nil {
		return
	}
	s.source, s.config, s.reverted, s.trial = then, c, &back.Generation, nil
	s.lacking = nil
}

// openDataDir opens data_dir. Missing permissions are reported but do not make the call fail, because a load balancer
// must start on a read-only disk.
func (s *State) openDataDir(dir string) error {
	s.dir = datadir.Dir{Path: dir}
	if err := s.dir.CheckFormat(); err != nil {
		return err
	}
	if err := s.lockDir(); err != nil {
		return err
	}
	var warnings []string
	var err error
	s.current, s.trial, warnings, err = s.dir.Last()
	if err != nil {
		return err
	}
	s.warnings = append(s.warnings, warnings...)
	s.shared, err = savedFiles(s.dir, s.current)
	if err != nil {
		s.warnings = append(s.warnings, err.Error()+"; lbd uses the files on this node until it has read the store")
	}
	s.found, warnings = s.dir.ReadFound()
	s.warnings = append(s.warnings, warnings...)
	if warning := s.dir.Load(registeredFile, &s.registered); warning != "" {
		s.registered = registered.List{}
		s.warnings = append(s.warnings, warning+"; the registered backends are lost, unless the cluster's store or a backup has them")
	}
	s.overrides, warnings, err = s.dir.ReadOverrides()
	if err != nil {
		return err
	}
	s.warnings = append(s.warnings, warnings...)
	s.seed, warnings = s.dir.OwnSeed()
	s.warnings = append(s.warnings, warnings...)
	return nil
}

// ErrLocked means that another process is using data_dir.
var ErrLocked = errors.New("another lbd uses this data_dir; set a different node.data_dir for each")

func (s *State) lockDir() error {
	s.lockErr = os.MkdirAll(s.dir.Path, 0o700)
	if s.lockErr != nil {
		return nil
	}
	path := filepath.Join(s.dir.Path, "lock")
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		s.lockErr = err
		return nil
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		f.Close()
		return fmt.Errorf("lock %s: %w", path, ErrLocked)
	}
	s.lock = f
	return nil
}

// choose selects the configuration that runs first.
func (s *State) choose() error {
	last := s.current
	s.source.released = last.Released
	if last.Owner == datadir.OwnedShared {
		if s.origin.Compiled != nil {
			return fmt.Errorf("%s has a shared configuration, which a program with its own Config cannot use; "+
				"set another Config.Node.DataDir", s.dir.Path)
		}
		s.source.owner, s.source.objects, s.source.revision = datadir.OwnedShared, []byte(last.Objects), sourceOf(last).revision
		s.source.shared, s.source.superseded = s.shared, s.dir.IsOutdated()
		// The shared configuration supplies the objects, so included files no longer matter.
		s.source.settings, s.rejected = s.origin.readFor(datadir.OwnedShared)
		s.rejectBlank()
		if s.rejected == nil {
			s.config, s.rejected = s.loadFirst(&s.source)
			s.prepareFetch()
		}
	}
	if s.isEdited() {
		s.rejected = s.checkEdit()
	}
	if s.rejected == nil || !s.hasRun() {
		return s.rejected
	}
	return s.FallBack(s.rejected)
}

// rejectBlank rejects an empty file. Without this check, a failed write to the file would make lbd start as an empty
// node in the default directories.
func (s *State) rejectBlank() {
	if s.rejected == nil && s.origin.Compiled == nil {
		s.rejected = NotBlank(s.source.file, s.source.settings)
	}
}

// checkEdit rejects an edited file that looks truncated: it has no listeners and no services. A cluster member may have
// such a file, though, because it can get these objects from the shared configuration.
func (s *State) checkEdit() error {
	if !LooksTruncated(s.config) || s.config.Cluster != nil || s.origin.IsForced {
		return nil
	}
	last := s.Replaced()
	if last == nil {
		return nil // there is nothing to fall back on
	}
	c := comparison{now: running{listed: last}, then: running{source: s.source, listed: s.config}}
	if harm := c.harmBy(noListenersRule); harm != nil && policy[startEdit][noListenersRule].stops(false) {
		return fail(Rejected, harm[0].Hint, "%s. %s", harm[0].Message, unchanged(s.current.Generation))
	}
	return nil
}

// hasRun reports whether the newest generation in data_dir came from this configuration file.
func (s *State) hasRun() bool { return s.origin.Compiled == nil && s.current.File == s.source.file }

// isEdited reports whether the file is valid and has been edited since the last generation was created from it.
func (s *State) isEdited() bool {
	return s.rejected == nil && s.hasRun() && s.current.Settings != string(s.source.settings)
}

// CanFallBack reports whether there is another configuration text for FallBack to try.
func (s *State) CanFallBack() bool { return s.isEdited() }

// FallBack rejects the configuration file's present text with the given error. It selects the text that the file had in
// the last generation instead.
func (s *State) FallBack(why error) (err error) {
	s.source.settings, s.rejected, s.lacking = []byte(s.current.Settings), why, nil
	s.source.fallback = s.source.settings
	s.config, err = s.loadFirst(&s.source)
	if err != nil {
		return errors.Join(why, fmt.Errorf("generation %s, which ran last, is also invalid: %w", s.current.Generation, err))
	}
	return nil
}

// currentSource returns the source of the newest generation.
func (s *State) currentSource() source {
	last := sourceOf(s.current)
	last.shared = s.shared
	return last
}

// Replaced returns the previous process's configuration, if this process starts with a different one. Otherwise it
// returns nil. It also returns nil if the previous text no longer parses.
func (s *State) Replaced() *config.Config {
	if !s.hasRun() || s.source.same(s.currentSource()) {
		return nil
	}
	c, err := s.currentSource().parse(s.origin.Filters, nil)
	if err != nil {
		return nil
	}
	return c
}

// InSharedConfig reports whether any error from Load is in the saved shared configuration, or in a file named by that
// configuration.
func InSharedConfig(es config.Errors) bool {
	return slices.ContainsFunc(es, func(e *config.Error) bool { return e.File == sharedConfigName })
}

// Rejected returns the file's error if the last generation runs in place of the file, and nil otherwise.
func (s *State) Rejected() error { return s.rejected }

// Close releases data_dir.
func (s *State) Close() error {
	if s.lock == nil {
		return nil
	}
	return s.lock.Close()
}

// refusal formats the message for a rejected configuration, and names the generation that keeps running.
func refusal(err error, running Generation) string {
	text := err.Error()
	if errs := (config.Errors)(nil); errors.As(err, &errs) {
		text = fmt.Sprintf("%s\n%s", text, words.Plural(len(errs), "error")+".")
	}
	if running.Counter == 0 {
		return text
	}
	return strings.TrimRight(text, "\n") + " " + unchanged(running)
}

func unchanged(running Generation) string {
	return fmt.Sprintf("The running configuration (generation %d) is unchanged.", running.Counter)
}
