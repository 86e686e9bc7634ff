package main

import (
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/cirque-lb/lb/internal/testing/rig"
)

const (
	ratioClients = 8
	ratioMemory  = 32 // MiB; the objects of a full run have 1 GiB
)

// replayed is the result of a cache.
type replayed struct {
	ratio  float64 // of hits in the second half; the first half fills the cache
	failed int64
	files  int64 // the largest size of the cache's files
}

// ratio sends the same sequence of requests to each cache. A request is a hit if the origin does
// not get it.
func ratio(p plan) (verdict, error) {
	popular, random := newZipf(p.traced), rand.New(rand.NewPCG(1, 2))
	trace := make([]int, p.traceSteps)
	for i := range trace {
		trace[i] = popular.at(random.Float64())
	}
	fmt.Printf("%d requests for %d objects, %d MiB\n%-8s %10s %7s %14s\n", len(trace), p.traced, ratioMemory, "", "hit ratio", "failed", "largest files")
	results := map[string]replayed{}
	for _, proxy := range []rig.Proxy{lbd, varnish, nginx} {
		r, err := replay(proxy, p.traced, trace)
		if err != nil {
			return verdict{}, fmt.Errorf("%s: %w", proxy.Name, err)
		}
		results[proxy.Name] = r
		fmt.Printf("%-8s %9.1f%% %7d %10d MiB\n", proxy.Name, 100*r.ratio, r.failed, r.files>>20)
	}
	own, varnish, nginx := results["lbd"], results["varnish"], results["nginx"]
	return verdict{
		// nginx exceeds its limit until its cache manager runs, so it is no yardstick.
		ok: own.failed == 0 && own.ratio >= varnish.ratio-ratioTolerance,
		text: fmt.Sprintf("%.1f %% hits with %d MiB; Varnish %.1f %%, nginx %.1f %% (its files grew to %d MiB)",
			100*own.ratio, ratioMemory, 100*varnish.ratio, 100*nginx.ratio, nginx.files>>20),
	}, nil
}

func replay(proxy rig.Proxy, objects int, trace []int) (r replayed, err error) {
	s := newSite(objects, webSize, func(int) string { return "trace" })
	origin, err := serve(s)
	if err != nil {
		return r, err
	}
	defer origin.Close()
	cache, err := proxy.Start(origin.Addr, "{memory}", fmt.Sprint(ratioMemory))
	if err != nil {
		return r, err
	}
	defer cache.Stop()
	var at, filled atomic.Int64 // filled: fetches of the first half
	l := &load{site: s, address: cache.Addr, next: func() int {
		i := int(at.Add(1)) - 1
		if i == len(trace)/2 {
			filled.Store(s.fetches.Load())
		}
		if i >= len(trace) {
			return -1
		}
		return trace[i]
	}}
	ended := make(chan struct{})
	go func() { l.run(ratioClients); close(ended) }()
	for running := true; running; {
		select {
		case <-ended:
			running = false
		case <-time.After(200 * time.Millisecond):
			r.files = max(r.files, sizeOf(filepath.Join(cache.Dir, "objects")))
		}
	}
	for _, err := range l.errors {
		fmt.Println("  ", err)
	}
	half := len(trace) - len(trace)/2
	r.ratio = 1 - float64(s.fetches.Load()-filled.Load())/float64(half)
	r.failed = l.failed.Load() + l.wrong.Load()
	return r, nil
}

// sizeOf returns the size of the files in a directory; 0 if there is none.
func sizeOf(dir string) (sum int64) {
	filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return nil // removed meanwhile
		}
		if info, err := os.Lstat(path); err == nil {
			sum += info.Size()
		}
		return nil
	})
	return sum
}
