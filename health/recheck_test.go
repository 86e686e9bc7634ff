package health

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	workerstate "github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/terms"
)

func TestAShortRestartNeedsANewPassButChangesNoHealth(t *testing.T) {
	run(t, 0, func(f *fakeBackends, m *Monitor, changes func() []Change) {
		a := testTarget("a:1")
		f.set("a:1", 200)
		m.Update([]Target{a})
		after(time.Second)
		f.set("a:1", 503)
		for range 700 {
			m.RequirePass(a.ID, workerstate.AfterRefusal)
			after(time.Millisecond)
		}
		if m.Rechecks()[a.ID] != workerstate.AfterRefusal || f.count("a:1") < 4 || f.count("a:1") > 5 {
			t.Errorf("after %d probes: %v", f.count("a:1"), m.Rechecks())
		}
		f.set("a:1", 200)
		after(recheckEvery + 2*time.Millisecond)
		if m.Rechecks() != nil || len(changes()) != 1 {
			t.Errorf("after the restart: %v, %+v", m.Rechecks(), changes())
		}
	})
}

func TestAProbeFromBeforeAnUndrainDoesNotCount(t *testing.T) {
	run(t, 0, func(f *fakeBackends, m *Monitor, _ func() []Change) {
		a := testTarget("a:1")
		f.set("a:1", 200)
		m.Update([]Target{a})
		after(time.Millisecond / 2)
		m.RequirePass(a.ID, workerstate.BeforeUse)
		after(10 * time.Millisecond)
		if m.Health()[a.ID] != terms.Up || m.Rechecks()[a.ID] != workerstate.BeforeUse || string(m.Save()) != "{}" {
			t.Errorf("health %v, rechecks %v, saved %s", m.Health(), m.Rechecks(), m.Save())
		}
	})
}

// A deploy stops a drained backend for long enough to be found down, and undrains it as soon as it listens again.
func TestAnUndrainedBackendRecoversUntilAProbeFails(t *testing.T) {
	for _, status := range []int{200, 503} {
		run(t, 0, func(f *fakeBackends, m *Monitor, _ func() []Change) {
			a := testTarget("a:1")
			a.Check.Rise = 100
			f.set("a:1", 200)
			f.set("b:1", 200)
			m.Update([]Target{a, testTarget("b:1")})
			expect := func(when string, want bool) {
				t.Helper()
				if r := m.Reports()[0]; r.Health != terms.Down || r.Recovering != want {
					t.Errorf("status %d, %s: %v, recovering %t", status, when, r.Health, r.Recovering)
				}
			}
			after(time.Second)
			f.set("a:1", 503)
			after(time.Minute)
			expect("before the undrain", false)
			f.set("a:1", status)
			m.RequirePass(a.ID, workerstate.BeforeUse)
			expect("before the first probe", true)
			after(time.Second)
			expect("after some probes", status == 200)
			f.set("a:1", 200)
			after(5 * time.Second)
			expect("after more passes than the monitor keeps results", status == 200)
		})
	}
}

func TestRechecksShareABoundedRateAndEnd(t *testing.T) {
	run(t, 0, func(f *fakeBackends, m *Monitor, _ func() []Change) {
		var all []Target
		for i := range recheckRate {
			all = append(all, testTarget(fmt.Sprint("a:", i)))
			all[i].Check.Interval = time.Hour
		}
		m.Update(all)
		after(2 * recheckTime)
		if got, want := f.count("a:0"), int(recheckTime/time.Second); got < want || got > want*12/10 {
			t.Errorf("%d probes, want about %d", got, want)
		}
	})
}

func TestRiseKeepsTheOnlyLiveBackendOutOnlyForARole(t *testing.T) {
	for _, test := range []struct {
		other  int
		byRole bool
		want   terms.Health
	}{{0, false, terms.Up}, {200, false, terms.Down}, {0, true, terms.Down}} {
		run(t, 0, func(f *fakeBackends, m *Monitor, _ func() []Change) {
			a := testTarget("a:1")
			a.ByRole, a.Check.Rise = test.byRole, 100
			f.set("b:1", test.other)
			m.Update([]Target{a, testTarget("b:1")})
			after(5 * time.Second)
			f.set("a:1", 200)
			after(3 * time.Second)
			if got := m.Health()[a.ID]; got != test.want {
				t.Errorf("%+v: %v", test, got)
			}
		})
	}
}

func TestVerifyTellsAReadyBackendFromOneThatIsStarting(t *testing.T) {
	run(t, 0, func(f *fakeBackends, m *Monitor, _ func() []Change) {
		a, b := testTarget("a:1"), testTarget("b:1")
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		if _, _, err := m.Verify(ctx, []Target{a, b}); fmt.Sprint(err) != "app/a:1: connect: connection refused" {
			t.Fatalf("with dead backends: %v", err)
		}
		time.AfterFunc(4*time.Second, func() { f.set("b:1", 200) })
		passed, forget, err := m.Verify(context.Background(), []Target{a, b})
		if !slices.Equal(passed, []terms.BackendID{b.ID}) || m.Rechecks()[a.ID] != workerstate.BeforeUse {
			t.Fatalf("passed %v, rechecks %v, error %v", passed, m.Rechecks(), err)
		}
		m.Update([]Target{a, b})
		forget()
		if m.Health()[b.ID] != terms.Up || len(m.Rechecks()) != 1 {
			t.Errorf("after the update: health %v, rechecks %v", m.Health(), m.Rechecks())
		}
	})
}

func TestAVerifiedBackendIsUpBeforeTheUpdateThatAddsIt(t *testing.T) {
	run(t, 0, func(f *fakeBackends, m *Monitor, _ func() []Change) {
		backup, ready, starting := testTarget("backup:1"), testTarget("ready:1"), testTarget("starting:1")
		f.set("backup:1", 200)
		f.set("ready:1", 200)
		m.Update([]Target{backup})
		after(10 * time.Second)
		expectUp := func(when string, addresses ...string) {
			t.Helper()
			if _, up := m.Results(); !slices.Equal(up["app"], workerstate.NewAddressSet(addresses...)) {
				t.Errorf("%s: %d backends are up, want %v", when, up["app"].Len(), addresses)
			}
		}
		_, forget, err := m.Verify(context.Background(), []Target{backup, ready, starting})
		if err != nil {
			t.Fatal(err)
		}
		expectUp("after the probes", "backup:1", "ready:1")
		forget()
		expectUp("after a change that was not applied", "backup:1")
	})
}

func TestAPreviewChangesNoHealth(t *testing.T) {
	run(t, 0, func(f *fakeBackends, m *Monitor, _ func() []Change) {
		a, b := testTarget("a:1"), testTarget("b:1")
		m.Update([]Target{a})
		after(10 * time.Second)
		f.set("a:1", 200)
		passed, err := m.Preview(context.Background(), []Target{a, b})
		if !slices.Equal(passed, []terms.BackendID{a.ID}) || m.Health()[a.ID] != terms.Down || len(m.Rechecks()) > 0 {
			t.Errorf("passed %v, health %v, rechecks %v, error %v", passed, m.Health(), m.Rechecks(), err)
		}
	})
}
