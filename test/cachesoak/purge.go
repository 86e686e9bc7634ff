package main

import (
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/api"
	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	purgeMemory  = "512" // MiB
	purgeClients = 16
	purgeSize    = 200
	// sampleStep selects the objects that are requested before the purge, to verify that
	// all are stored.
	sampleStep = 10
	// emptyPurges is how often a tag without objects is purged, to measure the cost of the call.
	emptyPurges = 20
)

// purge stores objects with the same tag and removes them while clients request them. Then it
// requests all once more.
func purge(p plan) (verdict, error) {
	s := newSite(p.purged, func(int) int { return purgeSize }, func(int) string { return "catalogue" })
	origin, err := serve(s)
	if err != nil {
		return verdict{}, err
	}
	defer origin.Close()
	e, err := startEdge(origin.Addr, purgeMemory)
	if err != nil {
		return verdict{}, err
	}
	defer e.Stop()
	visit := func(next func() int) *load {
		l := &load{site: s, address: e.Addr, next: next}
		l.run(purgeClients)
		return l
	}
	visit(each(p.purged, 1))
	samples := p.purged / sampleStep
	if stored := visit(each(samples, sampleStep)).hits.Load(); stored != int64(samples) {
		return verdict{}, fmt.Errorf("%d of %d objects are stored before the purge", stored, samples)
	}
	var purged atomic.Bool
	ended := make(chan *load)
	go func() {
		ended <- visit(func() int {
			if purged.Load() {
				return -1
			}
			return rand.IntN(p.purged)
		})
	}()
	full, empty, err := e.timePurges(s)
	purged.Store(true)
	during := <-ended
	if err != nil {
		return verdict{}, err
	}
	return judgePurge(p, full, empty, during, visit(each(p.purged, 1))), nil
}

// timePurges returns the time to purge all objects, and the median time of a purge without
// objects.
func (e *edge) timePurges(s *site) (full, empty time.Duration, err error) {
	timed := func(tag string) (time.Duration, error) {
		began := time.Now()
		err := e.purge(api.CachePurge{Tag: tag})
		return time.Since(began), err
	}
	var all []time.Duration
	for range emptyPurges {
		took, err := timed("other")
		if err != nil {
			return 0, 0, err
		}
		all = append(all, took)
	}
	err = s.change(func(int) bool { return true }, func() (err error) { full, err = timed("catalogue"); return err })
	return full, rig.Quantile(all, 0.5), err
}

func judgePurge(p plan, full, empty time.Duration, during, after *load) verdict {
	for _, err := range append(during.errors, after.errors...) {
		fmt.Println("  ", err)
	}
	return verdict{
		// A purged response has an edition that is too old, and counts as wrong.
		ok: during.good() && after.good(),
		text: fmt.Sprintf("%d objects in %.1f ms (a tag without objects: %.1f ms); %d requests meanwhile and %d afterwards: %d purged responses, %d failed",
			p.purged, ms(full), ms(empty), during.requests.Load(), after.requests.Load(), during.wrong.Load()+after.wrong.Load(), during.failed.Load()+after.failed.Load()),
	}
}
