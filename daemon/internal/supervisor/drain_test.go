package supervisor

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/testing/porttest"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// A drained worker gets no new connections, finishes its requests and exits, while the
// others accept on its slots. Its position stays empty, even after a restart of the
// supervisor, until the operator ends the drain.
func TestThePositionOfADrainedWorkerStaysEmpty(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	port := porttest.Free(t)
	dir := shortDir(t)
	sv := openSupervisor(t, dir)
	apply(t, sv, update(1, documentOn(port)))
	addr := sv.Sockets()[0].Bind.String()

	held := dial(t, addr)
	held.send("hold")
	name := held.receive().Worker
	place := sv.current.indexOf(name)
	other := sv.Workers()[1-place]
	only := func(when string) {
		t.Helper()
		for range 30 {
			if got := request(t, addr); got.PID != other.PID {
				t.Fatalf("%s: pid %d took a new connection, want %d", when, got.PID, other.PID)
			}
		}
	}
	state := func(sv *Supervisor) (all []string) {
		for _, w := range sv.Workers() {
			all = append(all, w.State)
		}
		return all
	}

	if err := sv.DrainWorker(t.Context(), "7.7", true); !errors.Is(err, ErrNoWorker) {
		t.Errorf("error %v, want %v", err, ErrNoWorker)
	}
	for range 2 { // a second call has no effect
		if err := sv.DrainWorker(t.Context(), name, true); err != nil {
			t.Fatal(err)
		}
	}
	only("it drains")
	held.send("hold")
	if got := held.receive(); got.Worker != name {
		t.Errorf("worker %s answers in the middle of what %s had", got.Worker, name)
	}
	if got := state(sv); !slices.Contains(got, "draining") && !slices.Contains(got, "lingering") || len(got) != 2 {
		t.Errorf("states %v", got)
	}
	found := sv.Connections(stats.ConnectionQuery{Limit: 100})
	if !slices.ContainsFunc(found.List, func(c stats.Connection) bool { return c.Worker == name }) {
		t.Errorf("the connections lack that of the draining worker: %+v", found)
	}
	if err := sv.DrainWorker(t.Context(), workerName(sv.current, 1-place), true); !errors.Is(err, ErrLastWorker) {
		t.Errorf("error %v, want %v", err, ErrLastWorker)
	}
	held.conn.Close()
	until(t, "it has ended", func() bool { return state(sv)[place] == "drained" })
	only("it has ended")
	if err := sv.Close(); err != nil {
		t.Fatal(err)
	}

	sv = openSupervisor(t, dir)
	apply(t, sv, update(1, documentOn(port)))
	only("another supervisor came")
	if got := sv.Workers()[place]; got.State != "drained" ||
		!strings.Contains(strings.Join(sv.Notes(), "\n"), "drained by an operator: "+name) {
		t.Errorf("%s %s, notes %q", name, got.State, sv.Notes())
	}
	if err := sv.DrainWorker(t.Context(), name, false); err != nil {
		t.Fatal(err)
	}
	until(t, "both serve", func() bool {
		return slices.Equal(state(sv), []string{"ready", "ready"}) && len(sv.Workers()[place].Slots) == 2
	})

	if err := sv.DrainWorker(t.Context(), name, true); err != nil {
		t.Fatal(err)
	}
	if err := sv.Upgrade(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	until(t, "both positions have a worker", func() bool { return slices.Equal(state(sv), []string{"ready", "ready"}) })
	if notes := sv.Notes(); strings.Contains(strings.Join(notes, "\n"), "drained by an operator") {
		t.Errorf("notes %q", notes)
	}
}

// At the drain timeout the remaining connections are closed, and an event reports that.
func TestAnOverdueDrainIsReportedAndEnds(t *testing.T) {
	testenv.SkipIfShort(t)
	if !inOwnProcess(t) {
		return
	}
	sv := openSupervisor(t, shortDir(t))
	port := porttest.Free(t)
	apply(t, sv, update(1, strings.Replace(documentOn(port), "listeners:", "drain: { timeout: 1s, linger: 0s }\nlisteners:", 1)))
	held := dial(t, sv.Sockets()[0].Bind.String())
	held.send("hold")
	name := held.receive().Worker
	if err := sv.DrainWorker(t.Context(), name, true); err != nil {
		t.Fatal(err)
	}
	var kinds []string
	until(t, "the drain is reported as overdue and ended", func() bool {
		select {
		case e := <-sv.Events():
			if strings.HasPrefix(e.Subject, "worker "+name) {
				kinds = append(kinds, e.Kind)
			}
		default:
		}
		return slices.Contains(kinds, "worker.empty")
	})
	if !slices.Contains(kinds, "worker.drain-overdue") {
		t.Errorf("events %v", kinds)
	}
}

func TestATimeoutOfZeroGivesWorkersNoTimeToDrain(t *testing.T) {
	u := update(1, "drain: {timeout: 0s}\n"+documentOn(1))
	sv := &Supervisor{update: &u}
	if got := sv.drainTimeout(); got != 0 {
		t.Errorf("the workers may drain for %v", got)
	}
}
