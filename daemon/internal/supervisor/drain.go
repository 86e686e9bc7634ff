package supervisor

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cirque-lb/lb/internal/atomicfile"
)

// When an operator drains a worker, the other workers take over its slots, and as many of its connections as can be
// moved. The worker finishes the remaining connections and exits. It is not replaced: its position in the worker set
// stays empty until the operator ends the drain or an upgrade replaces the set. The drain survives a supervisor
// restart.

// Errors returned by DrainWorker.
var (
	ErrNoWorker   = errors.New("no such worker")
	ErrLastWorker = errors.New("no other worker is serving")
)

// drainFile is the content of the file that lists the drained positions.
type drainFile struct {
	Set    int               `json:"set"`
	Places map[int]time.Time `json:"positions"` // maps each drained position to when its drain began
}

// DrainWorker starts or ends the drain of a worker in the current set. The call returns once the other workers accept
// connections in the drained worker's place, and does not wait for that worker to exit.
func (sv *Supervisor) DrainWorker(ctx context.Context, name string, drain bool) error {
	if err := sv.beginChange(ctx); err != nil {
		return err
	}
	defer sv.endChange()
	sv.mu.Lock()
	set := sv.current
	index := set.indexOf(name)
	sv.mu.Unlock()
	if index < 0 {
		return ErrNoWorker
	}
	if drain {
		return sv.drainWorker(ctx, set, index)
	}
	return sv.undrainWorker(set, index)
}

// indexOf returns the position of the named worker, or -1.
func (set *workerSet) indexOf(name string) int {
	if set == nil {
		return -1
	}
	for i := range set.positions {
		if workerName(set, i) == name {
			return i
		}
	}
	return -1
}

func workerName(set *workerSet, index int) string { return fmt.Sprintf("%d.%d", set.number, index) }

func (sv *Supervisor) drainWorker(ctx context.Context, set *workerSet, index int) error {
	sv.mu.Lock()
	places := set.drains()
	_, already := places[index]
	others := slices.ContainsFunc(set.positions, func(s *position) bool { return s != set.positions[index] && s.worker.readiness().ready })
	sv.mu.Unlock()
	if already {
		return nil
	}
	if !others {
		return ErrLastWorker
	}
	places[index] = time.Now()
	if err := sv.saveDrains(set, places); err != nil {
		return err
	}
	sv.mu.Lock()
	s := set.positions[index]
	s.drained = places[index]
	w := s.worker
	var leaving []*worker
	if w != nil {
		w.phase, s.worker = draining, nil
		leaving = []*worker{w}
		sv.draining = append(sv.draining, w)
	}
	sv.mu.Unlock()
	sv.noteDrains(set)
	sv.assignNow(ctx) // the other workers must accept on this worker's slots before this worker stops
	sv.retire(leaving)
	if w != nil {
		sv.run(func() { sv.runDrained(w) })
	}
	wake(sv.changed)
	return nil
}

func (sv *Supervisor) undrainWorker(set *workerSet, index int) error {
	sv.mu.Lock()
	places := set.drains()
	_, is := places[index]
	sv.mu.Unlock()
	if !is {
		return nil
	}
	delete(places, index)
	if err := sv.saveDrains(set, places); err != nil {
		return err
	}
	sv.mu.Lock()
	set.positions[index].drained = time.Time{}
	sv.mu.Unlock()
	sv.noteDrains(set)
	sv.ensureRestart(set, index, stableUptime+1)
	wake(sv.changed)
	return nil
}

// runDrained waits for a drained worker to exit, and emits an event.
func (sv *Supervisor) runDrained(w *worker) {
	select {
	case <-w.handled:
		sv.event("worker.empty", w, "")
	case <-sv.ctx.Done():
	}
}

// drains returns the drained positions of a set, with the start of each drain. The caller
// holds Supervisor.mu.
func (set *workerSet) drains() map[int]time.Time {
	out := map[int]time.Time{}
	for i, s := range set.positions {
		if !s.drained.IsZero() {
			out[i] = s.drained
		}
	}
	return out
}

func (sv *Supervisor) drainsPath() string { return filepath.Join(sv.options.RunDir, "drained.json") }

// saveDrains saves the drained positions for the next supervisor.
func (sv *Supervisor) saveDrains(set *workerSet, places map[int]time.Time) error {
	text, err := json.Marshal(drainFile{set.number, places})
	if err == nil {
		err = atomicfile.Write(sv.drainsPath(), text, 0o600)
	}
	if err != nil {
		return fmt.Errorf("save the drain: %w", err)
	}
	return nil
}

// loadDrains restores the drained positions of an adopted set.
func (sv *Supervisor) loadDrains(set *workerSet) {
	var d drainFile
	text, err := os.ReadFile(sv.drainsPath())
	if err != nil || json.Unmarshal(text, &d) != nil || d.Set != set.number {
		return
	}
	sv.mu.Lock()
	for i, s := range set.positions {
		if since, ok := d.Places[i]; ok && s.worker == nil {
			s.drained = since
		}
	}
	sv.mu.Unlock()
	sv.noteDrains(set)
}

func (sv *Supervisor) noteDrains(set *workerSet) {
	sv.mu.Lock()
	var names []string
	for _, i := range slices.Sorted(maps.Keys(set.drains())) {
		names = append(names, workerName(set, i))
	}
	sv.mu.Unlock()
	if names == nil {
		sv.note("drained", "")
		return
	}
	sv.note("drained", "workers drained by an operator: "+strings.Join(names, ", ")+"; `lbctl worker undrain` or an upgrade replaces them")
}
