package engine

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// measured returns the incident of bench/incident. Its requests are writes, so no retry hides a failed trial.
func measured(f fault) incident {
	return incident{
		seed: 1, weights: equal(6), load: 0.7, writes: 1, fault: f, sick: 1, from: 3 * time.Second,
		until: 18 * time.Second, end: 18 * time.Second,
	}
}

func (in incident) summary(t *testing.T) summary { return in.run(t).between(in.from, in.until) }

// summaries runs an incident with so many seeds, for a mean.
func (in incident) summaries(t *testing.T, seeds int) (all []summary) {
	for in.seed = range uint64(seeds * *surgeRuns) {
		all = append(all, in.summary(t))
	}
	return all
}

func meanFailed(all []summary) float64 { return mean(all, func(s summary) float64 { return s.failed }) }

func meanShares(all []summary) (shares []float64) {
	for i := range all[0].shares {
		shares = append(shares, mean(all, func(s summary) float64 { return s.shares[i] }))
	}
	return shares
}

func TestClientsDoNotNoticeASickBackend(t *testing.T) {
	oneQueue := measured(noFault)
	oneQueue.weights, oneQueue.load = []int{5}, 0.84
	p99 := func(s summary) time.Duration { return s.p99 }
	ideal := oneQueue.summaries(t, 3)
	for f, seeds := range map[fault]int{noFault: 3, slow: 3, pauses: 3, fails: 3, hangs: 10} {
		if got := measured(f).summaries(t, seeds); mean(got, p99) > mean(ideal, p99)*6/5 || meanFailed(got) > 0.002 {
			t.Errorf("%s: %v; one queue has %v", f, got, ideal)
		}
	}
}

func TestAFastErrorAttractsNoRequests(t *testing.T) {
	if got := measured(notFound).summary(t); got.shares[0] > 1.02 {
		t.Error(got)
	}
}

// The other backends cannot take all requests.
func TestEjectionDoesNotOverloadTheRest(t *testing.T) {
	for _, f := range []fault{fails, failsHalf, hangs} {
		for n, load := range map[int]float64{2: 0.7, 6: 0.95} {
			in := measured(f)
			in.weights, in.load, in.until, in.end = equal(n), load, 45*time.Second, 45*time.Second
			most := 1 / float64(n) // with round robin
			if f == failsHalf {
				most /= 2
			}
			if got := in.summary(t); got.failed > 1.05*most {
				t.Errorf("%s, %d backends: %v", f, n, got)
			}
		}
	}
}

func TestEjectionCausesNoCollapseWhenClientsHaveShortTimeouts(t *testing.T) {
	testenv.SkipIfShort(t)
	for _, timeout := range []time.Duration{800, 1000, 1500, 2000, 3000} {
		c := compare(t, incident{seed: 1, weights: equal(2), load: 0.7, fault: fails, sick: 1, work: 400 * time.Millisecond,
			timeout: timeout * time.Millisecond, from: time.Minute, until: 10 * time.Minute, end: 10 * time.Minute})
		// With the shortest timeout, sparing the sick backend gains nothing, and costs about 1 % more failures.
		if c.own.failed > 1.05*c.plain.failed {
			t.Errorf("with a timeout of %d ms, %v", timeout, c)
		}
	}
}

// A failed trial is repeated at another backend, which would add to that backend's queue.
func TestAnOverloadedPoolSendsNoTrials(t *testing.T) {
	in := measured(failsHalf)
	in.weights, in.writes, in.load, in.crowd = equal(2), 0, 0.5, 0.6
	if got := in.run(t).between(in.from+5*time.Second, in.until); got.shares[1] > 1.05 {
		t.Errorf("the healthy backend got more than its share: %v", got)
	}
}

func TestAPopularBrokenURLBringsNoFailingBackendBack(t *testing.T) {
	in := measured(fails)
	in.weights, in.load, in.broken, in.until, in.end = equal(3), 0.2, 0.55, time.Minute, time.Minute
	if got := in.summary(t); got.failed > 0.05 { // round robin fails 15 %
		t.Error(got)
	}
}

func TestWeightsHoldAtEveryLoad(t *testing.T) {
	testenv.SkipIfShort(t)
	for _, weights := range [][]int{{1, 1, 1}, {1, 2, 3}, {1, 19}} {
		for _, load := range []float64{0.003, 0.1, 0.5, 0.9} {
			in := incident{weights: weights, load: load, dearer: 20, end: time.Duration(float64(7*time.Second) / load)}
			in.until = in.end
			if shares := meanShares(in.summaries(t, 4)); slices.Min(shares) < 0.8 || slices.Max(shares) > 1.2 {
				t.Errorf("weights %v, load %v: the shares are %.2f", weights, load, shares)
			}
		}
	}
}

// meanWait returns how long the pages of an incident wait for a worker, on average over several seeds.
func (in incident) meanWait(t *testing.T) time.Duration {
	var total, pages time.Duration
	for in.seed = range uint64(32 * *surgeRuns) {
		for _, r := range in.run(t).requests {
			if r.kind == page {
				total, pages = total+r.took-r.work, pages+1
			}
		}
	}
	return total / pages
}

// Both kinds of request are overtaken by later ones, but only an expensive request occupies a worker.
func TestPagesSeldomWaitBesideExpensiveRequestsOrLongPolls(t *testing.T) {
	testenv.SkipIfShort(t)
	const ms = time.Millisecond
	for best, in := range map[string]incident{
		"least_request": {weights: equal(4), load: 0.65, work: 168 * ms, dearer: 75}, // 20 ms or 1.5 s
		"round_robin":   {weights: equal(3), load: 0.6, work: 50 * ms, workers: 1, polls: 0.1},
	} {
		in.timeout, in.end = time.Minute, 40*time.Second
		got := in.meanWait(t)
		in.keys = "balance: " + best + ","
		if want := in.meanWait(t); got > want*3/2+10*ms {
			t.Errorf("pages wait for %v, but for %v with %s", got, want, best)
		}
	}
}

func TestARequestThatFailsEverywhereEjectsNoBackend(t *testing.T) {
	for seed := range uint64(testenv.Amount(200, 20)) {
		random := rand.New(rand.NewPCG(seed, 0))
		in := incident{seed: seed, weights: equal(oneOf(random, 2, 2, 3, 6, 20)), load: oneOf(random, 0.001, 0.05, 0.7),
			broken: oneOf(random, -1, 0.02, 0.2, 0.5, 0.9, 1), keys: oneOf(random, "", "balance: round_robin,")}
		in.end = time.Duration(float64(20*time.Second) / in.load / float64(len(in.weights)))
		in.from, in.until = in.end/4, in.end*3/4
		if s := in.run(t); len(s.ejected) > 0 {
			t.Errorf("%+v ejected %v", in, s.ejected)
		} else if got := s.between(0, in.end); in.end > window && slices.Min(got.shares) < 0.7 {
			t.Errorf("%+v: %v", in, got)
		}
	}
}

// Turns alone would give all bad requests to one backend.
func TestAlternatingGoodAndBadRequestsEjectNoBackend(t *testing.T) {
	for _, keys := range []string{"", "balance: round_robin,"} {
		for _, load := range []float64{0.05, 0.3, 0.7} {
			in := incident{weights: equal(2), load: load, broken: -1, keys: keys, end: time.Duration(float64(10*time.Second) / load)}
			for in.seed = range testenv.Amount[uint64](60, 8) {
				if s := in.run(t); len(s.ejected) > 0 {
					t.Errorf("%q, load %v, seed %d: ejected %v", keys, load, in.seed, s.ejected)
				}
			}
		}
	}
}

const settling, window = 30 * time.Second, 5 * time.Second

func randomIncident(seed uint64) incident {
	random := rand.New(rand.NewPCG(seed, 0))
	n := oneOf(random, 2, 3, 6, 12)
	in := incident{seed: seed, weights: equal(n), sick: 1 + random.IntN(n/2), fault: oneOf(random, slow, pauses, fails, failsHalf, hangs),
		keys: oneOf(random, "", "connections: { requests: 2 },"), broken: oneOf(random, 0, 0, 0.05), from: oneOf(random, 0, window)}
	in.load = (0.4 + 0.4*random.Float64()) * float64(n-in.sick) / float64(n) // the others can bear it
	in.until = in.from + time.Duration(1+random.IntN(45))*time.Second
	in.end = in.until + settling + 2*window
	return in
}

// violation returns the first promise that an incident has broken.
func (s *simulation) violation() error {
	if s.waitedIdly {
		return errors.New("a request waited beside a free backend")
	}
	for i := range s.ejected {
		if i >= s.sick {
			return fmt.Errorf("the healthy backend %d was ejected", i)
		}
	}
	mostWhileSick := 0.5
	if s.fault == slow && (s.from == 0 || 3*s.sick > len(s.weights)) {
		mostWhileSick = 0.75 // they count as cold, or the others would exceed the bound of their shares
	}
	for at := s.from + 2*window; at+window <= s.until && s.fault != pauses; at += window {
		got := s.between(at, at+window)
		if healthy := got.shares[s.sick:]; slices.Max(got.shares[:s.sick]) > mostWhileSick ||
			slices.Min(healthy) < 0.7*slices.Max(healthy) {
			return fmt.Errorf("the shares have not settled at %v: %v", at, got)
		}
	}
	for at := s.until + settling; at < s.end; at += window {
		if got := s.between(at, at+window); slices.Min(got.shares) < 0.8 || got.failed > 0 {
			return fmt.Errorf("the pool has not recovered at %v: %v", at, got)
		}
	}
	return nil
}

// About two seeds in a thousand break a promise by chance. For example, a healthy backend can get a run of requests for
// the broken path, and lose a third of its share for one window. If a change makes a single seed fail, compare how many of
// a few thousand seeds fail with and without that change.
func TestRandomIncidentsSettleAndEnd(t *testing.T) {
	testenv.SkipIfShort(t)
	for seed := range uint64(testenv.Amount(150, 12)) {
		if s := randomIncident(seed).run(t); s.violation() != nil {
			t.Errorf("%+v: %v", s.incident, s.violation())
		}
	}
}

func TestTheSimulationFindsPlantedFaults(t *testing.T) {
	for want, plant := range map[string]func(*incident){
		"beside a free backend": func(in *incident) { in.keys = "connections: { requests: 2 }, balance: maglev," },
		"not settled":           func(in *incident) { in.keys = "balance: round_robin, outlier: off," },
		"not recovered":         func(in *incident) { in.keys = "outlier: { eject: 1m }," },
	} {
		in := measured(fails)
		in.weights, in.load, in.end = equal(3), 0.4, in.until+settling+window
		plant(&in)
		if err := in.run(t).violation(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestRoundRobinKeepsItsSharesBesideAFailingBackend(t *testing.T) {
	in := measured(fails)
	in.keys = "balance: round_robin, outlier: off,"
	if got := in.summary(t); got.shares[0] > 1.02 {
		t.Error(got)
	}
}

func TestMissingPagesDoNotHideAHungBackend(t *testing.T) {
	for _, missing := range []float64{0.3, 1} {
		in := measured(hangs)
		in.weights, in.load, in.missing = equal(2), 0.1, missing
		if got := in.summaries(t, 10); meanShares(got)[0] > 0.1 {
			t.Errorf("%v missing: %v", missing, got)
		}
	}
}

func TestSessionsRevealASlowBackendButSteerNothing(t *testing.T) {
	in := measured(distant)
	in.sessions, in.load = 1, 0.1
	l := in.run(t).threads[0].Engine.View.Load().Pools[0].Members[0].Load
	if l.boundStats.Load().Slowness() == 0 || l.Stats.Slowness() != 0 {
		t.Errorf("its slowness is %d for the operator, and %d for the balancer", l.boundStats.Load().Slowness(), l.Stats.Slowness())
	}
}

func TestARetryAfterAnErrorStatusMovesNoSession(t *testing.T) {
	in := measured(fails)
	in.sessions, in.load, in.routeKeys = 1, 0.1, "retry: { status: 500 },"
	if s := in.run(t); s.repeatedWrites == 0 || s.movedSessions > 0 {
		t.Errorf("%d retries moved %d sessions", s.repeatedWrites, s.movedSessions)
	}
}

// A failure of a random incident can be traced only if its seed repeats it. Ejections are the difficult case, because the
// engine applies them on a separate goroutine.
func TestASeedRepeatsItsResult(t *testing.T) {
	in := measured(fails)
	in.keys, in.sick, in.load = "outlier: { eject: 1s },", 3, 0.3
	first := in.run(t)
	if len(first.ejected) == 0 {
		t.Fatal("no backend was ejected")
	}
	for range testenv.Amount(20, 3) {
		for i, got := range in.run(t).requests {
			if want := first.requests[i]; got.server.index != want.server.index {
				t.Fatalf("the request at %v went to backend %d, but to backend %d in the first run", got.arrived, got.server.index, want.server.index)
			}
		}
	}
}

// The other backends have room, although their latency is far above the baseline. Round robin fails 33 % of the requests.
func TestASlowDatabaseDoesNotHideAFailingBackend(t *testing.T) {
	testenv.SkipIfShort(t)
	for _, f := range []fault{fails, hangs} {
		for _, factor := range []int{3, 10} {
			for _, at := range []time.Duration{40, 60, 70} { // before, with and after the fault
				in := incident{weights: equal(3), workers: 32, work: 600 * time.Millisecond, load: 0.4, writes: 1,
					timeout: 10 * time.Second, slowerBy: factor, slowdownAt: at * time.Second,
					fault: f, sick: 1, from: time.Minute, until: 3 * time.Minute, end: 3 * time.Minute}
				var runs []summary
				for in.seed = range uint64(4 * *surgeRuns) {
					runs = append(runs, in.run(t).between(2*time.Minute, in.end))
				}
				if meanFailed(runs) > 0.01 {
					t.Errorf("%s, and %d times slower from %v on: %v", f, factor, in.slowdownAt, runs)
				}
			}
		}
	}
}

// longOutage returns an incident in which one of two busy backends fails for 19 minutes. Round robin fails half of the
// requests.
func longOutage(load float64, timeout time.Duration) incident {
	return incident{seed: 1, weights: equal(2), workers: 8, work: 600 * time.Millisecond, load: load, timeout: timeout, writes: 1,
		fault: fails, sick: 1, from: time.Minute, until: 20 * time.Minute, end: 20 * time.Minute}
}

func TestAQueueThatDrainsSlowlyIsNotTakenForASlowDatabase(t *testing.T) {
	testenv.SkipIfShort(t)
	if got := longOutage(0.95, 10*time.Second).summaries(t, 4); meanFailed(got) > 0.5 {
		t.Error(got)
	}
}

// Sparing the failing backend at once builds a queue that outlasts the clients' patience within seconds.
func TestSparingABackendOfABusyPoolIsNoWorseThanRoundRobin(t *testing.T) {
	testenv.SkipIfShort(t)
	for f, load := range map[fault]float64{fails: 0.9, failsHalf: 0.8} {
		in := longOutage(load, 3*time.Second)
		in.fault = f
		got := in.summary(t)
		in.keys = plainKeys
		if plain := in.summary(t); got.failures > plain.failures {
			t.Errorf("%s: %v; round robin: %v", f, got, plain)
		}
	}
}

// A burst raises the number of requests in progress, but builds no queue if the backend has enough workers.
func TestBurstsInAnIdlePoolDoNotReachAFailingBackend(t *testing.T) {
	in := incident{seed: 1, weights: equal(2), processes: 1, workers: 256, work: 200 * time.Millisecond, load: 0.02, batch: 30,
		writes: 1, fault: fails, sick: 1, from: time.Minute, until: 4 * time.Minute, end: 4 * time.Minute}
	if got := in.run(t).between(in.from+10*time.Second, in.end); got.failed > 0.005 {
		t.Error(got)
	}
}
