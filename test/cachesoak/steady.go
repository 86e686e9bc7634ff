package main

import (
	"fmt"
	"math"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/api"
)

const (
	steadyClients = 32
	steadyPause   = 20 * time.Millisecond
	steadyMemory  = "32" // MiB; the objects of a full run have 260 MiB
	purgeEvery    = 150  // requests, so that a busy machine does not change the hit ratio
	groups        = 500  // of objects with the same tag
	quietRequests = 15000

	// ratioTolerance is the permitted difference of two hit ratios. Ten phases without events had 53.4 to
	// 55.8 %, because a purge by prefix removes up to 11 % of the objects.
	ratioTolerance = 0.03
)

// zipf selects numbers below its length. The popularity of a number falls with the power 0.9 of
// its rank, as that of web pages does.
type zipf []float64

func newZipf(n int) zipf {
	z, sum := make(zipf, n), 0.0
	for i := range z {
		sum += math.Pow(float64(i+1), -0.9)
		z[i] = sum
	}
	return z
}

// at returns the number at a share of all requests. The ranks are mixed, because the sizes
// depend on the numbers.
func (z zipf) at(share float64) int {
	want := share * z[len(z)-1]
	low, high := 0, len(z)-1
	for low < high {
		if middle := (low + high) / 2; z[middle] < want {
			low = middle + 1
		} else {
			high = middle
		}
	}
	return low
}

// phase is a part of the load with its outcomes.
type phase struct {
	name  string
	ratio float64
}

// trial is a load on lbd during which things happen.
type trial struct {
	edge   *edge
	site   *site
	load   *load
	purges atomic.Int64
	phases []phase
}

func steady(p plan) (verdict, error) {
	s := newSite(p.objects, webSize, func(n int) string { return "group-" + strconv.Itoa(n%groups) })
	s.slow = true
	origin, err := serve(s)
	if err != nil {
		return verdict{}, err
	}
	defer origin.Close()
	e, err := startEdge(origin.Addr, steadyMemory)
	if err != nil {
		return verdict{}, err
	}
	defer e.Stop()
	popular, ended := newZipf(p.objects), make(chan struct{})
	over := func() bool {
		select {
		case <-ended:
			return true
		default:
			return false
		}
	}
	t := &trial{edge: e, site: s, load: &load{site: s, address: e.Addr, lost: &e.lost, pause: steadyPause, next: func() int {
		if over() {
			return -1
		}
		return popular.at(rand.Float64())
	}}}
	served, purged := make(chan struct{}), make(chan error, 1)
	go func() { t.load.run(steadyClients); close(served) }()
	go func() { purged <- t.purgeUntil(over, popular) }()
	err = t.runPhases(p)
	close(ended)
	<-served
	if failed := <-purged; err == nil {
		err = failed
	}
	for _, e := range t.load.errors {
		fmt.Println("  ", e)
	}
	if err != nil {
		return verdict{}, err
	}
	return t.judge(p), nil
}

func (t *trial) runPhases(p plan) error {
	fmt.Printf("%-10s %9s %10s %7s %6s %14s %7s\n", "phase", "requests", "hit ratio", "failed", "wrong", "killed worker", "purges")
	quiet := func(requests int) func() error {
		return func() error { t.await(requests); return nil }
	}
	many := func(n int, event func(i int) error) func() error {
		return func() error {
			for i := range n {
				if err := event(i); err != nil {
					return err
				}
				t.await(quietRequests / n)
			}
			return nil
		}
	}
	for _, step := range []struct {
		name string
		do   func() error
	}{
		{"warm-up", quiet(p.warmUp)},
		{"before", quiet(quietRequests)},
		{"upgrades", many(p.upgrades, func(int) error { return t.edge.upgrade() })},
		{"kills", many(p.kills, t.edge.killWorker)},
		{"after", quiet(quietRequests)},
	} {
		if err := t.measure(step.name, step.do); err != nil {
			return fmt.Errorf("%s: %w", step.name, err)
		}
	}
	return nil
}

// await returns after a number of requests.
func (t *trial) await(requests int) {
	for end := t.load.requests.Load() + int64(requests); t.load.requests.Load() < end; {
		time.Sleep(10 * time.Millisecond)
	}
}

func (t *trial) measure(name string, do func() error) error {
	c := &t.load.counts
	read := func() [6]int64 {
		return [6]int64{c.requests.Load(), c.hits.Load(), c.failed.Load(), c.wrong.Load(), c.excused.Load(), t.purges.Load()}
	}
	before := read()
	err := do()
	n := read()
	for i := range n {
		n[i] -= before[i]
	}
	t.phases = append(t.phases, phase{name, float64(n[1]) / float64(n[0])})
	fmt.Printf("%-10s %9d %9.1f%% %7d %6d %14d %7d\n", name, n[0], 100*float64(n[1])/float64(n[0]), n[2], n[3], n[4], n[5])
	return err
}

func (t *trial) judge(p plan) verdict {
	ratios := map[string]float64{}
	for _, p := range t.phases {
		ratios[p.name] = p.ratio
	}
	least := min(ratios["upgrades"], ratios["kills"], ratios["after"])
	c := &t.load.counts
	return verdict{
		ok: t.load.good() && least >= ratios["before"]-ratioTolerance,
		text: fmt.Sprintf("%d upgrades, %d kills, %d purges: %d wrong and %d failed of %d requests, %d ended with their worker; hit ratio %.1f %% before, %.1f %% during upgrades, %.1f %% during kills, %.1f %% after",
			p.upgrades, p.kills, t.purges.Load(), c.wrong.Load(), c.failed.Load(), c.requests.Load(), c.excused.Load(),
			100*ratios["before"], 100*ratios["upgrades"], 100*ratios["kills"], 100*ratios["after"]),
	}
}

// purgeUntil changes objects and purges them, by URL, tag and prefix in turn.
func (t *trial) purgeUntil(over func() bool, popular zipf) error {
	for i := 0; !over(); i++ {
		n := popular.at(rand.Float64())
		var err error
		switch i % 3 {
		case 0:
			err = t.change(api.CachePurge{URL: "http://" + host + pathOf(n)}, func(m int) bool { return m == n })
		case 1:
			err = t.change(api.CachePurge{Tag: "group-" + strconv.Itoa(n%groups)}, func(m int) bool { return m%groups == n%groups })
		default:
			err = t.change(api.CachePurge{Prefix: "http://" + host + pathOf(n)}, func(m int) bool { return strings.HasPrefix(pathOf(m), pathOf(n)) })
		}
		if err != nil {
			return err
		}
		t.purges.Add(1)
		for next := t.load.requests.Load() + purgeEvery; t.load.requests.Load() < next && !over(); {
			time.Sleep(10 * time.Millisecond)
		}
	}
	return nil
}

// change gives objects a new edition and purges the earlier ones.
func (t *trial) change(p api.CachePurge, concerned func(n int) bool) error {
	return t.site.change(concerned, func() error { return t.edge.purge(p) })
}

// change gives objects a new edition. After the purge, earlier ones are wrong.
func (s *site) change(concerned func(n int) bool, purge func() error) error {
	var changed []int
	for n := range s.objects {
		if concerned(n) {
			s.objects[n].current.Add(1)
			changed = append(changed, n)
		}
	}
	if err := purge(); err != nil {
		return err
	}
	for _, n := range changed {
		s.objects[n].oldest.Store(s.objects[n].current.Load())
	}
	return nil
}
