package node

import (
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/config"
	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/state"
)

// kept bounds the generations in the history.
const kept = 50

// writeHint is the fix for an unwritable data_dir.
const writeHint = "free disk space, or give lbd write permission"

// Owner is the place of the configuration's objects.
type Owner string

// The owners.
const (
	OwnedFile     Owner = "file"     // the configuration file, which also has the settings
	OwnedDocument Owner = "document" // data_dir, edited through the admin API
)

// Generation identifies a configuration by a counter and the node that created it.
type Generation = state.Generation

// Record is a generation in the history.
type Record struct {
	Generation Generation    `json:"generation"`
	Time       time.Time     `json:"time"`
	By         string        `json:"by"`     // the requesting user
	Action     string        `json:"action"` // reload, apply, adopt, rollback of 41@edge-1…
	Owner      Owner         `json:"owner"`
	File       string        `json:"file"`             // path of the configuration file
	Settings   string        `json:"text"`             // complete text of the configuration file
	Objects    string        `json:"objects"`          // text of the document, if it owns the objects
	Files      string        `json:"files"`            // digest of the files that it names
	Edition    state.Edition `json:"edition,omitzero"` // of the document
	Lost       Generation    `json:"lost,omitzero"`    // the concurrent edit that replaced this one
}

// Overrides are the operator overrides of this node.
type Overrides struct {
	Backends map[lb.BackendID]state.Admin `json:"backends,omitempty"`
	// DrainSince is the start of this node's drain; zero: it does not drain.
	DrainSince time.Time `json:"drain_since,omitzero"`
	// Listeners has the start of each listener's drain.
	Listeners map[string]time.Time `json:"listeners,omitempty"`
}

// store saves the state of a node in data_dir. Only the holder of the node's semaphore for
// changes or for overrides calls its methods.
type store struct{ dir string }

func (s store) generations() string   { return filepath.Join(s.dir, "generations") }
func (s store) overridesPath() string { return filepath.Join(s.dir, "overlay.json") }
func (s store) current() string       { return filepath.Join(s.dir, "current.json") }
func (s store) seed() string          { return filepath.Join(s.dir, "seed.json") }
func (s store) purges() string        { return filepath.Join(s.dir, "purges.json") }
func (s store) canaries() string      { return filepath.Join(s.dir, "canaries.json") }
func (s store) found() string         { return filepath.Join(s.dir, "found.json") }

func (s store) record(g Generation) string {
	return filepath.Join(s.generations(), fmt.Sprintf("%012d@%s.json", g.Counter, g.Node))
}

// pointer is the content of current.json.
type pointer struct {
	Generation Generation `json:"generation"`
	Trial      *api.Trial `json:"trial,omitempty"`
}

// commit makes r the current generation. It writes the record before the pointer, so that
// the pointer always names an existing record.
func (s store) commit(r Record, t *api.Trial) error {
	if err := os.MkdirAll(s.generations(), 0o700); err != nil {
		return fmt.Errorf("create %s: %w", s.generations(), err)
	}
	if err := writeSealed(s.record(r.Generation), r); err != nil {
		return err
	}
	if err := s.point(r.Generation, t); err != nil {
		os.Remove(s.record(r.Generation)) // the change failed, so the record must not stay
		return err
	}
	s.prune(r.Generation, t)
	return nil
}

// keep saves r in the history, without making it current.
func (s store) keep(r Record) error {
	if err := os.MkdirAll(s.generations(), 0o700); err != nil {
		return fmt.Errorf("create %s: %w", s.generations(), err)
	}
	return writeSealed(s.record(r.Generation), r)
}

// point makes g the current generation, or changes its trial.
func (s store) point(g Generation, t *api.Trial) error {
	return writeSealed(s.current(), pointer{g, t})
}

// prune removes the oldest generations beyond kept. The next commit repeats a failed
// removal.
func (s store) prune(current Generation, t *api.Trial) {
	all := s.list()
	for _, g := range all[:max(0, len(all)-kept)] {
		if g != current && (t == nil || g != t.Back) {
			os.Remove(s.record(g))
		}
	}
}

// list returns the generations of the history, oldest first.
func (s store) list() []Generation {
	entries, err := os.ReadDir(s.generations())
	if err != nil {
		return nil // none yet
	}
	var all []Generation
	for _, e := range entries {
		var g Generation
		name, ok := strings.CutSuffix(e.Name(), ".json")
		if ok && g.UnmarshalText([]byte(name)) == nil {
			all = append(all, g)
		}
	}
	slices.SortFunc(all, Generation.Compare)
	return all
}

// read returns one generation of the history.
func (s store) read(g Generation) (Record, error) {
	var r Record
	err := readSealed(s.record(g), &r)
	return r, err
}

// last returns the current generation. If its files are corrupt, it sets them aside, and
// returns the newest valid generation, with warnings.
func (s store) last() (r Record, t *api.Trial, warnings []string, err error) {
	var p pointer
	err = readSealed(s.current(), &p)
	if err == nil {
		if r, err = s.read(p.Generation); err == nil {
			s.forget(p.Generation)
			return r, p.Trial, nil, nil
		}
	}
	if errors.Is(err, fs.ErrNotExist) && s.fresh() {
		return Record{}, nil, nil, nil // the first start
	}
	if errors.Is(err, errCorrupt) || errors.Is(err, fs.ErrNotExist) {
		warnings = append(warnings, s.aside(s.current(), err))
		r, more := s.newestGood()
		return r, nil, append(warnings, more...), nil
	}
	return Record{}, nil, nil, err
}

// fresh reports whether no generation was ever committed: there is no record, or only that
// of an interrupted first commit.
func (s store) fresh() bool {
	all := s.list()
	return len(all) == 0 || len(all) == 1 && all[0].Counter == 1
}

// forget removes records that this node wrote after its current generation: it crashed
// before it committed them.
func (s store) forget(current Generation) {
	for _, g := range s.list() {
		if g.Node == current.Node && g.Counter > current.Counter {
			os.Remove(s.record(g))
		}
	}
}

// newestGood returns the newest generation with a valid file.
func (s store) newestGood() (Record, []string) {
	var warnings []string
	for _, g := range slices.Backward(s.list()) {
		r, err := s.read(g)
		if err == nil {
			return r, append(warnings, fmt.Sprintf("generation %s, the newest valid one, is used", g))
		}
		warnings = append(warnings, s.aside(s.record(g), err))
	}
	return Record{}, append(warnings, "no generation is valid, so the history starts again")
}

func (s store) aside(path string, err error) string {
	if !errors.Is(err, errCorrupt) {
		return err.Error()
	}
	return fmt.Sprintf("%v; the file was renamed to %s", err, setAside(path))
}

// readOverrides returns the operator overrides. A corrupt file is set aside, and counts as
// empty, with a warning.
func (s store) readOverrides() (o Overrides, warnings []string, err error) {
	err = readSealed(s.overridesPath(), &o)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return Overrides{}, nil, nil
	case errors.Is(err, errCorrupt):
		return Overrides{}, []string{s.aside(s.overridesPath(), err) + "; all operator overrides (drain, disable, weight) are lost"}, nil
	}
	return o, nil, err
}

func (s store) writeOverrides(o Overrides) error {
	if err := os.MkdirAll(s.dir, 0o700); err != nil {
		return fmt.Errorf("create %s: %w", s.dir, err)
	}
	return writeSealed(s.overridesPath(), o)
}

// readFound returns the saved results of discovery. A corrupt file is set aside, because
// the sources are queried again.
func (s store) readFound() (found map[string][]config.Backend, warnings []string) {
	err := readSealed(s.found(), &found)
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		return found, nil
	}
	return nil, []string{s.aside(s.found(), err) + "; discovered backends are missing until their sources respond"}
}

// writeFound saves the output of config.FoundCache.Encode.
func (s store) writeFound(found []byte) error {
	if err := os.MkdirAll(s.dir, 0o700); err != nil {
		return fmt.Errorf("create %s: %w", s.dir, err)
	}
	return writeSealedJSON(s.found(), found)
}

// ownSeed returns the secret seed of the row hash for a standalone node. It is created once
// and saved, so that a restart moves no flow. If it cannot be saved, there is a warning.
func (s store) ownSeed() (seed [16]byte, warnings []string) {
	var text string
	err := readSealed(s.seed(), &text)
	if raw, bad := hex.DecodeString(text); err == nil && bad == nil && len(raw) == len(seed) {
		return [16]byte(raw), nil
	}
	if errors.Is(err, errCorrupt) {
		warnings = append(warnings, s.aside(s.seed(), err)+"; flows of VIPs move to other rows")
	}
	rand.Read(seed[:]) // it never returns an error
	err = os.MkdirAll(s.dir, 0o700)
	if err == nil {
		err = writeSealed(s.seed(), hex.EncodeToString(seed[:]))
	}
	if err != nil {
		warnings = append(warnings, fmt.Sprintf("save the seed of the row hash: %v; the next start creates another one", err))
	}
	return seed, warnings
}
