package main

import (
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// A plan describes a run. The seed and the number of an operation determine its requests. The order of
// concurrent operations differs between runs.
type plan struct {
	programs        string // directory with lbd and lbctl
	operations      int64
	seed            uint64
	nodes, clients  int
	upgrades, kills int
	scripts         []script
	scriptEvery     int64         // operations
	limit           time.Duration // 0: none
	progress        time.Duration // time between progress lines; 0: none
	lag             time.Duration // time that a POST may take to reach the other nodes
}

// A run is a plan in progress.
type run struct {
	plan
	site    *site
	cluster *cluster
	began   time.Time
	killing disturbance
	sticky  atomic.Value // the last sticky cookie that lbd has set, as "edge=TOKEN"

	next, done, serial atomic.Int64 // operations begun, operations ended, requests
	hits, excused      atomic.Int64 // responses

	mu         sync.Mutex
	out        io.Writer
	violations map[string]int // by kind and activity
	total      int
}

// execute prints the violations and their number. An error means that the run could not start.
func (p plan) execute(out io.Writer) (violations int, err error) {
	r := &run{plan: p, site: newSite(p.nodes), out: out, violations: map[string]int{}}
	backends, closeBackends, err := r.site.serve()
	if err != nil {
		return 0, err
	}
	defer closeBackends()
	r.cluster, err = startCluster(p.programs, p.nodes, backends)
	if err != nil {
		return 0, err
	}
	defer r.cluster.stop()
	r.began = time.Now()
	var clients, supervisor sync.WaitGroup
	ended := make(chan struct{})
	supervisor.Go(func() { r.supervise(ended) })
	for range p.clients {
		clients.Go(r.work)
	}
	clients.Wait()
	close(ended)
	supervisor.Wait()
	for _, report := range r.cluster.crashes() {
		r.report(crash, "log of lbd", report)
	}
	for _, name := range slices.Sorted(maps.Keys(r.violations)) {
		fmt.Fprintf(out, "%8d  %s\n", r.violations[name], name)
	}
	r.printProgress()
	fmt.Fprintf(out, "%d operations: %d violations\n", r.done.Load(), r.total)
	return r.total, nil
}

// work executes operations until the run has ended.
func (r *run) work() {
	source := rand.NewPCG(0, 0)
	c := &client{run: r, random: rand.New(source)}
	for r.limit == 0 || time.Since(r.began) < r.limit {
		n := r.next.Add(1)
		if n > r.operations {
			return
		}
		source.Seed(mix(r.seed), mix(uint64(n)))
		c.operate(n)
		r.done.Add(1)
	}
}

// supervise upgrades nodes, kills workers and prints the progress, until ended is closed.
func (r *run) supervise(ended <-chan struct{}) {
	upgrades, kills, printed := 0, 0, time.Now()
	for {
		select {
		case <-ended:
			if r.upgrades+r.kills > 0 {
				r.printf("%d upgrades, %d kills\n", upgrades, kills)
			}
			return
		case <-time.After(50 * time.Millisecond):
		}
		var err error
		switch share := r.share(); {
		case r.progress > 0 && time.Since(printed) >= r.progress:
			r.printProgress()
			printed = time.Now()
		case upgrades < r.upgrades && share*float64(r.upgrades) > float64(upgrades)+0.3:
			err = r.cluster.nodes[upgrades%r.nodes].Node().Upgrade(r.cluster.programs+"/lbd", workers)
			upgrades++
		case kills < r.kills && share*float64(r.kills) > float64(kills)+0.7:
			r.killing.begin()
			err = r.cluster.nodes[kills%r.nodes].Node().ReplaceWorker(kills/r.nodes, workers, func(map[uint16]bool) {})
			r.killing.end()
			kills++
		}
		if err != nil {
			r.report(failure, "upgrade or kill", err.Error())
		}
	}
}

// share returns the part of the run that is over, from 0 to 1.
func (r *run) share() float64 {
	share := float64(r.done.Load()) / float64(r.operations)
	if r.limit > 0 {
		return max(share, float64(time.Since(r.began))/float64(r.limit))
	}
	return share
}

// printedPerKind bounds the output: further violations of a kind and an activity are only counted.
const printedPerKind = 3

func (r *run) report(kind violationKind, activity, details string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	name := fmt.Sprintf("%s (%s)", kind, activity)
	r.total++
	r.violations[name]++
	if r.violations[name] <= printedPerKind {
		fmt.Fprintf(r.out, "VIOLATION %s, seed %d: %s\n", name, r.seed, details)
	}
}

func (r *run) printProgress() {
	r.mu.Lock()
	defer r.mu.Unlock()
	took, done := time.Since(r.began).Seconds(), r.done.Load()
	fmt.Fprintf(r.out, "%.0f s: %d operations (%.0f/s), %d requests, %d hits, %d excused failures, %d violations\n",
		took, done, float64(done)/took, r.serial.Load(), r.hits.Load(), r.excused.Load(), r.total)
}

func (r *run) printf(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	fmt.Fprintf(r.out, format, args...)
}

// aftermath is the time for which a disturbance still excuses new requests. They can join a fetch whose
// end lbd has not read yet.
const aftermath = 5 * time.Second

// A disturbance records the faults of a resource, or the kills of workers.
type disturbance struct {
	active atomic.Int32
	ended  atomic.Pointer[time.Time]
}

func (d *disturbance) begin() { d.active.Add(1) }

func (d *disturbance) end() {
	d.ended.Store(new(time.Now()))
	d.active.Add(-1)
}

// overlaps reports whether there was a disturbance between a time and now.
func (d *disturbance) overlaps(since time.Time) bool {
	if d.active.Load() > 0 {
		return true
	}
	ended := d.ended.Load()
	return ended != nil && since.Sub(*ended) < aftermath
}
