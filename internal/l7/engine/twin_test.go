package engine

import (
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/testing/testenv"
)

// Every automatic reaction rests on a guess, and a wrong guess can do more harm than the fault. So these tests run each
// incident with the defaults, and with a plain twin that guesses nothing.

const plainKeys = "balance: round_robin, outlier: off, connections: { wait: 0s },"

var (
	draws      = flag.Int("draws", testenv.Amount(50, 15), "the number of random incidents to compare with the plain twin")
	drawKeys   = flag.String("draw-keys", "", "settings of their pools in place of the defaults, with a final comma")
	firstDraw  = flag.Int("first-draw", 0, "the seed of the first of them")
	lowestLoad = flag.Float64("lowest-load", 0.05, "the lowest share of its capacity at which a pool runs before its incident")
)

const (
	highestLoad = 0.98
	// Above busyLoad, every attempt to spare a sick backend leaves a queue that drains only slowly.
	busyLoad = 0.85
	// harmBudget is the share of the draws below busyLoad that may end worse than with the twin.
	harmBudget = 0.01
)

// faultsOfAll come from something that all backends depend on, such as a database.
var faultsOfAll = []fault{remote, creeps, ramps, slower}

// drawIncident returns a random pool, mix of requests, fault and hostile client.
func drawIncident(seed uint64) incident {
	random := rand.New(rand.NewPCG(seed, 0))
	n := oneOf(random, 1, 2, 2, 2, 3, 3, 3, 4, 6, 6, 12, 13+random.IntN(38))
	in := incident{seed: seed, keys: *drawKeys, weights: equal(n), processes: oneOf(random, 1, 2, 2, 4),
		workers: oneOf(random, 1, 4, 4, 16), work: oneOf[time.Duration](random, 10, 40, 200) * time.Millisecond,
		load: *lowestLoad + (highestLoad-*lowestLoad)*random.Float64(), dearer: oneOf[float64](random, 0, 0, 0, 0, 20, 75),
		retries: oneOf(random, 0, 0, 0, 2), batches: random.IntN(10) == 0,
		polls: oneOf(random, 0, 0, 0, 0.02, 0.1, 0.4), streams: oneOf(random, 0, 0, 0.2), writes: oneOf(random, 0, 0.2, 1),
		missing: oneOf(random, 0, 0, 0.1), sessions: oneOf(random, 0, 0, 0, 0.5, 0.9),
		hostile: oneOf(random, "", "", brokenPath, missingPath, closingPath, longPoll),
		fault: oneOf(random, noFault, noFault, slow, distant, cold, pauses, hangs, hangsHalf,
			fails, failsHalf, stumbles, closes, refuses, notFound, wrongPage),
		sick: oneOf(random, 1, 1, 1+random.IntN(n))}
	if random.IntN(6) == 0 {
		in.fault, in.sick = oneOf(random, faultsOfAll...), n
	}
	in.hasSession = in.sessions > 0 && random.IntN(2) == 0
	switch random.IntN(5) {
	case 0:
		for i := range in.weights {
			in.weights[i] = 1 + random.IntN(4)
		}
	case 1: // the first backend is a canary
		in.weights, in.workers = append([]int{1}, slices.Repeat([]int{1 + 36/n}, n-1)...), 1
	}
	if seed%10 == 9 {
		in.isModel, in.dearer, in.writes, in.workers = true, 0, 1, 8
		in.work, in.timeout = oneOf[time.Duration](random, 500, 3000)*time.Millisecond, 10*time.Minute
	}
	const maxRate, minRequests = 150, 2000 // they bound the cost of a draw, and the noise in its p95
	in.work = time.Duration(float64(in.work) * max(1, in.rate()/maxRate)).Round(time.Millisecond)
	length := time.Duration(max(30, minRequests/in.rate())) * time.Second
	in.from = oneOf(random, 0, length/3, length/3)
	in.until = in.from + length
	in.end = in.until + length/3
	if in.fault == noFault || random.IntN(10) == 0 {
		switch random.IntN(4) {
		case 0:
			in.crowd = max(0, oneOf(random, 0.9, 1.1, 1.5, 2, 5)-in.load)
		case 1:
			in.scraper = oneOf(random, 2, 10, 40) * sum(in.weights) * in.workers
		case 2:
			in.burst = int(oneOf(random, 0.1, 0.4, 2) * min(30, in.patience().Seconds()) * in.capacity())
		}
	}
	return in
}

// comparison has the results of an incident with its own settings, and those of a plain twin that gets the same requests.
type comparison struct {
	*simulation
	own, plain result
}

// result describes a run from the beginning of its incident on. The regular visitors have their own summary, because a large
// crowd would hide their losses.
type result struct {
	summary // of all clients that are not hostile, including those of a crowd or a burst
	regular summary
}

func (s *simulation) result() result {
	all := s.requests
	if s.scraper == 0 {
		all = slices.Concat(all, s.strangers)
	}
	return result{s.summarise(all, s.from, s.end), s.between(s.from, s.end)}
}

// audiences are the groups of clients that a reaction must not harm.
var audiences = []struct {
	suffix string
	of     func(result) summary
}{
	{"", func(r result) summary { return r.summary }},
	{" for regular visitors", func(r result) summary { return r.regular }},
}

const maxSlowdown = 1.25

func (in incident) twin() incident {
	in.keys, in.routeKeys = plainKeys, ""
	return in
}

func compare(t *testing.T, in incident) comparison {
	s := in.run(t)
	return comparison{s, s.result(), in.twin().run(t).result()}
}

func slowdown(own, plain summary) float64 { return float64(own.p95) / float64(plain.p95) }

// looksWorse reports whether this one run is worth repeating: it was slower than its twin, or its failures exceed the twin's by
// over two standard deviations of a Poisson count.
func (c comparison) looksWorse() bool {
	for _, a := range audiences {
		own, plain := a.of(c.own), a.of(c.plain)
		if float64(own.failures-plain.failures) > 2*math.Sqrt(float64(plain.failures)) || slowdown(own, plain) > maxSlowdown {
			return true
		}
	}
	return false
}

// meanAndError returns the mean of a value over several runs, and the standard error of that mean.
func meanAndError(runs []comparison, value func(comparison) float64) (mean, standardError float64) {
	n, squares := float64(len(runs)), 0.0
	for _, c := range runs {
		mean += value(c) / n
	}
	for _, c := range runs {
		squares += math.Pow(value(c)-mean, 2)
	}
	return mean, math.Sqrt(squares / (n - 1) / n)
}

// harm is a way in which the average run of an incident is worse than its twin.
type harm struct {
	text   string
	failed float64 // the further share of the requests that failed
	slower float64 // the p95, as a multiple of the twin's
}

func (h harm) String() string { return h.text }

// harms repeats an incident that looks worse than its twin with other seeds, and judges the mean of those runs. One run proves
// little, because requests fail in clusters once a queue outgrows the clients' patience.
//
// It is harm if the further failures exceed three standard errors of their mean, or if the geometric mean of p95 exceeds
// maxSlowdown times the twin's.
func (c comparison) harms(t *testing.T) (all []harm) {
	if !c.looksWorse() {
		return nil
	}
	const repeats = 20
	var runs []comparison
	for in := c.incident; len(runs) < repeats; {
		in.seed += 1 << 32
		run := compare(t, in)
		run.simulation = nil // frees its requests
		runs = append(runs, run)
	}
	for _, a := range audiences {
		more, standardError := meanAndError(runs, func(c comparison) float64 { return a.of(c.own).failed - a.of(c.plain).failed })
		if more > 3*standardError {
			plain, _ := meanAndError(runs, func(c comparison) float64 { return a.of(c.plain).failed })
			text := fmt.Sprintf("more failures%s (%.2f %% instead of %.2f %%)", a.suffix, 100*(plain+more), 100*plain)
			all = append(all, harm{text: text, failed: more})
		}
		logarithm, _ := meanAndError(runs, func(c comparison) float64 { return math.Log(slowdown(a.of(c.own), a.of(c.plain))) })
		if times := math.Exp(logarithm); times > maxSlowdown {
			all = append(all, harm{text: fmt.Sprintf("slower%s (%.2f x)", a.suffix, times), slower: times})
		}
	}
	return all
}

// brokenPromises lists the violations of rules that allow no exception.
func (s *simulation) brokenPromises() (all []string) {
	if s.movedSessions > 0 {
		all = append(all, fmt.Sprintf("%d moved sessions", s.movedSessions))
	}
	if s.repeatedWrites > 0 {
		all = append(all, fmt.Sprintf("%d repeated writes", s.repeatedWrites))
	}
	if share := s.excessiveShare(); share > 0 {
		all = append(all, fmt.Sprintf("too large a share (%.2f x)", share))
	}
	return all
}

// complaints lists both the harms and the broken promises.
func (c comparison) complaints(t *testing.T) []string {
	all := c.brokenPromises()
	for _, h := range c.harms(t) {
		all = append(all, h.text)
	}
	return all
}

// excessiveShare returns the share of a backend that got more than 1.6 times its own during the incident, or 0. The requests
// that a failing or stopped backend does not serve are no reward for speed, so they raise the shares of the others.
func (s *simulation) excessiveShare() float64 {
	got, bound := s.between(s.from, s.until), 1.6
	allServe := slices.Contains([]fault{noFault, slow, distant, cold, notFound, wrongPage}, s.fault) || slices.Contains(faultsOfAll, s.fault)
	if !allServe || got.failed > 0.01 && s.fault == slow {
		bound *= float64(sum(s.weights)) / float64(sum(s.weights[s.sick:]))
	}
	for i, share := range got.shares {
		due := float64(got.unbound*s.weights[i]) / float64(sum(s.weights))
		if share > bound+3/math.Sqrt(due) {
			return share
		}
	}
	return 0
}

func (c comparison) String() string {
	in := c.incident
	return fmt.Sprintf("draw %d: %d of %v %s from %v to %v; %d processes, %d workers, %v, load %.2f, dearer %v, polls %v, streams %v, "+
		"writes %v, missing %v, sessions %v, hostile %q with session %t, model %t, batches %t, retries %d, crowd %.1f, scraper %d, "+
		"burst %d; limited for %v\n  own   %v\n  plain %v",
		in.seed, in.sick, in.weights, in.fault, in.from, in.until, in.processes, in.workers, in.work, in.load, in.dearer, in.polls, in.streams,
		in.writes, in.missing, in.sessions, in.hostile, in.hasSession, in.isModel, in.batches, in.retries, in.crowd, in.scraper,
		in.burst, c.limitedFor, c.own, c.plain)
}

// tally sums up the draws in one range of loads.
type tally struct {
	draws, harmful             int
	ownFailures, plainFailures int
	logSlowdowns               float64
	mostFailures, slowest      harm
}

func (y *tally) add(c comparison, harms []harm) {
	y.draws++
	y.harmful += min(1, len(harms))
	y.ownFailures += c.own.failures
	y.plainFailures += c.plain.failures
	y.logSlowdowns += math.Log(slowdown(c.own.summary, c.plain.summary))
	for _, h := range harms {
		h.text += fmt.Sprintf(" in draw %d", c.seed)
		if h.failed > y.mostFailures.failed {
			y.mostFailures = h
		}
		if h.slower > y.slowest.slower {
			y.slowest = h
		}
	}
}

func (y tally) String() string {
	return fmt.Sprintf("%d of %d draws did harm; %d requests failed instead of %d; the geometric mean of p95 is %.2f x; the worst: %q, %q",
		y.harmful, y.draws, y.ownFailures, y.plainFailures, math.Exp(y.logSlowdowns/float64(y.draws)), y.mostFailures, y.slowest)
}

func TestTheDefaultsSeldomDoMoreHarmThanAPlainProxy(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Logf("the seeds begin at -first-draw %d", *firstDraw)
	var usual, busy tally
	for i := range *draws {
		c := compare(t, drawIncident(uint64(*firstDraw+i)))
		if broken := c.brokenPromises(); len(broken) > 0 {
			t.Errorf("%s in %v", strings.Join(broken, ", "), c)
		}
		harms := c.harms(t)
		if len(harms) > 0 {
			t.Logf("%q in %v", harms, c)
		}
		if c.load > busyLoad {
			busy.add(c, harms)
		} else {
			usual.add(c, harms)
		}
	}
	t.Logf("up to %.0f %% load, %v", 100*busyLoad, usual)
	t.Logf("above it, %v", busy)
	// A short run cannot measure so small a share. Of 100 draws that just meet the budget, four or more do harm in 2 % of the runs.
	if allowed := max(3, int(harmBudget*float64(usual.draws))); usual.harmful > allowed {
		t.Errorf("%d draws did harm, and the budget is %d", usual.harmful, allowed)
	}
}

// Each of these was once an outage that the defaults caused.
func TestOrdinarySituationsDoNotMisleadTheDefaults(t *testing.T) {
	testenv.SkipIfShort(t)
	for name, in := range map[string]incident{
		"a fast welcome page":           {load: 0.15, fault: wrongPage},
		"that page beside a broken URL": {load: 0.15, fault: wrongPage, broken: 0.4},
		"that page beside many polls":   {load: 0.005, fault: wrongPage, polls: 0.85},
		"a cold backend":                {load: 0.017, workers: 16, work: 20 * time.Millisecond, fault: cold},
		"pages beside long polls":       {load: 0.6, work: 100 * time.Millisecond, polls: 0.4},
		"a stranger's closed path":      {load: 0.1, sessions: 1, hostile: closingPath},
		"a user's broken path":          {load: 0.002, sessions: 1, hostile: brokenPath, hasSession: true},
		"writes after errors":           {load: 0.15, writes: 1, fault: stumbles},
	} {
		in.weights, in.sick, in.from, in.until, in.end = equal(3), 1, 10*time.Second, 70*time.Second, 70*time.Second
		c := compare(t, in)
		if all := c.complaints(t); len(all) > 0 {
			t.Errorf("%s: %s in %v", name, strings.Join(all, ", "), c)
		}
		if last := c.between(in.until-10*time.Second, in.until); in.fault == cold && last.shares[0] < 0.8 {
			t.Errorf("%s has not warmed up after a minute: %v", name, last)
		}
	}
}

// The canary responds with 200 even to the broken path, so the other backends look worse. One client sends most of the
// requests that have no session, and once got those backends suspended.
func TestAClientOfABrokenPathSendsNobodyToACanary(t *testing.T) {
	in := incident{weights: []int{1, 13, 13}, processes: 1, workers: 1, work: 275 * time.Millisecond, load: 0.92, polls: 0.4,
		sessions: 0.9, hostile: brokenPath, fault: wrongPage, sick: 1, from: 10 * time.Second, until: 40 * time.Second, end: 40 * time.Second}
	for in.seed = range uint64(testenv.Amount(40, 3)) {
		if broken := in.run(t).brokenPromises(); len(broken) > 0 {
			t.Errorf("seed %d: %s", in.seed, broken)
		}
	}
}

func TestRetriesAndCollapsesDoNotLiftTheBoundOnShares(t *testing.T) {
	testenv.SkipIfShort(t)
	for name, in := range map[string]incident{
		"one client's requests are retried at every backend": {seed: 981966311, weights: equal(4), processes: 4, workers: 1,
			work: 16 * time.Millisecond, load: 0.61, writes: 1, sessions: 0.9, hostile: closingPath, hasSession: true, fault: cold, sick: 2},
		"a small backend is the first to catch up after a burst": {seed: 981966924, weights: []int{1, 4, 2, 4, 1, 4, 4, 3, 2, 3, 4, 4},
			processes: 1, workers: 1, work: 54 * time.Millisecond, load: 0.22, writes: 0.2, burst: 5399, fault: hangsHalf, sick: 1},
	} {
		in.retries, in.until, in.end = 2, 30*time.Second, 30*time.Second
		if broken := in.run(t).brokenPromises(); len(broken) > 0 {
			t.Errorf("%s: %s", name, broken)
		}
	}
}

// In these draws, the defaults once moved requests to backends that had no room for them.
func TestAnOverloadDoesNotMisleadTheDefaults(t *testing.T) {
	testenv.SkipIfShort(t)
	const ms, s = time.Millisecond, time.Second
	for name, in := range map[string]incident{
		"a crowd stays for minutes, while one backend fails now and then": {seed: 689, weights: equal(3), processes: 1, workers: 8,
			work: 3 * s, load: 0.3, writes: 1, missing: 0.1, crowd: 1.7, timeout: 600 * s, isModel: true,
			fault: stumbles, from: 278 * s, until: 1111 * s, end: 1388 * s},
		"a backend that hangs on half of its requests has the shortest queue": {seed: 725, weights: []int{1, 3, 1, 3}, processes: 4,
			work: 200 * ms, load: 0.845, polls: 0.1, streams: 0.2, writes: 1, burst: 960,
			fault: hangsHalf, from: 10 * s, until: 40 * s, end: 50 * s},
		"a canary responds while the main backend has collapsed": {seed: 1425, weights: []int{1, 19}, workers: 1,
			work: 87 * ms, load: 0.65, streams: 0.2, writes: 1, missing: 0.1, hostile: brokenPath, scraper: 800,
			fault: hangsHalf, from: 10 * s, until: 40 * s, end: 50 * s},
		"a welcome page responds while the other backends have collapsed": {seed: 1487, weights: equal(3), processes: 4, workers: 1,
			load: 0.62, polls: 0.02, writes: 0.2, sessions: 0.5, crowd: 4.38,
			fault: wrongPage, from: 14 * s, until: 55 * s, end: 68 * s},
	} {
		in.sick = 1
		c := compare(t, in)
		if all := c.complaints(t); len(all) > 0 {
			t.Errorf("%s: %s in %v", name, strings.Join(all, ", "), c)
		}
	}
}

// This is a known harm: lbd spares the backend until it notices the overload, so the other queues get a head start.
func TestSparingAHungBackendInACrowdCostsLittle(t *testing.T) {
	testenv.SkipIfShort(t)
	c := compare(t, incident{seed: 1224, weights: equal(6), workers: 1, load: 0.55, polls: 0.1, streams: 0.2, writes: 1, missing: 0.1,
		sessions: 0.9, crowd: 0.55, fault: hangs, sick: 1, until: 30 * time.Second, end: 40 * time.Second})
	for _, h := range c.harms(t) {
		if h.failed > 0.05 || h.slower > 0 {
			t.Errorf("%v in %v", h, c)
		}
	}
}

// Settings that react more boldly than the defaults serve as planted faults.
func TestTheTwinFindsEachKindOfHarm(t *testing.T) {
	const ejectsAll = "outlier: { max_ejected: 100%, consecutive_5xx: 2 },"
	for want, in := range map[string]incident{
		"more failures":     {keys: "connections: { requests: 1, wait: 0s },"},
		"slower":            {keys: "balance: random,", workers: 1},
		"moved sessions":    {keys: ejectsAll, sessions: 1, hostile: brokenPath},
		"repeated writes":   {routeKeys: "retry: { status: 500 },", writes: 1, fault: fails},
		"too large a share": {keys: "balance: least_request,", fault: wrongPage, workers: 16},
	} {
		in.weights, in.load, in.sick, in.until, in.end = equal(3), 0.6, 1, 10*time.Second, 10*time.Second
		c := compare(t, in)
		if got := c.complaints(t); !strings.Contains(fmt.Sprint(got), want) {
			t.Errorf("got %q, want %q in %v", got, want, c)
		}
	}
}
