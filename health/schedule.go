package health

import (
	"container/heap"
	"context"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cirque-lb/lb/internal/terms"
)

// Run probes the targets until ctx ends, and waits for the probes in progress before returning.
func (m *Monitor) Run(ctx context.Context) error {
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() { m.deliverChanges(ctx) })
	// A goroutine stays for further probes, because a new one would have to grow its stack each time.
	next := make(chan *target)
	defer close(next)
	timer := time.NewTimer(0)
	defer timer.Stop()
	for goroutines := 0; ctx.Err() == nil; {
		t, wait := m.nextDue(time.Now())
		if t == nil {
			timer.Reset(wait)
			select {
			case <-ctx.Done():
			case <-timer.C:
			case <-m.wake:
			}
			continue
		}
		// These wait while the limits are reached. The probes in progress end with ctx.
		m.sockets <- struct{}{}
		m.permits <- struct{}{}
		select {
		case next <- t:
			continue
		default:
		}
		if goroutines == cap(m.permits) {
			// Some probes have stalled. If they only wait for the CPU, further ones would make them time out, so let them run first.
			runtime.Gosched()
			running.Go(func() { m.probeWithPermit(ctx, t) })
			continue
		}
		goroutines++
		running.Go(func() {
			m.probeWithPermit(ctx, t)
			for t := range next {
				m.probeWithPermit(ctx, t)
			}
		})
	}
	return nil
}

// stallAfter is how long a probe of a silent address counts towards Options.MaxProbes. With the default of 256, that lets
// 12 800 such probes start in a second.
const stallAfter = 20 * time.Millisecond

// probeWithPermit runs a probe, and releases what Run has acquired for it. The permit is released early if the probe
// stalls, so that a dead host delays no other probes, however many pools list it. While the address answers other probes,
// the permit is kept: that backend is only slow, and must not get the probes of all its pools at once.
func (m *Monitor) probeWithPermit(ctx context.Context, t *target) {
	var isReleased atomic.Bool
	release := func() {
		if !isReleased.Swap(true) {
			<-m.permits
		}
	}
	// A timer wakes the process even after it was stopped. The first few probes need none, because they leave enough permits.
	if len(m.permits) > cap(m.permits)/64 {
		stalled := time.AfterFunc(stallAfter, func() {
			if m.mayStall(t) {
				release()
			}
		})
		defer stalled.Stop()
	}
	m.runProbe(ctx, t)
	release()
	<-m.sockets
}

// maxStalledOnPaths limits the stalled probes that take the path of a service. They share 1 024 source ports with those that
// have a permit, and a path that cannot be probed counts as up.
const maxStalledOnPaths = 512

// mayStall reports whether no probe of a target's address has passed within stallAfter, and there is room for its probe.
func (m *Monitor) mayStall(t *target) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if (t.isPath() && !t.Path.IsNAT() || t.Check.IsUDP()) && len(m.sockets) > maxStalledOnPaths {
		return false
	}
	return time.Since(m.passedAt[t.address()]) > stallAfter
}

// socketLimit returns how many probes may be in progress, including stalled ones: half of the files that the process may
// open, and at most 32 768 to bound the memory.
func socketLimit() int {
	var files syscall.Rlimit
	_ = syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files) // cannot fail for this resource
	return int(min(files.Cur/2, 1<<15))
}

// nextDue removes the first target from the schedule if that target is due. Otherwise nextDue returns how long to wait.
func (m *Monitor) nextDue(now time.Time) (t *target, wait time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.due) == 0 {
		// Nothing is scheduled. If Update adds a target, it ends the wait through Monitor.wake.
		return nil, time.Hour
	}
	if wait := m.due[0].nextProbe.Sub(now); wait > 0 {
		return nil, wait
	}
	t = heap.Pop(&m.due).(*target)
	t.inFlight, t.scheduled = true, false
	return t, 0
}

// maxTick is the longest time between the instants at which regular probes start. Waking a Go process costs about as
// much as a probe, so the probes that fall due around the same instant start together.
const maxTick = 64 * time.Millisecond

// manyTargets is the number of targets at one address from which their probes are spread over the whole interval.
const manyTargets = 10

// fewTargets is the number of targets up to which their probes do no harm if they all start together.
const fewTargets = 16

// dueAfter returns when to probe a target again, whose last probe began at the given time. The caller holds mu.
//
// It shortens the interval by up to 10 % at random, so that the probes of many targets do not coincide, and then takes
// the nearest tick within that range. The interval is never lengthened, because a failure must be detected within
// fall x interval + timeout. One of a few targets rather joins another whose probe is due within that range.
//
// New targets are all probed at once, and 10 % would take many rounds to separate them. So if many of them share a
// backend, the interval after the first pass is shortened by up to 90 %.
func (m *Monitor) dueAfter(t *target, last time.Time) time.Time {
	interval := m.nextInterval(t)
	latest, spread := last.Sub(m.epoch)+interval, max(interval/10, 1)
	atAddress := m.byAddress[t.address()]
	if atAddress >= manyTargets && t.probes == 1 && t.state.health == terms.Up && t.state.ok {
		spread *= 9
	}
	if atAddress == 1 && len(m.targets) <= fewTargets {
		for _, other := range m.due {
			if at := other.nextProbe.Sub(m.epoch); other != t && latest-spread < at && at <= latest {
				return other.nextProbe
			}
		}
	}
	tick := t.tick(spread, atAddress)
	at := (latest - rand.N(spread)).Round(tick)
	if at > latest {
		at -= tick
	} else if at <= latest-spread {
		at += tick
	}
	return m.epoch.Add(at)
}

// tick returns the time between the instants at which a target's probes may start. It is maxTick divided by a power of
// two, so that targets with different checks still share instants.
//
// Many pools may list the same backend, which must not get all their probes at once. So the spread has at least two
// ticks for each target at that address. The tick is also short beside the timeout, because a probe may wait for the
// CPU behind the others of its tick.
func (t *target) tick(spread time.Duration, atAddress int) time.Duration {
	most, tick := min(spread/time.Duration(2*atAddress), t.Check.Timeout/10), maxTick
	for tick > max(most, 1) {
		tick /= 2
	}
	return tick
}

// push adds a target to the schedule.
func (m *Monitor) push(t *target) {
	t.scheduled = true
	heap.Push(&m.due, t)
	signal(m.wake)
}

// reschedule restores the order of the schedule.
func (m *Monitor) reschedule() {
	heap.Init(&m.due)
	signal(m.wake)
}

// pruneSchedule removes targets from the schedule if this node no longer probes them.
func (m *Monitor) pruneSchedule() {
	if !slices.ContainsFunc(m.due, func(t *target) bool { return !t.probing }) {
		return
	}
	m.due = slices.DeleteFunc(m.due, func(t *target) bool {
		t.scheduled = t.scheduled && t.probing
		return !t.probing
	})
	m.reschedule()
}

// schedule is a heap of targets by the time of their next probe.
type schedule []*target

func (s schedule) Len() int           { return len(s) }
func (s schedule) Less(i, j int) bool { return s[i].nextProbe.Before(s[j].nextProbe) }
func (s schedule) Swap(i, j int)      { s[i], s[j] = s[j], s[i] }
func (s *schedule) Push(t any)        { *s = append(*s, t.(*target)) }
func (s *schedule) Pop() any {
	last := len(*s) - 1
	t := (*s)[last]
	(*s)[last] = nil
	*s = (*s)[:last]
	return t
}
