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
	draws     = flag.Int("draws", testenv.Amount(50, 15), "the number of random incidents to compare with the plain twin")
	drawKeys  = flag.String("draw-keys", "", "settings of their pools in place of the defaults, with a final comma")
	firstDraw = flag.Int("first-draw", 0, "the seed of the first of them")
)

// drawIncident returns a random pool, mix of requests, fault and hostile client.
func drawIncident(seed uint64) incident {
	random := rand.New(rand.NewPCG(seed, 0))
	n := oneOf(random, 1, 2, 2, 2, 3, 3, 3, 4, 6, 6, 12, 13+random.IntN(38))
	in := incident{seed: seed, keys: *drawKeys, weights: equal(n), processes: oneOf(random, 1, 2, 2, 4),
		workers: oneOf(random, 1, 4, 4, 16),
		work:    oneOf[time.Duration](random, 10, 40, 200) * time.Millisecond, load: 0.05 +
			0.8*random.Float64(), isMixed: random.IntN(4) == 0,
		polls: oneOf(random, 0, 0, 0, 0.02, 0.1, 0.4), streams: oneOf(random, 0, 0, 0.2), writes: oneOf(random, 0, 0.2, 1),
		missing: oneOf(random, 0, 0, 0.1), sessions: oneOf(random, 0, 0, 0, 0.5, 0.9),
		hostile: oneOf(random, "", "", brokenPath, missingPath, closingPath, longPoll),
		fault: oneOf(random, noFault, noFault, slow, distant, cold, pauses, hangs, hangsHalf,
			fails, failsHalf, stumbles, closes, refuses, notFound, wrongPage),
		sick: oneOf(random, 1, 1, 1+random.IntN(n))}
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
		in.isModel, in.isMixed, in.writes, in.workers = true, false, 1, 8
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
			in.crowd = oneOf(random, 0.9, 1.1, 1.5, 2, 5) - in.load
		case 1:
			in.scraper = oneOf(random, 2, 10, 40) * sum(in.weights) * in.workers
		case 2:
			in.burst = int(oneOf(random, 0.1, 0.4, 2) * min(30, in.patience().Seconds()) * in.capacity())
		}
	}
	return in
}

// comparison has the results of an incident with its own settings, and those of two plain runs. The first plain run gets
// the same requests. The second gets others, so the difference between the two shows the noise.
type comparison struct {
	*simulation
	own   result
	plain [2]result
}

// result describes a run from the beginning of its incident on. The summary covers all clients that are not hostile,
// including those of a crowd or a burst.
type result struct {
	summary
	regularFailures int // the failures of the regular visitors alone
}

func (s *simulation) result() result {
	all := s.requests
	if s.scraper == 0 {
		all = slices.Concat(all, s.strangers)
	}
	return result{s.summarise(all, s.from, s.end), s.between(s.from, s.end).failures}
}

// failureCounts are the counts that a reaction must not raise. The regular visitors have their own, because a large
// crowd would hide their losses.
var failureCounts = []struct {
	name string
	of   func(result) float64
}{
	{"failures", func(r result) float64 { return float64(r.failures) }},
	{"failures of regular visitors", func(r result) float64 { return float64(r.regularFailures) }},
}

const maxSlowdown = 1.25

func compare(t *testing.T, in incident) comparison {
	c := comparison{simulation: in.run(t)}
	c.own = c.result()
	in.keys, in.routeKeys = plainKeys, ""
	for i := range c.plain {
		c.plain[i] = in.run(t).result()
		in.seed = ^in.seed
	}
	return c
}

// slowdown returns the p95 as a multiple of that of the slower plain run.
func (c comparison) slowdown() float64 {
	return float64(c.own.p95) / float64(max(c.plain[0].p95, c.plain[1].p95))
}

// failureNoise returns by how much a count of failures can be exceeded by chance, given the difference between plain runs.
// Those runs can also agree by chance, so the noise is at least three standard deviations of a Poisson count.
func failureNoise(count, difference float64) float64 {
	return max(math.Abs(difference), 3*math.Sqrt(max(count, 1)))
}

// looksWorse reports whether this one run has failed more requests than the plain runs, or was slower.
func (c comparison) looksWorse() bool {
	for _, count := range failureCounts {
		a, b := count.of(c.plain[0]), count.of(c.plain[1])
		if count.of(c.own) > max(a, b)+failureNoise(max(a, b), a-b) {
			return true
		}
	}
	return c.slowdown() > maxSlowdown
}

// averageHarms repeats an incident with other seeds, and lists the ways in which the average run is worse than a plain one.
// One run proves little, because requests fail in clusters once a queue outgrows the clients' patience. For example, the
// plain runs of draw 1036 fail 1 200 requests on average, with a standard deviation of 460.
func (in incident) averageHarms(t *testing.T) (all []string) {
	const repeats = 20
	var runs []comparison
	name := fmt.Sprintf("draw %d, mean of %d runs", in.seed, repeats)
	for range repeats {
		in.seed += 1 << 32
		c := compare(t, in)
		c.simulation = nil // frees its requests
		runs = append(runs, c)
	}
	mean := func(value func(comparison) float64) (total float64) {
		for _, c := range runs {
			total += value(c) / repeats
		}
		return total
	}
	for _, count := range failureCounts {
		own := mean(func(c comparison) float64 { return count.of(c.own) })
		plain := mean(func(c comparison) float64 { return count.of(c.plain[0]) })
		square := mean(func(c comparison) float64 { return math.Pow(count.of(c.plain[0])-count.of(c.plain[1]), 2) })
		noise := failureNoise(plain, math.Sqrt(square))
		t.Logf("%s: %.0f %s instead of %.0f, with a noise of %.0f", name, own, count.name, plain, noise)
		if own > plain+noise {
			all = append(all, "more "+count.name)
		}
	}
	slowdown := math.Exp(mean(func(c comparison) float64 { return math.Log(c.slowdown()) }))
	t.Logf("%s: p95 is %.2f x", name, slowdown)
	if slowdown > maxSlowdown {
		all = append(all, fmt.Sprintf("slower (%.2f x)", slowdown))
	}
	return all
}

// harms lists the ways in which the reactions have made the incident worse.
func (c comparison) harms(t *testing.T) (all []string) {
	if c.looksWorse() {
		all = c.averageHarms(t)
	}
	if c.movedSessions > 0 {
		all = append(all, fmt.Sprintf("%d moved sessions", c.movedSessions))
	}
	if c.repeatedWrites > 0 {
		all = append(all, fmt.Sprintf("%d repeated writes", c.repeatedWrites))
	}
	if share := c.excessiveShare(); share > 0 {
		all = append(all, fmt.Sprintf("too large a share (%.2f x)", share))
	}
	return all
}

// excessiveShare returns the share of a backend that got more than 1.6 times its own during the incident, or 0. The requests
// that a failing or stopped backend does not serve are no reward for speed, so they raise the shares of the others.
func (c comparison) excessiveShare() float64 {
	got, bound := c.between(c.from, c.until), 1.6
	if !slices.Contains([]fault{noFault, slow, distant, cold, notFound, wrongPage}, c.fault) || got.failed > 0.01 && c.fault == slow {
		bound *= float64(sum(c.weights)) / float64(sum(c.weights[c.sick:]))
	}
	for i, share := range got.shares {
		due := float64(got.unbound*c.weights[i]) / float64(sum(c.weights))
		if share > bound+3/math.Sqrt(due) {
			return share
		}
	}
	return 0
}

func (c comparison) String() string {
	in := c.incident
	return fmt.Sprintf("draw %d: %d of %v %s from %v to %v; %d processes, %d workers, %v, load %.2f, mixed %t, polls %v, streams %v, "+
		"writes %v, missing %v, sessions %v, hostile %q with session %t, model %t, crowd %.1f, scraper %d, burst %d; limited for %v\n  own   %v\n  plain %v\n  plain %v",
		in.seed, in.sick, in.weights, in.fault, in.from, in.until, in.processes, in.workers, in.work,
		in.load, in.isMixed, in.polls, in.streams,
		in.writes, in.missing, in.sessions, in.hostile, in.hasSession, in.isModel, in.crowd, in.scraper, in.burst,
		c.limitedFor, c.own, c.plain[0], c.plain[1])
}

func TestTheDefaultsDoNoMoreHarmThanAPlainProxy(t *testing.T) {
	testenv.SkipIfShort(t)
	t.Logf("the seeds begin at -first-draw %d", *firstDraw)
	var worst comparison
	var harmed, ownFailures, plainFailures int
	var logSlowdowns float64
	for i := range *draws {
		c := compare(t, drawIncident(uint64(*firstDraw+i)))
		if harms := c.harms(t); len(harms) > 0 {
			harmed++
			t.Errorf("%s in %v", strings.Join(harms, ", "), c)
		}
		if i == 0 || c.slowdown() > worst.slowdown() {
			worst = c
		}
		ownFailures += c.own.failures
		plainFailures += c.plain[0].failures
		logSlowdowns += math.Log(float64(c.own.p95) / float64(c.plain[0].p95))
	}
	t.Logf("the worst p95 is %.2f x, in %v", worst.slowdown(), worst)
	t.Logf("%d of %d draws did harm; in all, %d requests failed instead of %d, and the geometric mean of p95 is %.2f x",
		harmed, *draws, ownFailures, plainFailures, math.Exp(logSlowdowns/float64(*draws)))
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
		if harms := c.harms(t); len(harms) > 0 {
			t.Errorf("%s: %s in %v", name, strings.Join(harms, ", "), c)
		}
		if last := c.between(in.until-10*time.Second, in.until); in.fault == cold && last.shares[0] < 0.8 {
			t.Errorf("%s has not warmed up after a minute: %v", name, last)
		}
	}
}

// In these draws, the defaults once moved requests to backends that had no room for them.
func TestAnOverloadDoesNotMisleadTheDefaults(t *testing.T) {
	testenv.SkipIfShort(t)
	for name, seed := range map[string]uint64{
		"a crowd stays for minutes, while one backend fails now and then":     689,
		"a backend that hangs on half of its requests has the shortest queue": 725,
		"the healthy backends cannot take the requests of one that hangs":     1224,
		"a canary responds while the main backend has collapsed":              1425,
		"a welcome page responds while the other backends have collapsed":     1487,
	} {
		c := compare(t, drawIncident(seed))
		if harms := c.harms(t); len(harms) > 0 {
			t.Errorf("%s: %s in %v", name, strings.Join(harms, ", "), c)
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
		if got := c.harms(t); !strings.Contains(fmt.Sprint(got), want) {
			t.Errorf("got %q, want %q in %v", got, want, c)
		}
	}
}
