package health

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	workerstate "github.com/cirque-lb/lb/internal/state"
	"github.com/cirque-lb/lb/internal/steering"
	"github.com/cirque-lb/lb/internal/terms"
)

// sites returns working targets with a pool each, which take turns at so many addresses.
func sites(f *fakeBackends, count, addresses int) (all []Target) {
	for i := range count {
		t := testTarget(fmt.Sprintf("backend-%d:80", i%addresses))
		t.ID.Pool = fmt.Sprint("site-", i)
		f.set(t.ID.Address, 200)
		all = append(all, t)
	}
	return all
}

// dialTimes returns when each backend was dialled since the last call.
func (f *fakeBackends) dialTimes() map[string][]time.Time {
	f.mu.Lock()
	defer f.mu.Unlock()
	times := f.times
	f.times = map[string][]time.Time{}
	return times
}

// perInstant returns how many dials each instant has had.
func perInstant(times map[string][]time.Time) []int {
	counts := map[int64]int{}
	for _, at := range slices.Concat(slices.Collect(maps.Values(times))...) {
		counts[at.UnixNano()]++
	}
	return slices.Collect(maps.Values(counts))
}

func TestProbesThatFallDueTogetherStartTogether(t *testing.T) {
	run(t, 0, func(f *fakeBackends, m *Monitor, _ func() []Change) {
		m.Update(sites(f, 200, 200))
		const length = 20 * time.Second
		after(length)
		if n := len(perInstant(f.dialTimes())); n > int(length/maxTick) {
			t.Errorf("the probes began at %d instants", n)
		}
	})
}

func TestTheProbesOfAFewBackendsWakeTheProcessOnce(t *testing.T) {
	run(t, 0, func(f *fakeBackends, m *Monitor, _ func() []Change) {
		m.Update(sites(f, 3, 3))
		after(time.Minute)
		if counts := perInstant(f.dialTimes()); slices.Min(counts) != 3 {
			t.Errorf("probes at each instant: %v", counts)
		}
	})
}

func TestTicksKeepTheRangeAndTheMeanOfAnInterval(t *testing.T) {
	for _, interval := range []time.Duration{minInterval, 333 * time.Millisecond, 1300 * time.Millisecond, 2 * time.Second, time.Minute} {
		m := New(Options{})
		probed := testTarget("a:1")
		probed.Check.Interval = interval
		m.Update([]Target{probed})
		const count = 10_000
		var sum time.Duration
		for i := range count {
			last := m.epoch.Add(time.Duration(i) * 997 * time.Microsecond)
			gap := m.dueAfter(m.find(probed.ID), last).Sub(last)
			if gap > interval || gap <= interval*9/10 {
				t.Fatalf("an interval of %v became %v", interval, gap)
			}
			sum += gap
		}
		if mean := sum / count; (mean - interval*95/100).Abs() > interval/200 {
			t.Errorf("an interval of %v became %v on average", interval, mean)
		}
	}
}

func TestABackendInManyPoolsGetsNoBurstOfProbes(t *testing.T) {
	run(t, 0, func(f *fakeBackends, m *Monitor, _ func() []Change) {
		m.Update(sites(f, 200, 1))
		after(time.Second)
		f.dialTimes() // new targets are probed at once
		after(10 * time.Second)
		// An instant has half a probe or less on average. With ticks of maxTick it would have 60.
		if most := slices.Max(perInstant(f.dialTimes())); most > 12 {
			t.Errorf("%d probes at once", most)
		}
		m.Update(nil)
		if len(m.byAddress) != 0 {
			t.Errorf("the removed targets still count: %v", m.byAddress)
		}
	})
}

func TestTheProbesOfABackendInManyPoolsFillTheInterval(t *testing.T) {
	run(t, 0, func(f *fakeBackends, m *Monitor, _ func() []Change) {
		targets := sites(f, 1000, 1)
		m.Update(targets)
		interval := targets[0].Check.Interval
		after(interval / 20)
		f.dialTimes() // new targets are probed at once
		for range 30 {
			after(interval / 10)
			if n := len(f.dialTimes()[targets[0].ID.Address]); n > len(targets)/4 {
				t.Errorf("%d of %d probes within a tenth of the interval", n, len(targets))
			}
		}
	})
}

func TestATickIsShortBesideTheTimeout(t *testing.T) {
	probed := target{Target: testTarget("a:1")}
	probed.Check.Timeout = 20 * time.Millisecond
	if tick := probed.tick(time.Second, 1); tick > 2*time.Millisecond {
		t.Errorf("the tick is %v", tick)
	}
}

func TestARequestedProbeDoesNotWaitForATick(t *testing.T) {
	a := testTarget("a:1")
	for name, request := range map[string]func(*Monitor){
		"a command":        func(m *Monitor) { m.RequirePass(a.ID, workerstate.BeforeUse) },
		"a refusal":        func(m *Monitor) { m.RequirePass(a.ID, workerstate.AfterRefusal) },
		"failing requests": func(m *Monitor) { m.Suspect(a.ID) },
		"a doubtful pool":  func(m *Monitor) { m.Recheck(a.ID.Pool) },
	} {
		run(t, 0, func(f *fakeBackends, m *Monitor, _ func() []Change) {
			f.set("a:1", 200)
			m.Update([]Target{a})
			after(10*maxTick + maxTick/3)
			request(m)
			after(0)
			if n := f.count("a:1"); n != 2 {
				t.Errorf("after %s: %d probes", name, n)
			}
		})
	}
}

func TestTicksDelayNoFindingOfADeadBackend(t *testing.T) {
	run(t, 0, func(f *fakeBackends, m *Monitor, changes func() []Change) {
		targets := sites(f, 200, 200)
		m.Update(targets)
		after(10 * time.Millisecond) // the worst moment: just after a probe
		for _, dead := range targets {
			f.set(dead.ID.Address, vanished)
		}
		c := targets[0].Check
		after(c.Interval + time.Duration(c.Fall-1)*c.Interval/4 - 10*time.Millisecond)
		if down := len(changes()) - len(targets); down != len(targets) {
			t.Errorf("%d of %d backends are down", down, len(targets))
		}
		for _, r := range m.Reports() {
			if r.Health != terms.Down || r.Fails < uint64(c.Fall) {
				t.Fatalf("%+v", r)
			}
		}
	})
}

func TestFirstPassesAreReportedTogetherButAFailureAtOnce(t *testing.T) {
	run(t, 1, func(f *fakeBackends, m *Monitor, changes func() []Change) {
		targets := sites(f, 1000, 1000) // one passes in each millisecond
		m.Update(targets)
		pause := time.Duration(len(targets)) * pausePerTarget
		after(pause / 2)
		if n := len(changes()); n != 1 {
			t.Errorf("%d changes during the pause", n)
		}
		after(pause)
		if n := len(changes()); n < int(pause/time.Millisecond) {
			t.Errorf("%d changes after the pause", n)
		}
		m.mu.Lock()
		m.changeHealth(m.find(changes()[0].ID), terms.Down, "test")
		m.mu.Unlock()
		after(0)
		if all := changes(); all[len(all)-1].To != terms.Down {
			t.Error("the failure waits")
		}
	})
}

func TestATargetThatIsRemovedWhileItWaitsIsNotProbed(t *testing.T) {
	run(t, 1, func(f *fakeBackends, m *Monitor, _ func() []Change) {
		f.set("a:1", silent)
		m.Update([]Target{testTarget("a:1")})
		after(time.Millisecond)
		m.Update([]Target{testTarget("a:1"), testTarget("b:1")})
		after(time.Millisecond)
		m.Update([]Target{testTarget("a:1")})
		after(time.Minute)
		if n := f.count("b:1"); n != 0 {
			t.Errorf("%d probes", n)
		}
	})
}

func TestATargetHoldsNoRoomForFurtherResults(t *testing.T) {
	run(t, 0, func(f *fakeBackends, m *Monitor, _ func() []Change) {
		m.Update([]Target{testTarget("a:1")})
		after(time.Minute)
		m.mu.Lock()
		defer m.mu.Unlock()
		if r := m.find(testTarget("a:1").ID).results; len(r) != maxResults || cap(r) >= 2*maxResults {
			t.Errorf("%d results in room for %d", len(r), cap(r))
		}
	})
}

func TestADeadHostInManyPoolsIsDownAsSoonAsInOneAndDelaysNoOtherProbe(t *testing.T) {
	const pools = 2000
	for name, dead := range map[string]func(pool int) string{
		"one port":             func(int) string { return "dead:1" },
		"a port for each pool": func(pool int) string { return fmt.Sprint("dead:", pool) },
	} {
		run(t, 0, func(f *fakeBackends, m *Monitor, _ func() []Change) {
			targets := []Target{testTarget("alive:1")}
			f.set("alive:1", 200)
			for i := range pools {
				target := testTarget(dead(i))
				target.ID.Pool = fmt.Sprint(i)
				targets = append(targets, target)
				f.set(dead(i), 200)
			}
			m.Update(targets)
			after(time.Second)
			for i := range pools {
				f.set(dead(i), silent)
			}
			c := targets[0].Check
			after(time.Duration(c.Fall)*c.Interval + c.Timeout)
			if down, _ := m.Results(); len(down) != pools {
				t.Errorf("%s: %d of %d backends are down", name, len(down), pools)
			}
			f.mu.Lock()
			defer f.mu.Unlock()
			times := f.times["alive:1"]
			for i := range times[1:] {
				if gap := times[i+1].Sub(times[i]); gap > c.Interval+c.Interval/10 {
					t.Errorf("%s: the healthy backend had no probe for %v", name, gap)
				}
			}
		})
	}
}

func TestProbesOfManyDeadPathsDoNotUseUpTheSourcePorts(t *testing.T) {
	const paths, ports = 3000, 1024
	synctest.Test(t, func(t *testing.T) {
		var probing, refused atomic.Int32
		m := New(Options{ProbePath: func(ctx context.Context, _ steering.BackendPath) (string, error) {
			defer probing.Add(-1)
			if probing.Add(1) > ports {
				refused.Add(1)
				return "not probed", nil
			}
			<-ctx.Done()
			return "", ctx.Err()
		}})
		var targets []Target
		for i := range paths {
			targets = append(targets, Target{
				ID:    steering.PathID(fmt.Sprint(i), "192.0.2.1:80"),
				Check: &config.Check{Interval: 2 * time.Second, Timeout: time.Second, Rise: 2, Fall: 3},
				Path:  steering.BackendPath{Forward: "gue", VIP: steering.VIP{Port: uint16(i + 1), Protocol: terms.TCP}},
			})
		}
		m.Update(targets)
		go m.Run(t.Context())
		after(20 * time.Second)
		if down, _ := m.Results(); len(down) != paths || refused.Load() > 0 {
			t.Errorf("%d of %d paths are down, and %d probes found no port", len(down), paths, refused.Load())
		}
	})
}
