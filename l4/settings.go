package l4

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/cirque-lb/lb/internal/atomicfile"
)

// settings manages one kind of host setting, such as sysctls. It changes the values, and restores the original values
// when the changes are no longer needed. The original values are saved in a file, so that a later process can restore
// them.
type settings struct {
	file   string // if "", the original values are not restored
	get    func(key string) (string, error)
	set    func(key, value string) error
	wanted map[string][]string // argument of the last apply
}

// A change is a setting that apply has written.
type change struct {
	key, from, to string
	again         bool // set if this is a repair: other software changed it since the last apply
}

func fileIn(runDir, name string) string {
	if runDir == "" {
		return ""
	}
	return filepath.Join(runDir, name)
}

// apply takes the acceptable values for each key. If a key's current value is not acceptable, apply writes the first
// acceptable value. Keys that were changed earlier and are no longer in want get their original values back.
func (s *settings) apply(want map[string][]string) (changes []change, err error) {
	before, err := s.load()
	errs := []error{err}
	for _, key := range slices.Sorted(maps.Keys(want)) {
		now, err := s.get(key)
		if err != nil || slices.Contains(want[key], now) {
			errs = append(errs, unlessGone(err))
			continue
		}
		if _, known := before[key]; !known {
			before[key] = now
			errs = append(errs, s.save(before))
		}
		if err := s.set(key, want[key][0]); err != nil {
			errs = append(errs, unlessGone(err))
			continue
		}
		changes = append(changes, change{key, now, want[key][0], s.wanted[key] != nil})
	}
	saved := len(before)
	for key, value := range before {
		if want[key] == nil {
			errs = append(errs, unlessGone(s.set(key, value)))
			delete(before, key)
		}
	}
	s.wanted = want
	if len(before) != saved {
		errs = append(errs, s.save(before))
	}
	return changes, errors.Join(errs...)
}

// unlessGone returns err, or nil if err only means that the interface was deleted.
func unlessGone(err error) error { return ignoring(unix.ENODEV, ignoring(fs.ErrNotExist, err)) }

// load reads from s.file the values that the settings had before lbd changed them.
func (s *settings) load() (map[string]string, error) {
	values := map[string]string{}
	if s.file == "" {
		return values, nil
	}
	text, err := os.ReadFile(s.file)
	if err != nil {
		return values, ignoring(fs.ErrNotExist, err)
	}
	if err := json.Unmarshal(text, &values); err != nil || values == nil {
		return map[string]string{}, fmt.Errorf("%s holds no previous settings; remove it", s.file)
	}
	return values, nil
}

func (s *settings) save(values map[string]string) error {
	switch {
	case s.file == "":
		return nil
	case len(values) == 0:
		return ignoring(fs.ErrNotExist, os.Remove(s.file))
	}
	text, _ := json.Marshal(values)
	return atomicfile.Write(s.file, text, 0o600)
}
