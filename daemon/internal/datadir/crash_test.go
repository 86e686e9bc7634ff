package datadir

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/discovered"
	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// dieAt names the variable with the number of the step at which a child of this test is
// killed.
const dieAt = "STORE_TEST_DIE_AT"

// saves are the writes of a node in their order. Each leaves the state with its number.
var saves = []struct {
	name string
	do   func(Dir) error
}{
	{"the first generation", func(s Dir) error { return s.Commit(record(1), nil) }},
	{"the second", func(s Dir) error { return s.Commit(record(2), nil) }},
	{"a drain", func(s Dir) error { return s.WriteOverrides(drained("a")) }},
	{"a third, on trial", func(s Dir) error { return s.Commit(record(3), onTrial) }},
	{"its confirmation", func(s Dir) error { return s.Point(state.Generation{Counter: 3, Node: "edge-1"}, nil) }},
	{"another drain", func(s Dir) error { return s.WriteOverrides(drained("b")) }},
	{"discovered backends", func(s Dir) error { return s.WriteFound(new(discovered.Cache).Encode(answers("10.0.0.1:80"))) }},
	{"and found then", func(s Dir) error { return s.WriteFound(new(discovered.Cache).Encode(answers("10.0.0.2:80"))) }},
	{"the last generation", func(s Dir) error { return s.Commit(record(4), nil) }},
}

var onTrial = &api.Trial{Back: state.Generation{Counter: 2, Node: "edge-1"}, Until: time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC), By: "test"}

func drained(address string) Overrides {
	return Overrides{Backends: map[terms.BackendID]state.Admin{{Pool: "app", Address: address}: {Drain: true}}}
}

func answers(address string) map[string][]config.Backend {
	return map[string][]config.Backend{"dns app.internal:80": {{Address: address, Weight: 1}}}
}

// savedState returns the contents of a store in one line.
func savedState(t *testing.T, s Dir) (text string, warnings []string) {
	t.Helper()
	r, trial, warnings, err := s.Last()
	if err != nil {
		t.Fatalf("read the last generation: %v", err)
	}
	if r.Generation.Counter > 0 && r.Settings != record(r.Generation.Counter).Settings {
		t.Errorf("generation %s has the text %q", r.Generation, r.Settings)
	}
	overlay, more, err := s.ReadOverrides()
	if err != nil {
		t.Fatalf("read the overlay: %v", err)
	}
	found, others := s.ReadFound()
	text = fmt.Sprintf("generation %d", r.Generation.Counter)
	if trial != nil {
		text += fmt.Sprintf(" or %s by %s", trial.Back, trial.By)
	}
	for id := range overlay.Backends {
		text += " drain " + id.Address
	}
	for _, all := range found {
		text += " found " + all[0].Address
	}
	return text, slices.Concat(warnings, more, others)
}

// states returns the state before the first save and after each one.
func states(t *testing.T) []string {
	t.Helper()
	s := Dir{t.TempDir()}
	first, _ := savedState(t, s)
	all := []string{first}
	for _, save := range saves {
		if err := save.do(s); err != nil {
			t.Fatalf("%s: %v", save.name, err)
		}
		text, warnings := savedState(t, s)
		if warnings != nil {
			t.Fatalf("%s: %v", save.name, warnings)
		}
		all = append(all, text)
	}
	return all
}

// TestDieWhileSaving is the child process: it makes all saves, prints its progress, and is
// killed at a step.
func TestDieWhileSaving(t *testing.T) {
	last, err := strconv.Atoi(os.Getenv(dieAt))
	if err != nil {
		t.Skip("the child of TestAKillAtAnyStepOfASaveLosesNothing")
	}
	step := 0
	passed = func(string) error {
		step++
		if step == last {
			syscall.Kill(os.Getpid(), syscall.SIGKILL)
		}
		return nil
	}
	s := Dir{os.Getenv("STORE_TEST_DIR")}
	for i, save := range saves {
		if err := save.do(s); err != nil {
			t.Fatalf("%s: %v", save.name, err)
		}
		fmt.Fprintln(os.Stderr, "saved", i+1)
	}
}

// After a SIGKILL at any step of a write, every acknowledged save is present, the current
// one is present as a whole or not at all, and no file is damaged.
func TestAKillAtAnyStepOfASaveLosesNothing(t *testing.T) {
	testenv.SkipIfShort(t)
	want := states(t)
	for step := 1; ; step++ {
		dir := t.TempDir()
		c := exec.Command(os.Args[0], "-test.run=^TestDieWhileSaving$")
		c.Env = append(os.Environ(), fmt.Sprintf("%s=%d", dieAt, step), "STORE_TEST_DIR="+dir)
		var output bytes.Buffer
		c.Stderr = &output
		err := c.Run()
		saved := strings.Count(output.String(), "saved")
		if exit := (*exec.ExitError)(nil); err != nil &&
			(!errors.As(err, &exit) || exit.Sys().(syscall.WaitStatus).Signal() != syscall.SIGKILL) {
			t.Fatalf("step %d: %v\n%s", step, err, output.String())
		}
		got, warnings := savedState(t, Dir{dir})
		if warnings != nil {
			t.Errorf("killed at step %d, after %d saves: %v", step, saved, warnings)
		}
		if got != want[saved] && (err == nil || got != want[saved+1]) {
			t.Errorf("killed at step %d, after %d saves: the state is %q, want %q or that after the next save",
				step, saved, got, want[saved])
		}
		litter(t, dir)
		if err == nil {
			if step < 5*len(saves) {
				t.Errorf("all saves took %d steps; want at least five each", step)
			}
			t.Logf("%d steps", step-1)
			return
		}
	}
}

// If the disk fails at any step of a write, the save fails and the state is unchanged, even
// if the disk continues to fail.
func TestAnErrorAtAnyStepOfASaveKeepsThePreviousState(t *testing.T) {
	testenv.SkipIfShort(t)
	want := states(t)
	defer func() { passed = func(string) error { return nil } }()
	for _, forever := range []bool{false, true} {
		for failing := 1; ; failing++ {
			s := Dir{t.TempDir()}
			step, at, refused := 0, "", 0
			passed = func(what string) error {
				step++
				if step == failing || forever && step > failing {
					at = what
					return syscall.EIO
				}
				return nil
			}
			expected := want[0]
			for i, save := range saves {
				err := save.do(s)
				switch {
				case err == nil:
					expected = want[i+1]
				case !errors.Is(err, syscall.EIO):
					t.Fatalf("%s, at %q: %v", save.name, at, err)
				}
				if err == nil {
					continue
				}
				refused++
				got, warnings := savedState(t, s)
				if got != expected || warnings != nil {
					t.Errorf("%s was refused at %q: the state is %q (%v), want %q", save.name, at, got, warnings, expected)
				}
				if !forever {
					break
				}
			}
			litter(t, s.Path)
			if refused == 0 {
				t.Logf("%d steps", failing-1)
				break
			}
		}
	}
}

// litter finds further temporary files, and those that the next save of the same file would
// not replace.
func litter(t *testing.T, dir string) {
	t.Helper()
	var fresh []string
	filepath.WalkDir(dir, func(path string, _ os.DirEntry, _ error) error {
		switch ext := filepath.Ext(path); ext {
		case ".new":
			fresh = append(fresh, path)
		case ".json", "":
		default:
			t.Errorf("%s is left", path)
		}
		return nil
	})
	if len(fresh) > 1 {
		t.Errorf("%v are left, want one at most", fresh)
	}
}

// A state file that is truncated anywhere, or has one changed byte, is detected, set aside
// and reported. The node then runs an acknowledged generation.
func TestDamagedStateFilesAreDetected(t *testing.T) {
	dir := t.TempDir()
	s := Dir{dir}
	for n := uint64(1); n <= 3; n++ {
		if err := s.Commit(record(n), nil); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(s.WriteOverrides(drained("a")), s.WriteFound(new(discovered.Cache).Encode(answers("10.0.0.1:80")))); err != nil {
		t.Fatal(err)
	}
	s.OwnSeed()
	for _, c := range []struct {
		file, want string // the state with that file damaged
		warnings   string
	}{
		{"current.json", "generation 3 drain a found 10.0.0.1:80", "generation 3@edge-1, the newest"},
		{"generations/000000000003@edge-1.json", "generation 2 drain a found 10.0.0.1:80", "generation 2@edge-1, the newest"},
		{"drains.json", "generation 3 found 10.0.0.1:80", "the drains of this node and of its listeners are lost"},
		{"found.json", "generation 3 drain a", "discovered backends are missing"},
		{"seed.json", "generation 3 drain a found 10.0.0.1:80", "flows of VIPs move"},
	} {
		path := filepath.Join(dir, c.file)
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		for at := 0; at < len(text); at += testenv.Amount(1, 7) {
			for name, damaged := range map[string][]byte{"cut": text[:at], "changed": flipped(text, at)} {
				write(t, path, damaged)
				got, warnings := savedState(t, s)
				if c.file == "seed.json" {
					_, warnings = s.OwnSeed()
				}
				if all := strings.Join(warnings, "\n"); got != c.want || !strings.Contains(all, c.warnings) ||
					!strings.Contains(all, "renamed to "+path+".corrupt") {
					t.Fatalf("%s %s at byte %d of %d: %q, warnings %q; want %q and %q",
						c.file, name, at, len(text), got, all, c.want, c.warnings)
				}
				write(t, path, text)
				if err := os.Remove(path + ".corrupt"); err != nil {
					t.Fatal(err)
				}
			}
		}
	}
}

func flipped(text []byte, at int) []byte {
	out := slices.Clone(text)
	out[at] ^= 1
	return out
}

func write(t *testing.T, path string, text []byte) {
	t.Helper()
	if err := os.WriteFile(path, text, 0o600); err != nil {
		t.Fatal(err)
	}
}

// A generation that was written but never committed was not acknowledged.
func TestAnUncommittedRecordIsRemoved(t *testing.T) {
	s := Dir{t.TempDir()}
	commitAll(t, s, 1, 3)
	if err := writeSealed(s.record(state.Generation{Counter: 4, Node: "edge-1"}), record(4)); err != nil {
		t.Fatal(err)
	}
	if err := writeSealed(s.record(state.Generation{Counter: 4, Node: "edge-2"}), record(4)); err != nil {
		t.Fatal(err)
	}
	if r, _, _, err := s.Last(); err != nil || r.Generation.Counter != 3 {
		t.Fatalf("generation %s runs, %v; want 3", r.Generation, err)
	}
	if all := s.List(); len(all) != 4 || all[3].Node != "edge-2" {
		t.Errorf("the history is %v, want 1 to 3 and another node's 4", all)
	}
}

// The generation to restore after a trial is kept, however many settings are reloaded
// meanwhile.
func TestTheGenerationThatATrialRestoresIsKept(t *testing.T) {
	s := Dir{t.TempDir()}
	commitAll(t, s, 1, 2)
	for n := uint64(3); n <= 60; n++ {
		if err := s.Commit(record(n), onTrial); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := s.Read(onTrial.Back); err != nil {
		t.Errorf("generation %s is gone: %v", onTrial.Back, err)
	}
}
