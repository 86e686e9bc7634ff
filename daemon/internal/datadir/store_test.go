package datadir

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
)

func record(n uint64) Record {
	return Record{Generation: state.Generation{Counter: n, Node: "edge-1"}, Owner: OwnedFile, File: "/f", Settings: fmt.Sprintf("# %d", n)}
}

func commitAll(t *testing.T, s Dir, from, to uint64) {
	t.Helper()
	for n := from; n <= to; n++ {
		if err := s.Commit(record(n), nil); err != nil {
			t.Fatal(err)
		}
	}
}

func TestHistoryKeepsTheLastFifty(t *testing.T) {
	s := Dir{t.TempDir()}
	commitAll(t, s, 1, 53)
	all := s.List()
	if len(all) != KeptGenerations || all[0].Counter != 4 || all[KeptGenerations-1].Counter != 53 {
		t.Errorf("history has %d generations, %v to %v; want 50, 4 to 53", len(all), all[0], all[len(all)-1])
	}
}

func TestACorruptStateFileIsSetAsideAndReported(t *testing.T) {
	for _, c := range []struct {
		name, file string
		spoil      func(string) error
		runs       uint64
		warnings   string
	}{
		{"a torn record", "generations/000000000003@edge-1.json", func(p string) error { return os.Truncate(p, 90) },
			2, "generation 2@edge-1, the newest"},
		{"a record that is gone", "generations/000000000003@edge-1.json", os.Remove, 2, "generation 2@edge-1, the newest"},
		{"an edited pointer", "current.json", flip, 3, "renamed to"},
		{"a pointer that is gone", "current.json", os.Remove, 3, "generation 3@edge-1, the newest"},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := Dir{t.TempDir()}
			commitAll(t, s, 1, 3)
			if err := c.spoil(filepath.Join(s.Path, c.file)); err != nil {
				t.Fatal(err)
			}
			r, _, warnings, err := s.Last()
			if err != nil {
				t.Fatal(err)
			}
			if r.Generation.Counter != c.runs {
				t.Errorf("generation %s runs, want %d", r.Generation, c.runs)
			}
			if text := strings.Join(warnings, "\n"); !strings.Contains(text, c.warnings) {
				t.Errorf("warnings %q, want %q in it", text, c.warnings)
			}
		})
	}
}

func flip(path string) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	text[len(text)-3] ^= 1
	return os.WriteFile(path, text, 0o600)
}

func TestCorruptOverridesAreReported(t *testing.T) {
	s := Dir{t.TempDir()}
	if err := s.WriteOverrides(Overrides{
		Backends: map[terms.BackendID]state.Admin{{Pool: "app", Address: "a:1"}: {Drain: true}},
	}); err != nil {
		t.Fatal(err)
	}
	o, warnings, err := s.ReadOverrides()
	if err != nil || warnings != nil || !o.Backends[terms.BackendID{Pool: "app", Address: "a:1"}].Drain {
		t.Fatalf("read %v %v %v, want the drain", o, warnings, err)
	}
	if err := flip(s.overridesPath()); err != nil {
		t.Fatal(err)
	}
	if o, warnings, err = s.ReadOverrides(); err != nil || len(warnings) != 1 || len(o.Backends) != 0 {
		t.Errorf("read %v %v %v, want no overrides and a warning", o, warnings, err)
	}
}

func TestTheSeedIsCreatedOnce(t *testing.T) {
	s := Dir{t.TempDir()}
	first, warnings := s.OwnSeed()
	second, _ := s.OwnSeed()
	if warnings != nil || first == [16]byte{} || first != second {
		t.Errorf("seeds %x and %x (%v), want one that stays", first, second, warnings)
	}
}

func TestASavedSeedOfTheWrongFormIsReplaced(t *testing.T) {
	for _, text := range []string{"", "00ff", strings.Repeat("0", 32) + "no hex"} {
		s := Dir{t.TempDir()}
		if err := s.Save("seed.json", text); err != nil {
			t.Fatal(err)
		}
		if seed, _ := s.OwnSeed(); seed == [16]byte{} {
			t.Errorf("%q is accepted as a seed", text)
		}
	}
}
