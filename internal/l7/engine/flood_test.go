package engine

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cirque-lb/lb/internal/config"
	"github.com/cirque-lb/lb/internal/l7/challenge"
	"github.com/cirque-lb/lb/internal/l7/stock"
	"github.com/cirque-lb/lb/internal/testing/testenv"
	"github.com/cirque-lb/lb/l7"
)

// This file adds the scrapers and visitors of bench/surge to the simulation.

const floodRoutes = "{ match: { path: /git/ }, pool: a }, { filters: [challenge], pool: a }"

var floodFilters = map[string]stock.Builder{"challenge": func(config.Node) (l7.Filter, error) {
	return stock.Extend(l7.Filter{}, stock.Extras{Challenge: &challenge.Settings{Page: challenge.NewPage("")}}), nil
}}

// An agent is a kind of visitor or scraper.
type agent string

const (
	returning    agent = "returning visitors"
	firstTime    agent = "first-time visitors"
	tool         agent = "tools"
	git          agent = "tools with their own route"
	poller       agent = "long polls"
	prefetcher   agent = "cheap requests"
	withoutPass  agent = "scrapers without cookies"
	withOnePass  agent = "scrapers that share one cookie"
	withScripts  agent = "scrapers that run scripts"
	posingAsTool agent = "scrapers that pose as tools"
)

var visitorKinds = []agent{returning, firstTime, tool, git}

// flood sends visitors at 30 % of the capacity, and strangers during the incident. Each visit has a new address.
type flood struct {
	strangers agent
	perSecond float64 // the requests of the strangers
	cheap     float64 // the share of their pages that need almost no work
	burst     float64 // requests that need almost no work, in one second, 10 s before the incident

	*simulation
	random            *rand.Rand
	onePass           string
	limitedInIncident time.Duration // simulation.limitedFor at its end
	visits            map[agent][]*simulatedRequest
}

func (f *flood) start(s *simulation) {
	f.simulation, f.random, f.visits = s, rand.New(rand.NewPCG(s.seed, 103)), map[agent][]*simulatedRequest{}
	s.after(s.until, func() { f.limitedInIncident = s.limitedFor })
	f.onePass = f.newPass(24 * time.Hour)
	for _, a := range visitorKinds {
		s.repeat(f.random, 0.3*s.capacity()/float64(len(visitorKinds)), s.end, func() { f.visit(a) })
	}
	if at := s.from - 10*time.Second; f.burst > 0 {
		s.after(at, func() { s.repeat(f.random, f.burst, at+time.Second, func() { f.visit(prefetcher) }) })
	}
	if f.perSecond > 0 {
		s.after(s.from, func() { s.repeat(f.random, f.perSecond/2, s.until, f.sendStranger) })
	}
}

// sendStranger sends one to three requests, a second apart.
func (f *flood) sendStranger() {
	for i := range 1 + f.random.IntN(3) {
		f.after(time.Duration(i)*time.Second, func() { f.visit(f.strangers) })
	}
}

func (f *flood) newPass(age time.Duration) string {
	t := f.threads[0]
	cookie, _, _ := strings.Cut(string(t.Engine.View.Load().signer.AppendCookie(nil, t.Loop.Time().Add(-age))), ";")
	return cookie
}

func (f *flood) visit(a agent) {
	r, thread, client := f.newRequest(f.random), oneOf(f.random, f.serving...), f.random.IntN(100_000)*131
	r.target = "/commit/1"
	if slices.Contains(visitorKinds, a) {
		r.target = "/issues/1"
	} else if f.cheap > 0 && f.random.Float64() < f.cheap {
		r.work /= 100
	}
	switch a {
	case returning:
		r.header.Add("Cookie", f.newPass(24*time.Hour))
	case withOnePass:
		r.header.Add("Cookie", f.onePass)
	case git:
		r.target = "/git/1"
	case poller:
		r.kind = longPoll
	case prefetcher:
		r.work /= 1000
	}
	if !slices.Contains([]agent{tool, git, poller, prefetcher, posingAsTool}, a) {
		r.header.Add("Accept", "text/html")
	}
	reload, at := *r, len(f.visits[a])
	reload.header = slices.Clone(r.header)
	f.visits[a] = append(f.visits[a], r)
	r.then = func(*simulatedRequest) {
		if isChallenged := r.status == 503 && r.server == nil; isChallenged && (a == firstTime || a == withScripts) {
			reload.header.Add("Cookie", f.newPass(0))
			f.visits[a][at] = &reload
			f.after(roundTrip, func() { reload.send(thread, client) })
		}
	}
	r.send(thread, client)
}

// run completes an incident with the pool of bench/surge, which serves 60 pages a second.
func (f *flood) run(t *testing.T, in incident, seed int) {
	in = surge(in, seed)
	in.flood, in.work, in.end, in.processes = f, 200*time.Millisecond, in.until, 2*max(1, in.nodes)
	in.run(t)
}

// late summarises the visits after the first 10 s of the incident.
func (f *flood) late(a agent) summary {
	return f.summarise(f.visits[a], f.from+10*time.Second, f.until)
}

func TestTheAdaptiveLimitServesVisitorsInASuddenFlood(t *testing.T) {
	const quietP95 = 400 * time.Millisecond
	pools := []incident{{nodes: 3}, {nodes: 3, timeShares: true}, {nodes: 1}, {nodes: 1, timeShares: true}}
	kinds := []agent{withoutPass, withOnePass, withScripts, posingAsTool}
	if !testenv.Thorough() {
		kinds = kinds[:1]
	}
	for _, scrapers := range kinds {
		t.Run(string(scrapers), func(t *testing.T) {
			protected, mostP95 := visitorKinds, 2*quietP95
			if scrapers == withScripts || scrapers == posingAsTool {
				protected, mostP95 = []agent{returning, git}, time.Hour
			}
			runs := map[agent][]summary{}
			for seed := range len(pools) * *surgeRuns {
				f, in := flood{strangers: scrapers, perSecond: 600}, pools[seed%len(pools)]
				in.until = 20 * time.Second
				f.run(t, in, seed)
				for _, a := range protected {
					runs[a] = append(runs[a], f.late(a))
				}
			}
			for a, all := range runs {
				failed := mean(all, func(s summary) float64 { return s.failed })
				p95 := mean(all, func(s summary) time.Duration { return s.p95 })
				if failed > 0.05 || p95 > mostP95 {
					t.Errorf("%s: on average, %.3f failed with a p95 of %v; the runs: %v", a, failed, p95, all)
				}
			}
		})
	}
}

func TestAFloodIsNoticedAroundAnUpgradeAndBesideCheapPages(t *testing.T) {
	for name, c := range map[string]struct {
		flood
		upgradesAt time.Duration
	}{
		"new workers just before it": {flood{strangers: withoutPass, perSecond: 300}, time.Nanosecond},
		"new workers at its start":   {flood{strangers: posingAsTool, perSecond: 600}, 2 * time.Second},
		"new workers in its middle":  {flood{strangers: posingAsTool, perSecond: 600}, 15 * time.Second},
		"cheap pages":                {flood{strangers: withScripts, perSecond: 600, cheap: 0.3}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			for seed := range *surgeRuns {
				f := c.flood
				f.run(t, incident{timeShares: true, upgradesAt: c.upgradesAt}, seed)
				if got := f.late(returning); got.failed > 0.05 {
					t.Errorf("seed %d: %v", seed, got)
				}
			}
		})
	}
}

func TestAnEarlierBurstOfCheapRequestsDoesNotHideAFlood(t *testing.T) {
	for seed := range *surgeRuns {
		f := flood{strangers: withoutPass, perSecond: 600, burst: 5000}
		f.run(t, incident{until: 5 * time.Second}, seed)
		forwarded := slices.DeleteFunc(f.visits[withoutPass], func(r *simulatedRequest) bool { return r.server == nil })
		if len(forwarded) > 200 { // over 3 s of work for the pool
			t.Errorf("seed %d: %d requests of the flood have reached the backends", seed, len(forwarded))
		}
	}
}

func TestASlowServiceAndABearableCrowdAreNoFlood(t *testing.T) {
	for seed := range *surgeRuns {
		slowService, crowd := flood{}, flood{strangers: firstTime, perSecond: 25}
		slowService.run(t, incident{fault: remote, nodes: 3}, seed)
		crowd.run(t, incident{nodes: 3}, seed)
		if slowService.limitedFor > 0 || crowd.limitedFor > time.Second { // a trial ends an alarm by chance
			t.Errorf("seed %d: the limit was on for %v and %v", seed, slowService.limitedFor, crowd.limitedFor)
		}
	}
}

func TestAServiceThatSlowsDownAfterAnUpgradeOrInACrowdFailsNobody(t *testing.T) {
	for name, c := range map[string]struct {
		flood
		upgradesAt time.Duration
	}{
		"an upgrade": {flood{}, -3 * time.Second},
		"a crowd":    {flood{strangers: firstTime, perSecond: 250}, 0},
		"both":       {flood{strangers: firstTime, perSecond: 250}, 5 * time.Second},
	} {
		for seed := range *surgeRuns {
			f := c.flood
			f.run(t, incident{fault: remote, workers: 40, upgradesAt: c.upgradesAt}, seed)
			if got := f.late(firstTime); got.failures > 0 {
				t.Errorf("%s, seed %d: %v, after a limit for %v", name, seed, got, f.limitedFor)
			}
		}
	}
}

// In about half of the runs, a page is slow by chance just as the polls begin. In a few, the trial's page is slow too.
func TestAPageThatMeetsNoQueueEndsTheLimitOnLongPolls(t *testing.T) {
	const runs = 20
	var failed float64
	var limitedFor time.Duration
	for seed := range runs {
		f := flood{strangers: poller, perSecond: 600}
		f.run(t, incident{nodes: 3, until: 5 * time.Second}, seed)
		limitedFor += f.limitedInIncident / runs
		failed += f.summarise(f.visits[tool], f.from, f.until).failed / runs
	}
	if limitedFor == 0 || limitedFor > time.Second || failed > 0.01 {
		t.Errorf("on average, the limit lasted for %v, and %.3f of the tools beside the polls failed", limitedFor, failed)
	}
}
