package engine

import (
	"cmp"
	"flag"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/stats"
	"github.com/cirque-lb/lb/internal/testing/testenv"
)

var surgeRuns = flag.Int("surge-runs", 1, "multiplies the number of seeds with which each surge or incident runs")

// mean averages a value over several runs. A single run can be far from it, so a limit for one run would fit only its seed, and
// fail after any change that shifts the random numbers.
func mean[R any, V float64 | time.Duration](runs []R, value func(R) V) (total V) {
	for _, r := range runs {
		total += value(r)
	}
	return total / V(len(runs))
}

const adaptive = "connections: { adaptive: true },"

// surge completes an incident with the pool of bench/surge: it serves 120 requests a second, and 100 visitors use 60 % of that.
func surge(in incident, seed int) incident {
	in.seed, in.weights, in.sick, in.work, in.load = uint64(seed), equal(3), 3, 100*time.Millisecond, 0.6
	in.keys = adaptive
	in.visitors, in.timeout = 100, 10*time.Second
	in.from = time.Duration(30+seed%16) * time.Second
	in.until = in.from + cmp.Or(in.until, 30*time.Second)
	in.end = in.until + 30*time.Second
	return in
}

// goodput returns the share of the pool's working time in a period that went into pages that reached their clients.
func (s *simulation) goodput(from, until time.Duration) float64 {
	var work time.Duration
	for _, r := range slices.Concat(s.requests, s.strangers) {
		if at := r.arrived + r.took; r.kind == page && r.status == 200 && from <= at && at < until {
			work += r.work
		}
	}
	if s.fault == slower {
		work *= 3
	}
	return float64(work) / float64(until-from) / float64(sum(s.weights)*s.workers)
}

// surgeResult describes the regular visitors from the tenth second of a surge on, and from the third second after it.
type surgeResult struct {
	failed, goodput, failedAfterwards float64
	p95, p95Afterwards, limitedFor    time.Duration
}

// meanOfSurges returns the mean result of an incident over so many seeds.
func meanOfSurges(t *testing.T, in incident, seeds int) (m surgeResult) {
	seeds *= *surgeRuns
	for seed := range seeds {
		s := surge(in, seed).run(t)
		late := s.from + 10*time.Second
		during, after := s.between(late, s.until), s.between(s.until+3*time.Second, s.end)
		m.failed += during.failed / float64(seeds)
		m.goodput += s.goodput(late, s.until) / float64(seeds)
		m.failedAfterwards += after.failed / float64(seeds)
		m.p95 += during.p95 / time.Duration(seeds)
		m.p95Afterwards += after.p95 / time.Duration(seeds)
		m.limitedFor += s.limitedFor / time.Duration(seeds)
	}
	return m
}

func (r surgeResult) String() string {
	return fmt.Sprintf("on average, %.4f failed with a p95 of %v and a goodput of %.2f; afterwards %.4f with %v; the limit lasted for %v",
		r.failed, r.p95, r.goodput, r.failedAfterwards, r.p95Afterwards, r.limitedFor)
}

func TestAnOverloadedPoolServesItsRegularVisitors(t *testing.T) {
	threeNodes := func(in incident) incident {
		in.nodes, in.processes = 3, 6
		return in
	}
	const ms = time.Millisecond
	cases := []struct {
		name   string
		failed float64 // the largest share of the regulars' requests
		p95    time.Duration
		incident
	}{
		{"crowd", 0, 600 * ms, incident{crowd: 1.4}},
		{"scraper", 0, 800 * ms, incident{scraper: 500}},
		{"slow database", 0.5, time.Hour, incident{fault: slower}}, // the regulars alone are 180 %
		{"crowd, static files", 0, 600 * ms, incident{crowd: 1.4, files: 0.6}},
		{"crowd, cheap and expensive", 0.01, 2000 * ms, incident{crowd: 1.4, dearer: 20}},
		{"crowd, sessions", 0, 700 * ms, incident{crowd: 1.4, sessions: 1}},
		{"five times", 0, 600 * ms, incident{crowd: 4.4}},
		{"five times, three nodes", 0.01, 1000 * ms, threeNodes(incident{crowd: 4.4})},
		{"long crowd, three nodes", 0.01, 600 * ms, threeNodes(incident{crowd: 1.4, until: 90 * time.Second})},
	}
	if !testenv.Thorough() {
		cases = cases[:3]
	}
	for _, c := range cases {
		c.until = cmp.Or(c.until, 20*time.Second)
		got := meanOfSurges(t, c.incident, 3)
		if got.failed > c.failed || got.p95 > c.p95 || got.goodput < 0.95 || got.failedAfterwards > 0.005 || got.p95Afterwards > 1500*ms {
			t.Errorf("%s: %v", c.name, got)
		}
		if got.limitedFor > c.until+20*time.Second {
			t.Errorf("%s: the limit has outlasted the overload: %v", c.name, got)
		}
	}
}

// At 110 % the queue grows so slowly that the limit starts late in some runs. Those have a p95 of 5 s, and the others of 0.5 s.
func TestASlightOverloadFailsNoRegularVisitor(t *testing.T) {
	testenv.SkipIfShort(t)
	got := meanOfSurges(t, incident{crowd: 0.5, until: time.Minute}, 6)
	if got.failed > 0 || got.p95 > 3500*time.Millisecond || got.goodput < 0.95 {
		t.Error(got)
	}
	if got.failedAfterwards > 0.005 || got.p95Afterwards > 2*time.Second || got.limitedFor > 80*time.Second {
		t.Error(got)
	}
}

// Polls that share their class with the pages mislead the limit in about a third of the runs, so one run says little.
func TestLongPollsCostFewRegularVisitorsInACrowd(t *testing.T) {
	testenv.SkipIfShort(t)
	got := meanOfSurges(t, incident{crowd: 1.4, polls: 0.4}, 20)
	if got.failed > 0.06 || got.goodput < 0.95 || got.failedAfterwards > 0.005 || got.limitedFor > 45*time.Second {
		t.Error(got)
	}
}

func TestWithoutTheLimitACrowdIsSeenButServesNobody(t *testing.T) {
	in := surge(incident{crowd: 1.4}, 0)
	in.keys, in.end = "", in.until
	s := in.run(t)
	limit := &s.threads[0].Engine.View.Load().Pools[0].limit
	end := startOfRun + s.until
	if got := s.between(s.until-10*time.Second, s.until); got.failed < 0.9 || s.limitedFor > 0 || !limit.SeesQueue(end) {
		t.Errorf("got %v, a limit for %v, and SeesQueue is %t", got, s.limitedFor, limit.SeesQueue(end))
	}
	if limit.SeesQueue(end + time.Minute) {
		t.Error("the pool still counts as overloaded a minute after its last request")
	}
}

// Once the queue is longer than the clients' patience, their retries keep it so, and no response is left to measure.
func TestAPoolComesBackFromACollapse(t *testing.T) {
	const s = time.Second
	cases := map[string]incident{
		"three tries":         {until: 8 * s, timeout: 2 * s, retries: 2},
		"two tries":           {until: 8 * s, timeout: 2 * s, retries: 1},
		"patient clients":     {until: 20 * s, timeout: 5 * s, retries: 2},
		"beside static files": {until: 8 * s, timeout: 2 * s, retries: 2, files: 0.6},
		"three nodes":         {until: 8 * s, timeout: 2 * s, retries: 2, nodes: 3, processes: 6},
	}
	for name, in := range cases {
		if testing.Short() && name != "three tries" {
			continue
		}
		var unlimited []summary
		for seed := range 3 * *surgeRuns {
			timeout := in.timeout
			in := surge(in, seed)
			in.fault, in.timeout = hangs, timeout
			recovered := in.until + 20*s
			if got := in.run(t).between(recovered, in.end); got.failed > 0.01 {
				t.Errorf("%s, seed %d: %v", name, seed, got)
			}
			in.keys = ""
			unlimited = append(unlimited, in.run(t).between(recovered, in.end))
		}
		if meanFailed(unlimited) < 0.3 {
			t.Errorf("%s: the pool needs no limit: %v", name, unlimited)
		}
	}
}

func TestTheLimitRejectsRequestsOnlyIfWaitIsSet(t *testing.T) {
	in := surge(incident{crowd: 1.4}, 0)
	in.timeout = time.Minute
	if s := in.run(t); s.limitedFor == 0 || s.result().failures > 0 {
		t.Errorf("by default, with a limit for %v: %v", s.limitedFor, s.result())
	}
	in.keys = "connections: { adaptive: true, wait: 10s },"
	isRejected := func(r *simulatedRequest) bool { return r.status == 503 && r.took.Round(time.Second) == 10*time.Second }
	if !slices.ContainsFunc(in.run(t).strangers, isRejected) {
		t.Error("with wait, no request got a 503 after that time")
	}
}

func TestARequestThatTheLimitHasHeldForLongSurvivesARestart(t *testing.T) {
	in := surge(incident{crowd: 1.4, downAt: 25 * time.Second}, 0)
	in.timeout = time.Minute
	isLost := func(r *simulatedRequest) bool {
		return r.status >= 500 && r.took > 10*time.Second && r.took < 50*time.Second
	}
	if slices.ContainsFunc(in.run(t).strangers, isLost) {
		t.Error("a request failed during an outage that was shorter than connections.wait")
	}
}

func TestARequestThatTheLimitHoldsAvoidsAPoolThatAReloadRemoves(t *testing.T) {
	in := surge(incident{crowd: 1.4, movesAt: 25 * time.Second}, 0)
	in.timeout = time.Minute
	s := in.run(t)
	// A request that was already inside the backend is answered within a few seconds.
	isLate := func(r *simulatedRequest) bool {
		return r.server != nil && r.server.index == 0 && r.arrived+r.took > s.from+s.movesAt+3*time.Second
	}
	if slices.ContainsFunc(s.strangers, isLate) {
		t.Error("a backend of the removed pool got a request after the reload")
	}
}

func TestTheLimitHoldsAFetchNoLongerThanWaitIfAStaleResponseCanReplaceIt(t *testing.T) {
	p := &Pool{Config: &config.Pool{Connections: config.PoolLimits{Wait: 10 * time.Second, DefaultWait: true}}}
	x := &Exchange{internal: &origin{hasFallback: true}}
	if got := x.longestDelay(p); got != 10*time.Second {
		t.Errorf("the fetch may wait for %v", got)
	}
}

func TestNewClientsKeepAShareBesideTooManyRegulars(t *testing.T) {
	s := surge(incident{fault: slower, crowd: 0.5}, 0).run(t)
	served := 0
	for _, r := range s.strangers {
		if at := r.arrived + r.took; r.status == 200 && s.until-20*time.Second < at && at < s.until {
			served++
		}
	}
	if served < 30 || served > 80 { // a twentieth of 20 s at 40 a second
		t.Errorf("%d new clients were served, want about 40", served)
	}
}

func TestAnExplicitLimitServesRegularVisitorsFirst(t *testing.T) {
	in := surge(incident{crowd: 1.4, processes: 1}, 0)
	in.keys = "connections: { requests: 5, adaptive: true },"
	s := in.run(t)
	if got := s.between(s.from, s.until); got.failures > 0 || got.p95 > 400*time.Millisecond || s.limitedFor > 0 {
		t.Errorf("got %v, and a limit of its own for %v", got, s.limitedFor)
	}
}

func TestSlowRequestsAreNoOverload(t *testing.T) {
	testenv.SkipIfShort(t)
	for _, in := range []incident{{fault: remote}, {fault: creeps}, {polls: 0.4}, {burst: 500}} {
		for seed := range *surgeRuns {
			if c := compare(t, surge(in, seed)); c.own.failures > 0 || slowdown(c.own.summary, c.plain.summary) > maxSlowdown {
				t.Error(c)
			}
		}
	}
}

func TestRequestsWaitOnlyAtTheBeginningOfAnOutage(t *testing.T) {
	in := incident{weights: equal(2), sick: 2, load: 0.1, writes: 0.5, fault: refuses, timeout: time.Minute,
		from: 5 * time.Second, until: 7 * time.Second, end: 40 * time.Second}
	if got := in.run(t).between(in.from, in.until); got.failures > 0 || got.p99 > 2500*time.Millisecond {
		t.Errorf("a restart: %v", got)
	}
	in.until = 30 * time.Second
	for _, r := range in.run(t).requests {
		longest := max(0, in.from+10*time.Second-r.arrived) + 300*time.Millisecond
		if isDuring := in.from < r.arrived && r.arrived < in.until; isDuring != (r.status == 502) || isDuring && r.took > longest {
			t.Fatalf("a long outage: the request at %v got %d after %v", r.arrived, r.status, r.took)
		}
	}
}

func TestAnOutageDuringAnOverloadLeavesNothingBehind(t *testing.T) {
	s := surge(incident{crowd: 1.4, until: 4 * time.Second, downAt: 3 * time.Second}, 0)
	s.end += 20 * time.Second
	got := s.run(t)
	if last := got.between(s.end-5*time.Second, s.end); got.limitedFor == 0 || last.failures > 0 || last.p95 > time.Second {
		t.Errorf("after a limit for %v: %v", got.limitedFor, last)
	}
	isEnd := func(s stats.Sample) bool {
		return s.Label("pool") == "a" && s.Label("reason") == "unused" && s.Value > 0
	}
	if stops := got.threads[0].Engine.limitStops(); !slices.ContainsFunc(stops, isEnd) {
		t.Errorf("the end of the overload is counted as %v", stops)
	}
}
