package node

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cirque-lb/lb"
	"github.com/cirque-lb/lb/internal/state"
)

func record(n uint64) Record {
	return Record{Generation: Generation{Counter: n, Node: "edge-1"}, Owner: OwnedFile, File: "/f", Settings: fmt.Sprintf("# %d", n)}
}

func commitAll(t *testing.T, s store, from, to uint64) {
	t.Helper()
	for n := from; n <= to; n++ {
		if err := s.commit(record(n), nil); err != nil {
			t.Fatal(err)
		}
	}
}

func TestHistoryKeepsTheLastFifty(t *testing.T) {
	s := store{t.TempDir()}
	commitAll(t, s, 1, 53)
	all := s.list()
	if len(all) != kept || all[0].Counter != 4 || all[kept-1].Counter != 53 {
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
		{"a torn record", "generations/000000000003@edge-1.json", func(p string) error { return os.Truncate(p, 90) }, 2, "generation 2@edge-1, the newest"},
		{"a record that is gone", "generations/000000000003@edge-1.json", os.Remove, 2, "generation 2@edge-1, the newest"},
		{"an edited pointer", "current.json", flip, 3, "renamed to"},
		{"a pointer that is gone", "current.json", os.Remove, 3, "generation 3@edge-1, the newest"},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := store{t.TempDir()}
			commitAll(t, s, 1, 3)
			if err := c.spoil(filepath.Join(s.dir, c.file)); err != nil {
				t.Fatal(err)
			}
			r, _, warnings, err := s.last()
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
	s := store{t.TempDir()}
	if err := s.writeOverrides(Overrides{Backends: map[lb.BackendID]state.Admin{{Pool: "app", Address: "a:1"}: {Drain: true}}}); err != nil {
		t.Fatal(err)
	}
	o, warnings, err := s.readOverrides()
	if err != nil || warnings != nil || !o.Backends[lb.BackendID{Pool: "app", Address: "a:1"}].Drain {
		t.Fatalf("read %v %v %v, want the drain", o, warnings, err)
	}
	if err := flip(s.overridesPath()); err != nil {
		t.Fatal(err)
	}
	if o, warnings, err = s.readOverrides(); err != nil || len(warnings) != 1 || len(o.Backends) != 0 {
		t.Errorf("read %v %v %v, want no overrides and a warning", o, warnings, err)
	}
}

func TestTheSeedIsCreatedOnce(t *testing.T) {
	s := store{t.TempDir()}
	first, warnings := s.ownSeed()
	second, _ := s.ownSeed()
	if warnings != nil || first == [16]byte{} || first != second {
		t.Errorf("seeds %x and %x (%v), want one that stays", first, second, warnings)
	}
}

func TestTwoNodesDoNotShareADataDir(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "lbd.yaml")
	text := fmt.Sprintf("node: { data_dir: %s }\nlisteners: { web: { bind: \":8080\" } }\nroutes: [{ respond: { status: 200 } }]\n", dir)
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	first, err := Load(file, nil)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Load(file, nil); err == nil || !strings.Contains(err.Error(), "another lbd") {
		t.Errorf("a second lbd on the same data_dir: %v, want it refused", err)
	}
	first.Close()
	again, err := Load(file, nil)
	if err != nil {
		t.Fatalf("after the first is gone: %v", err)
	}
	again.Close()
}

func TestTheRingDropsTheOldestEvents(t *testing.T) {
	var r ring
	for i := range ringSize + 10 {
		r.add(lb.Event{Subject: fmt.Sprint(i)})
	}
	all, more := r.after(0)
	if len(all) != ringSize || all[0].Seq != 11 || all[ringSize-1].Seq != ringSize+10 {
		t.Fatalf("%d events, first %d, want %d from 11", len(all), all[0].Seq, ringSize)
	}
	if rest, _ := r.after(ringSize + 8); len(rest) != 2 {
		t.Errorf("%d events after the last but two, want 2", len(rest))
	}
	r.add(lb.Event{})
	select {
	case <-more:
	default:
		t.Error("the next event did not close the channel")
	}
}

func TestTheNumberOfWaitingChangesIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newSemaphore()
		if err := g.acquire(t.Context()); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		for range maxWaiting {
			go g.acquire(ctx)
		}
		synctest.Wait()
		if err := g.acquire(ctx); err == nil {
			t.Errorf("more than %d changes may wait", maxWaiting)
		}
	})
}

func TestACancelledChangeDoesNotRun(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	g := newSemaphore()
	for range 20 { // repeated, because the semaphore is free as well, and a select could choose either
		if g.acquire(ctx) == nil {
			t.Fatal("a cancelled change started")
		}
	}
	if err := g.acquire(t.Context()); err != nil {
		t.Errorf("the next one: %v", err)
	}
}
