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
	"github.com/cirque-lb/lb/daemon/internal/sharedfiles"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/words"
)

// State is the input of a node before it starts: the shared configuration and the operator overrides
// from the file and data_dir.
type State struct {
	filters map[string]func(config.Node) error
	dir     datadir.Dir
	lock    *os.File // locked while this process lives

	source    source
	config    *config.Config
	current   datadir.Record   // the newest generation; its Counter is 0 at the first start
	shared    *sharedfiles.Set // its files
	trial     *api.Trial       // of the current generation
	overrides datadir.Overrides
	found     map[string][]config.Backend // last results of discovery, by source
	seed      [16]byte
	// reverted is the generation that was restored, because a change was not confirmed in
	// time.
	reverted   *Generation
	reloadedBy string   // see ReloadedBy
	rejected   error    // error of the file; the current generation runs instead
	warnings   []string // problems in data_dir
	unlocked   error    // why data_dir is not locked, so that nothing can be saved
}

// Config returns the first configuration. The caller opens the supervisor, the datapath and
// the cluster with it.
func (s *State) Config() *config.Config { return s.config }

// Load reads the file and data_dir, and selects the first configuration: that of the file,
// with the objects of the shared configuration if an operator adopted them. If the file is invalid, it
// is the last generation that ran. Without one, Load returns the error of the file, a
// config.Errors.
func Load(file string, filters map[string]func(config.Node) error) (*State, error) {
	file, err := filepath.Abs(file)
	if err != nil {
		return nil, err
	}
	text, err := ReadSettings(file)
	if errs := (config.Errors)(nil); err != nil && !errors.As(err, &errs) {
		return nil, err
	}
	s := &State{filters: filters, source: source{owner: datadir.OwnedFile, file: file, settings: text}, rejected: err}
	if err == nil {
		s.config, s.rejected = s.source.parse(filters, nil)
	} else {
		s.rejected = WithOtherErrors(err, text, config.Options{File: file, Filters: filters})
	}
	if err := s.openDataDir(s.dataDir()); err != nil {
		// With an invalid file, the directory may be the default one instead of the one that the file means.
		return nil, cmp.Or(s.rejected, err)
	}
	if err := s.choose(); err != nil {
		s.Close()
		return nil, err
	}
	s.revert(time.Now())
	return s, nil
}

// revert restores the previous generation if the time to confirm a change passed while no
// supervisor ran. If that fails, the change stays unconfirmed, and the node tries again.
func (s *State) revert(now time.Time) {
	if !trialOver(s.trial, now) || s.source.owner != datadir.OwnedDocument {
		return
	}
	back, err := s.dir.Read(s.trial.Back)
	if err != nil {
		return
	}
	then := s.source.with(back)
	then.revision = sourceOf(back).revision
	if then.shared, err = savedFiles(s.dir, back); err != nil {
		return
	}
	c, err := then.parse(s.filters, nil)
	if err != nil {
		return
	}
	s.source, s.config, s.reverted, s.trial = then, c, &back.Generation, nil
}

// dataDir returns the directory of the state. An invalid file may still have a valid
// setting; a file that is no YAML has none.
func (s *State) dataDir() string {
	if s.config != nil {
		return s.config.Node.DataDir
	}
	for _, settings := range [][]byte{config.Settings(s.source.settings), nil} {
		if c, err := config.ParseWith(settings, nil, config.Options{Filters: s.filters}); err == nil {
			return c.Node.DataDir
		}
	}
	return ""
}

// openDataDir opens data_dir. Missing permissions are reported, but are no error, because a
// load balancer must start on a read-only disk.
func (s *State) openDataDir(dir string) error {
	if dir == "" {
		return nil
	}
	s.dir = datadir.Dir{Path: dir}
	if err := s.dir.CheckFormat(); err != nil {
		return err
	}
	if err := s.lockDir(); err != nil {
		return err
	}
	var warnings []string
	var err error
	if s.current, s.trial, warnings, err = s.dir.Last(); err != nil {
		return err
	}
	s.warnings = append(s.warnings, warnings...)
	if s.shared, err = savedFiles(s.dir, s.current); err != nil {
		s.warnings = append(s.warnings, err.Error()+"; lbd uses the files on this node until it has read the store")
	}
	s.found, warnings = s.dir.ReadFound()
	s.warnings = append(s.warnings, warnings...)
	if s.overrides, warnings, err = s.dir.ReadOverrides(); err != nil {
		return err
	}
	s.warnings = append(s.warnings, warnings...)
	s.seed, warnings = s.dir.OwnSeed()
	s.warnings = append(s.warnings, warnings...)
	return nil
}

// ErrLocked: another process uses data_dir.
var ErrLocked = errors.New("another lbd uses this data_dir; set a different node.data_dir for each")

func (s *State) lockDir() error {
	if s.unlocked = os.MkdirAll(s.dir.Path, 0o700); s.unlocked != nil {
		return nil
	}
	path := filepath.Join(s.dir.Path, "lock")
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		s.unlocked = err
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
	if last.Owner == datadir.OwnedDocument {
		s.source.owner, s.source.objects, s.source.revision = datadir.OwnedDocument, []byte(last.Objects), sourceOf(last).revision
		s.source.shared = s.shared
		// Included files no longer matter, but the variables of the settings do.
		if s.source.settings, s.rejected = readFileFor(s.source.file, datadir.OwnedDocument); s.rejected == nil {
			s.config, s.rejected = s.source.parse(s.filters, nil)
		}
	}
	if s.rejected == nil {
		return nil
	}
	if last.Generation.Counter == 0 || last.File != s.source.file {
		return s.rejected
	}
	s.source.settings = []byte(last.Settings)
	c, err := s.source.parse(s.filters, nil)
	if err != nil {
		return errors.Join(s.rejected, fmt.Errorf("generation %s, which ran last, is also invalid: %w", last.Generation, err))
	}
	s.config = c
	return nil
}

// currentSource returns the source of the newest generation.
func (s *State) currentSource() source {
	last := sourceOf(s.current)
	last.shared = s.shared
	return last
}

// InDocument reports whether one of the errors of Load is in the saved shared configuration, or in a file that it names.
func InDocument(es config.Errors) bool {
	return slices.ContainsFunc(es, func(e *config.Error) bool { return e.File == documentName })
}

// Rejected returns the error of the file if the last generation runs in its place, or nil.
func (s *State) Rejected() error { return s.rejected }

// Close releases data_dir.
func (s *State) Close() error {
	if s.lock == nil {
		return nil
	}
	return s.lock.Close()
}

// refusal returns the error of a rejected shared configuration, with the generation that runs instead.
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
