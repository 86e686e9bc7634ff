package balance

import (
	"math"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"pgregory.net/rapid"
)

func TestLatencyRisesAtOnceAndFallsSlowly(t *testing.T) {
	var l Latency
	near := func(now time.Duration, want float64) {
		t.Helper()
		if got := l.Seconds(now); math.Abs(got-want) > 0.01*want+1e-9 {
			t.Errorf("at %v: %v, want %v", now, got, want)
		}
	}
	near(0, 0)
	l.Observe(time.Second, 10*time.Millisecond)
	near(time.Second, 0.010)
	l.Observe(time.Second, time.Second) // a peak counts at once
	near(time.Second, 1)
	l.Observe(time.Second, 10*time.Millisecond) // a fast response at the same time has no weight
	near(time.Second, 1)
	near(time.Second+latencyTau, 1/math.E) // the average decays without observations
	l.Observe(time.Second+latencyTau, 10*time.Millisecond)
	near(time.Second+latencyTau, 1/math.E+0.01*(1-1/math.E))
	near(0, 1/math.E+0.01*(1-1/math.E)) // an earlier clock changes nothing
}

func TestLatencyStaysBetweenItsObservations(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var l Latency
		now, low, high := time.Duration(0), math.Inf(1), 0.0
		for range rapid.IntRange(1, 50).Draw(t, "n") {
			now += time.Duration(rapid.IntRange(0, 5_000_000_000).Draw(t, "after"))
			took := time.Duration(rapid.IntRange(1000, 60_000_000_000).Draw(t, "took"))
			l.Observe(now, took)
			low, high = min(low, took.Seconds()), max(high, took.Seconds())
			if s := l.Seconds(now); s < low*0.999 || s > high*1.001 {
				t.Fatalf("%v is not in %v..%v", s, low, high)
			}
		}
	})
}

func TestThreadsShareALatency(t *testing.T) {
	var l Latency
	var threads sync.WaitGroup
	for range 4 {
		threads.Go(func() {
			for i := range 10_000 {
				l.Observe(time.Duration(i)*time.Millisecond, time.Millisecond)
			}
		})
	}
	threads.Wait()
	if s := l.Seconds(10 * time.Second); math.Abs(s-0.001) > 1e-4 {
		t.Errorf("got %v s, want 1 ms", s)
	}
}

// simulation has candidates that each process one request after another, in a fixed time.
type simulation struct {
	c       []Candidate
	took    []time.Duration // per request of each candidate
	got     []int           // requests of each candidate
	free    []time.Duration // when each candidate has completed its requests
	pending []completion
}

type completion struct {
	at, began time.Duration
	i         int
}

// run sends one request per step.
func (w *simulation) run(b Balancer, from, to, step time.Duration, random *rand.Rand) {
	for now := from; now < to; now += step {
		pending := w.pending[:0]
		for _, d := range w.pending {
			if d.at > now {
				pending = append(pending, d)
				continue
			}
			w.c[d.i].Active.Add(-1)
			w.c[d.i].Latency.Observe(d.at, d.at-d.began)
		}
		w.pending = pending
		i := b.Pick(PickOptions{Random: random.Uint64(), Now: now})
		w.got[i]++
		w.c[i].Active.Add(1)
		w.free[i] = max(w.free[i], now) + w.took[i]
		w.pending = append(w.pending, completion{w.free[i], now, i})
	}
}

func TestEWMAAvoidsASlowBackendUntilItIsFastAgain(t *testing.T) {
	ms := time.Millisecond
	w := &simulation{c: candidates(1, 1, 1, 1), took: []time.Duration{2 * ms, 2 * ms, 2 * ms, 40 * ms}, got: make([]int, 4), free: make([]time.Duration, 4)}
	b, random := build(t, "ewma", w.c), rand.New(rand.NewPCG(1, 2))
	w.run(b, 0, 60*time.Second, ms, random)
	slow, all := w.got[3], 60_000
	if slow > all/50 || slow < all/1000 {
		t.Errorf("the slow backend got %d of %d, want few but not none", slow, all)
	}
	w.took[3] = 2 * ms
	w.run(b, 60*time.Second, 100*time.Second, ms, random) // the average falls to a twentieth in 30 s
	w.got = make([]int, 4)
	w.run(b, 100*time.Second, 160*time.Second, ms, random)
	if w.got[3] < all/5 {
		t.Errorf("after its recovery the backend got %d of %d, want about a quarter", w.got[3], all)
	}
}

func TestEWMALimitsRequestsToABackendWithoutAResponse(t *testing.T) {
	c := candidates(1, 1, 1)
	c[0].Latency.Observe(0, time.Millisecond)
	c[1].Latency.Observe(0, time.Millisecond)
	b, random := build(t, "ewma", c), rand.New(rand.NewPCG(1, 2))
	got := make([]int, 3)
	for range 3000 {
		i := b.Pick(PickOptions{Random: random.Uint64(), Now: time.Second})
		got[i]++
		if i == 2 {
			c[2].Active.Add(1) // it does not respond
		}
	}
	if got[2] == 0 || got[2] > 60 {
		t.Errorf("the new backend got %d of 3000, want few but not none", got[2])
	}
}
